//! Subscription handles, through which the application reads messages and events from a bounded queue.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime};

use futures_core::Stream;
use peerchannel_mesh::{History, IncompleteReason, Reader};
use peerchannel_wire::{Channels, Cursor, NameError};

use crate::dispatch::{Next, Prelude, QueueReceiver, Queued, RecentIds, Registers, Screening, Yielded};
use crate::driver::{Command, DriverHandle, Started, report};
use crate::types::{HistoryError, Incoming, IncomingDirect, Incomplete, MeshEvent, Message};

/// Extra history that is requested for a start time, and then skipped. The driver takes an age, and measures
/// it a moment after the handle has.
const SINCE_MARGIN: Duration = Duration::from_secs(1);

/// A subscription to the messages, events or direct messages of one mesh.
///
/// It yields what arrives after it was created, and `None` once this node has left the mesh and everything
/// was read. Its queue is bounded by [`Config`](crate::Config): a slow reader loses the oldest items and
/// gets their count (`Lagged`), unless the subscription is [`lossless`](Subscription::lossless). A
/// subscription counts as a handle of the mesh, and so keeps the node in it.
///
/// If a channel has an [archive](crate::Join::store), the subscription fetches from that archive any messages
/// that it did not receive live, and yields them in order.
///
/// Of several messages with the same [id](crate::channel::Publish::id), it yields only the first.
#[must_use = "a subscription that is dropped receives nothing"]
pub struct Subscribed<T> {
    receiver: QueueReceiver<T>,
    // Keeps the mesh joined.
    driver: DriverHandle,
    // The channels whose messages are yielded.
    channels: Result<Channels, NameError>,
    // Set only if the subscription began with history.
    progress: Option<Box<Progress<T>>>,
    recent_ids: RecentIds,
    // `Queued::as_message`, as a pointer because the public type cannot have that bound.
    as_message: fn(&T) -> Option<&Message>,
}

/// A subscription to messages.
pub type Subscription = Subscribed<Incoming>;

/// A subscription to the mesh's events.
pub type Events = Subscribed<MeshEvent>;

/// A subscription to direct messages.
pub type Directs = Subscribed<IncomingDirect>;

/// The read state of a subscription that began with history.
struct Progress<T> {
    // The replayed history; `None` once reading has switched to the live queue.
    prelude: Option<Prelude<T>>,
    // The report to yield if the cursor reaches its limit of streams.
    overflow: Option<T>,
    start: Arc<OnceLock<Reader>>,
    // Tracks the read position, from the first item on.
    reader: Option<Reader>,
    // The cursor that the subscription resumed from.
    from: Option<Cursor>,
    // The publish time before which history is skipped.
    since: Option<SystemTime>,
    // Whether the subscription begins with latest values. Its cursor then already counts all these values,
    // and the messages between them, as read.
    latest: bool,
    registers: Option<(Registers, ToItem<T>)>,
    // A pending report, yielded before the next item.
    report: Option<T>,
}

/// Converts a loss report into an item. It is stored as a function pointer because only subscriptions to
/// messages have such items.
type ToItem<T> = fn(Incomplete) -> T;

/// The variants of a subscription with history.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Plain,
    /// Also yields this node's own messages.
    Echo,
    /// Resumes from a cursor in latest values.
    ResumeLatest,
    /// Skips the history that was published before this time.
    Since(SystemTime),
}

impl<T> Subscribed<T> {
    pub(crate) fn new(
        receiver: QueueReceiver<T>,
        driver: DriverHandle,
        channels: Result<Channels, NameError>,
    ) -> Self
    where
        T: Queued,
    {
        let recent_ids = RecentIds::default();
        Self { receiver, driver, channels, progress: None, recent_ids, as_message: T::as_message }
    }

