//! The table of a node's timers. The driver sees only the earliest of their deadlines.
//!
//! The earliest deadline is read for every frame but changes far less often, so the table caches it. Timers
//! that exist once per node or once per link have fixed slots in small arrays, which are cheap to scan. All
//! other timers, of which there can be thousands, are kept sorted. Timers that expire together fire in the
//! declaration order of [`Timer`].

use std::collections::{BTreeMap, BTreeSet};

use peerchannel_wire::{ChannelName, NodeId, StreamId};

use crate::input::LinkId;
use crate::time::Time;

/// The purpose of a timer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// Runs neighbor maintenance: dials candidates or drops a surplus neighbor.
    Maintain,
    /// Drops one surplus neighbor.
    Prune,
    /// Starts a shuffle, which sends peers a sample of known nodes.
    Shuffle,
    /// Looks for a neighbor with a lower RTT, or decides whether to keep a candidate whose RTT is being
    /// measured.
    Swap,
    /// Replaces a far link (one to a randomly sampled node) with a new one.
    Rotate,
    /// Queries the resolvers again.
    Resolve,
    /// Expires the state of long-departed members and long-ended streams.
    Expiry,
    /// Detects neighbors that no longer keep up with local messages.
    SlowNeighbors,
    /// Signs the messages that have accumulated in a channel.
    Sign(ChannelName),
    /// Ends a joining node's wait for its baseline (the stream positions at its join).
    Baseline,
    /// Times out the current phase of leaving the mesh.
    Leave,
    /// Times out a link's handshake or shutdown. If a peer opens a second link, this node pings the peer on
    /// the older link, and this timer also times out that ping.
    Link(LinkId),
    /// Compares stream positions with a neighbor.
    Digest(LinkId),
    /// Announces to a neighbor the messages that were not pushed to it.
    Announce(LinkId),
    /// Resumes serving a neighbor's pulls.
    Serve(LinkId),
    /// Requests the missing messages of a stream.
    Repair(StreamId),
    /// Decides whether a suspected member has failed.
    Suspect(NodeId),
    /// Expires a probe, identified by its nonce and target.
    Probe(u64, NodeId),
    /// Reports to the application that a failed member has returned. The report is delayed to suppress
    /// flapping.
    FlapDamping(NodeId),
    /// Times out the current step of rejoining the mesh with a higher epoch.
    Rejoin,
    /// Times out a direct message.
    Direct(u64),
    /// Signs a change to this node's own member record.
    OwnRecord,
    /// Sends a neighbor its queued member records.
    GossipFlush(LinkId),
    /// Forwards the member record updates that were delayed by a rate limit.
    DelayedGossip,
    /// Checks whether a joining node has received the member table yet.
    Snapshot,
    /// Enlarges the sample of members that this node stores, if the mesh has shrunk enough for a larger
    /// fraction to fit into the member table.
    RefineSample,
    /// Ends the link check that follows a pause of this node. The check pings every neighbor, and this timer
    /// closes the links that have not answered.
    ConfirmLinks,
    /// Dials a former member, to detect a partition.
    Reservoir,
    /// Checks the liveness of a member that is not linked to this node.
    Liveness,
    /// Announces the new versions of changed member records to neighbors.
    Hint,
    /// Continues fetching the history for a subscription.
    History(u64),
    /// Polls the pending roll calls. A roll call collects all members' acknowledgements of an origin's
    /// messages.
    RollCalls,
    /// Renews the broadcast trees rooted at this node.
    RenewTrees,
    /// Checks the chunked transfers in progress.
    Chunks,
    /// Expires bans.
    Bans,
    /// Sends more of the queued local messages.
    SendQueued,
    /// Asks other members to arrange a connection (an *introduction*) to a member that does not answer a
    /// dial.
    Introduce(NodeId),
    /// Re-evaluates whether this node acts as a custodian, or retries the search for one.
    Custody,
    /// Sends a neighbor the next frame of stream timelines (upper bounds on publish times).
    Timelines(LinkId),
    /// Checks whether a neighbor lags behind in answering a request for acknowledgements (a roll call).
    Lag,
    /// Sends more of the paced control frames.
    Pacing,
    /// Decides whether a selective node stands in, and sends the frames about selections that a rate limit delayed.
    Selection,
    /// Checks that all neighbors have acknowledged the batches that this node sent to each of them itself.
    Reminders,
    /// Checks the pipelines of the swarm for overdue batches.
    Swarm,
    /// Makes a client that is still running an ordinary member.
    Client,
}

