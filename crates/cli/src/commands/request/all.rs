//! `request --all`: asks every member, including those that join meanwhile, and prints each reply at once.
//!
//! The library's `request_all` asks only the members that are known at the time of the call, and returns the
//! replies together. A process that has just joined must also wait for members to appear.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use peerchannel::{Bytes, MemberStatus, NodeId, RequestError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::target::{Target, cause};
use super::{Format, NAMED_MAX, POLL, name_of, present_members};
use crate::args::duration_text;
use crate::failure::Failure;
use crate::output::Lines;

/// Maximum number of members that are asked concurrently. Each request may need its own connection.
const OPEN_MAX: usize = 32;

/// Delay before a member is asked again (a guess). It also gives a departing member's leave notice time to
/// arrive.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// A request to all members.
pub(super) struct Survey<'a> {
    target: &'a Target,
    payload: Bytes,
    tally: Tally,
}

impl<'a> Survey<'a> {
    pub(super) const fn new(target: &'a Target, payload: Bytes, replies_min: usize) -> Self {
        Self { target, payload, tally: Tally { replies_min, latest: BTreeMap::new() } }
    }

    /// Prints the replies until all members have answered, or `within` has passed.
    pub(super) async fn run(
        mut self,
        within: Duration,
        format: Format,
        lines: &Lines,
    ) -> Result<(), Failure> {
        let Target { mesh, channel, timeout, .. } = self.target;
        let mut deadline = pin!(sleep(within));
        // Bounded by `OPEN_MAX`. Dropping it cancels the requests that are still open.
        let mut asking = JoinSet::new();
        let waited = loop {
            let members: Vec<_> = present_members(mesh).await?.iter().map(|member| member.node).collect();
            let now = Instant::now();
            if self.tally.is_finished(&members, now) {
                break String::new();
            }
            while let Some(member) = self.tally.start(&members, now) {
                let request = channel.request(member, self.payload.clone()).within(*timeout).no_wait();
                asking.spawn(async move { (member, request.await) });
            }
            tokio::select! {
                biased;
                Some(Ok((member, result))) = asking.join_next() => {
                    self.tally.ended(member, result.as_ref().err().cloned(), Instant::now());
                    if let Ok(reply) = result {
                        // If stdout is closed, the other members are still asked.
                        let _ = lines.bytes(format.bytes(&name_of(mesh, member).await, &reply)).await;
                    }
                }
                () = &mut deadline => break format!(" within {}", duration_text(*timeout)),
                () = sleep(POLL) => {}
            }
        };
        self.verdict(&waited).await
    }

    async fn verdict(&self, within: &str) -> Result<(), Failure> {
        let members = self.target.mesh.members().await?;
        let has_left =
            |node| members.iter().any(|member| member.node == node && member.status == MemberStatus::Left);
        let (failures, replies) = (self.tally.failures(has_left), self.tally.replies());
        let wanted = self.tally.replies_min.max(replies + failures.len());
        let mut text = match replies {
            _ if replies == wanted => return Ok(()),
            0 if failures.is_empty() => format!("no reply{within}: {}", cause(&RequestError::NotTaken)),
            0 => format!("no reply{within}"),
            _ => format!("{replies} of {wanted} members replied{within}"),
        };
        let silent = RequestError::TimedOut(self.target.timeout);
        for (member, error) in failures.iter().take(NAMED_MAX) {
            let name = name_of(&self.target.mesh, *member).await;
            text += &format!("\n  {name}: {}", cause(error.unwrap_or(&silent)));
        }
        if failures.len() > NAMED_MAX {
            text += &format!("\n  and {} more", failures.len() - NAMED_MAX);
        }
        Err(Failure::runtime(text))
    }
}

#[derive(Debug)]
enum Attempt {
    Open,
    Replied,
    Failed { error: RequestError, at: Instant },
}

/// The state of the latest request to each member.
#[derive(Debug)]
struct Tally {
    replies_min: usize,
    // Bounded by the members that appear before the timeout.
    latest: BTreeMap<NodeId, Attempt>,
}

impl Tally {
    /// Starts an attempt and returns the member to ask, if one is due.
    fn start(&mut self, members: &[NodeId], now: Instant) -> Option<NodeId> {
        if self.open() >= OPEN_MAX {
            return None;
        }
        // Retry members that do not listen only while replies are missing; otherwise the request would never
        // finish.
        let is_short = self.answers() < self.replies_min;
        let due = members.iter().filter_map(|member| match self.latest.get(member) {
            None => Some((None, *member)),
            Some(Attempt::Failed { error, at }) if !error.may_have_arrived() && now - *at >= RETRY_DELAY => {
                (is_short || !is_not_listening(error)).then_some((Some(*at), *member))
            }
            Some(_) => None,
        });
        let (_, member) = due.min_by_key(|(asked, _)| *asked)?;
        self.latest.insert(member, Attempt::Open);
        Some(member)
    }

