//! The subscriptions of one mesh in this process.
//!
//! Subscribing takes effect immediately, without a round trip to the driver, which delivers through the
//! registry. The lock is held only for pushes into bounded queues, never across an await.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use peerchannel_mesh::Interest;
use peerchannel_runtime::time::Instant;
use peerchannel_wire::{
    ChannelName, ChannelPattern, Channels, NodeId, Predecessor, Rights, Sequence, StreamId, StreamRange,
};
use tokio::sync::Notify;

use super::arrivals::Arrivals;
use super::backlog::Replayed;
use super::feed::{Feed, Sink};
use super::inlet::Inlet;
use super::interest_change::{InterestChange, NoteOnDrop};
use super::items::Messages;
use super::queue::{Beginning, Load, QueueLimits, QueueReceiver, QueueSender, Queued as _, queue};
use crate::platform::WallClock;
use crate::types::{Incoming, IncomingDirect, Incomplete, MeshEvent, Refusal};

/// Maximum number of events to buffer until the application first subscribes to events. The limit bounds
/// memory use in a program that never reads events (a guess).
const EARLY_EVENTS_MAX: usize = 4096;

/// How long the registry buffers messages that have no subscriber, measured from when the node joins.
const EARLY_FOR: Duration = Duration::from_secs(1);

/// Maximum bytes of messages to buffer until the application first subscribes. The value is meant to exceed
/// what a neighbor sends to a new node within `EARLY_FOR` (a guess).
const EARLY_BYTES_MAX: usize = 4 << 20;

/// Minimum interval between reports of rejected peers, so that unauthenticated peers cannot flood the event
/// queue.
const REJECTION_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The subscriptions of one mesh.
#[derive(Debug)]
pub(crate) struct Registry {
    limits: QueueLimits,
    clock: WallClock,
    // Whether every subscription yields this node's own live messages.
    echo: bool,
    // Whether the node receives only the subscribed channels, even right after its join.
    selective: bool,
    subscribed: Mutex<Subscribers>,
    interest_change: Arc<InterestChange>,
    // Wakes the driver when a lossless subscription falls behind or has capacity again.
    catch_up: Arc<Notify>,
    recovered: AtomicU64,
    deduplicated: AtomicU64,
    admissions_refused: AtomicU64,
}

/// The channels and patterns that have subscribers.
#[derive(Debug)]
pub(crate) struct Subscribed {
    pub(crate) interest: Interest,
    pub(crate) patterns: Vec<ChannelPattern>,
    /// When the earliest of the new subscriptions began.
    pub(crate) added_since: Option<Instant>,
}

#[derive(Debug, Default)]
struct Subscribers {
    // Whether the node has left the mesh. New subscriptions then end immediately.
    closed: bool,
    channels: HashMap<ChannelName, Vec<Feed>>,
    // Patterns are few, so each message is matched against all of them.
    patterns: Vec<(ChannelPattern, Vec<Feed>)>,
    all: Vec<Feed>,
    unfollowed: Vec<Weak<Inlet>>,
    // The start of the earliest subscription that the driver has yet to learn of.
    added_since: Option<Instant>,
    events: Vec<QueueSender<MeshEvent>>,
    directs: Vec<QueueSender<IncomingDirect>>,
    // The events since the join, for the first event subscription.
    early_events: Option<QueueReceiver<MeshEvent>>,
    // Messages that arrived soon after the join and had no subscriber.
    early: Option<Early>,
    turned_away: u64,
    turned_away_at: Option<Instant>,
}

impl Registry {
    pub(crate) fn new(limits: QueueLimits, clock: WallClock) -> Self {
        let (sender, receiver) = queue(QueueLimits { entries: EARLY_EVENTS_MAX, ..limits });
        let subscribed = Subscribers {
            events: vec![sender],
            early_events: Some(receiver),
            early: Some(Early::new()),
            ..Subscribers::default()
        };
        let subscribed = Mutex::new(subscribed);
        Self {
            limits,
            clock,
            echo: true,
            selective: false,
            subscribed,
            interest_change: Arc::default(),
            catch_up: Arc::default(),
            recovered: AtomicU64::new(0),
            deduplicated: AtomicU64::new(0),
            admissions_refused: AtomicU64::new(0),
        }
    }

