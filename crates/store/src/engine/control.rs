//! The control file, through which an operator tool sends requests to a running store.
//!
//! The file has one slot for a request and one for the reply. Using it requires only access to the store's
//! folder, so it works across containers, on every platform, and on a full disk. Tools serialize their access
//! by locking another file.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use prost::Message;

use super::folder::lock_file;
use super::lock;
use super::log::slot;
use super::record::PurgeEntry;
use super::write::{Purge, Writer};
use crate::changes::{Changes, ClockReading};
use crate::error::Fault;

const FILE: &str = "control";
pub(super) const LOCK_FILE: &str = "control.lock";
const SLOT_BYTES: usize = 2048;

/// Maximum number of segments that one request can report as possibly damaged. A longer list would not fit
/// into the control file.
pub(super) const SUSPECTS_MAX: usize = 128;
const ERROR_BYTES_MAX: usize = 1024;

/// Maximum number of commits that a purge makes before it lets regular commits run. This number of purge
/// commits takes well under a second.
const PURGE_STEPS_MAX: usize = 4;

#[derive(Clone, Message)]
pub(super) struct Request {
    /// The request id, or zero in an empty slot.
    #[prost(fixed64, tag = "1")]
    pub(super) id: u64,
    #[prost(message, optional, tag = "2")]
    pub(super) purge: Option<PurgeEntry>,
    /// Segments in which a tool has found damage.
    #[prost(uint64, repeated, tag = "3")]
    pub(super) suspects: Vec<u64>,
    #[prost(bool, tag = "4")]
    pub(super) acknowledges_loss: bool,
    /// Whether the store should verify its index, and rebuild it if verification fails.
    #[prost(bool, tag = "5")]
    pub(super) suspects_index: bool,
}

/// The store's reply to an operator tool's request. The store writes the reply when it accepts the request,
/// and updates the reply after each step of the work.
#[derive(Clone, Message)]
pub(super) struct Reply {
    #[prost(fixed64, tag = "1")]
    pub(super) id: u64,
    #[prost(bool, tag = "2")]
    pub(super) is_done: bool,
    /// Number of purged messages.
    #[prost(uint64, tag = "3")]
    pub(super) messages: u64,
    #[prost(uint64, tag = "4")]
    pub(super) values: u64,
    #[prost(string, optional, tag = "5")]
    pub(super) error: Option<String>,
}

/// A request in progress, executed by the store's process or by a tool that holds the store's lock.
pub(super) struct Job {
    request: Request,
    purge: Option<Purge>,
    reply: Reply,
}

impl Job {
    pub(super) fn new(request: Request) -> Self {
        Self { reply: Reply { id: request.id, ..Reply::default() }, request, purge: None }
    }

    /// Performs a bounded part of the work, so that regular commits continue during a large purge.
    pub(super) fn advance(&mut self, writer: &mut Writer, reading: ClockReading) -> Result<(), Fault> {
        if self.purge.is_none() {
            self.repair(writer, reading)?;
            self.purge = self.request.purge.clone().map(Purge::new).transpose()?;
        }
        for _ in 0..PURGE_STEPS_MAX {
            if let Some(purge) = self.purge.as_mut().filter(|purge| !purge.is_done()) {
                *purge = writer.purge(purge, reading)?;
                (self.reply.messages, self.reply.values) = purge.removed();
            }
        }
        self.reply.is_done = self.purge.as_ref().is_none_or(Purge::is_done);
        Ok(())
    }

    pub(super) fn fail(&mut self, error: &str) {
        self.reply.error = Some(error[..error.floor_char_boundary(ERROR_BYTES_MAX)].to_owned());
        self.reply.is_done = true;
    }

    pub(super) const fn reply(&self) -> &Reply {
        &self.reply
    }

    fn repair(&self, writer: &mut Writer, reading: ClockReading) -> Result<(), Fault> {
        if self.request.suspects_index {
            writer.storage().index.verify()?;
        }
        // Salvage must come first, or the next start would rediscover an acknowledged loss.
        lock(&writer.storage().suspects).extend(&self.request.suspects);
        Fault::unless_full(writer.maintain(reading))?;
        if self.request.acknowledges_loss {
            writer.commit(&Changes { acknowledges_loss: true, ..Changes::default() }, reading)?;
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct Mailbox(File);

impl Mailbox {
    /// Opens the control file on behalf of the store. Any request left in the file is discarded, because the
    /// tool that sent it may have exited.
    pub(super) fn create(folder: &Path) -> io::Result<Self> {
        let create = |name| {
            File::options().read(true).write(true).create(true).truncate(false).open(folder.join(name))
        };
        create(LOCK_FILE)?;
        let mut file = create(FILE)?;
        file.write_all(&[0; 2 * SLOT_BYTES]).map(|()| Self(file))
    }

    /// Opens the control file for a tool.
    pub(super) fn open(folder: &Path) -> io::Result<Self> {
        File::options().read(true).write(true).open(folder.join(FILE)).map(Self)
    }

    /// Returns the pending request, if any. A purge request is discarded if the tool that sent it has exited,
    /// for example on Ctrl-C.
    pub(super) fn pending_request(&mut self, folder: &Path) -> Option<Request> {
        let request =
            self.read::<Request>(0).filter(|request| request.id != 0 && self.reply_to(request).is_none())?;
        if request.purge.is_some()
            && let Ok(_control_lock) = lock_file(&folder.join(LOCK_FILE))
        {
            // If this write fails, the next call discards the request.
            let _ = self.send(&Request::default());
            return None;
        }
        Some(request)
    }

    pub(super) fn reply_to(&mut self, request: &Request) -> Option<Reply> {
        self.read::<Reply>(1).filter(|reply| reply.id == request.id)
    }

    pub(super) fn send(&mut self, request: &Request) -> io::Result<()> {
        self.write(0, request)
    }

    pub(super) fn answer(&mut self, reply: &Reply) -> io::Result<()> {
        self.write(1, reply)
    }

    fn read<T: Message + Default>(&mut self, index: u64) -> Option<T> {
        let mut buffer = [0; SLOT_BYTES];
        self.0.seek(SeekFrom::Start(index * SLOT_BYTES as u64)).ok()?;
        self.0.read_exact(&mut buffer).ok().and_then(|()| slot::decode(&buffer))
    }

    fn write(&mut self, index: u64, message: &impl Message) -> io::Result<()> {
        self.0.seek(SeekFrom::Start(index * SLOT_BYTES as u64))?;
        self.0.write_all(&slot::encode(message, SLOT_BYTES))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purge_request_is_dropped_when_the_tool_that_sent_it_exits() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        let lock_control = || lock_file(&path.join(LOCK_FILE)).unwrap();
        let (mut mailbox, turn) = (Mailbox::create(path).unwrap(), lock_control());
        mailbox.send(&Request { id: 1, purge: Some(PurgeEntry::default()), ..Request::default() }).unwrap();
        assert!(mailbox.pending_request(path).is_some());
        drop(turn);
        assert!(mailbox.pending_request(path).is_none());
        let _next_tool = lock_control();
        assert!(mailbox.pending_request(path).is_none());
    }
}
