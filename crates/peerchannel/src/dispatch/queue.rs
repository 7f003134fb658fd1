//! The queue between the driver and one subscription: bounded in entries and in bytes.
//!
//! The driver never waits for an application, so a full queue drops its oldest items and says
//! how many ([`Queued::lagged`]): loss is visible, never silent. One producer side (the driver
//! holds it), one consumer side (the subscription). Dropping either end ends the other.
//!
//! A lossless queue drops nothing. It refuses what does not fit, and wakes the driver when it has room.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use peerchannel_mesh::Reader;
use tokio::sync::Notify;

use super::checkpoint::Checkpoint;
use super::runs::{Items, Run};
use crate::types::Config;

/// What can wait in a subscription's queue.
pub(crate) trait Queued: Send + 'static {
    /// The item that tells the reader how many were dropped.
    fn lagged(missed: u64) -> Self;

    /// Bytes of memory the item holds, roughly: payload and fixed costs.
    fn size(&self) -> usize;

    /// How many a reader misses that does not get this item.
    fn stands_for(&self) -> u64 {
        1
    }

    /// What is left of the item for a reader that takes no message of more than this many bytes.
    fn within(self, _largest: usize) -> Option<Self>
    where
        Self: Sized,
    {
        Some(self)
    }

    /// Notes that the application takes the item. `false`: it had it before.
    fn read(&self, _reader: &mut Reader) -> bool {
        true
    }
}

/// How much may wait in one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct QueueLimits {
    pub(crate) entries: usize,
    pub(crate) bytes: usize,
    /// Bytes of the largest message that the reader takes.
    pub(crate) largest: usize,
}

impl QueueLimits {
    pub(crate) const fn new(config: &Config) -> Self {
        Self { entries: config.subscription_items, bytes: config.subscription_bytes, largest: usize::MAX }
    }

    /// What an item of this size counts: one larger than the whole queue takes half of it, so that
    /// others can wait with it. A limit must not make a message undeliverable.
    const fn cost(self, size: usize) -> usize {
        if size > self.bytes { self.bytes.div_ceil(2) } else { size }
    }
}

/// How far readers are behind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Load {
    /// Bytes that wait.
    pub(crate) bytes: usize,
    /// Items dropped so far.
    pub(crate) dropped: u64,
    /// A queue is more than half full.
    pub(crate) half_full: bool,
}

impl Load {
    pub(crate) const fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            dropped: self.dropped.saturating_add(other.dropped),
            half_full: self.half_full || other.half_full,
        }
    }
}

/// A queue's two ends.
pub(crate) fn queue<T: Queued>(limits: QueueLimits) -> (QueueSender<T>, QueueReceiver<T>) {
    let state = State {
        items: Items::default(),
        checkpoints: VecDeque::new(),
        bytes: 0,
        missed: 0,
        dropped: 0,
        held: false,
        beginning: 0,
        closed: false,
        lossless: None,
        behind: false,
        draining: false,
        fallback: None,
        last: None,
        unpaid: 0,
        reader: None,
        awaits_room: None,
        awaits_close: None,
    };
    let shared = Arc::new(Mutex::new(state));
    (
        QueueSender { shared: shared.clone(), limits },
        QueueReceiver { shared, limits, size: T::size, lagged: T::lagged, read: T::read },
    )
}

#[derive(Debug)]
struct State<T> {
    items: Items<T>,
    // Each with the number of items that must have left before it.
    checkpoints: VecDeque<(u64, Checkpoint)>,
    // Invariant: the sum of their costs.
    bytes: usize,
    // Dropped since the reader was last told.
    missed: u64,
    // Dropped in all.
    dropped: u64,
    // Something comes before what is in it: nothing is read until then.
    held: bool,
    // How many of the first items are those that it began with.
    beginning: usize,
    // One of the ends is gone.
    closed: bool,
    reader: Option<Waker>,
    // Set on a lossless queue: wakes the driver to catch up.
    lossless: Option<Arc<Notify>>,
    // Items were refused, and come before any that are offered now.
    behind: bool,
    // The reader wants no new items, only those from before.
    draining: bool,
    // Yielded if the queue ends while it is held.
    fallback: Option<T>,
    // Yielded when the queue ends.
    last: Option<T>,
    // The cost of paced items, minus what the reader has taken since.
    unpaid: usize,
    awaits_room: Option<Waker>,
    awaits_close: Option<Waker>,
}