    /// Sets whether subscriptions yield this node's own live messages without asking for them.
    pub(crate) const fn with_echo(mut self, echo: bool) -> Self {
        self.echo = echo;
        self
    }

    /// Sets whether the node is selective. The driver must then learn at once that nothing is subscribed yet.
    pub(crate) fn with_selective(mut self, selective: bool) -> Self {
        self.selective = selective;
        if selective {
            self.note_interest_change();
        }
        self
    }

    /// Subscribes to the messages of `channels` that have at most `largest` bytes.
    pub(crate) fn messages(&self, channels: &Channels, largest: usize) -> QueueReceiver<Incoming> {
        let (inlet, receiver) = self.inlet(channels, largest);
        let mut subscribed = self.lock();
        if let Some(early) = subscribed.early() {
            early.hand_over(channels, &inlet);
        }
        subscribed.await_follower(&inlet);
        self.add_feed(&mut subscribed, channels, Feed::new(inlet, Weak::new()));
        receiver
    }

    /// Creates a queue that receives nothing until it is [attached](Self::attach).
    pub(crate) fn inlet(&self, channels: &Channels, largest: usize) -> (Arc<Inlet>, QueueReceiver<Incoming>) {
        let (sender, mut receiver) = queue(QueueLimits { largest, ..self.limits });
        // A full member can wait for the channel's next delivery to find the closed queue.
        if self.selective {
            receiver.note_on_drop(NoteOnDrop(self.interest_change.clone()));
        }
        (Arc::new(Inlet::new(sender, channels.clone(), self.clock.clone())), receiver)
    }

    /// Starts live delivery to a queue. The caller is responsible for its catch-up.
    pub(crate) fn attach(&self, inlet: &Arc<Inlet>) {
        self.add_feed(&mut self.lock(), inlet.channels(), Feed::new(inlet.clone(), Weak::new()));
    }

    /// Takes the subscriptions that have no catch-up task yet, and that `is_wanted` accepts.
    pub(crate) fn take_unfollowed(&self, is_wanted: impl Fn(&Inlet) -> bool) -> Vec<Arc<Inlet>> {
        let is_taken = |inlet: &mut Weak<Inlet>| inlet.upgrade().is_none_or(|inlet| is_wanted(&inlet));
        self.lock().unfollowed.extract_if(.., is_taken).filter_map(|inlet| inlet.upgrade()).collect()
    }

    /// Marks a subscription as having a catch-up task. Returns `false` if it already has one.
    pub(crate) fn claim(&self, inlet: &Arc<Inlet>) -> bool {
        self.lock().unfollowed.extract_if(.., |other| other.as_ptr() == Arc::as_ptr(inlet)).count() > 0
    }

    pub(crate) const fn clock(&self) -> &WallClock {
        &self.clock
    }

