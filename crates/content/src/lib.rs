//! Verified, resumable file and folder sharing in a mesh, with downloads from many members in parallel.
//!
//! # How it works
//! A file is offered in a channel of a [`Mesh`](peerchannel::Mesh) by its BLAKE3 hash, the one that `b3sum`
//! prints. A receiver fetches pieces of 256 KiB over [byte streams](peerchannel::Channel::open_stream), from
//! the member that offered the file and from any member that already has part of it. Each piece is verified
//! against the hash on its own, so it can be relayed before the rest has arrived, and a file spreads at the
//! combined bandwidth of all members.
//!
//! # Guarantees
//! - A file that is [`Received`](ContentEvent::Received) has the hash that was offered. Until then it has a
//!   temporary name.
//! - [`Delivered`](ContentEvent::Delivered) means that the member had the file in its folder after the offer
//!   was made, under the offered name or a numbered variant of it. Offering it again restores a copy that was
//!   moved or damaged. A member of version 0.1.0 confirms only the content, so further names for it are
//!   [`Declined`](ContentEvent::Declined).
//! - A received file is open only while a piece of it is read for another member.
//! - After a crash, the same offer resumes the download without fetching the saved pieces again.
//! - No local file is overwritten, except with [`ContentOptions::replace`]. A name chosen by a peer cannot
//!   escape the folder.
//! - Modification times are preserved, and so are permissions within the receiver's umask. Until a download
//!   is complete, only its owner can access it. Owners and the setuid, setgid and sticky bits are not sent.
//!   Windows and versions up to 0.2.0 neither send nor apply permissions, and the sender logs a warning if
//!   one of them stores a private file.
//! - Relative symbolic links that stay inside a folder are preserved, and no received link leads outside it.
//!   Windows and version 0.2.0 store a link as a file that contains its target, and the sender logs a
//!   warning.
//! - A folder is one object. It appears complete, as a new folder, and is never merged into an existing one.
//!   Unpacking it briefly takes twice its size on disk. See [`ContentOptions::accept_folders`] and
//!   [`Source`].
//! - Memory use does not grow with the file, except for 64 bytes per piece: 256 KiB for a gigabyte.
//! - A member that sends data that does not match the hash is not asked again.
//!
//! # Access control
//! The mesh's admission decides which nodes can join, and therefore offer files. Every member can fetch a
//! file that is offered to all; only the recipient can fetch a file that is offered to one member.
//!
//! # Example
//! Two members in one process find each other by address. Between machines on one LAN, omit the `listen` and
//! `resolver` options.
//!
//! ```
//! use peerchannel::Mesh;
//! use peerchannel_content::{ContentEvent, ContentOptions, Contents};
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let (menus, downloads) = (tempfile::tempdir()?, tempfile::tempdir()?);
//! # let (menu, downloads) = (menus.path().join("menu.txt"), downloads.path());
//! # std::fs::write(&menu, "soup")?;
//! let here = "127.0.0.1:0".parse()?;
//! let ann = Mesh::join("kitchen").open().listen(here)
//! #   .resolver("static:127.0.0.1:9") // Disables LAN discovery.
//!     .await?;
//! let near_ann = format!("static:{}", ann.local_address());
//! let bob = Mesh::join("kitchen").open().listen(here).resolver(near_ann).await?;
//!
//! let mut contents = Contents::new(bob.channel("files"), ContentOptions::receive_into(downloads));
//! let offers = Contents::new(ann.channel("files"), ContentOptions::default());
//! offers.offer(menu).await?;
//! while let Some(event) = contents.next().await {
//!     if let ContentEvent::Received { path, .. } = event {
//!         assert_eq!(std::fs::read(path)?, b"soup");
//!         break;
//!     }
//! }
//! # Ok(())
//! # }
//! ```

mod bits;
mod disk;
mod event;
mod exchange;
mod fetch;
mod folder;
mod frames;
mod give;
mod inbox;
mod info;
mod legacy;
mod links;
mod names;
mod object;
mod offer;
mod partial;
mod permissions;
mod picker;
mod recent;
mod refusal;
mod replace;
mod serve;
mod shares;
mod source;
mod stall;
mod stamp;
mod transfers;
mod unpack;
mod versions;

use std::path::PathBuf;

use peerchannel::error::MissingRight;
use peerchannel::{Channel, Left, NodeId};
use thiserror::Error;
use tokio::sync::mpsc;

pub use crate::event::ContentEvent;
pub use crate::info::{Info, Kind, ObjectId, SIZE_MAX};
pub use crate::source::Source;
pub use crate::transfers::{Download, Downloads, FileSender, Recipients, TransferError, Transfers};

use crate::exchange::{Command, Exchange};

/// Capacity of the event channel. Progress events are dropped while it is full.
const EVENTS_MAX: usize = 256;

