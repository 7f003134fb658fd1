//! Files and folders for every member of a mesh: verified, resumable, fetched from many members at once.
//!
//! # The idea
//! A file is offered in a channel of a [`Mesh`](peerchannel::Mesh) by its BLAKE3 hash, the one that
//! `b3sum` prints. Whoever wants it fetches pieces of 256 KiB over
//! [byte streams](peerchannel::Channel::open_stream), from the member that offered it and from all
//! that have a part of it already. Each piece proves by itself that it belongs to the hash, so that
//! it can be passed on before the rest is there: a file spreads at the speed of everybody's
//! connections together.
//!
//! # Promises
//! - A file that is [`Received`](ContentEvent::Received) has the hash that was offered. Until then
//!   it has another name.
//! - [`Delivered`](ContentEvent::Delivered) means that the member had the file in its folder after
//!   the offer was made, under the offered name or a numbered variant of it. Offering it again
//!   restores a copy that was moved or damaged. A member of version 0.1.0 confirms only the content,
//!   so further names for it are [`Declined`](ContentEvent::Declined).
//! - A received file is open only while a piece of it is read for another member.
//! - What is here after a crash is not fetched again: the same offer goes on with it.
//! - No file of this machine is ever overwritten, and no name of others leads out of the folder.
//! - Modification times and the executable bit are kept. Owners and other mode bits are not sent.
//! - A folder is one object. It appears complete, as a new folder, and is never merged into an existing one.
//!   Unpacking it briefly takes twice its size on disk. See [`ContentOptions::accept_folders`] and [`Source`].
//! - Memory does not grow with the file, but for 64 bytes a piece: 256 KiB for a gigabyte.
//! - A member that sends what does not belong to the hash is not asked again.
//!
//! # Left to others
//! Who may join, and so who may offer, is the mesh's. What is offered to everybody, every member
//! can fetch; what is offered to one, only that one.
//!
//! # Example
//! This runs: two members in one process, which find each other by an address. Between machines of one
//! network leave the `listen` and `resolver` options out.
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
//! #   .resolver("static:127.0.0.1:9") // Asks no network: nobody is there.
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
mod names;
mod object;
mod offer;
mod partial;
mod recent;
mod refusal;
mod serve;
mod shares;
mod source;
mod stall;
mod unpack;

use std::path::PathBuf;

use peerchannel::{Channel, Left, NodeId};
use thiserror::Error;
use tokio::sync::mpsc;

pub use crate::event::ContentEvent;
pub use crate::info::{Info, Kind, ObjectId, SIZE_MAX};
pub use crate::source::Source;

use crate::exchange::{Exchange, Order};

/// Events that wait for the application; progress beyond is not told.
const EVENTS_MAX: usize = 256;

/// What a member takes part in.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ContentOptions {
    /// Where files of others go. Default nowhere: nothing is fetched.
    pub folder: Option<PathBuf>,
    /// Larger files and folders are not fetched, in bytes. Default 16 GiB: whoever may offer fills the disk.
    /// Beyond 1024 entries, a folder may have one for each 4 KiB of this limit.
    pub size_max: u64,
    /// Whether folders are fetched too, so that a received path may be a folder. Default `false`.
    pub accept_folders: bool,
}

impl Default for ContentOptions {
    fn default() -> Self {
        Self { folder: None, size_max: 16 << 30, accept_folders: false }
    }
}

impl ContentOptions {
    /// Fetches all offered files into a folder, which must be there.
    pub fn receive_into(folder: impl Into<PathBuf>) -> Self {
        Self { folder: Some(folder.into()), ..Self::default() }
    }
}

/// A file that is not offered.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum OfferError {
    /// It cannot be read, or is none.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The mesh was left.
    #[error(transparent)]
    Left(#[from] Left),
}

/// This member's part in what a channel shares. It offers and passes on until it is dropped.
///
/// Two of one channel and one node take each other's streams: make one.
#[derive(Debug)]
#[must_use = "nothing is offered or fetched once it is dropped"]
pub struct Contents {
    orders: mpsc::Sender<Order>,
    events: mpsc::Receiver<ContentEvent>,
}

impl Contents {
    /// Takes part in what the channel shares. The channel should carry nothing else.
    ///
    /// Must be called within a tokio runtime.
    pub fn new(channel: Channel, options: ContentOptions) -> Self {
        let (orders, orders_in) = mpsc::channel(1);
        let (events_in, events) = mpsc::channel(EVENTS_MAX);
        let (notices, streams) = (channel.subscribe(), channel.streams());
        let exchange = Exchange::new(channel, options, events_in);
        // Ends with the handle, and all transfers with it.
        tokio::spawn(exchange.run(orders_in, notices, streams));
        Self { orders, events }
    }

    /// Offers a file or folder to every member, those that come later included. Reads all of it first.
    ///
    /// Dropping the future offers nothing, or all.
    ///
    /// # Errors
    /// [`OfferError`].
    pub async fn offer(&self, path: impl Into<PathBuf> + Send) -> Result<Info, OfferError> {
        Ok(self.offer_source(Source::read(path).await?, None).await?)
    }

    /// Brings a file or folder to one member alone, as soon as it takes files.
    ///
    /// Dropping the future offers nothing, or all.
    ///
    /// # Errors
    /// [`OfferError`].
    pub async fn offer_to(
        &self,
        member: NodeId,
        path: impl Into<PathBuf> + Send,
    ) -> Result<Info, OfferError> {
        Ok(self.offer_source(Source::read(path).await?, Some(member)).await?)
    }

    /// Offers what has been read already: to one member, or with `None` to all.
    ///
    /// Dropping the future offers nothing, or all.
    ///
    /// # Errors
    /// [`Left`] if the mesh was left.
    pub async fn offer_source(&self, source: Source, to: Option<NodeId>) -> Result<Info, Left> {
        let info = source.info().clone();
        self.orders.send(Order::Share { object: source.object, with: to }).await.map_err(|_| Left)?;
        Ok(info)
    }

    /// The next event; `None` when the mesh was left. Read them: transfers of others go on without,
    /// but new ones wait. Cancel safe.
    pub async fn next(&mut self) -> Option<ContentEvent> {
        self.events.recv().await
    }
}

/// The README's program compiles.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