    pub(crate) fn note_recovered(&self) {
        self.recovered.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of messages that running subscriptions recovered through catch-up.
    pub(crate) fn recovered(&self) -> u64 {
        self.recovered.load(Ordering::Relaxed)
    }

    pub(crate) fn note_deduplicated(&self) {
        self.deduplicated.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of messages that subscriptions skipped for a repeated id.
    pub(crate) fn deduplicated(&self) -> u64 {
        self.deduplicated.load(Ordering::Relaxed)
    }

    fn add_feed(&self, subscribed: &mut Subscribers, channels: &Channels, feed: Feed) {
        if !subscribed.closed {
            add(subscribed.list_of(channels), feed);
            let since = subscribed.early().map_or_else(Instant::now, |early| early.since);
            subscribed.added_since.get_or_insert(since);
            self.note_interest_change();
        }
    }

    /// Returns the byte budget for a subscription's history: half of the queue, leaving the rest for live
    /// messages.
    pub(crate) const fn history_bytes(&self) -> usize {
        self.limits.bytes / 2
    }

    /// Subscribes to `channels`, and holds the live messages until the caller supplies the history that
    /// precedes them.
    pub(crate) fn messages_after(
        &self,
        channels: &Channels,
        largest: usize,
        arrivals: &Arc<Arrivals>,
    ) -> (Beginning<Incoming>, Weak<Inlet>, QueueReceiver<Incoming>) {
        let (inlet, receiver) = self.inlet(channels, largest);
        let beginning = inlet.queue().hold();
        let mut subscribed = self.lock();
        subscribed.await_follower(&inlet);
        self.add_feed(&mut subscribed, channels, Feed::new(inlet.clone(), Arc::downgrade(arrivals)));
        (beginning, Arc::downgrade(&inlet), receiver)
    }

    /// Subscribes to events. The first subscription receives all events since the node joined. Later
    /// subscriptions receive only new events.
    pub(crate) fn events(&self) -> QueueReceiver<MeshEvent> {
        let (sender, receiver) = queue(self.limits);
        let mut subscribed = self.lock();
        if let Some(early) = subscribed.early_events.take() {
            return early;
        }
        if !subscribed.closed {
            add(&mut subscribed.events, sender);
        }
        receiver
    }

    pub(crate) fn directs(&self) -> QueueReceiver<IncomingDirect> {
        let (sender, receiver) = queue(self.limits);
        let mut subscribed = self.lock();
        if !subscribed.closed {
            add(&mut subscribed.directs, sender);
        }
        receiver
    }

    /// Creates a subscription that yields the reason for its failure and then ends.
    pub(crate) fn failed(&self, why: Incomplete) -> QueueReceiver<Incoming> {
        let (sender, receiver) = queue(self.limits);
        sender.push([Incoming::Incomplete(why)]);
        receiver
    }

    pub(crate) fn make_lossless(&self, receiver: &QueueReceiver<Incoming>) {
        receiver.set_lossless(self.catch_up.clone());
    }

    /// Wakes the driver, which then reports to the core how far the subscriptions and the store lag behind.
    pub(crate) fn request_catch_up(&self) {
        self.catch_up.notify_one();
    }

    /// Waits until [`catch_up`](Self::catch_up) has something to do. Cancel safe.
    pub(crate) async fn catch_up_wanted(&self) {
        self.catch_up.notified().await;
    }

    /// Refills the queues of lossless subscriptions from their backlogs. For each stream that still has a
    /// backlog, returns the position of the slowest subscription.
    pub(crate) fn catch_up(
        &self,
        replay: impl Fn(&StreamRange) -> Vec<Replayed>,
    ) -> HashMap<StreamId, Sequence> {
        let mut behind = HashMap::new();
        for feed in self.lock().feeds() {
            feed.catch_up(&replay);
            for (stream, position) in feed.positions() {
                let slowest = behind.entry(stream.clone()).or_insert(position);
                *slowest = position.min(*slowest);
            }
        }
        behind
    }

    /// Returns whether any message subscription is open.
    pub(crate) fn has_subscribers(&self) -> bool {
        self.lock().feeds().any(|feed| feed.is_open())
    }

    /// Reports a possible loss to the affected subscriptions.
    pub(crate) fn incomplete(&self, report: Incomplete) {
        let channel = report.channel.clone();
        let items = vec![Incoming::Incomplete(report)];
        match channel {
            Some(channel) => self.deliver(&channel, &items),
            None => {
                for feed in self.lock().feeds() {
                    feed.send(items.clone());
                }
            }
        }
    }

    /// Reports to each subscription that `rights` leave it no channel, unless `before` did not either.
    pub(crate) fn report_forbidden(&self, before: &Rights, rights: &Rights) {
        let Subscribers { channels, patterns, all, .. } = &mut *self.lock();
        let named = channels.iter_mut().map(|(name, feeds)| (Channels::One(name.clone()), feeds));
        let matching =
            patterns.iter_mut().map(|(pattern, feeds)| (Channels::Matching(pattern.clone()), feeds));
        for (selected, feeds) in named.chain(matching).chain([(Channels::All, all)]) {
            let (Ok(()), Err(missing)) = (before.check_read(&selected), rights.check_read(&selected)) else {
                continue;
            };
            let report = Incoming::Incomplete(Incomplete::forbidden(selected.name().cloned(), missing));
            for feed in feeds {
                feed.send(vec![report.clone()]);
            }
        }
    }

    /// Returns what has subscribers. Right after a full member joins, that is all channels, because the application
    /// may not have subscribed yet. A selective one instead fetches what was published since its join.
    pub(crate) fn take_subscribed(&self) -> Subscribed {
        let mut subscribed = self.lock();
        if self.selective {
            subscribed.remove_closed();
        }
        let expects_any = subscribed.early().is_some() && !self.selective;
        let interest = if expects_any || !subscribed.all.is_empty() {
            Interest::Everything
        } else {
            Interest::Only(subscribed.channels.keys().cloned().collect())
        };
        let patterns = subscribed.patterns.iter().map(|(pattern, _)| pattern.clone()).collect();
        Subscribed { interest, patterns, added_since: subscribed.added_since.take() }
    }

    /// Returns whether the set of subscribed channels may have changed since the last call.
    pub(crate) fn take_interest_change(&self) -> bool {
        self.interest_change.take()
    }

    /// Waits until the set of subscribed channels may have changed. Cancel safe.
    pub(crate) async fn interest_changes(&self) {
        self.interest_change.next().await;
    }

    /// Wakes the driver, which then updates this node's subscribed channels and its custodian status.
    pub(crate) fn note_interest_change(&self) {
        self.interest_change.note();
    }

    /// Makes subscriptions deliver the runs of an outbox in order.
    ///
    /// `predecessor` is the last message of the run before `stream`. A subscription that has not read that
    /// message holds `stream` back until catch-up has delivered the message.
    pub(crate) fn order_after(&self, stream: &StreamId, predecessor: &Predecessor, published_ms: u64) {
        self.lock().deliver(&stream.channel, |feed| {
            feed.inlet().order_after(stream, predecessor, published_ms);
            true
        });
        // The driver then starts a catch-up task, even if it knows no archive yet.
        if self.lock().unfollowed.iter().filter_map(Weak::upgrade).any(|inlet| inlet.has_holes()) {
            self.note_interest_change();
        }
    }

    /// Delivers items of one channel in order.
    pub(crate) fn deliver(&self, channel: &ChannelName, items: &[Incoming]) {
        let needs_echo = !self.echo && matches!(items, [Incoming::Message(message), ..] if message.own);
        self.deliver_with(
            channel,
            |feed| {
                if needs_echo && !feed.inlet().echoes() { feed.is_open() } else { feed.send(items.to_vec()) }
            },
            |early| {
                if !needs_echo {
                    for item in items {
                        early.keep(channel, item.clone());
                    }
                }
            },
        );
    }

    /// Delivers a batch, which each subscription queues as one entry.
    pub(crate) fn deliver_batch(&self, messages: &Messages) {
        self.deliver_with(
            messages.channel(),
            |feed| feed.send_batch(messages.clone()),
            |early| messages.clone().for_each(|item| early.keep(messages.channel(), item)),
        );
    }

    fn deliver_with(
        &self,
        channel: &ChannelName,
        send: impl FnMut(&mut Feed) -> bool,
        keep: impl FnOnce(&mut Early),
    ) {
        let mut subscribed = self.lock();
        let before = subscribed.interest_summary();
        if !subscribed.deliver(channel, send)
            && let Some(early) = subscribed.early()
        {
            keep(early);
        }
        let after = subscribed.interest_summary();
        if before != after {
            self.note_interest_change();
        }
    }

    /// Returns the combined fill level and drop count of all message queues.
    pub(crate) fn load(&self) -> Load {
        self.lock().feeds().map(|feed| feed.load()).fold(Load::default(), Load::plus)
    }

    pub(crate) fn event(&self, event: MeshEvent) {
        event.log();
        push(&mut self.lock().events, vec![event]);
    }

    pub(crate) fn direct(&self, direct: IncomingDirect) {
        push(&mut self.lock().directs, vec![direct]);
    }

    pub(crate) fn admissions_refused(&self) -> u64 {
        self.admissions_refused.load(Ordering::Relaxed)
    }

    /// Reports a rejected peer, at most once a second. Rejections in between are only counted.
    pub(crate) fn turned_away(&self, node: NodeId, address: SocketAddr, reason: Refusal) {
        self.admissions_refused.fetch_add(1, Ordering::Relaxed);
        let mut subscribed = self.lock();
        let now = Instant::now();
        let due = subscribed.turned_away_at.is_none_or(|at| now - at >= REJECTION_REPORT_INTERVAL);
        if due {
            let others = std::mem::take(&mut subscribed.turned_away);
            subscribed.turned_away_at = Some(now);
            let event = MeshEvent::TurnedAway { node, address, reason, others };
            push(&mut subscribed.events, vec![event]);
        } else {
            subscribed.turned_away += 1;
        }
    }

    /// Closes all current and future subscriptions. Queued items can still be read.
    pub(crate) fn close(&self) {
        let mut subscribed = self.lock();
        let early_events = subscribed.early_events.take();
        *subscribed = Subscribers { closed: true, early_events, ..Subscribers::default() };
    }

    fn lock(&self) -> MutexGuard<'_, Subscribers> {
        self.subscribed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Subscribers {
    fn await_follower(&mut self, inlet: &Arc<Inlet>) {
        if self.unfollowed.len() == self.unfollowed.capacity() {
            self.unfollowed.retain(|inlet| inlet.strong_count() > 0);
        }
        self.unfollowed.push(Arc::downgrade(inlet));
    }

    fn feeds(&mut self) -> impl Iterator<Item = &mut Feed> {
        let patterns = self.patterns.iter_mut().map(|(_, list)| list);
        self.channels.values_mut().chain(patterns).flatten().chain(&mut self.all)
    }

    fn remove_closed(&mut self) {
        let retain_open = |list: &mut Vec<Feed>| {
            list.retain(Sink::is_open);
            !list.is_empty()
        };
        self.channels.retain(|_, list| retain_open(list));
        self.patterns.retain_mut(|(_, list)| retain_open(list));
        retain_open(&mut self.all);
    }

    fn list_of(&mut self, channels: &Channels) -> &mut Vec<Feed> {
        match channels {
            Channels::All => &mut self.all,
            Channels::One(channel) => self.channels.entry(channel.clone()).or_default(),
            Channels::Matching(pattern) => {
                self.patterns.retain(|(_, list)| list.iter().any(Sink::is_open));
                let index =
                    self.patterns.iter().position(|(other, _)| other == pattern).unwrap_or_else(|| {
                        self.patterns.push((pattern.clone(), Vec::new()));
                        self.patterns.len() - 1
                    });
                &mut self.patterns[index].1
            }
        }
    }

    /// Returns a value to compare before and after a delivery, to detect a change in the subscribed channels.
    fn interest_summary(&self) -> impl PartialEq + use<> {
        (self.channels.len(), self.patterns.len(), self.all.is_empty(), self.early.is_some())
    }

    /// Calls `send` for every subscription to a channel, and removes those for which it returns `false`.
    /// Returns whether any remain.
    fn deliver(&mut self, channel: &ChannelName, mut send: impl FnMut(&mut Feed) -> bool) -> bool {
        self.all.retain_mut(&mut send);
        let mut matched = false;
        self.patterns.retain_mut(|(pattern, list)| {
            if pattern.matches(channel) {
                list.retain_mut(&mut send);
                matched |= !list.is_empty();
            }
            !list.is_empty()
        });
        if let Some(list) = self.channels.get_mut(channel) {
            list.retain_mut(send);
            if !list.is_empty() {
                return true;
            }
            self.channels.remove(channel);
        }
        matched || !self.all.is_empty()
    }

    /// Returns the buffer of early messages, unless it has expired.
    fn early(&mut self) -> Option<&mut Early> {
        if self.early.as_ref().is_some_and(|early| early.since.elapsed() >= EARLY_FOR) {
            self.early = None;
        }
        self.early.as_mut()
    }
}

/// A buffer for messages that arrive right after the join, before the application has subscribed. Even a
/// program that subscribes immediately may be descheduled long enough for a neighbor to connect and start
/// sending.
#[derive(Debug)]
struct Early {
    since: Instant,
    items: VecDeque<(ChannelName, Incoming)>,
    bytes: usize,
    // Number of dropped messages per channel. The core bounds the number of channels.
    dropped: HashMap<ChannelName, u64>,
}

impl Early {
    fn new() -> Self {
        Self { since: Instant::now(), items: VecDeque::new(), bytes: 0, dropped: HashMap::new() }
    }

    /// Buffers an item, dropping and counting the oldest ones on overflow.
    fn keep(&mut self, channel: &ChannelName, item: Incoming) {
        self.bytes += item.size();
        self.items.push_back((channel.clone(), item));
        while self.bytes > EARLY_BYTES_MAX {
            let Some((channel, oldest)) = self.items.pop_front() else { return };
            self.bytes -= oldest.size();
            let dropped = self.dropped.entry(channel).or_default();
            *dropped = dropped.saturating_add(oldest.lag_count());
        }
    }

    /// Moves the buffered items of `channels` to a subscription. The items leave the buffer, so a program
    /// that subscribes again sees no duplicates.
    fn hand_over(&mut self, channels: &Channels, to: &Inlet) {
        let wanted = |other: &ChannelName| channels.contains(other);
        let dropped = self.dropped.extract_if(|other, _| wanted(other));
        let missed = dropped.fold(0, |sum: u64, (_, missed)| sum.saturating_add(missed));
        if missed > 0 {
            to.push([Incoming::Lagged(missed)]);
        }
        for (published_in, item) in std::mem::take(&mut self.items) {
            if wanted(&published_in) {
                self.bytes -= item.size();
                to.push([item]);
            } else {
                self.items.push_back((published_in, item));
            }
        }
    }
}

/// Appends a subscription and removes closed ones, which would otherwise accumulate on an idle channel.
fn add<T, S: Sink<T>>(list: &mut Vec<S>, sender: S) {
    list.retain(Sink::is_open);
    list.push(sender);
}

fn push<T: Clone>(list: &mut Vec<impl Sink<T>>, items: Vec<T>) {
    match list.as_mut_slice() {
        [] => {}
        // The usual case, without a copy.
        [only] => {
            if !only.send(items) {
                list.clear();
            }
        }
        _ => list.retain_mut(|sender| sender.send(items.clone())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registry() -> Registry {
        Registry::new(QueueLimits { entries: 100, bytes: 1 << 20, largest: usize::MAX }, WallClock::default())
    }

    fn channel(name: &str) -> ChannelName {
        ChannelName::new(name).unwrap()
    }

    fn read<T>(receiver: &QueueReceiver<T>) -> usize {
        std::iter::from_fn(|| receiver.try_next()).count()
    }

    #[tokio::test(start_paused = true)]
    async fn messages_that_arrive_before_subscribing_go_only_to_the_first_subscriber() {
        let registry = registry();
        for name in ["a", "a", "b"] {
            registry.deliver(&channel(name), &[Incoming::Lagged(1)]);
        }
        let (only_a, all) = (
            registry.messages(&Channels::One(channel("a")), usize::MAX),
            registry.messages(&Channels::All, usize::MAX),
        );
        assert_eq!((read(&only_a), read(&all)), (2, 1), "once each");
        registry.deliver(&channel("a"), &[Incoming::Lagged(1)]);
        assert_eq!((read(&only_a), read(&all)), (1, 1));
        drop((only_a, all));
        registry.deliver(&channel("b"), &[Incoming::Lagged(1)]);
        tokio::time::sleep(EARLY_FOR).await;
        let late = registry.messages(&Channels::All, usize::MAX);
        registry.deliver(&channel("a"), &[Incoming::Lagged(1)]);
        assert_eq!(read(&late), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn node_is_interested_in_a_channel_only_while_subscribed() {
        let registry = registry();
        assert_eq!(registry.take_subscribed().interest, Interest::Everything, "nobody could subscribe yet");
        tokio::time::sleep(EARLY_FOR).await;
        assert_eq!(registry.take_subscribed().interest, Interest::Only([].into()));
        let only_a = registry.messages(&Channels::One(channel("a")), usize::MAX);
        assert!(registry.take_interest_change() && !registry.take_interest_change());
        assert_eq!(registry.take_subscribed().interest, Interest::Only([channel("a")].into()));
        let all = registry.messages(&Channels::All, usize::MAX);
        assert_eq!(registry.take_subscribed().interest, Interest::Everything);
        registry.take_interest_change();
        drop((only_a, all));
        // The closed subscriptions are detected on the next delivery.
        registry.deliver(&channel("a"), &[Incoming::Lagged(1)]);
        assert!(registry.take_interest_change());
        assert_eq!(registry.take_subscribed().interest, Interest::Only([].into()));
    }

    #[tokio::test(start_paused = true)]
    async fn node_is_interested_in_a_pattern_only_while_subscribed() {
        let registry = registry();
        tokio::time::sleep(EARLY_FOR).await;
        let pattern = ChannelPattern::new("a/+").unwrap();
        let matching = registry.messages(&Channels::Matching(pattern.clone()), usize::MAX);
        for name in ["a/x", "a", "a/y", "b/x"] {
            registry.deliver(&channel(name), &[Incoming::Lagged(1)]);
        }
        assert_eq!((read(&matching), registry.take_subscribed().patterns), (2, vec![pattern]));
        assert_eq!(registry.take_subscribed().interest, Interest::Only([].into()));
        registry.take_interest_change();
        drop(matching);
        registry.deliver(&channel("a/x"), &[Incoming::Lagged(1)]);
        assert!(registry.take_interest_change() && registry.take_subscribed().patterns.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn messages_dropped_before_subscribing_are_reported_as_lag() {
        let registry = Registry::new(
            QueueLimits { entries: 1 << 20, bytes: 1 << 30, largest: usize::MAX },
            WallClock::default(),
        );
        let item = Incoming::Lagged(7);
        let fit = EARLY_BYTES_MAX / item.size();
        for _ in 0..fit + 3 {
            registry.deliver(&channel("a"), std::slice::from_ref(&item));
        }
        assert_eq!(read(&registry.messages(&Channels::One(channel("b")), usize::MAX)), 0);
        let subscription = registry.messages(&Channels::All, usize::MAX);
        assert_eq!(subscription.try_next(), Some(Incoming::Lagged(3 * 7)), "of three items");
        assert_eq!(read(&subscription), fit);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_event_subscription_receives_earlier_events() {
        let registry = registry();
        registry.event(MeshEvent::Online);
        let first = registry.events();
        registry.event(MeshEvent::Offline);
        assert_eq!((read(&first), read(&registry.events())), (2, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn rejected_peers_are_reported_once_a_second() {
        let registry = registry();
        let events = registry.events();
        let address = "192.0.2.1:5".parse().unwrap();
        let knock = || registry.turned_away(NodeId::from_bytes([1; 32]), address, Refusal::Busy);
        for _ in 0..10 {
            knock();
        }
        assert_eq!(read(&events), 1);
        tokio::time::sleep(REJECTION_REPORT_INTERVAL).await;
        knock();
        assert!(matches!(events.try_next(), Some(MeshEvent::TurnedAway { others: 9, .. })));
    }

    #[test]
    fn closing_the_registry_ends_current_and_future_subscriptions() {
        let registry = registry();
        let before = registry.messages(&Channels::All, usize::MAX);
        registry.close();
        let after = registry.messages(&Channels::All, usize::MAX);
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        for receiver in [before, after] {
            assert_eq!(receiver.poll_next(&mut context), std::task::Poll::Ready(None));
        }
    }
}