/// Options that control which offers a member accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ContentOptions {
    /// The folder for received files. The default is `None`, which fetches nothing.
    pub folder: Option<PathBuf>,
    /// Maximum size in bytes of a file or folder to fetch. The default is 16 GiB. Without a limit, any member
    /// could fill the disk with its offers.
    ///
    /// This value also limits the number of entries in a folder: one entry is allowed for every 4 KiB of
    /// `size_max`. At least 1024 entries are always allowed.
    pub size_max: u64,
    /// Whether to fetch offered folders as well as files. Default `false`.
    pub accept_folders: bool,
    /// Whether a received file or folder replaces the one of its name, instead of getting a numbered name.
    /// Default `false`.
    ///
    /// The newest version of a name is the one that was offered last, by the senders' clocks. An older
    /// version never replaces it, even after a restart, and is reported as
    /// [`Superseded`](ContentEvent::Superseded). The versions are recorded in the subfolder
    /// `.peerchannel-versions`. An offer that is dated more than a day ahead of this node's clock is
    /// declined.
    ///
    /// A file is replaced atomically. So is a folder on Linux and macOS, if the file system can exchange two
    /// names; elsewhere its name is briefly missing. The old folder is deleted with everything in it.
    ///
    /// An offer is declined if it would replace a local folder that was neither received nor offered here, or
    /// if its name was sanitized to that of another file. A file that this node offers from
    /// [`folder`](Self::folder) counts as the newest version of its name.
    ///
    /// ```
    /// let mut options = peerchannel_content::ContentOptions::receive_into("config");
    /// options.replace = true;
    /// ```
    pub replace: bool,
}

impl Default for ContentOptions {
    fn default() -> Self {
        Self { folder: None, size_max: 16 << 30, accept_folders: false, replace: false }
    }
}

impl ContentOptions {
    /// Returns options that fetch all offered files into `folder`, which must exist.
    pub fn receive_into(folder: impl Into<PathBuf>) -> Self {
        Self { folder: Some(folder.into()), ..Self::default() }
    }
}

/// An error from offering a file or folder. Nothing was offered.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum OfferError {
    /// The path cannot be read, is not a file or folder, or exceeds a limit.
    #[error("{}: {source}", path.display())]
    File {
        /// The path that was to be offered.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
    /// This member may not both read and publish in the channel.
    #[error(transparent)]
    Forbidden(#[from] MissingRight),
}

/// A handle for offering and receiving files in one channel. Offers, downloads and relaying stop when the
/// handle is dropped.
///
/// Create only one `Contents` per channel on each node. Two of them would compete for the channel's incoming
/// byte streams.
#[derive(Debug)]
#[must_use = "nothing is offered or fetched once it is dropped"]
pub struct Contents {
    commands: mpsc::Sender<Command>,
    events: mpsc::Receiver<ContentEvent>,
    permission: Result<(), MissingRight>,
}

impl Contents {
    /// Starts sharing content in `channel`, which should carry nothing else.
    ///
    /// Must be called within a tokio runtime.
    pub fn new(channel: Channel, options: ContentOptions) -> Self {
        let (commands, commands_in) = mpsc::channel(1);
        let (events_in, events) = mpsc::channel(EVENTS_MAX);
        channel.exempt_from_flush();
        let (notices, streams) = (channel.subscribe(), channel.streams());
        let permission = channel.name().map_or(Ok(()), |name| channel.rights().check_exchange(name));
        let exchange = Exchange::new(channel, options, events_in);
        // The task ends when the handle is dropped, and aborts all transfers.
        tokio::spawn(exchange.run(commands_in, notices, streams));
        Self { commands, events, permission }
    }

    /// Checks that this member may send and receive files, which needs the rights to read and to publish in the
    /// channel. Otherwise nothing is offered or fetched.
    ///
    /// # Errors
    /// [`MissingRight`] if not.
    fn check_rights(&self) -> Result<(), MissingRight> {
        self.permission.clone()
    }

    /// Hashes a file or folder and offers it to every member, including those that join later.
    ///
    /// Dropping the future never leaves a partial offer: it is made completely or not at all.
    ///
    /// # Errors
    /// [`OfferError`].
    pub async fn offer(&self, path: impl Into<PathBuf> + Send) -> Result<Info, OfferError> {
        self.check_rights()?;
        Ok(self.offer_source(Source::read(path).await?, None).await?)
    }

    /// Offers a file or folder to one member only, retrying until that member accepts it.
    ///
    /// Dropping the future never leaves a partial offer: it is made completely or not at all.
    ///
    /// # Errors
    /// [`OfferError`].
    pub async fn offer_to(
        &self,
        member: NodeId,
        path: impl Into<PathBuf> + Send,
    ) -> Result<Info, OfferError> {
        self.check_rights()?;
        Ok(self.offer_source(Source::read(path).await?, Some(member)).await?)
    }

    /// Offers an already hashed source to the member `to`, or to all members if `None`.
    ///
    /// Dropping the future never leaves a partial offer: it is made completely or not at all.
    ///
    /// # Errors
    /// [`Left`] if this node has left the mesh.
    pub async fn offer_source(&self, source: Source, to: Option<NodeId>) -> Result<Info, Left> {
        let info = source.info().clone();
        let share = Command::Share { object: source.object, with: to, time: disk::now() };
        self.commands.send(share).await.map_err(|_| Left)?;
        Ok(info)
    }

    /// Returns the next event, or `None` after this node has left the mesh. Cancel safe.
    ///
    /// Call this regularly: while too many events are unread, running transfers continue but new offers wait.
    pub async fn next(&mut self) -> Option<ContentEvent> {
        self.events.recv().await
    }
}

/// Compiles the README's example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