/// The driver's end.
#[derive(Debug)]
pub(crate) struct QueueSender<T: Queued> {
    shared: Arc<Mutex<State<T>>>,
    limits: QueueLimits,
}

impl<T: Queued> QueueSender<T> {
    /// Appends items and, unless the queue is lossless, drops the oldest while the limits are exceeded.
    ///
    /// Returns whether anyone still reads.
    pub(crate) fn push(&self, items: impl IntoIterator<Item = T>) -> bool {
        self.update(|state| items.into_iter().for_each(|item| state.append(item, self.limits))).is_some()
    }

    /// Appends new items, and returns those that a lossless queue has no room for. From then on it
    /// refuses all until [`caught_up`](Self::caught_up). `None` if nobody reads. `admit` filters those that
    /// are not refused.
    pub(crate) fn offer_with(
        &self,
        items: Vec<T>,
        mut admit: impl FnMut(T) -> Option<T>,
    ) -> Option<std::vec::IntoIter<T>> {
        self.update(|state| {
            let mut items = if state.draining { Vec::new() } else { items }.into_iter();
            while (state.lossless.is_none() || (!state.behind && state.has_room(self.limits)))
                && let Some(item) = items.next()
            {
                if let Some(item) = admit(item) {
                    state.append(item, self.limits);
                }
            }
            state.behind |= items.len() > 0;
            items
        })
    }

