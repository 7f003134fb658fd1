//! The offering of files from within the chat. A separate task handles the offers, so that the chat never
//! blocks on disk I/O.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use indicatif::DecimalBytes;
use peerchannel::{Channel, Mesh, MeshEvent, MeshName, NodeId};
use peerchannel_content::{ContentEvent, ContentOptions, Contents, Info, Source};
use tokio::sync::mpsc;

use crate::failure::with_causes;
use crate::printable::printable;
use crate::session::hint;

/// Maximum number of files that one chat offers. Each stays open until the chat ends.
const OFFERED_MAX: usize = 32;

/// Maximum number of files queued while another is being read.
const WAITING_MAX: usize = 8;

/// Capacity of the queue of status updates. When it is full, the offer task waits, but transfers continue.
const UPDATES_MAX: usize = 32;

/// Maximum number of downloading members tracked per offered file. It equals a node's default member limit.
/// Anyone can create new identities, so without a limit fake members could exhaust memory.
const COUNTED_MAX: usize = 10_000;

/// The name of the channel in which the chat offers files, which is also the default channel of
/// `receive-files`.
const FILES: &str = "files";

/// A status update for an offered file. It replaces the earlier update with the same file number.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FileUpdate {
    pub(super) number: usize,
    pub(super) text: String,
}

/// A handle to the task that offers the chat's files to other members. Dropping it ends the offers.
#[derive(Debug)]
pub(super) struct Offers(mpsc::Sender<PathBuf>);

impl Offers {
    /// Spawns the task that offers files to other members. Returns a handle to the task, and a receiver for
    /// the files' status updates.
    pub(super) fn new(mesh: Mesh, chat: Channel) -> (Self, mpsc::Receiver<FileUpdate>) {
        let (files, waiting) = mpsc::channel(WAITING_MAX);
        let (news, told) = mpsc::channel(UPDATES_MAX);
        // The task ends when either the handle or the receiver is dropped.
        tokio::spawn(async move { drop(run(&mesh, &chat, waiting, &news).await) });
        (Self(files), told)
    }

    /// Queues a file to be offered. Returns `false` if the queue is full.
    pub(super) fn offer(&self, file: &str) -> bool {
        // Expand `~/` here, since no shell is involved.
        let at_home = file.strip_prefix("~/").and_then(|rest| Some(std::env::home_dir()?.join(rest)));
        self.0.try_send(at_home.unwrap_or_else(|| file.into())).is_ok()
    }
}

/// The error when a file's status update cannot be sent because the chat has dropped the receiver.
type ReceiverDropped = mpsc::error::SendError<FileUpdate>;

async fn run(
    mesh: &Mesh,
    chat: &Channel,
    mut waiting: mpsc::Receiver<PathBuf>,
    news: &mpsc::Sender<FileUpdate>,
) -> Result<(), ReceiverDropped> {
    let Some(first) = waiting.recv().await else { return Ok(()) };
    // Join the files channel only once there is something to offer.
    let mut contents = Contents::new(mesh.channel(FILES), ContentOptions::default());
    let mut events = mesh.events();
    let mut offered: Vec<Offered> = Vec::new();
    let (mut next, mut number) = (Some(first), 0);
    loop {
        if let Some(path) = next.take() {
            number += 1;
            let text = format!("{}: reading it", printable(&path.to_string_lossy()));
            news.send(FileUpdate { number, text }).await?;
            // Other transfers continue meanwhile, and their events are reported afterwards.
            let text = match offer(&contents, &path, &offered).await {
                Ok((info, skipped)) => {
                    let file =
                        Offered { number, info, skipped, fetching: BTreeSet::new(), has: BTreeSet::new() };
                    let (invitation, text) = (file.invitation(mesh.mesh_name()), file.text());
                    offered.push(file);
                    match chat.publish(invitation).await {
                        Ok(_) => text,
                        Err(error) => {
                            format!("{text}; the chat announcement failed: {}", with_causes(&error))
                        }
                    }
                }
                Err(why) => why,
            };
            news.send(FileUpdate { number, text }).await?;
        }
        let changed: Vec<FileUpdate> = tokio::select! {
            path = waiting.recv() => match path {
                Some(path) => {
                    next = Some(path);
                    continue;
                }
                None => return Ok(()),
            },
            event = contents.next() => match event {
                Some(event) => offered.iter_mut().filter_map(|file| file.on_content_event(&event)).collect(),
                None => return Ok(()),
            },
            Some(event) = events.next() => match event {
                MeshEvent::MemberDown { node, .. } => {
                    offered.iter_mut().filter_map(|file| file.on_member_down(node)).collect()
                }
                _ => continue,
            },
        };
        for changed in changed {
            news.send(changed).await?;
        }
    }
}