    /// Records a member's reply or error.
    fn ended(&mut self, member: NodeId, error: Option<RequestError>, now: Instant) {
        self.latest
            .insert(member, error.map_or(Attempt::Replied, |error| Attempt::Failed { error, at: now }));
    }

    /// Returns whether further waiting is pointless.
    fn is_finished(&self, members: &[NodeId], now: Instant) -> bool {
        let is_settled = |member| match self.latest.get(member) {
            None | Some(Attempt::Open) => false,
            Some(Attempt::Replied | Attempt::Failed { error: RequestError::Failed(_), .. }) => true,
            Some(Attempt::Failed { error, .. }) if !error.may_have_arrived() => is_not_listening(error),
            // The member may be another short-lived process whose leave notice has not arrived yet.
            Some(Attempt::Failed { at, .. }) => now - *at >= RETRY_DELAY,
        };
        self.open() == 0 && self.answers() >= self.replies_min && members.iter().all(is_settled)
    }

    /// Returns the members to report as failed, each with its error. The error is `None` if the attempt is
    /// still waiting for a reply.
    fn failures(&self, has_left: impl Fn(NodeId) -> bool) -> Vec<(NodeId, Option<&RequestError>)> {
        let failures = self.latest.iter().filter_map(|(member, attempt)| match attempt {
            Attempt::Replied => None,
            Attempt::Failed { error: error @ RequestError::Failed(_), .. } => Some((*member, Some(error))),
            _ if has_left(*member) => None,
            Attempt::Failed { error, .. } => (!is_not_listening(error)).then_some((*member, Some(error))),
            Attempt::Open => Some((*member, None)),
        });
        failures.collect()
    }

    fn replies(&self) -> usize {
        self.count(|attempt| matches!(attempt, Attempt::Replied))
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
        || matches!(error, RequestError::Forbidden(missing) if missing.is_remote)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANN: NodeId = NodeId::from_bytes([1; 32]);
    const BOB: NodeId = NodeId::from_bytes([2; 32]);

    fn tally() -> (Tally, Instant) {
        (Tally { replies_min: 1, latest: BTreeMap::new() }, Instant::now())
    }

    #[test]
    fn member_is_retried_only_if_it_did_not_take_the_request() {
        let (mut tally, now) = tally();
        assert_eq!(tally.start(&[ANN], now), Some(ANN));
        tally.ended(ANN, Some(RequestError::NotTaken), now);
        assert!(!tally.is_finished(&[ANN], now) && tally.start(&[ANN], now).is_none());
        assert_eq!(tally.start(&[ANN], now + RETRY_DELAY), Some(ANN));
        tally.ended(ANN, Some(RequestError::Gone(String::new())), now + RETRY_DELAY);
        assert_eq!(tally.start(&[ANN], now + 10 * RETRY_DELAY), None);
    }

    #[test]
    fn error_reply_is_reported_even_if_another_member_does_not_listen() {
        let (mut tally, now) = tally();
        let failed = RequestError::Failed("no".into());
        for (member, error) in [(ANN, failed.clone()), (BOB, RequestError::NotTaken)] {
            assert!(!tally.is_finished(&[ANN, BOB], now));
            assert_eq!(tally.start(&[ANN, BOB], now), Some(member));
            tally.ended(member, Some(error), now);
        }
        assert!(tally.is_finished(&[ANN, BOB], now));
        assert_eq!(tally.failures(|_| false), [(ANN, Some(&failed))]);
    }

    #[test]
    fn request_is_unfinished_until_a_busy_member_leaves() {
        let (mut tally, now) = tally();
        assert_eq!([(); 3].map(|()| tally.start(&[ANN, BOB], now)), [Some(ANN), Some(BOB), None]);
        tally.ended(ANN, None, now);
        tally.ended(BOB, Some(RequestError::Busy), now);
        assert!(!tally.is_finished(&[ANN, BOB], now + RETRY_DELAY));
        assert_eq!(tally.failures(|_| false), [(BOB, Some(&RequestError::Busy))]);
        assert!(tally.is_finished(&[ANN], now) && tally.failures(|member| member == BOB).is_empty());
    }
}