    /// Appends a run as one entry if all of it fits and is admitted. Otherwise gives it back, to be offered
    /// item by item.
    pub(crate) fn offer_run_if<R: Run<T> + 'static>(
        &self,
        run: R,
        admit: impl FnOnce() -> bool,
    ) -> Result<(), R> {
        let (state, limits) = (lock(&self.shared), self.limits);
        let fits = state.items.len() + run.len() <= limits.entries
            && state.bytes + run.total_size() <= limits.bytes
            && run.largest() <= limits.largest;
        if !fits || state.closed || state.behind || state.draining || !admit() {
            return Err(run);
        }
        Self::change(state, |state| {
            state.bytes += run.total_size();
            state.items.push_run(run);
        });
        Ok(())
    }

    /// Appends an item of a producer that waits for [room](Self::poll_room). Returns whether anyone still reads.
    pub(crate) fn push_paced(&self, item: T) -> bool {
        let append = |state: &mut State<T>| {
            state.unpaid += self.limits.cost(item.size());
            state.append(item, self.limits);
        };
        self.update(append).is_some()
    }

    /// Appends a checkpoint. Its producer waits for [room](Self::poll_room), which bounds their number.
    pub(crate) fn push_checkpoint(&self, checkpoint: Checkpoint) {
        self.update(|state| {
            let place = state.items.popped() + state.items.len() as u64;
            state.checkpoints.pop_back_if(|(_, last)| last.is_replaceable() && checkpoint.coverage.is_some());
            state.checkpoints.push_back((place, checkpoint));
        });
    }

    pub(crate) fn poll_room(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = lock(&self.shared);
        if state.has_paced_room(self.limits) {
            return Poll::Ready(());
        }
        state.awaits_room = Some(context.waker().clone());
        Poll::Pending
    }

    /// Ready once the reader takes no new items.
    pub(crate) fn poll_closed(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = lock(&self.shared);
        if state.closed || state.draining {
            return Poll::Ready(());
        }
        state.awaits_close = Some(context.waker().clone());
        Poll::Pending
    }

    /// Sets what the reader gets after all other items if the queue ends.
    pub(crate) fn set_last(&self, item: Option<T>) {
        self.update(|state| state.last = item);
    }

    /// Ends the queue after the items that it has.
    pub(crate) fn close(&self) {
        self.update(|state| {
            state.closed = true;
            state.note_closed();
        });
    }

    /// Whether the reader wants only what was offered before.
    pub(crate) fn is_draining(&self) -> bool {
        lock(&self.shared).draining
    }

    pub(crate) const fn limits(&self) -> QueueLimits {
        self.limits
    }

    /// Everything that was refused has been pushed.
    pub(crate) fn caught_up(&self) {
        self.update(|state| state.behind = false);
    }

    pub(crate) fn request_catch_up(&self) {
        lock(&self.shared).request_catch_up();
    }

    pub(crate) fn has_room(&self) -> bool {
        let state = lock(&self.shared);
        !state.closed && state.has_room(self.limits)
    }

    pub(crate) fn load(&self) -> Load {
        let state = lock(&self.shared);
        if state.closed {
            return Load::default();
        }
        let half_full = state.items.len() > self.limits.entries / 2 || state.bytes > self.limits.bytes / 2;
        Load { bytes: state.bytes, dropped: state.dropped, half_full }
    }

    /// Changes an open queue and wakes its reader.
    fn update<R>(&self, change: impl FnOnce(&mut State<T>) -> R) -> Option<R> {
        Self::change(lock(&self.shared), change)
    }

    fn change<R>(mut state: MutexGuard<'_, State<T>>, change: impl FnOnce(&mut State<T>) -> R) -> Option<R> {
        let result = (!state.closed).then(|| change(&mut state));
        let waker = state.reader.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        result
    }

    /// Whether anyone still reads.
    pub(crate) fn is_open(&self) -> bool {
        !lock(&self.shared).closed
    }

    /// Holds back what is pushed until it is known what comes before it.
    pub(crate) fn hold(&self) -> Beginning<T> {
        lock(&self.shared).held = true;
        Beginning { shared: self.shared.clone(), limits: self.limits }
    }
}

impl<T> State<T> {
    /// Half of the queue is left to live items. A lossless one may be kept full by its backlog, so there a paced
    /// item also takes the place of one that was read.
    fn has_paced_room(&self, limits: QueueLimits) -> bool {
        (self.items.len() <= limits.entries / 2 && self.bytes <= limits.bytes / 2)
            || (self.lossless.is_some() && self.unpaid == 0)
    }

    fn note_closed(&mut self) {
        self.request_catch_up();
        self.awaits_close.take().into_iter().for_each(Waker::wake);
    }

    fn has_room(&self, limits: QueueLimits) -> bool {
        self.items.len() < limits.entries && self.bytes < limits.bytes
    }

    fn request_catch_up(&self) {
        if let Some(driver) = self.lossless.as_ref().filter(|_| self.behind) {
            driver.notify_one();
        }
    }
}

impl<T: Queued> State<T> {
    fn append(&mut self, item: T, limits: QueueLimits) {
        let Some(item) = item.within(limits.largest) else { return };
        self.bytes += limits.cost(item.size());
        self.items.push(item);
        while self.lossless.is_none()
            && self.items.len() > 1
            && (self.items.len() > limits.entries || self.bytes > limits.bytes)
        {
            if let Some(oldest) = self.items.pop() {
                self.bytes -= limits.cost(oldest.size());
                self.beginning = self.beginning.saturating_sub(1);
                // A gap is as long as others say.
                self.missed = self.missed.saturating_add(oldest.stands_for());
                self.dropped = self.dropped.saturating_add(oldest.stands_for());
            }
        }
    }
}

/// What a queue waits for.
#[derive(Debug)]
pub(crate) struct Beginning<T: Queued> {
    shared: Arc<Mutex<State<T>>>,
    limits: QueueLimits,
}