/// Sentinel for a timer that is not set.
const NEVER: Time = Time::from_nanos(u64::MAX);

/// The timers that exist once per node, in firing order.
const NODE_TIMERS: [Timer; 23] = [
    Timer::Maintain,
    Timer::Prune,
    Timer::Shuffle,
    Timer::Swap,
    Timer::Rotate,
    Timer::Resolve,
    Timer::Expiry,
    Timer::SlowNeighbors,
    Timer::Baseline,
    Timer::Leave,
    Timer::OwnRecord,
    Timer::DelayedGossip,
    Timer::Snapshot,
    Timer::RefineSample,
    Timer::ConfirmLinks,
    Timer::Reservoir,
    Timer::Liveness,
    Timer::Hint,
    Timer::RollCalls,
    Timer::RenewTrees,
    Timer::Chunks,
    Timer::Bans,
    Timer::SendQueued,
];

/// The timers that exist once per link, in firing order.
const LINK_TIMERS: [fn(LinkId) -> Timer; 5] =
    [Timer::Link, Timer::Digest, Timer::Announce, Timer::Serve, Timer::GossipFlush];

/// The part of the timer table that stores a timer's deadline.
enum Slot {
    Own(usize),
    Link(LinkId, usize),
    Ordered,
}

impl Timer {
    fn slot(&self) -> Slot {
        Slot::Own(match self {
            Self::Maintain => 0,
            Self::Prune => 1,
            Self::Shuffle => 2,
            Self::Swap => 3,
            Self::Rotate => 4,
            Self::Resolve => 5,
            Self::Expiry => 6,
            Self::SlowNeighbors => 7,
            Self::Baseline => 8,
            Self::Leave => 9,
            Self::OwnRecord => 10,
            Self::DelayedGossip => 11,
            Self::Snapshot => 12,
            Self::RefineSample => 13,
            Self::ConfirmLinks => 14,
            Self::Reservoir => 15,
            Self::Liveness => 16,
            Self::Hint => 17,
            Self::RollCalls => 18,
            Self::RenewTrees => 19,
            Self::Chunks => 20,
            Self::Bans => 21,
            Self::SendQueued => 22,
            Self::Link(link) => return Slot::Link(*link, 0),
            Self::Digest(link) => return Slot::Link(*link, 1),
            Self::Announce(link) => return Slot::Link(*link, 2),
            Self::Serve(link) => return Slot::Link(*link, 3),
            Self::GossipFlush(link) => return Slot::Link(*link, 4),
            Self::Sign(_)
            | Self::Selection
            | Self::Reminders
            | Self::Swarm
            | Self::Client
            | Self::Repair(_)
            | Self::Suspect(_)
            | Self::Probe(..)
            | Self::Rejoin
            | Self::FlapDamping(_)
            | Self::Direct(_)
            | Self::Introduce(_)
            | Self::Custody
            | Self::Lag
            | Self::Pacing
            | Self::Timelines(_)
            | Self::History(_) => {
                return Slot::Ordered;
            }
        })
    }
}

/// The deadlines of all timers of a node. A timer that is not set holds the maximum `Time` (584 years).
#[derive(Debug)]
pub(crate) struct Timers {
    // Invariant: the earliest of all below; `NEVER` if there is none.
    next: Time,
    own: [Time; NODE_TIMERS.len()],
    // Invariant: ascending by link, no row without a deadline.
    links: Vec<(LinkId, [Time; LINK_TIMERS.len()])>,
    ordered: Ordered,
}

impl Default for Timers {
    fn default() -> Self {
        Self { next: NEVER, own: [NEVER; NODE_TIMERS.len()], links: Vec::new(), ordered: Ordered::default() }
    }
}

impl Timers {
    pub(crate) fn set(&mut self, timer: Timer, at: Time) {
        let before = self.put(timer, at);
        self.settle(before, at);
    }

    /// Sets a timer to `at`, unless it is already due earlier.
    pub(crate) fn set_by(&mut self, timer: Timer, at: Time) {
        if at < self.at(&timer) {
            self.set(timer, at);
        }
    }

    pub(crate) fn is_set(&self, timer: &Timer) -> bool {
        self.at(timer) != NEVER
    }

    pub(crate) fn cancel(&mut self, timer: &Timer) {
        let before = match timer.slot() {
            Slot::Own(index) => std::mem::replace(&mut self.own[index], NEVER),
            Slot::Link(link, index) => match self.row(link) {
                Ok(row) => self.clear_link_slot(row, index),
                Err(_) => NEVER,
            },
            Slot::Ordered => self.ordered.cancel(timer),
        };
        self.settle(before, NEVER);
    }

