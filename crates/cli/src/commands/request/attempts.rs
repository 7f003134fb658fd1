//! The retry policy of the `request` command: which member to ask next, and when the request is finished.
//!
//! The library's `request_any` and `request_all` ask only the members that are known at the time of the call,
//! and each only once. A process that has just joined must also wait for members to appear or to start
//! listening. This module therefore retries a member, but only if that member has certainly not handled the
//! request.

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel::{NodeId, RequestError};
use tokio::time::Instant;

/// Maximum number of members that are asked concurrently. Each request may need its own connection. The
/// library's `request_all` limits its concurrency for the same reason.
const OPEN_MAX: usize = 32;

/// Delay before retrying a member (a guess). It also gives a departing member's leave notice time to arrive.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// The hedging delay of a request is its timeout divided by this number. If a member has not replied within
/// that delay, the command also asks another member, as `request_any` does.
const HEDGE_DIVISOR: u32 = 4;

/// The members whose replies the `request` command waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    /// The first reply of any member.
    Any,
    /// The reply of one specific member. No other member handles the request.
    One,
    /// The replies of all members that listen on the channel.
    All { replies_min: usize },
}

#[derive(Debug)]
enum Attempt {
    Open,
    Replied,
    Failed { error: RequestError, at: Instant },
}

/// The state of the latest request attempt to each member.
#[derive(Debug)]
pub(super) struct Attempts {
    goal: Goal,
    hedge_delay: Duration,
    // Bounded by the members that appear before the timeout.
    latest: BTreeMap<NodeId, Attempt>,
    // When a member was last asked, unless an attempt has ended since.
    waiting_since: Option<Instant>,
}

impl Attempts {
    pub(super) fn new(goal: Goal, timeout: Duration) -> Self {
        Self { goal, hedge_delay: timeout / HEDGE_DIVISOR, latest: BTreeMap::new(), waiting_since: None }
    }

    /// Starts an attempt and returns the member to ask, if one is due.
    pub(super) fn start(&mut self, candidates: &[NodeId], now: Instant) -> Option<NodeId> {
        let may_start = match self.goal {
            Goal::Any => self.waiting_since.is_none_or(|since| now - since >= self.hedge_delay),
            Goal::One => !self.may_be_handled(),
            Goal::All { .. } => true,
        };
        if !may_start || self.open() >= OPEN_MAX {
            return None;
        }
        // Retry members that do not listen only while replies are missing; otherwise the request would never
        // finish.
        let is_short = self.answers() < self.replies_min();
        let due = candidates.iter().filter_map(|member| match self.latest.get(member) {
            None => Some((None, *member)),
            Some(Attempt::Failed { error, at }) if is_unhandled(error) && now - *at >= RETRY_DELAY => {
                (is_short || !is_not_listening(error)).then_some((Some(*at), *member))
            }
            Some(_) => None,
        });
        let (_, member) = due.min_by_key(|(asked, _)| *asked)?;
        self.latest.insert(member, Attempt::Open);
        self.waiting_since = Some(now);
        Some(member)
    }

    /// Records a member's reply or error.
    pub(super) fn ended(&mut self, member: NodeId, error: Option<RequestError>, now: Instant) {
        self.latest
            .insert(member, error.map_or(Attempt::Replied, |error| Attempt::Failed { error, at: now }));
        self.waiting_since = None;
    }

    /// Returns whether the request is finished, so that further waiting is pointless.
    pub(super) fn is_finished(&self, candidates: &[NodeId], now: Instant) -> bool {
        let is_settled = |member| match self.latest.get(member) {
            None | Some(Attempt::Open) => false,
            Some(Attempt::Replied | Attempt::Failed { error: RequestError::Failed(_), .. }) => true,
            Some(Attempt::Failed { error, .. }) if is_unhandled(error) => is_not_listening(error),
            // The member may be another short-lived process whose leave notice has not arrived yet.
            Some(Attempt::Failed { at, .. }) => now - *at >= RETRY_DELAY,
        };
        match self.goal {
            Goal::Any if self.replies() > 0 => true,
            Goal::One => self.open() == 0 && self.may_be_handled(),
            Goal::Any | Goal::All { .. } => {
                self.open() == 0 && self.answers() >= self.replies_min() && candidates.iter().all(is_settled)
            }
        }
    }

    /// Returns the members to report as failed, each with its error. The error is `None` if the attempt is
    /// still waiting for a reply.
    pub(super) fn failures(&self, has_left: impl Fn(NodeId) -> bool) -> Vec<(NodeId, Option<&RequestError>)> {
        let is_all = matches!(self.goal, Goal::All { .. });
        if !is_all && self.replies() > 0 {
            return Vec::new();
        }
        let failures = self.latest.iter().filter_map(|(member, attempt)| match attempt {
            Attempt::Replied => None,
            Attempt::Failed { error: error @ RequestError::Failed(_), .. } => Some((*member, Some(error))),
            _ if is_all && has_left(*member) => None,
            Attempt::Failed { error, .. } => (!is_not_listening(error)).then_some((*member, Some(error))),
            Attempt::Open => Some((*member, None)),
        });
        failures.collect()
    }