impl<T: Queued> Beginning<T> {
    /// Sets what the reader gets instead if the queue ends before it begins.
    pub(crate) fn set_fallback(&self, item: T) {
        lock(&self.shared).fallback = Some(item);
    }

    /// Ends the queue with its fallback, because another one takes its place.
    pub(crate) fn abandon(&self) {
        let mut state = lock(&self.shared);
        (state.closed, state.items, state.bytes) = (true, Items::default(), 0);
        state.note_closed();
    }

    pub(crate) fn is_lossless(&self) -> bool {
        lock(&self.shared).lossless.is_some()
    }

    /// The queue begins with these, and goes on with what was held back.
    pub(crate) fn begin_with(self, first: impl IntoIterator<Item = T>) {
        let waker = {
            let mut state = lock(&self.shared);
            if !state.closed {
                state.held = false;
                let mut held = std::mem::take(&mut state.items);
                state.bytes = 0;
                for item in first {
                    state.append(item, self.limits);
                }
                state.beginning = state.items.len();
                while let Some(item) = held.pop() {
                    state.append(item, self.limits);
                }
            }
            state.reader.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<T: Queued> Drop for QueueSender<T> {
    fn drop(&mut self) {
        self.close();
    }
}

/// The subscription's end.
#[derive(Debug)]
pub(crate) struct QueueReceiver<T> {
    shared: Arc<Mutex<State<T>>>,
    limits: QueueLimits,
    size: fn(&T) -> usize,
    lagged: fn(u64) -> T,
    read: fn(&T, &mut Reader) -> bool,
}

impl<T> QueueReceiver<T> {
    /// The next item; `Ready(None)` when the sender is gone and everything was read.
    pub(crate) fn poll_next(&self, context: &mut Context<'_>) -> Poll<Option<T>> {
        let mut state = lock(&self.shared);
        match self.take(&mut state) {
            Some(item) => Poll::Ready(Some(item)),
            None if state.closed || (state.draining && !state.behind) => Poll::Ready(None),
            None => {
                state.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    /// The next item if one is there.
    pub(crate) fn try_next(&self) -> Option<T> {
        self.take(&mut lock(&self.shared))
    }

    /// Bytes of the largest message that the reader takes.
    pub(crate) const fn largest(&self) -> usize {
        self.limits.largest
    }

    /// Makes the queue lossless. `driver` is notified when it can catch up.
    pub(crate) fn set_lossless(&self, driver: Arc<Notify>) {
        lock(&self.shared).lossless = Some(driver);
    }

    pub(crate) fn is_lossless(&self) -> bool {
        lock(&self.shared).lossless.is_some()
    }

    /// Takes over what the reader has asked of a queue that this one replaces.
    pub(crate) fn inherit(&self, former: &Self) {
        let (former, mut state) = (lock(&former.shared), lock(&self.shared));
        state.lossless.clone_from(&former.lossless);
        state.draining = former.draining;
    }

    /// Whether items were dropped that the reader was not told of yet.
    pub(crate) fn has_lagged(&self) -> bool {
        lock(&self.shared).missed > 0
    }

    /// Ends the queue after what was offered so far.
    pub(crate) fn drain(&self) {
        let mut state = lock(&self.shared);
        state.draining = true;
        state.closed |= state.held;
        state.note_closed();
    }

    /// Whether something of what the queue begins with is still to be read.
    pub(crate) fn is_in_beginning(&self) -> bool {
        let state = lock(&self.shared);
        state.held || state.beginning > 0
    }

    /// The next checkpoint, if the reader has had all items before it, or was told that it missed them.
    pub(crate) fn take_checkpoint(&self) -> Option<Checkpoint> {
        let state = &mut *lock(&self.shared);
        let is_due = |(place, _): &mut (u64, Checkpoint)| *place <= state.items.popped() && state.missed == 0;
        state.checkpoints.pop_front_if(is_due).map(|(_, checkpoint)| checkpoint)
    }

    /// See [`Queued::read`].
    pub(crate) fn read(&self, item: &T, reader: &mut Reader) -> bool {
        (self.read)(item, reader)
    }

    fn take(&self, state: &mut State<T>) -> Option<T> {
        // Also after the end: what was held back would follow a hole that no gap and no cursor knows of.
        if state.held {
            return state.fallback.take_if(|_| state.closed);
        }
        if state.missed > 0 {
            return Some((self.lagged)(std::mem::take(&mut state.missed)));
        }
        let Some(item) = state.items.pop() else {
            return state.last.take_if(|_| state.closed || (state.draining && !state.behind));
        };
        state.beginning = state.beginning.saturating_sub(1);
        let cost = self.limits.cost((self.size)(&item));
        (state.bytes, state.unpaid) = (state.bytes - cost, state.unpaid.saturating_sub(cost));
        if state.awaits_room.is_some() && state.has_paced_room(self.limits) {
            state.awaits_room.take().into_iter().for_each(Waker::wake);
        }
        if state.has_room(self.limits) {
            state.request_catch_up();
        }
        Some(item)
    }
}

impl<T> Drop for QueueReceiver<T> {
    fn drop(&mut self) {
        let mut state = lock(&self.shared);
        state.closed = true;
        state.items = Items::default();
        state.note_closed();
        state.bytes = 0;
    }
}

/// A panic elsewhere while the lock was held cannot leave a queue half changed in a way that
/// matters more than losing it.
fn lock<T>(state: &Mutex<State<T>>) -> MutexGuard<'_, State<T>> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[derive(Debug, PartialEq, Eq)]
    enum Item {
        Bytes(usize),
        Lagged(u64),
    }

    impl Queued for Item {
        fn lagged(missed: u64) -> Self {
            Self::Lagged(missed)
        }

        fn size(&self) -> usize {
            match self {
                Self::Bytes(bytes) => *bytes,
                Self::Lagged(_) => 0,
            }
        }

        fn stands_for(&self) -> u64 {
            if let Self::Lagged(missed) = self { *missed } else { 1 }
        }
    }

    const fn limits(entries: usize, bytes: usize) -> QueueLimits {
        QueueLimits { entries, bytes, largest: usize::MAX }
    }

    #[test]
    fn the_oldest_are_dropped_and_counted() {
        let check = |limits, pushed: &[usize], read: &[Item]| {
            let (sender, receiver) = queue(limits);
            for bytes in pushed {
                assert!(sender.push([Item::Bytes(*bytes)]));
            }
            let seen: Vec<Item> = std::iter::from_fn(|| receiver.try_next()).collect();
            assert_eq!(seen, read);
        };
        let two = limits(2, 100);
        check(two, &[1, 2], &[Item::Bytes(1), Item::Bytes(2)]);
        check(two, &[1, 2, 3, 4], &[Item::Lagged(2), Item::Bytes(3), Item::Bytes(4)]);
        check(two, &[60, 60], &[Item::Lagged(1), Item::Bytes(60)]);
        let nine = limits(9, 100);
        check(nine, &[1, 500, 2], &[1, 500, 2].map(Item::Bytes));
        check(nine, &[500, 600, 700, 2], &[Item::Lagged(2), Item::Bytes(700), Item::Bytes(2)]);
    }

    type Sizes = std::iter::Map<std::ops::Range<usize>, fn(usize) -> Item>;

    impl Run<Item> for Sizes {
        fn total_size(&self) -> usize {
            self.clone().map(|item| item.size()).sum()
        }

        fn largest(&self) -> usize {
            self.clone().map(|item| item.size()).max().unwrap_or(0)
        }
    }

    fn run(sizes: std::ops::Range<usize>) -> Sizes {
        sizes.map(Item::Bytes)
    }

    #[test]
    fn a_run_is_read_and_dropped_item_by_item() {
        let (sender, receiver) = queue(limits(4, 100));
        sender.offer_run_if(run(1..5), || true).unwrap();
        sender.push([Item::Bytes(5)]);
        assert_eq!(receiver.try_next(), Some(Item::Lagged(1)));
        let seen: Vec<Item> = std::iter::from_fn(|| receiver.try_next()).collect();
        assert_eq!(seen, [2, 3, 4, 5].map(Item::Bytes));
        assert_eq!(lock(&sender.shared).bytes, 0);
    }

    #[test]
    fn a_run_that_exceeds_a_limit_or_would_overtake_is_given_back() {
        let (sender, receiver) = queue(QueueLimits { largest: 60, ..limits(4, 100) });
        for refused in [1..6, 50..52, 61..62] {
            assert!(sender.offer_run_if(run(refused), || true).is_err());
        }
        receiver.set_lossless(Arc::default());
        assert_eq!(sender.offer_with(run(1..6).collect(), Some).unwrap().len(), 1);
        receiver.try_next();
        assert!(sender.offer_run_if(run(6..7), || true).is_err(), "the refused item comes first");
    }

    #[test]
    fn what_tells_of_many_counts_as_many() {
        let (sender, receiver) = queue(limits(2, 100));
        sender.push([Item::Lagged(5), Item::Bytes(1), Item::Bytes(2), Item::Bytes(3)]);
        assert_eq!(receiver.try_next(), Some(Item::Lagged(6)));
    }

    #[tokio::test]
    async fn what_was_queued_is_read_after_the_sender_is_gone() {
        let (sender, receiver) = queue(limits(2, 100));
        sender.push([Item::Bytes(1)]);
        drop(sender);
        assert_eq!(poll_fn(|cx| receiver.poll_next(cx)).await, Some(Item::Bytes(1)));
        assert_eq!(poll_fn(|cx| receiver.poll_next(cx)).await, None);
    }

    #[tokio::test]
    async fn a_waiting_reader_is_woken() {
        let (sender, receiver) = queue(limits(2, 100));
        let reader = tokio::spawn(async move { poll_fn(|cx| receiver.poll_next(cx)).await });
        tokio::task::yield_now().await;
        sender.push([Item::Bytes(7)]);
        assert_eq!(reader.await.unwrap(), Some(Item::Bytes(7)));
    }

    #[test]
    fn a_dropped_reader_ends_the_queue() {
        let (sender, receiver) = queue(limits(2, 100));
        drop(receiver);
        assert!(!sender.push([Item::Bytes(1)]));
        assert!(!sender.is_open());
    }

    #[test]
    fn what_comes_first_is_read_first_however_late_it_comes() {
        let read =
            |receiver: &QueueReceiver<Item>| std::iter::from_fn(|| receiver.try_next()).collect::<Vec<_>>();
        let (sender, receiver) = queue(limits(4, 100));
        let beginning = sender.hold();
        sender.push([Item::Bytes(3)]);
        assert_eq!(read(&receiver), []);
        beginning.begin_with([Item::Bytes(1), Item::Bytes(2)]);
        sender.push([Item::Bytes(4)]);
        assert_eq!(read(&receiver), [1, 2, 3, 4].map(Item::Bytes));
        // More than fits: the oldest are dropped, as ever.
        let beginning = sender.hold();
        (5..8).for_each(|n| assert!(sender.push([Item::Bytes(n)])));
        beginning.begin_with((1..4).map(Item::Bytes));
        assert_eq!(
            read(&receiver),
            [Item::Lagged(2), Item::Bytes(3), Item::Bytes(5), Item::Bytes(6), Item::Bytes(7)]
        );
        // The mesh is left meanwhile.
        let _beginning = sender.hold();
        sender.push([Item::Bytes(9)]);
        drop(sender);
        assert_eq!(receiver.poll_next(&mut Context::from_waker(Waker::noop())), Poll::Ready(None));
    }
}
