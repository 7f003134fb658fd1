//! The search for a custodian: when to ask again, and the way back for replies.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::input::LinkId;
use crate::time::Time;

/// Shortest pause between requests: a request can overtake its messages by about this much.
const RETRY_MIN: Duration = Duration::from_millis(25);

/// Longest pause, as for the resolver queries of an isolated node.
const RETRY_MAX: Duration = Duration::from_secs(30);

/// Least pause between two attempts to discover other members: the rate limit of mDNS answers.
const DISCOVERY_PAUSE: Duration = Duration::from_secs(1);

/// Requests whose route is remembered. An evicted one is retried by its sender (a guess).
const ROUTES_MAX: usize = 1024;

/// Replies accepted per request. Custodians may each hold another part of it (a guess).
const REPLIES_MAX: u8 = 16;

/// The backoff of one search: each pause is a quarter of the time spent so far.
#[derive(Debug)]
pub(super) struct Retry {
    since: Time,
    due: Time,
    discovered: Time,
}

impl Retry {
    pub(super) const fn new(now: Time) -> Self {
        Self { since: now, due: now, discovered: now }
    }

    /// Begins an attempt if one is due, and returns how long the search has lasted.
    pub(super) fn attempt(&mut self, now: Time, rtt: Duration) -> Option<Duration> {
        let elapsed = (self.due <= now).then(|| now.since(self.since))?;
        self.due = now + (elapsed / 4).max(rtt * 2).clamp(RETRY_MIN, RETRY_MAX);
        Some(elapsed)
    }

    /// Whether this attempt should also look beyond the present neighbors.
    pub(super) fn discover(&mut self, now: Time) -> bool {
        let due = now.since(self.discovered) >= DISCOVERY_PAUSE;
        if due {
            self.discovered = now;
        }
        due
    }

    /// The neighbors changed: ask again soon.
    pub(super) fn hurry(&mut self, now: Time) {
        self.due = self.due.min(now + RETRY_MIN);
    }

    /// A custodian answered: the backoff starts over.
    pub(super) fn progress(&mut self, now: Time) {
        (self.since, self.discovered) = (now, now);
        self.hurry(now);
    }

    pub(super) const fn due(&self) -> Time {
        self.due
    }
}

/// Who sent a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Requester {
    Local,
    Neighbor(LinkId),
}

/// The senders of recent requests, by nonce.
#[derive(Debug, Default)]
pub(super) struct ReplyRoutes {
    routes: BTreeMap<u64, (Requester, u8)>,
    // Invariant: the keys of `routes`, oldest first.
    order: VecDeque<u64>,
}

impl ReplyRoutes {
    /// Remembers a request. Returns whether it is new.
    pub(super) fn insert(&mut self, nonce: u64, requester: Requester) -> bool {
        if self.routes.contains_key(&nonce) {
            return false;
        }
        if self.order.len() == ROUTES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.routes.remove(&oldest);
        }
        self.order.push_back(nonce);
        self.routes.insert(nonce, (requester, REPLIES_MAX));
        true
    }

    /// Where a reply goes, unless the request is unknown or has had enough of them.
    pub(super) fn route(&mut self, nonce: u64) -> Option<Requester> {
        let (requester, replies_left) = self.routes.get_mut(&nonce)?;
        *replies_left = replies_left.checked_sub(1)?;
        Some(*requester)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_and_their_replies_are_bounded() {
        let mut routes = ReplyRoutes::default();
        assert!((0..=ROUTES_MAX as u64).all(|nonce| routes.insert(nonce, Requester::Local)));
        assert!(!routes.insert(1, Requester::Neighbor(LinkId(1))));
        assert_eq!(routes.route(0), None);
        assert_eq!((0..100).filter_map(|_| routes.route(1)).count(), usize::from(REPLIES_MAX));
    }
}