/// Offers a file or folder to all members. Returns its info and the number of skipped entries, or an error
/// message.
async fn offer(contents: &Contents, path: &Path, offered: &[Offered]) -> Result<(Info, usize), String> {
    let name = printable(&path.to_string_lossy());
    if offered.len() >= OFFERED_MAX {
        return Err(format!(
            "{name} is not offered: the limit is {OFFERED_MAX} files, use `send-file` for more"
        ));
    }
    if !path.is_file() && !path.is_dir() {
        let why = if path.exists() { "not a file or folder" } else { "there is no such file" };
        return Err(format!("{name} is not offered: {why}"));
    }
    let source = Source::read(path).await;
    let source = source.map_err(|error| format!("not offered: {}", printable(&error.to_string())))?;
    if offered.iter().any(|file| file.info == *source.info()) {
        return Err(format!("{name} is already offered"));
    }
    let skipped = source.skipped().len();
    let info = contents.offer_source(source, None).await.map_err(|error| format!("not offered: {error}"))?;
    Ok((info, skipped))
}

/// A file on offer.
#[derive(Debug)]
struct Offered {
    number: usize,
    info: Info,
    // Number of symbolic links and special files skipped in a folder.
    skipped: usize,
    // Members that are fetching the file or have fetched it.
    fetching: BTreeSet<NodeId>,
    has: BTreeSet<NodeId>,
}

impl Offered {
    /// Applies a content event, and returns a status update if it affects this file.
    fn on_content_event(&mut self, event: &ContentEvent) -> Option<FileUpdate> {
        let new = match event {
            ContentEvent::Fetches { id, member } if *id == self.info.id => count(&mut self.fetching, *member),
            ContentEvent::Delivered { info, member } if *info == self.info => count(&mut self.has, *member),
            ContentEvent::Stalled { info, why } if *info == self.info => {
                return Some(FileUpdate {
                    number: self.number,
                    text: format!("{}; stalled: {why}", self.text()),
                });
            }
            ContentEvent::Failed { info, why } if *info == self.info => {
                return Some(FileUpdate {
                    number: self.number,
                    text: format!("{}: no longer offered: {why}", self.name()),
                });
            }
            _ => false,
        };
        new.then(|| self.news())
    }

    /// Stops counting a departed member as a downloader. Returns a status update if the member's download was
    /// unfinished.
    fn on_member_down(&mut self, member: NodeId) -> Option<FileUpdate> {
        (self.fetching.remove(&member) && !self.has.contains(&member)).then(|| self.news())
    }

    fn news(&self) -> FileUpdate {
        FileUpdate { number: self.number, text: self.text() }
    }

    fn text(&self) -> String {
        match (self.has.len(), self.fetching.union(&self.has).count()) {
            (_, 0) => format!("{}: offered, no downloads yet", self.name()),
            (has, all) => format!("{}: {has} of {all} recipients have it", self.name()),
        }
    }

    /// Returns the chat message that announces the file.
    fn invitation(&self, mesh: &MeshName) -> String {
        let command = hint::for_others("receive-files", mesh, " --dir downloads");
        format!("{} is available: `{command}` fetches it", self.name())
    }

    fn name(&self) -> String {
        let skipped = match self.skipped {
            0 => String::new(),
            count => format!(", symbolic links and special files left out: {count}"),
        };
        format!("{} ({}{skipped})", printable(&self.info.name), DecimalBytes(self.info.size))
    }
}

/// Inserts a member unless the set is full. Returns whether it was newly inserted.
fn count(members: &mut BTreeSet<NodeId>, member: NodeId) -> bool {
    members.len() < COUNTED_MAX && members.insert(member)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_recipients_counted_for_an_offer_is_bounded() {
        let mut members = BTreeSet::new();
        let member = |number: usize| {
            let mut id = [0; 32];
            id[..8].copy_from_slice(&number.to_be_bytes());
            NodeId::from_bytes(id)
        };
        assert_eq!(
            (0..COUNTED_MAX + 9).filter(|number| count(&mut members, member(*number))).count(),
            COUNTED_MAX
        );
        assert!(!count(&mut members, member(0)));
    }
}
