//! The search for a custodian: when to ask again, and the way back for replies.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use peerchannel_wire::StreamRange;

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

/// Streams asked about at once: at most 100 KiB, under half of a control lane's queue.
const PAGE_STREAMS: usize = 512;

/// Time that an attempt takes at least for each page after the first: 400 requests a second, of the 512
/// that a neighbor accepts.
const PAGE_PAUSE: Duration = Duration::from_millis(20);

/// So many pages follow each other after only [`QUICK_PAUSE`]: the burst that a neighbor accepts.
const QUICK_PAGES: u32 = 60;

/// See [`QUICK_PAGES`].
const QUICK_PAUSE: Duration = Duration::from_millis(5);

/// The backoff of one search: each pause is a quarter of the time spent so far.
#[derive(Debug)]
pub(super) struct Retry {
    since: Time,
    due: Time,
    discovered: Time,
    /// What the current attempt has still to ask about. Bounded by own channels and followed streams.
    unasked: VecDeque<StreamRange>,
    /// Pages that it has sent, and when the next is due.
    pages: u32,
    page_due: Time,
    /// When it began, and how long the search had lasted then.
    began: Time,
    elapsed: Duration,
}

impl Retry {
    pub(super) const fn new(now: Time) -> Self {
        Self {
            since: now,
            due: now,
            discovered: now,
            unasked: VecDeque::new(),
            pages: 0,
            page_due: now,
            began: now,
            elapsed: Duration::ZERO,
        }
    }

    /// Whether the previous attempt is complete and the next one is due.
    pub(super) fn is_attempt_due(&self, now: Time) -> bool {
        self.unasked.is_empty() && self.due() <= now
    }

    /// Begins an attempt that asks about these ranges.
    pub(super) fn attempt(&mut self, now: Time, rtt: Duration, ranges: VecDeque<StreamRange>) {
        (self.began, self.elapsed) = (now, now.since(self.since));
        (self.unasked, self.pages, self.page_due) = (ranges, 0, now);
        self.due = now + (self.elapsed / 4).max(rtt * 2).clamp(RETRY_MIN, RETRY_MAX);
    }

    /// The ranges to ask about now.
    pub(super) fn next_page(&mut self, now: Time) -> Vec<StreamRange> {
        if now < self.page_due || self.unasked.is_empty() {
            return Vec::new();
        }
        self.pages += 1;
        self.page_due = now + if self.pages < QUICK_PAGES { QUICK_PAUSE } else { PAGE_PAUSE };
        self.unasked.drain(..self.unasked.len().min(PAGE_STREAMS)).collect()
    }

    /// Whether the search began before the current attempt.
    pub(super) const fn is_repeated(&self) -> bool {
        !self.elapsed.is_zero()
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

    pub(super) fn due(&self) -> Time {
        if self.unasked.is_empty() {
            self.due.max(self.began + PAGE_PAUSE * self.pages.saturating_sub(1))
        } else {
            self.page_due
        }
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
