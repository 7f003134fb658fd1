//! Files offered from within a chat, by a task of their own: nobody waits for a disk.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use indicatif::DecimalBytes;
use peerchannel::{Channel, Mesh, MeshEvent, MeshName, NodeId};
use peerchannel_content::{ContentEvent, ContentOptions, Contents, Info, Source};
use tokio::sync::mpsc;

use crate::failure::with_causes;
use crate::printable::printable;
use crate::session::hint;

/// Files that one chat offers: each stays open until it ends.
const OFFERED_MAX: usize = 32;

/// Files that wait while another is read.
const WAITING_MAX: usize = 8;

/// News that wait to be shown. The task waits for room; transfers go on.
const NEWS_MAX: usize = 32;

/// Members that are counted for a file: as many as a node knows by default. Identities cost nothing, and
/// whoever makes them up shall not fill this memory.
const COUNTED_MAX: usize = 10_000;

/// Where `receive-files` looks unless it is told otherwise.
const FILES: &str = "files";

/// How a file stands: takes the place of what was told of the same number before.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FileNews {
    pub(super) number: usize,
    pub(super) text: String,
}

/// Offers files until it is dropped.
#[derive(Debug)]
pub(super) struct Offers(mpsc::Sender<PathBuf>);

impl Offers {
    /// Starts the task, which tells the chat of each file.
    pub(super) fn new(mesh: Mesh, chat: Channel) -> (Self, mpsc::Receiver<FileNews>) {
        let (files, waiting) = mpsc::channel(WAITING_MAX);
        let (news, told) = mpsc::channel(NEWS_MAX);
        // Ends with either end.
        tokio::spawn(async move { drop(run(&mesh, &chat, waiting, &news).await) });
        (Self(files), told)
    }

    /// Offers a file, after those that wait. Tells whether there was room among them.
    pub(super) fn offer(&self, file: &str) -> bool {
        // There is no shell that would do it.
        let at_home = file.strip_prefix("~/").and_then(|rest| Some(std::env::home_dir()?.join(rest)));
        self.0.try_send(at_home.unwrap_or_else(|| file.into())).is_ok()
    }
}

/// Nobody reads the news any more.
type Unread = mpsc::error::SendError<FileNews>;

async fn run(
    mesh: &Mesh,
    chat: &Channel,
    mut waiting: mpsc::Receiver<PathBuf>,
    news: &mpsc::Sender<FileNews>,
) -> Result<(), Unread> {
    let Some(first) = waiting.recv().await else { return Ok(()) };
    // Who offers nothing takes no part in the channel of files.
    let mut contents = Contents::new(mesh.channel(FILES), ContentOptions::default());
    let mut events = mesh.events();
    let mut offered: Vec<Offered> = Vec::new();
    let (mut next, mut number) = (Some(first), 0);
    loop {
        if let Some(path) = next.take() {
            number += 1;
            let text = format!("{}: reading it", printable(&path.to_string_lossy()));
            news.send(FileNews { number, text }).await?;
            // The others go on meanwhile, and are told of later.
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
            news.send(FileNews { number, text }).await?;
        }
        let changed: Vec<FileNews> = tokio::select! {
            path = waiting.recv() => match path {
                Some(path) => {
                    next = Some(path);
                    continue;
                }
                None => return Ok(()),
            },
            event = contents.next() => match event {
                Some(event) => offered.iter_mut().filter_map(|file| file.heard(&event)).collect(),
                None => return Ok(()),
            },
            Some(event) = events.next() => match event {
                MeshEvent::MemberDown { node, .. } => {
                    offered.iter_mut().filter_map(|file| file.lost(node)).collect()
                }
                _ => continue,
            },
        };
        for changed in changed {
            news.send(changed).await?;
        }
    }
}

/// Offers a file or folder to all and counts its skipped entries, or says why not.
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
    // Symbolic links and special files in a folder.
    skipped: usize,
    // Members that fetch it or did.
    fetching: BTreeSet<NodeId>,
    has: BTreeSet<NodeId>,
}

impl Offered {
    /// The news if the event is any for this file.
    fn heard(&mut self, event: &ContentEvent) -> Option<FileNews> {
        let new = match event {
            ContentEvent::Fetches { id, member } if *id == self.info.id => count(&mut self.fetching, *member),
            ContentEvent::Delivered { info, member } if *info == self.info => count(&mut self.has, *member),
            ContentEvent::Stalled { info, why } if *info == self.info => {
                return Some(FileNews {
                    number: self.number,
                    text: format!("{}; stalled: {why}", self.text()),
                });
            }
            ContentEvent::Failed { info, why } if *info == self.info => {
                return Some(FileNews {
                    number: self.number,
                    text: format!("{}: no longer offered: {why}", self.name()),
                });
            }
            _ => false,
        };
        new.then(|| self.news())
    }

    /// A member is gone. Who went away with a part of it wants it no more.
    fn lost(&mut self, member: NodeId) -> Option<FileNews> {
        (self.fetching.remove(&member) && !self.has.contains(&member)).then(|| self.news())
    }

    fn news(&self) -> FileNews {
        FileNews { number: self.number, text: self.text() }
    }

    fn text(&self) -> String {
        match (self.has.len(), self.fetching.union(&self.has).count()) {
            (_, 0) => format!("{}: offered, no downloads yet", self.name()),
            (has, all) => format!("{}: {has} of {all} recipients have it", self.name()),
        }
    }

    /// What the others read in the chat.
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

/// Whether a member is new, and there is room to count it.
fn count(members: &mut BTreeSet<NodeId>, member: NodeId) -> bool {
    members.len() < COUNTED_MAX && members.insert(member)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn made_up_members_do_not_fill_the_memory() {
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
