//! Operator tools for a store's folder. They work whether or not another process has the store open.

mod client;
mod copy;
mod inspect;
mod keys;
mod snapshot;

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use peerchannel_wire::Channels;

use self::copy::Records;
pub use self::copy::StoredMessage;
pub use self::inspect::{ChannelUsage, Contents, Verification};
use self::snapshot::Snapshot;
use super::control::Request;
use super::folder::{Content, Folder};
use super::log::unless_missing;
use super::medium;
use super::record::{PurgeEntry, Selector};
use super::reserve::Reserve;
use crate::error::{Fault, StoreError};
use crate::health::Loss;

/// The folder of a store, which may be running in this or another process. All calls block.
///
/// ```
/// # use peerchannel_store::{Rules, Store, StoreFolder};
/// # let parent = tempfile::tempdir()?;
/// # let (path, copy) = (parent.path().join("store"), parent.path().join("copy"));
/// # let _running = Store::open(&path, peerchannel_wire::MeshId::from_bytes([1; 32]), Rules::default())?;
/// let folder = StoreFolder::open(path)?;
/// for (channel, usage) in folder.contents()?.channels {
///     println!("{channel}: {} messages", usage.messages);
/// }
/// folder.back_up(&copy, |_progress| ())?;
/// assert!(StoreFolder::open(copy)?.verify(|_progress| ())?.is_intact());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone)]
pub struct StoreFolder {
    path: PathBuf,
}

/// The progress of a long-running operation on a store's folder. A verification counts bytes. Other
/// operations count messages and values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Progress {
    /// The number of bytes, or of messages and values, processed so far.
    pub done: u64,
    /// The total number of bytes, or of messages and values, to process. Zero if unknown.
    pub total: u64,
}

/// Counts of the data that was exported, backed up or purged.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Tally {
    /// The number of messages.
    pub messages: u64,
    /// The number of latest values.
    pub values: u64,
    /// The data that could not be read.
    pub losses: Vec<Loss>,
    /// See [`Health::has_unidentified_loss`](crate::Health::has_unidentified_loss).
    pub has_unidentified_loss: bool,
    /// The number of messages in the store's outbox. A backup does not include these messages.
    pub omitted_outbox_messages: u64,
}

