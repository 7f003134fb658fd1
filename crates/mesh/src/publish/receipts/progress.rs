//! The part of the mesh-wide window that one of this node's channels occupies, and the roll calls that will free it.

use std::time::Duration;

use peerchannel_wire::Sequence;

use crate::context::MovingSum;
use crate::time::Time;

/// Time over which the rates of a publisher's channels are compared (a guess).
pub(super) const RATE_SPAN: Duration = Duration::from_secs(10);

/// The progress of one of this node's streams through the whole mesh, as byte offsets.
///
/// Bytes are counted as in the publish window, where small messages have a minimum cost.
#[derive(Debug, Default)]
pub(crate) struct MeshProgress {
    // Invariant: `reached <= called <= flooded`.
    /// The bytes that were sent, with those adopted from released channels.
    flooded: u64,
    /// The offset up to which a roll call has been started.
    called: u64,
    /// The offset that all members have acknowledged, except for stragglers.
    reached: u64,
    /// The last message that a roll call has covered.
    last_called: Sequence,
    /// The bytes that were sent within [`RATE_SPAN`].
    recent: MovingSum,
    /// Oldest first. Bounded by the table of roll calls.
    open: Vec<OpenCall>,
}

/// A roll call that covers all of a channel's messages that were sent before it.
#[derive(Debug)]
struct OpenCall {
    nonce: u64,
    /// The offset that is reached when it ends.
    offset: u64,
    since: Time,
    purpose: Purpose,
}

/// Why a roll call is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::publish) enum Purpose {
    Query,
    Window,
}

impl MeshProgress {
    /// Creates the state of a channel whose messages up to `last` need no roll call.
    pub(in crate::publish) fn after(last: Sequence) -> Self {
        Self { last_called: last, ..Self::default() }
    }

    pub(in crate::publish) fn note_sent(&mut self, now: Time, bytes: u64) {
        self.recent.add(now, RATE_SPAN, bytes);
        self.flooded += bytes;
    }

    /// Records a roll call about the last sent message.
    pub(super) fn begin_call(&mut self, now: Time, nonce: u64, purpose: Purpose, last: Sequence) {
        self.called = self.flooded;
        self.last_called = last;
        self.open.push(OpenCall { nonce, offset: self.called, since: now, purpose });
    }

    /// Frees the called bytes without waiting for an answer.
    pub(super) const fn release_called(&mut self) {
        self.reached = self.called;
    }

    pub(super) fn end_call(&mut self, nonce: u64) {
        let Some(index) = self.open.iter().position(|call| call.nonce == nonce) else { return };
        let ended = self.open.remove(index);
        // While the tree changes, a call can miss a member for which an earlier one still waits.
        match self.open[..index].iter_mut().rfind(|call| call.purpose == Purpose::Window) {
            Some(earlier) => earlier.offset = earlier.offset.max(ended.offset),
            None => self.reached = self.reached.max(ended.offset),
        }
    }

    pub(in crate::publish) const fn unreached_bytes(&self) -> u64 {
        self.flooded - self.reached
    }

    pub(in crate::publish) const fn uncalled_bytes(&self) -> u64 {
        self.flooded - self.called
    }

    pub(super) fn recent_bytes(&self, now: Time) -> u64 {
        self.recent.get(now, RATE_SPAN)
    }

    pub(super) const fn last_called(&self) -> Sequence {
        self.last_called
    }

    /// Returns whether the window waits for an answer to one of the channel's roll calls.
    pub(in crate::publish) const fn awaits_answer(&self) -> bool {
        self.reached < self.called
    }

    /// Returns when the oldest open flow control call began.
    pub(in crate::publish) fn oldest_call(&self) -> Option<Time> {
        self.open.iter().find(|call| call.purpose == Purpose::Window).map(|call| call.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_reached_only_when_the_earlier_flow_control_calls_have_ended() {
        let mut progress = MeshProgress::default();
        for (nonce, purpose) in [(1, Purpose::Query), (2, Purpose::Window), (3, Purpose::Window)] {
            progress.note_sent(Time::ZERO, 100);
            progress.begin_call(Time::ZERO, nonce, purpose, Sequence::new(nonce).unwrap());
        }
        progress.end_call(3);
        assert_eq!(progress.unreached_bytes(), 300);
        progress.end_call(2);
        assert_eq!(progress.unreached_bytes(), 0, "a query also waits for bystanders");
    }
}
