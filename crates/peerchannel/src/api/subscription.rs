//! Subscriptions: the application's end of a bounded queue.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use peerchannel_mesh::{History, Reader};
use peerchannel_wire::{Channels, Cursor, NameError};

use crate::dispatch::{Next, Prelude, QueueReceiver};
use crate::driver::{Begun, Command, DriverHandle};
use crate::platform::wall_ms;
use crate::types::{HistoryError, Incoming, IncomingDirect, MeshEvent};

/// Items of one mesh as they come: messages, events or direct messages.
///
/// It yields what comes after it was made, and `None` once the mesh was left and everything
/// was read. It holds at most what [`Config`](crate::Config) says; whoever reads too slowly
/// loses the oldest items and is told how many (`Lagged`), unless it is
/// [`lossless`](Subscription::lossless). A subscription counts as a handle
/// of the mesh: the mesh is not left while it lives.
#[must_use = "a subscription that is dropped receives nothing"]
pub struct Subscribed<T> {
    receiver: QueueReceiver<T>,
    // Keeps the mesh joined.
    driver: DriverHandle,
    // Whose messages it yields.
    channels: Result<Channels, NameError>,
    // Only of one that began with history.
    progress: Option<Box<Progress<T>>>,
}

/// A subscription to messages.
pub type Subscription = Subscribed<Incoming>;

/// A subscription to what happens in the mesh.
pub type Events = Subscribed<MeshEvent>;

/// A subscription to direct messages.
pub type Directs = Subscribed<IncomingDirect>;

/// How far a subscription was read.
struct Progress<T> {
    // Until the queue is next.
    prelude: Option<Prelude<T>>,
    // All history was replayed and read, so the cursor may forget old streams.
    compacts: bool,
    start: Arc<OnceLock<Reader>>,
    // From the first item on.
    reader: Option<Reader>,
    // What it was to go on from.
    from: Option<Cursor>,
    // It begins with the latest values. A cursor counts all of them as read, with what lies between them.
    latest: bool,
}

impl<T> Subscribed<T> {
    pub(crate) const fn new(
        receiver: QueueReceiver<T>,
        driver: DriverHandle,
        channels: Result<Channels, NameError>,
    ) -> Self {
        Self { receiver, driver, channels, progress: None }
    }

    /// Waits for the next item; `None` when the mesh was left and everything was read.
    ///
    /// Cancel safe: dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<T> {
        poll_fn(|context| self.poll(Some(context))).await
    }

    /// The next item if one is there now.
    pub fn try_next(&mut self) -> Option<T> {
        match self.poll(None) {
            Poll::Ready(next) => next,
            Poll::Pending => None,
        }
    }

    /// Without a context, no task is woken later.
    fn poll(&mut self, mut context: Option<&mut Context<'_>>) -> Poll<Option<T>> {
        loop {
            let next = match ready!(self.poll_prelude(context.as_deref_mut())) {
                Some(item) => Some(item),
                None => match &mut context {
                    Some(context) => ready!(self.receiver.poll_next(context)),
                    None => self.receiver.try_next(),
                },
            };
            if next.as_ref().is_none_or(|item| self.is_news(item)) {
                return Poll::Ready(next);
            }
        }
    }

    /// The next replayed item; `None` once the queue is next.
    fn poll_prelude(&mut self, mut context: Option<&mut Context<'_>>) -> Poll<Option<T>> {
        while let Some(progress) = &mut self.progress
            && let Some(prelude) = &mut progress.prelude
        {
            match ready!(prelude.poll_next(context.as_deref_mut())) {
                Next::Item(item) => return Poll::Ready(Some(item)),
                Next::Start(reader) => (progress.reader, progress.latest) = (Some(*reader), false),
                Next::Live { receiver, complete } => {
                    receiver.inherit(&self.receiver);
                    (self.receiver, progress.prelude, progress.compacts) = (receiver, None, complete);
                }
                Next::Abandoned => progress.prelude = None,
            }
        }
        Poll::Ready(None)
    }

    fn is_news(&mut self, item: &T) -> bool {
        let Some(progress) = &mut self.progress else { return true };
        if progress.reader.is_none() {
            progress.reader = progress.start.get().cloned();
        }
        let Some(reader) = &mut progress.reader else { return true };
        let is_news = self.receiver.read(item, reader);
        if progress.compacts {
            reader.compact(wall_ms);
        }
        is_news
    }
}

impl Subscribed<Incoming> {
    /// Applies backpressure instead of dropping messages when the reader is slow.
    ///
    /// What does not fit into the queue is read back from this node's retention, in order. Publishers
    /// wait for the reader as they do for a slow member: while it takes `min_rate` (64 KiB/s), and for
    /// `slow_after` (10 s) if it stalls. After that they go on, and messages that leave retention
    /// unread are reported as a [`Gap`](crate::Gap).
    ///
    /// Retention holds no best-effort messages: 4 MiB of them can wait, the rest is `Lagged`. Nor does
    /// it hold messages that this node's filter does not propagate, which become gaps.
    /// [`try_next`](Self::try_next) may return `None` while the queue is being refilled.
    ///
    /// ```no_run
    /// # async fn example(mesh: peerchannel::Mesh) {
    /// let mut orders = mesh.channel("orders").subscribe().lossless();
    /// while let Some(order) = orders.next().await {
    ///     println!("{order}");
    /// }
    /// # }
    /// ```
    pub fn lossless(self) -> Self {
        self.driver.registry().make_lossless(&self.receiver);
        self
    }