    /// Waits for the next item; `None` once this node has left the mesh and everything was read.
    ///
    /// Cancel safe: dropping the future loses nothing.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use peerchannel::Incoming;
    /// let mut inbox = bob.channel("chat").subscribe();
    /// for text in ["one", "two"] {
    ///     ann.channel("chat").publish(text).await?;
    /// }
    /// for text in ["one", "two"] {
    ///     let message = inbox.next().await.and_then(Incoming::message).expect("a message");
    ///     assert_eq!(message.text(), text);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn next(&mut self) -> Option<T> {
        poll_fn(|context| self.poll(Some(context))).await
    }

    /// Returns the next item if one is ready.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann)]
    /// let mut inbox = ann.channel("chat").subscribe();
    /// assert_eq!(inbox.try_next(), None);
    /// # Ok(()) }
    /// ```
    pub fn try_next(&mut self) -> Option<T> {
        match self.poll(None) {
            Poll::Ready(next) => next,
            Poll::Pending => None,
        }
    }

    /// Polls for the next item. Without a context, no waker is registered.
    fn poll(&mut self, mut context: Option<&mut Context<'_>>) -> Poll<Option<T>> {
        loop {
            if let Some(report) = self.progress.as_mut().and_then(|progress| progress.report.take()) {
                return Poll::Ready(Some(report));
            }
            let next = match ready!(self.poll_prelude(context.as_deref_mut())) {
                Some(item) => Some(item),
                None => match &mut context {
                    Some(context) => match self.receiver.poll_next(context) {
                        Poll::Ready(next) => next,
                        Poll::Pending => {
                            self.apply_checkpoints();
                            return Poll::Pending;
                        }
                    },
                    None => self.receiver.try_next(),
                },
            };
            let is_next = next.as_ref().is_none_or(|item| self.mark_read(item) && self.is_current(item));
            self.apply_checkpoints();
            if is_next {
                return Poll::Ready(next);
            }
        }
    }

    /// Polls for the next item of the subscription's history. Returns `None` once the history is finished and
    /// the subscription reads live messages.
    fn poll_prelude(&mut self, mut context: Option<&mut Context<'_>>) -> Poll<Option<T>> {
        while let Some(progress) = &mut self.progress
            && let Some(prelude) = &mut progress.prelude
        {
            match ready!(prelude.poll_next(context.as_deref_mut())) {
                Next::Item(item) => return Poll::Ready(Some(item)),
                Next::Start(reader) => (progress.reader, progress.latest) = (Some(*reader), false),
                Next::Checkpoint(checkpoint) => {
                    progress.reader.iter_mut().for_each(|reader| checkpoint.apply(reader));
                }
                Next::Live(receiver) => {
                    receiver.inherit(&self.receiver);
                    (self.receiver, progress.prelude) = (receiver, None);
                }
                Next::Abandoned => progress.prelude = None,
            }
        }
        Poll::Ready(None)
    }

    fn apply_checkpoints(&mut self) {
        let Some(Progress { reader, start, prelude: None, .. }) = self.progress.as_deref_mut() else {
            return;
        };
        while let Some(checkpoint) = self.receiver.take_checkpoint() {
            *reader = reader.take().or_else(|| start.get().cloned());
            reader.iter_mut().for_each(|reader| checkpoint.apply(reader));
        }
    }

    /// Returns whether to yield an item. It is `false` for history before the start time, for a retried
    /// publish, and for a superseded value in a subscription to latest values.
    fn is_current(&mut self, item: &T) -> bool {
        let Some(message) = (self.as_message)(item) else { return true };
        let screening = match self.progress.as_deref_mut() {
            // The id of such a message is not recorded, so that a retry after the start time is yielded.
            Some(Progress { since: Some(since), .. }) if message.history && message.published < *since => {
                return false;
            }
            Some(Progress { registers: Some((registers, to_item)), report, .. })
                if Registers::is_value(message) =>
            {
                let (screening, overflow) = registers.screen(message);
                *report = overflow.map(*to_item).or_else(|| report.take());
                screening
            }
            _ if self.recent_ids.admit(message) => Screening::Yield,
            _ => Screening::Duplicate,
        };
        if screening == Screening::Duplicate {
            self.driver.registry().note_deduplicated();
        }
        screening == Screening::Yield
    }

    /// Advances the cursor past an item, and returns whether the item was unread.
    fn mark_read(&mut self, item: &T) -> bool {
        let Some(progress) = &mut self.progress else { return true };
        if progress.reader.is_none() {
            progress.reader = progress.start.get().cloned();
        }
        let Some(reader) = &mut progress.reader else { return true };
        let (since_ms, is_new) = (reader.cursor().since_ms, self.receiver.read(item, reader));
        if reader.cursor().since_ms != since_ms {
            progress.report = progress.overflow.take();
        }
        is_new
    }
}