impl StoreFolder {
    /// Checks that a folder holds a store. Creates and locks nothing.
    ///
    /// # Errors
    /// [`StoreError`], also for a store that is not migrated yet.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, StoreError> {
        let folder = Self { path: path.as_ref().to_owned() };
        folder.run(|| match Folder::peek(&folder.path)? {
            Content::Log => Ok(folder.clone()),
            Content::Nothing => Err(Fault::other("there is no store in this folder")),
            Content::Format1 => Err(Fault::other(
                "it has format 1: start its archive or publisher with this release, which migrates it; to back it up \
                 before that, stop it and copy the folder",
            )),
        })
    }

    /// Describes the store from its index.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn contents(&self) -> Result<Contents, StoreError> {
        self.run(|| {
            let mut snapshot = Snapshot::open(&self.path)?;
            snapshot.adopt_rules()?;
            snapshot.with(|storage| inspect::contents(storage, &Reserve::new(&self.path)))
        })
    }

    /// Verifies every checksum. A running store is notified of any damage, and repairs it.
    ///
    /// # Errors
    /// [`StoreError`]. Damage is not an error.
    pub fn verify(&self, mut progress: impl FnMut(Progress)) -> Result<Verification, StoreError> {
        let (found, request) =
            self.run(|| inspect::verify(&mut Snapshot::open(&self.path)?, now_ms(), &mut progress))?;
        if !found.damage.is_empty() {
            // This needs write access. The store's own scrub finds the damage too.
            let _ = client::notify(&self.path, request);
        }
        Ok(found)
    }

    /// Passes the messages of the selected channels to `sink`, in the order in which they were stored.
    ///
    /// # Errors
    /// [`StoreError`]. Damaged messages are skipped, and listed in the result.
    pub fn export(
        &self,
        channels: &Channels,
        mut sink: impl FnMut(StoredMessage, Progress) -> ControlFlow<()>,
    ) -> Result<Tally, StoreError> {
        self.run(|| {
            let mut records = Records::new(Snapshot::open(&self.path)?, channels)?;
            records.batches().and_then(|source| records.export(source, &mut sink))
        })
    }

    /// Like [`export`](Self::export), for the latest values, by channel and key. Deleted keys are left out.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn export_values(
        &self,
        channels: &Channels,
        mut sink: impl FnMut(StoredMessage, Progress) -> ControlFlow<()>,
    ) -> Result<Tally, StoreError> {
        self.run(|| {
            let mut records = Records::new(Snapshot::open(&self.path)?, channels)?;
            records.values().and_then(|source| records.export(source, &mut sink))
        })
    }

    /// Copies the archive into a new or empty folder, which is then a store itself.
    ///
    /// The copy gets its own id when it is first opened, and has no outbox, so it can run beside the original.
    ///
    /// # Errors
    /// [`StoreError`]. An unfinished copy cannot be opened.
    pub fn back_up(
        &self,
        target: impl AsRef<Path>,
        mut progress: impl FnMut(Progress),
    ) -> Result<Tally, StoreError> {
        let (target, mut snapshot) =
            (Self { path: target.as_ref().to_owned() }, self.run(|| Snapshot::open(&self.path))?);
        let rules = self.run(|| snapshot.rules())?;
        target.run(|| {
            if is_inside(&target.path, &self.path)? {
                return Err(Fault::other("a backup cannot be inside the store that it copies"));
            }
            if unless_missing(target.path.read_dir().map(|mut entries| entries.next().is_some()))? {
                return Err(Fault::other("a backup needs a new or empty folder"));
            }
            let (mut folder, records) =
                (Folder::lock(&target.path)?, Records::new(snapshot, &Channels::All)?);
            match medium::import_into(&folder, &rules)
                .and_then(|import| records.back_up(import, &mut progress))
                .and_then(|tally| Ok(keys::back_up(&self.path, &target.path).map(|()| tally)?))
            {
                Ok(tally) => Ok(folder.complete().map(|()| tally)?),
                Err(fault) => {
                    let _ = folder.abandon();
                    Err(if fault.is_full() {
                        Fault::other("its disk has no room for the backup")
                    } else {
                        fault
                    })
                }
            }
        })
    }

    /// Erases the messages and values of the selected channels. If `before` is given, only those stored
    /// before that time are erased.
    ///
    /// This store will not copy the erased data from other archives again. The other archives still retain
    /// their own copies.
    ///
    /// # Errors
    /// [`StoreError`]. The purge may then be partial, and the call can be repeated.
    pub fn purge(
        &self,
        channels: &Channels,
        before: Option<SystemTime>,
        mut progress: impl FnMut(Progress),
    ) -> Result<Tally, StoreError> {
        let purge = Some(PurgeEntry {
            channels: Selector::new(channels),
            before_ms: before.map_or(u64::MAX, unix_ms),
        });
        let reply = self.run(|| {
            client::execute(&self.path, Request { purge, ..Request::default() }, now_ms(), &mut |reply| {
                progress(Progress { done: reply.messages + reply.values, total: 0 });
            })
        })?;
        Ok(Tally { messages: reply.messages, values: reply.values, ..Tally::default() })
    }

    /// Acknowledges an [unidentified loss](crate::Health::has_unidentified_loss), so that it is no longer
    /// reported.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn acknowledge_loss(&self) -> Result<(), StoreError> {
        let request = Request { acknowledges_loss: true, ..Request::default() };
        self.run(|| client::execute(&self.path, request, now_ms(), &mut |_| ()).map(drop))
    }

    fn run<T>(&self, call: impl FnOnce() -> Result<T, Fault>) -> Result<T, StoreError> {
        call().map_err(|fault| fault.at(&self.path))
    }
}

/// Returns whether `path`, which need not exist, is inside `folder`.
fn is_inside(path: &Path, folder: &Path) -> io::Result<bool> {
    let existing = std::path::absolute(path)?.ancestors().find_map(|ancestor| ancestor.canonicalize().ok());
    let folder = folder.canonicalize()?;
    Ok(existing.is_some_and(|existing| existing.starts_with(folder)))
}

fn now_ms() -> u64 {
    unix_ms(SystemTime::now())
}

fn unix_ms(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}