    /// Returns whether any member has or may have received the request.
    pub(super) fn may_be_handled(&self) -> bool {
        self.count(|attempt| !matches!(attempt, Attempt::Failed { error, .. } if is_unhandled(error))) > 0
    }

    /// Returns whether no member has been asked yet.
    pub(super) fn is_empty(&self) -> bool {
        self.latest.is_empty()
    }

    pub(super) fn replies(&self) -> usize {
        self.count(|attempt| matches!(attempt, Attempt::Replied))
    }

    pub(super) const fn replies_min(&self) -> usize {
        if let Goal::All { replies_min } = self.goal { replies_min } else { 1 }
    }

    /// Counts the replies, including application-level errors.
    fn answers(&self) -> usize {
        self.count(|attempt| {
            matches!(attempt, Attempt::Replied | Attempt::Failed { error: RequestError::Failed(_), .. })
        })
    }

    fn open(&self) -> usize {
        self.count(|attempt| matches!(attempt, Attempt::Open))
    }

    fn count(&self, holds: impl Fn(&Attempt) -> bool) -> usize {
        self.latest.values().filter(|attempt| holds(attempt)).count()
    }
}

/// Returns whether `error` means that the member does not answer requests in this channel.
const fn is_not_listening(error: &RequestError) -> bool {
    matches!(error, RequestError::NotTaken | RequestError::Unsupported)
}

/// Returns whether `error` guarantees that the member's application did not receive the request.
const fn is_unhandled(error: &RequestError) -> bool {
    is_not_listening(error)
        || matches!(error, RequestError::Busy | RequestError::Unreachable(_) | RequestError::Absent(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(8);
    const ANN: NodeId = NodeId::from_bytes([1; 32]);
    const BOB: NodeId = NodeId::from_bytes([2; 32]);

    #[test]
    fn requester_retries_a_member_only_if_it_did_not_take_the_request() {
        let (mut attempts, now) = (Attempts::new(Goal::Any, TIMEOUT), Instant::now());
        assert_eq!(attempts.start(&[ANN], now), Some(ANN));
        attempts.ended(ANN, Some(RequestError::NotTaken), now);
        assert!(!attempts.is_finished(&[ANN], now) && attempts.start(&[ANN], now).is_none());
        assert_eq!(attempts.start(&[ANN], now + RETRY_DELAY), Some(ANN));
        attempts.ended(ANN, Some(RequestError::Gone(String::new())), now + RETRY_DELAY);
        assert_eq!(attempts.start(&[ANN], now + TIMEOUT), None);
    }

    #[test]
    fn error_reply_is_reported_even_if_another_member_does_not_listen() {
        let (mut attempts, now) = (Attempts::new(Goal::Any, TIMEOUT), Instant::now());
        let failed = RequestError::Failed("no".into());
        for (member, error) in [(ANN, failed.clone()), (BOB, RequestError::NotTaken)] {
            assert!(!attempts.is_finished(&[ANN, BOB], now));
            assert_eq!(attempts.start(&[ANN, BOB], now), Some(member));
            attempts.ended(member, Some(error), now);
        }
        assert!(attempts.is_finished(&[ANN, BOB], now));
        assert_eq!(attempts.failures(|_| false), [(ANN, Some(&failed))]);
    }

    #[test]
    fn slow_request_is_hedged_unless_it_targets_one_member() {
        for (goal, second) in [(Goal::Any, Some(BOB)), (Goal::One, None)] {
            let (mut attempts, now) = (Attempts::new(goal, TIMEOUT), Instant::now());
            assert_eq!(attempts.start(&[ANN, BOB], now), Some(ANN));
            assert_eq!(attempts.start(&[ANN, BOB], now), None);
            assert_eq!(attempts.start(&[ANN, BOB], now + TIMEOUT / HEDGE_DIVISOR), second);
        }
    }

    #[test]
    fn request_to_all_members_is_unfinished_until_a_busy_member_leaves() {
        let (mut attempts, now) = (Attempts::new(Goal::All { replies_min: 1 }, TIMEOUT), Instant::now());
        assert_eq!([(); 3].map(|()| attempts.start(&[ANN, BOB], now)), [Some(ANN), Some(BOB), None]);
        attempts.ended(ANN, None, now);
        attempts.ended(BOB, Some(RequestError::Busy), now);
        assert!(!attempts.is_finished(&[ANN, BOB], now + RETRY_DELAY));
        assert_eq!(attempts.failures(|_| false), [(BOB, Some(&RequestError::Busy))]);
        assert!(attempts.is_finished(&[ANN], now) && attempts.failures(|member| member == BOB).is_empty());
    }
}