    pub(crate) fn cancel_link(&mut self, link: LinkId) {
        if let Ok(row) = self.row(link) {
            self.links.remove(row);
            self.next = self.earliest();
        }
    }

    /// Iterates over the timers that are set.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Timer> {
        let own =
            NODE_TIMERS.iter().zip(&self.own).filter(|(_, at)| **at != NEVER).map(|(timer, _)| timer.clone());
        let of_links = self.links.iter().flat_map(|(link, row)| {
            LINK_TIMERS.iter().zip(row).filter(|(_, at)| **at != NEVER).map(|(timer, _)| timer(*link))
        });
        own.chain(of_links).chain(self.ordered.at.keys().cloned())
    }

    /// Asserts the invariants in debug builds.
    pub(crate) fn check(&self) {
        let Ordered { at, order } = &self.ordered;
        debug_assert!(self.next == self.earliest(), "not the earliest deadline");
        debug_assert!(self.links.is_sorted_by_key(|(link, _)| *link), "links out of order");
        debug_assert!(at.len() == order.len(), "deadlines without an order");
        debug_assert!(at.iter().all(|(timer, at)| order.contains(&(*at, timer.clone()))));
    }

    pub(crate) fn next(&self) -> Option<Time> {
        (self.next != NEVER).then_some(self.next)
    }

    pub(crate) fn pop_due(&mut self, now: Time) -> Option<Timer> {
        if self.next > now || self.next == NEVER {
            return None;
        }
        let timer = self.first()?;
        self.cancel(&timer);
        Some(timer)
    }

    /// Returns a timer's deadline, or `NEVER`.
    fn at(&self, timer: &Timer) -> Time {
        match timer.slot() {
            Slot::Own(index) => self.own[index],
            Slot::Link(link, index) => self.row(link).map_or(NEVER, |row| self.links[row].1[index]),
            Slot::Ordered => self.ordered.at.get(timer).copied().unwrap_or(NEVER),
        }
    }

    /// Stores a deadline and returns the previous one.
    fn put(&mut self, timer: Timer, at: Time) -> Time {
        match timer.slot() {
            Slot::Own(index) => std::mem::replace(&mut self.own[index], at),
            Slot::Link(link, index) => {
                let row = self.row(link).unwrap_or_else(|row| {
                    self.links.insert(row, (link, [NEVER; LINK_TIMERS.len()]));
                    row
                });
                std::mem::replace(&mut self.links[row].1[index], at)
            }
            Slot::Ordered => self.ordered.set(timer, at),
        }
    }

    /// Updates `next`, the cached earliest deadline, after one timer's deadline moved from `before` to
    /// `after`.
    fn settle(&mut self, before: Time, after: Time) {
        if after <= self.next {
            self.next = after;
        } else if before == self.next && before != NEVER {
            self.next = self.earliest();
        }
    }

    fn earliest(&self) -> Time {
        let own = self.own.iter().copied();
        let links = self.links.iter().flat_map(|(_, row)| row.iter().copied());
        own.chain(links).chain(self.ordered.next()).min().unwrap_or(NEVER)
    }

    /// Returns the timer with the earliest deadline. If several timers share that deadline, returns the one
    /// that is declared first in `Timer`.
    fn first(&self) -> Option<Timer> {
        let due = |at: &Time| *at == self.next;
        let own = NODE_TIMERS.iter().zip(&self.own).find(|(_, at)| due(at)).map(|(timer, _)| timer.clone());
        let of_links = self.links.iter().flat_map(|(link, row)| {
            LINK_TIMERS.iter().zip(row).filter(|(_, at)| due(at)).map(|(timer, _)| timer(*link))
        });
        let ordered = self.ordered.order.first().filter(|(at, _)| due(at)).map(|(_, timer)| timer.clone());
        own.into_iter().chain(of_links).chain(ordered).min()
    }

    fn row(&self, link: LinkId) -> Result<usize, usize> {
        self.links.binary_search_by_key(&link, |(link, _)| *link)
    }

    fn clear_link_slot(&mut self, row: usize, index: usize) -> Time {
        let deadlines = &mut self.links[row].1;
        let before = std::mem::replace(&mut deadlines[index], NEVER);
        if deadlines.iter().all(|at| *at == NEVER) {
            self.links.remove(row);
        }
        before
    }
}

