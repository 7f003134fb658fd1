//! Transfers with one result each: a send that waits until its file is delivered, and a stream of finished downloads.
//!
//! A task owns the channel's [`Contents`], because that handle has a single stream of events. The task routes each event
//! to the send that waits for it, or to the stream of downloads.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use peerchannel::error::{MissingRight, NameError};
use peerchannel::{ChannelName, Mesh, NodeId};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};

use crate::event::ContentEvent;
use crate::info::Info;
use crate::source::Source;
use crate::{ContentOptions, Contents};

/// Maximum number of finished downloads that the application has not read. At the limit, transfers wait.
const UNREAD_MAX: usize = 1024;

/// A node's file transfers, for a program that needs their results but not the progress that [`Contents`] reports.
///
/// # Examples
/// ```
/// use peerchannel::Mesh;
/// use peerchannel_content::{ContentOptions, Download, Recipients, Source, Transfers};
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let folder = tempfile::tempdir()?;
/// # let (menu, inbox) = (folder.path().join("menu.txt"), folder.path().join("inbox"));
/// # std::fs::write(&menu, "soup")?;
/// # let here = "127.0.0.1:0".parse()?;
/// # let ann = Mesh::join("kitchen").open().listen(here).resolver("none").await?;
/// # let near_ann = format!("static:{}", ann.local_address());
/// # let bob = Mesh::join("kitchen").open().listen(here).resolver(near_ann).await?;
/// let (_, mut downloads) = Transfers::new(&bob).open("files", ContentOptions::receive_into(inbox))?;
/// let (sender, _open) = Transfers::new(&ann).open("files", ContentOptions::default())?;
///
/// let members = sender.send(Source::read(menu).await?, Recipients::Any(1)).await?;
/// assert!(members.contains(&bob.node_id()));
/// assert!(matches!(downloads.next().await, Some(Download::Received { .. })));
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Transfers {
    mesh: Mesh,
    /// The open channels. Two exchanges would compete for a channel's byte streams.
    open: Mutex<BTreeMap<ChannelName, mpsc::WeakSender<Download>>>,
}

impl Transfers {
    /// Creates the transfers of a node, with no channel open.
    #[must_use]
    pub fn new(mesh: &Mesh) -> Self {
        Self { mesh: mesh.clone(), open: Mutex::default() }
    }

    /// Starts exchanging files in `channel`, until the [`Downloads`] are dropped. Creates the folder of `options` if it
    /// is missing. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`TransferError`]. Nothing was started.
    pub fn open(
        &self,
        channel: &str,
        options: ContentOptions,
    ) -> Result<(FileSender, Downloads), TransferError> {
        let name = ChannelName::new(channel)?;
        let channel = self.mesh.channel(channel);
        channel.rights().check_exchange(&name)?;
        match &options.folder {
            Some(folder) => std::fs::create_dir_all(folder)
                .map_err(|error| TransferError::Folder { folder: folder.clone(), error })?,
            None if options.replace => return Err(TransferError::ReplaceWithoutFolder),
            None => {}
        }
        let (finished, downloads) = mpsc::channel(UNREAD_MAX);
        self.reserve(name, &finished)?;

        let (offers, offered) = mpsc::channel(1);
        let is_receiving = options.folder.is_some();
        let contents = Contents::new(channel.clone(), options);
        let router = Router { contents, finished, is_receiving, deliveries: Vec::new() };
        tokio::spawn(async move {
            // The receipts of other members are meant for this node.
            if channel.take_custody().await.is_ok() {
                router.run(offered).await;
            }
        });
        Ok((FileSender(offers), Downloads(downloads)))
    }

    /// Reserves a channel until the receiver of `finished` is dropped.
    fn reserve(&self, channel: ChannelName, finished: &mpsc::Sender<Download>) -> Result<(), TransferError> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|_, finished| finished.upgrade().is_some_and(|finished| !finished.is_closed()));
        if open.contains_key(&channel) {
            return Err(TransferError::AlreadyOpen(channel));
        }
        open.insert(channel, finished.downgrade());
        Ok(())
    }
}

/// Sends files in one channel. Cheap to clone.
#[derive(Debug, Clone)]
pub struct FileSender(mpsc::Sender<Offer>);

/// The members for which a send waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Recipients {
    /// One member, which alone gets the offer.
    Member(NodeId),
    /// Any this many members. All of them get the offer.
    Any(usize),
}

impl FileSender {
    /// Offers a file or folder, waits until the recipients have stored it, and returns those that have.
    ///
    /// It waits indefinitely for them to appear; add a timeout if needed. Dropping the future does not withdraw
    /// the offer, which stays until the channel's [`Downloads`] are dropped.
    ///
    /// # Errors
    /// [`TransferError::Failed`] or [`TransferError::Closed`].
    pub async fn send(&self, source: Source, to: Recipients) -> Result<BTreeSet<NodeId>, TransferError> {
        // An offer lasts as long as the exchange, so open files would accumulate.
        source.close();
        let (to, count) = match to {
            Recipients::Member(member) => (Some(member), 1),
            Recipients::Any(count) => (None, count),
        };
        let (done, delivered) = oneshot::channel();
        let delivery = Delivery { info: source.info().clone(), to, count, members: BTreeSet::new(), done };
        self.0.send(Offer { source, delivery }).await.map_err(|_| TransferError::Closed)?;
        delivered.await.map_err(|_| TransferError::Closed)?
    }
}