    /// Takes no new messages: the subscription yields those that arrived so far, then ends.
    ///
    /// Drain a lossless subscription this way before leaving the mesh, which frees retention.
    pub fn close(&mut self) {
        self.receiver.drain();
        if let Some(prelude) = self.progress.as_mut().and_then(|progress| progress.prelude.as_mut()) {
            prelude.close();
        }
    }

    /// Lets a subscription to a channel or a pattern begin earlier: with its last messages, with those of a
    /// while, or after those that an earlier subscription read, in another life of the program
    /// too.
    ///
    /// ```no_run
    /// # async fn example(mesh: peerchannel::Mesh) -> peerchannel::Result<()> {
    /// use peerchannel::History;
    ///
    /// let mut inbox = mesh.channel("orders").subscribe().history(History::Last(50)).await?;
    /// while let Some(incoming) = inbox.next().await {
    ///     println!("{incoming}"); // fifty old ones, then what comes
    ///     if let Some(cursor) = inbox.cursor() {
    ///         std::fs::write("orders.cursor", cursor.to_string())?;
    ///     }
    /// }
    ///
    /// // After a restart:
    /// let cursor = std::fs::read_to_string("orders.cursor")?.parse().expect("what was written");
    /// let inbox = mesh.channel("orders").subscribe().history(History::From(cursor)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Where the mesh has an [archive](crate::Join::store), and for patterns, history is streamed at the
    /// reader's pace from the archives and the neighbors, however long it is. Each stream is in order, and
    /// streams are merged by publish time where one source has them all. Latest values come in the order
    /// of channel and key. The limits below do not apply then.
    ///
    /// Otherwise history is what this node and its neighbors still retain: the youngest 64 MiB of the mesh,
    /// of which a subscription begins with at most half of
    /// [`subscription_bytes`](crate::Config::subscription_bytes), each message counting 256 bytes
    /// beyond its own (fewer than 32,768 by default). Its messages say so
    /// ([`Message::history`](crate::Message::history)); this node's own are among them, unless it
    /// goes on from a cursor and has echo off. They come first, in the order of their publish
    /// times and never against that of an author; then, without a hole and without a duplicate,
    /// what is published from now on. As a rule that takes some round trips, and up to 30 s where
    /// neighbors are slow, or 5 min while a long one keeps coming;
    /// before this node found a neighbor, nothing is yielded. If the request is not answered, or the
    /// subscription ends first, it yields [`Incoming::Incomplete`].
    /// History and what is published meanwhile share the subscription's queue: beyond its bytes or its
    /// [`subscription_items`](crate::Config::subscription_items) the oldest are a lag, unless the
    /// subscription is [`lossless`](Self::lossless).
    ///
    /// With [`History::Latest`] it begins with the latest value of each key
    /// ([`Channel::publish_keyed`](crate::Channel::publish_keyed)) instead of the last messages:
    /// of the 8,192 keys that changed last, and with a gap for those that do not fit.
    ///
    /// What lies before the first message is no gap. After a cursor each message that is not to
    /// be had any more is reported by [`Incoming::Gap`].
    ///
    /// What the subscription holds already is dropped: it is history by now. Dropping the future
    /// drops the subscription.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub async fn history(self, history: History) -> Result<Self, HistoryError> {
        let Self { receiver: before, driver, channels, .. } = self;
        let (largest, lossless) = (before.largest(), before.is_lossless());
        let channels = channels?;
        let name = match &channels {
            Channels::All => return Err(HistoryError::AllChannels),
            Channels::Matching(pattern) => pattern.as_name(),
            Channels::One(name) => name,
        };
        let from = match &history {
            History::From(cursor) if cursor.channel != *name => {
                let (cursor, channel) = (cursor.channel.to_string(), name.to_string());
                return Err(HistoryError::OtherChannel { cursor, channel });
            }
            History::From(cursor) => Some(cursor.clone()),
            _ => None,
        };
        let latest = history == History::Latest;
        let begin =
            |reply| Command::History { channels: channels.clone(), largest, lossless, history, reply };
        let Begun { prelude, receiver, start } = driver.ask(begin).await?;
        let progress =
            Progress { prelude: Some(prelude), compacts: false, start, reader: None, from, latest };
        Ok(Self { receiver, driver, channels: Ok(channels), progress: Some(Box::new(progress)) })
    }

    /// How far it was read: what to store to go on from here by [`History::From`].
    ///
    /// Whoever stores it together with the effects of the messages, in one transaction, has the
    /// effect of each message exactly once; whoever stores it after them, at least once.
    ///
    /// `None` for a subscription that did not begin with [`history`](Self::history), or waits for
    /// it; `History::Last(0)` begins with none and has a cursor. With [`History::Latest`] there is none
    /// until the last of these values was read: who stops before that begins with all of them again.
    #[must_use]
    pub fn cursor(&self) -> Option<Cursor> {
        let progress = self.progress.as_ref()?;
        if progress.latest && self.receiver.is_in_beginning() {
            return None;
        }
        let reader = progress.reader.as_ref().or_else(|| progress.start.get());
        reader.map(|reader| reader.cursor().clone()).or_else(|| progress.from.clone())
    }
}

impl<T> Stream for Subscribed<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        self.poll(Some(context))
    }
}

impl<T> fmt::Debug for Subscribed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscribed").finish_non_exhaustive()
    }
}