/// Sorted storage for the timers that exist neither once per node nor once per link. There can be thousands
/// of them.
#[derive(Debug, Default)]
struct Ordered {
    // Invariant: `at` and `order` hold the same pairs.
    at: BTreeMap<Timer, Time>,
    order: BTreeSet<(Time, Timer)>,
}

impl Ordered {
    fn set(&mut self, timer: Timer, at: Time) -> Time {
        let before = self.cancel(&timer);
        if at != NEVER {
            self.order.insert((at, timer.clone()));
            self.at.insert(timer, at);
        }
        before
    }

    fn cancel(&mut self, timer: &Timer) -> Time {
        let Some(at) = self.at.remove(timer) else { return NEVER };
        self.order.remove(&(at, timer.clone()));
        at
    }

    fn next(&self) -> Option<Time> {
        self.order.first().map(|(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn timers_fire_once_in_deadline_order() {
        let at = Time::from_nanos;
        let mut timers = Timers::default();
        timers.set(Timer::Resolve, at(20));
        timers.set(Timer::Maintain, at(10));
        timers.set(Timer::Maintain, at(30));
        timers.set_by(Timer::Maintain, at(15));
        timers.set_by(Timer::Maintain, at(99));
        assert_eq!(timers.next(), Some(at(15)));
        assert_eq!(timers.pop_due(at(14)), None);
        assert_eq!(timers.pop_due(at(50)), Some(Timer::Maintain));
        assert_eq!(timers.pop_due(at(50)), Some(Timer::Resolve));
        assert_eq!((timers.pop_due(at(50)), timers.next()), (None, None));
    }

    #[test]
    fn each_kind_of_timer_has_its_own_slot_in_the_timer_table() {
        assert!(NODE_TIMERS.windows(2).all(|pair| pair[0] < pair[1]));
        for (index, timer) in NODE_TIMERS.iter().enumerate() {
            assert!(matches!(timer.slot(), Slot::Own(own) if own == index), "{timer:?}");
        }
        for (index, timer) in LINK_TIMERS.iter().enumerate() {
            let timer = timer(LinkId(7));
            assert!(matches!(timer.slot(), Slot::Link(LinkId(7), own) if own == index), "{timer:?}");
        }
    }

    fn any_timer() -> impl Strategy<Value = Timer> {
        prop_oneof![
            (0..NODE_TIMERS.len()).prop_map(|index| NODE_TIMERS[index].clone()),
            (0..LINK_TIMERS.len(), 0..4u64).prop_map(|(index, link)| LINK_TIMERS[index](LinkId(link))),
            (0..4u64).prop_map(|nonce| Timer::Probe(nonce, NodeId::from_bytes([1; 32]))),
            (0..4u64).prop_map(Timer::Direct),
            (0..4u8).prop_map(|node| Timer::Suspect(NodeId::from_bytes([node; 32]))),
        ]
    }

    proptest! {
        /// Compares the timer table with a reference model, an ordered set of (deadline, timer) pairs.
        #[test]
        fn timer_table_behaves_like_an_ordered_set(
            steps in prop::collection::vec((0..5u8, any_timer(), 0..20u64), 0..120),
        ) {
            let (mut timers, mut naive) = (Timers::default(), BTreeMap::<Timer, Time>::new());
            for (step, timer, at) in steps {
                let at = Time::from_nanos(at);
                match step {
                    0 => {
                        timers.set(timer.clone(), at);
                        naive.insert(timer, at);
                    }
                    1 => {
                        timers.set_by(timer.clone(), at);
                        let entry = naive.entry(timer).or_insert(at);
                        *entry = (*entry).min(at);
                    }
                    2 => {
                        timers.cancel(&timer);
                        naive.remove(&timer);
                    }
                    3 => {
                        let link = LinkId(at.as_nanos() % 4);
                        timers.cancel_link(link);
                        naive.retain(|timer, _| !LINK_TIMERS.iter().any(|of_link| of_link(link) == *timer));
                    }
                    _ => {
                        let first = naive.iter().map(|(timer, at)| (*at, timer.clone())).min();
                        let due = first.filter(|(first, _)| *first <= at).map(|(_, timer)| timer);
                        prop_assert_eq!(&timers.pop_due(at), &due);
                        due.map(|timer| naive.remove(&timer));
                    }
                }
                prop_assert_eq!(timers.next(), naive.values().min().copied());
                for timer in naive.keys() {
                    prop_assert!(timers.is_set(timer));
                }
                prop_assert_eq!(
                    timers.links.len(),
                    (0..4).filter(|link| LINK_TIMERS.iter().any(|t| naive.contains_key(&t(LinkId(*link))))).count()
                );
            }
        }
    }
}