/// The finished downloads of one channel. Dropping this stops all of the channel's transfers.
#[derive(Debug)]
#[must_use = "nothing is offered or fetched once it is dropped"]
pub struct Downloads(mpsc::Receiver<Download>);

impl Downloads {
    /// Waits for a download to end. Returns `None` after this node has left the mesh. Cancel safe.
    pub async fn next(&mut self) -> Option<Download> {
        self.0.recv().await
    }
}

/// The outcome of a download.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Download {
    /// The file or folder is complete and verified.
    #[non_exhaustive]
    Received {
        /// What was offered.
        info: Info,
        /// Where it is stored.
        path: PathBuf,
    },
    /// The download was given up.
    #[non_exhaustive]
    Failed {
        /// What was offered.
        info: Info,
        /// The cause, for people.
        why: String,
    },
}

/// The reason why a channel's transfers did not start, or a file was not delivered.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TransferError {
    /// The channel's name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// This member may not both read and publish in the channel.
    #[error(transparent)]
    Forbidden(#[from] MissingRight),
    /// [`ContentOptions::replace`] is set without a folder.
    #[error("replace needs a folder")]
    ReplaceWithoutFolder,
    /// The folder for received files cannot be created.
    #[error("cannot use {} as the folder: {error}", folder.display())]
    #[non_exhaustive]
    Folder {
        /// The folder.
        folder: PathBuf,
        /// The underlying error.
        error: std::io::Error,
    },
    /// This node already exchanges files in the channel.
    #[error("the files of {:?} are already open: use or close that exchange", .0.as_str())]
    AlreadyOpen(ChannelName),
    /// The recipient has declined the file, a member has a newer version, or the file is no longer readable.
    #[error("{0}")]
    Failed(String),
    /// The channel's [`Downloads`] were dropped, or this node has left the mesh.
    #[error("the exchange of files has ended")]
    Closed,
}

#[derive(Debug)]
struct Offer {
    source: Source,
    delivery: Delivery,
}

/// A `send` call that waits until `count` members have stored its file.
#[derive(Debug)]
struct Delivery {
    info: Info,
    to: Option<NodeId>,
    count: usize,
    members: BTreeSet<NodeId>,
    done: oneshot::Sender<Result<BTreeSet<NodeId>, TransferError>>,
}

struct Router {
    contents: Contents,
    finished: mpsc::Sender<Download>,
    is_receiving: bool,
    deliveries: Vec<Delivery>,
}

impl Router {
    /// Runs until the application drops its [`Downloads`] or the node leaves the mesh.
    async fn run(mut self, mut offered: mpsc::Receiver<Offer>) {
        loop {
            tokio::select! {
                () = self.finished.closed() => return,
                Some(Offer { source, delivery }) = offered.recv() => {
                    if self.contents.offer_source(source, delivery.to).await.is_err() {
                        return;
                    }
                    self.deliveries.push(delivery);
                }
                event = self.contents.next() => {
                    let Some(event) = event else { return };
                    if let Some(download) = self.route(event) {
                        // If the receiver is closed, the next iteration returns.
                        let _ = self.finished.send(download).await;
                    }
                }
            }
            let is_over = |delivery: &mut Delivery| {
                delivery.members.len() >= delivery.count || delivery.done.is_closed()
            };
            for Delivery { members, done, .. } in self.deliveries.extract_if(.., is_over) {
                let _ = done.send(Ok(members));
            }
        }
    }

    /// Applies an event to the waiting `send` calls. Returns the download that the event ends, if any.
    fn route(&mut self, event: ContentEvent) -> Option<Download> {
        match event {
            ContentEvent::Received { info, path } => return Some(Download::Received { info, path }),
            ContentEvent::Delivered { info, member } => {
                let is_meant = |delivery: &&mut Delivery| {
                    delivery.info == info && delivery.to.is_none_or(|to| to == member)
                };
                for delivery in self.deliveries.iter_mut().filter(is_meant) {
                    delivery.members.insert(member);
                }
            }
            ContentEvent::Declined { info, member, why } => {
                let message = format!("{} declined {:?}: {why}", member.short(), info.name);
                if !self.fail(&message, |delivery| delivery.info == info && delivery.to == Some(member)) {
                    tracing::warn!("{message}");
                }
            }
            ContentEvent::Outdated { info, member } => {
                let message =
                    format!("{:?} is superseded: {} has a newer version", info.name, member.short());
                self.fail(&message, |delivery| delivery.info == info && delivery.to.is_none());
            }
            ContentEvent::Failed { info, why } => {
                let message = format!("the offer of {:?} is withdrawn: {why}", info.name);
                if !self.fail(&message, |delivery| delivery.info == info) {
                    if self.is_receiving {
                        return Some(Download::Failed { info, why });
                    }
                    tracing::warn!("{message}");
                }
            }
            ContentEvent::Stalled { info, why } => tracing::warn!("{:?} is stalled: {why}", info.name),
            _ => {}
        }
        None
    }

    /// Ends the matching `send` calls with an error. Returns whether there were any.
    fn fail(&mut self, message: &str, matches: impl FnMut(&mut Delivery) -> bool) -> bool {
        let waiting = self.deliveries.len();
        for delivery in self.deliveries.extract_if(.., matches) {
            let _ = delivery.done.send(Err(TransferError::Failed(message.to_owned())));
        }
        self.deliveries.len() < waiting
    }
}