impl Subscribed<Incoming> {
    /// Applies backpressure instead of dropping messages when the reader is slow.
    ///
    /// Messages that do not fit into the queue stay in this node's retention, and the subscription reads them
    /// from there in order. Publishers wait for the reader as long as it reads at least `min_rate` (64
    /// KiB/s). If the reader stalls, they wait for `slow_after` (10 s). After that the publishers continue,
    /// and unread messages that are evicted from retention are reported as a [`Gap`](crate::Gap).
    ///
    /// Retention holds no best-effort messages: the subscription buffers 4 MiB of them, and reports the rest
    /// as `Lagged`. Retention also omits the messages that this node's filter does not forward, so these
    /// become gaps if they overflow the queue. [`try_next`](Self::try_next) may return `None` while the queue
    /// is being refilled.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use peerchannel::Incoming;
    /// let mut orders = bob.channel("orders").subscribe().lossless();
    /// for number in 0..100 {
    ///     ann.channel("orders").publish(number.to_string()).await?;
    /// }
    /// for number in 0..100 {
    ///     let order = orders.next().await.and_then(Incoming::message).expect("a message");
    ///     assert_eq!(order.text(), number.to_string());
    /// }
    /// # Ok(()) }
    /// ```
    pub fn lossless(self) -> Self {
        self.driver.registry().make_lossless(&self.receiver);
        self
    }

    /// Closes the subscription to new messages. It yields those that have already arrived, then ends.
    ///
    /// Drain a lossless subscription this way before leaving the mesh, because leaving discards the retained
    /// messages. If the subscription is still waiting for an archive to supply a publisher's missing
    /// messages, it yields [`Incoming::Incomplete`] in their place.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// let mut orders = bob.channel("orders").subscribe();
    /// orders.close();
    /// ann.channel("orders").publish("too late").await?.committed().await?;
    /// assert_eq!(orders.next().await, None);
    /// # Ok(()) }
    /// ```
    pub fn close(&mut self) {
        self.receiver.drain();
        if let Some(prelude) = self.progress.as_mut().and_then(|progress| progress.prelude.as_mut()) {
            prelude.close();
        }
    }

    /// Makes a subscription to a channel or a pattern start with past messages. It can start with the most
    /// recent messages, with the messages of a period, or where an earlier subscription stopped, even in a
    /// previous run of the program.
    ///
    /// History is streamed at the reader's pace from the [archives](crate::Join::store) and the neighbors, so
    /// its length is not limited. Each publisher's messages are in order. Messages of different publishers
    /// are merged by publish time if one source has them all. Latest values come in the order of channel and
    /// key.
    ///
    /// Without an archive, history is what this node and its neighbors still retain: the newest 64 MiB of the
    /// mesh. If such a mesh has members of release 0.1.0, history is not streamed. The history is then
    /// limited to half of [`subscription_bytes`](crate::Config::subscription_bytes). Each message counts 256
    /// bytes extra, so the default allows fewer than 32,768 messages.
    ///
    /// History messages are marked ([`Message::history`](crate::Message::history)). They include this node's
    /// own, unless the subscription resumes from a cursor with echo off. History messages come first, in
    /// order of publish time but never against a publisher's own order. Live messages follow without a gap or
    /// duplicate.
    ///
    /// Fetching the history usually takes a few round trips. It can take up to 30 s with slow neighbors, or 5
    /// min while a long history keeps arriving. Nothing is yielded until this node has a neighbor. If no node
    /// answers the request for history, or the subscription ends first, the subscription yields
    /// [`Incoming::Incomplete`]. History and live messages share the subscription's queue. If the queue
    /// exceeds its byte limit or [`subscription_items`](crate::Config::subscription_items), the oldest items
    /// are dropped and reported as `Lagged`, unless the subscription is [`lossless`](Self::lossless).
    ///
    /// With [`History::Latest`] it begins with the latest value of each key
    /// ([`Channel::publish_keyed`](crate::Channel::publish_keyed)) instead of the last messages. If history
    /// is not streamed, only the 8,192 most recently changed keys are included. It never yields a superseded
    /// value afterwards.
    ///
    /// Messages that precede the start of the history are not reported as a gap. When resuming from a cursor,
    /// each later message that is no longer available is reported by [`Incoming::Gap`].
    ///
    /// Messages already queued in the subscription are dropped, since they are part of the history. Dropping
    /// the future drops the subscription.
    ///
    /// # Errors
    /// [`HistoryError`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use peerchannel::Incoming;
    /// use peerchannel::History;
    ///
    /// for order in ["tea", "coffee", "cocoa"] {
    ///     ann.channel("orders").publish(order).await?.committed().await?;
    /// }
    ///
    /// let mut orders = bob.channel("orders").subscribe().history(History::Last(2)).await?;
    /// let order = orders.next().await.and_then(Incoming::message).expect("a message");
    /// assert_eq!(order.text(), "coffee");
    /// assert!(order.history);
    /// # Ok(()) }
    /// ```
    pub async fn history(self, history: History) -> Result<Self, HistoryError> {
        self.begin(history, Mode::Plain).await
    }

    /// Starts like [`history`](Self::history), with the messages that were published at or after `time` by
    /// their publishers' clocks. [`History::Since`] takes an age instead.
    ///
    /// Dropping the future drops the subscription.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub async fn history_since(self, time: SystemTime) -> Result<Self, HistoryError> {
        let age = self.driver.registry().clock().now().duration_since(time).unwrap_or_default();
        self.begin(History::Since(age.saturating_add(SINCE_MARGIN)), Mode::Since(time)).await
    }

    /// Starts like [`history`](Self::history), and also yields this node's own messages, even if the node's
    /// [echo](crate::Join::echo) is off. Other subscriptions are not affected. The history does not come from
    /// members of release 0.1.0.
    ///
    /// Dropping the future drops the subscription.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub async fn history_with_echo(self, history: History) -> Result<Self, HistoryError> {
        self.begin(history, Mode::Echo).await
    }

    /// Resumes a subscription that began with [`History::Latest`]. Like [`History::From`], but it leaves out
    /// superseded values, and yields the latest value of each changed key even if its message has expired.
    ///
    /// Dropping the future drops the subscription.
    ///
    /// # Errors
    /// [`HistoryError`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use peerchannel::{History, Incoming};
    /// let valves = ann.channel("valves");
    /// valves.publish_keyed("boiler", "closed").await?.committed().await?;
    /// let mut inbox = bob.channel("valves").subscribe().history(History::Latest).await?;
    /// while inbox.next_in_history().await.is_some() {}
    /// let cursor = inbox.cursor().expect("all values were read");
    ///
    /// valves.publish_keyed("boiler", "open").await?.committed().await?;
    /// let mut inbox = bob.channel("valves").subscribe().resume_latest(cursor).await?;
    /// let value = inbox.next().await.and_then(Incoming::message).expect("a message");
    /// assert_eq!(value.text(), "open");
    /// # Ok(()) }
    /// ```
    pub async fn resume_latest(self, cursor: Cursor) -> Result<Self, HistoryError> {
        self.begin(History::From(cursor), Mode::ResumeLatest).await
    }

    async fn begin(self, mut history: History, mode: Mode) -> Result<Self, HistoryError> {
        let Self { receiver: before, driver, channels, as_message, .. } = self;
        let resumes_latest = mode == Mode::ResumeLatest;
        let (largest, lossless) = (before.largest(), before.is_lossless());
        let channels = channels?;
        driver.info().rights.check_read(&channels)?;
        let name = match &channels {
            Channels::All => return Err(HistoryError::AllChannels),
            Channels::Matching(pattern) => pattern.as_name(),
            Channels::One(name) => name,
        };
        let (recent_ids, from) = match &mut history {
            History::From(cursor) if cursor.channel != *name => {
                let (cursor, channel) = (cursor.channel.to_string(), name.to_string());
                return Err(HistoryError::OtherChannel { cursor, channel });
            }
            History::From(cursor) => (RecentIds::take_from(cursor), Some(cursor.clone())),
            _ => (RecentIds::default(), None),
        };
        let latest = history == History::Latest;
        let now_ms = driver.registry().clock().now_ms();
        let earlier_runs = || from.clone().map(|mut cursor| Yielded::new(cursor.take_value_dates(), now_ms));
        let registers = (latest || resumes_latest)
            .then(|| (Registers::new(earlier_runs()), Incoming::Incomplete as ToItem<_>));
        let begin = |reply| Command::History {
            channels: channels.clone(),
            largest,
            lossless,
            history,
            resumes_latest,
            echo: mode == Mode::Echo,
            reply,
        };
        let Started { prelude, receiver, start } = driver.ask(begin).await?;
        let progress = Progress {
            prelude: Some(prelude),
            overflow: Some(report(&channels, IncompleteReason::HistoryTruncated)),
            start,
            reader: None,
            from,
            since: if let Mode::Since(time) = mode { Some(time) } else { None },
            latest,
            registers,
            report: None,
        };
        Ok(Self {
            receiver,
            driver,
            channels: Ok(channels),
            progress: Some(Box::new(progress)),
            recent_ids,
            as_message,
        })
    }

    /// Waits for the next item of the [`history`](Self::history); `None` once all of it was read, or if there
    /// is none. [`next`](Self::next) then continues with live messages.
    ///
    /// Messages that arrive while the history is read may be included. Cancel safe.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use peerchannel::History;
    /// ann.channel("orders").publish("tea").await?.committed().await?;
    ///
    /// let mut orders = bob.channel("orders").subscribe().history(History::Last(50)).await?;
    /// assert!(orders.next_in_history().await.is_some());
    /// assert!(orders.next_in_history().await.is_none());
    /// # Ok(()) }
    /// ```
    pub async fn next_in_history(&mut self) -> Option<Incoming> {
        poll_fn(|context| {
            if !self.is_in_history() {
                return Poll::Ready(None);
            }
            match self.poll(Some(context)) {
                Poll::Pending if !self.is_in_history() => Poll::Ready(None),
                next => next,
            }
        })
        .await
    }

    fn is_in_history(&self) -> bool {
        self.progress.as_ref().is_some_and(|progress| {
            progress.prelude.is_some() || progress.report.is_some() || self.receiver.has_initial_items()
        })
    }

    /// Returns the read position, which can be stored to resume from it with [`History::From`].
    ///
    /// For exactly-once processing, store the cursor in the same transaction as the effects of the messages.
    /// Storing it afterwards gives at-least-once processing.
    ///
    /// The cursor includes the newest 1,024 [message ids](crate::channel::Publish::id) that were yielded, at 18
    /// bytes each.
    ///
    /// Returns `None` if the subscription did not start with [`history`](Self::history), or is still waiting
    /// for its history. To get a cursor without any past messages, use `History::Last(0)`. With
    /// [`History::Latest`] there is no cursor until all the initial values have been read. A program that
    /// stops earlier therefore reads all values again.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use peerchannel::{History, Incoming};
    /// for order in ["tea", "coffee"] {
    ///     ann.channel("orders").publish(order).await?.committed().await?;
    /// }
    /// let mut orders = bob.channel("orders").subscribe().history(History::Last(50)).await?;
    /// orders.next().await; // tea
    /// let saved = orders.cursor().expect("the history has begun").to_string();
    ///
    /// // Later, possibly after a restart:
    /// let mut orders = bob.channel("orders").subscribe().history(History::From(saved.parse()?)).await?;
    /// let order = orders.next().await.and_then(Incoming::message).expect("a message");
    /// assert_eq!(order.text(), "coffee");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn cursor(&self) -> Option<Cursor> {
        let progress = self.progress.as_ref()?;
        if progress.latest && self.receiver.has_initial_items() {
            return None;
        }
        let reader = progress.reader.as_ref().or_else(|| progress.start.get());
        let mut cursor = reader.map(|reader| reader.cursor().clone()).or_else(|| progress.from.clone())?;
        match progress.registers.as_ref().filter(|_| cursor.relies_on_archive()) {
            Some((registers, _)) => cursor.set_value_dates(registers.yielded().dates()),
            // Drop the value timestamps of an earlier run: they do not cover the values read in this one.
            None => _ = cursor.take_value_dates(),
        }
        self.recent_ids.save_in(&mut cursor);
        Some(cursor)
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
