//! Invariant checks for a `Node`. The invariants must hold between any two calls into the node, whatever its
//! peers send.
//!
//! Debug builds run the checks after every call that changes the node, so every test and simulation exercises
//! them. Release builds omit them. Checks that cost more than one pass over the links run only on every 64th
//! call.
//!
//! The invariants are the rules of docs/protocol.md section 3, and the limits on the node's tables and
//! queues. A failed check is a bug in this crate, never a peer's fault.

use super::Node;
use crate::broadcast::broadcast_env;
use crate::context::{Depth, Leaving, Timer, check_bound};
use crate::membership::membership_env;

/// Number of calls into the node between two runs of the expensive invariant checks. The actual interval is
/// longer when there are hundreds of streams.
const FULL_CHECK_PERIOD: u32 = 64;

impl Node {
    /// Panics in a debug build if an invariant is violated.
    pub(super) fn check_invariants(&mut self) {
        if !cfg!(debug_assertions) {
            return;
        }
        self.calls = self.calls.wrapping_add(1);
        let streams = self.broadcast.streams().len() + self.publish.channel_count();
        let period = FULL_CHECK_PERIOD
            .max(u32::try_from(streams / 4).unwrap_or(FULL_CHECK_PERIOD).next_power_of_two());
        let depth = if self.calls.is_multiple_of(period) { Depth::Full } else { Depth::Quick };
        self.cx.jobs.check();
        check_bound("bytes retained", self.store.bytes(), self.cx.config.retention_bytes);
        self.links.check(&self.cx);
        self.membership.check(&membership_env!(self), depth);
        self.overlay.check(&self.links, depth);
        self.broadcast.check(&broadcast_env!(self), depth);
        self.publish.check(&self.links, depth);
        if depth == Depth::Full {
            self.policy.check(&self.links);
            self.epochs.check(&self.links);
            self.history.check(&self.links);
            self.direct.check(&self.links);
            self.check_timers();
            self.cx.timers.check();
        }
    }

    /// Checks that each link timer has a link, and that each link that is not up has a timer.
    fn check_timers(&self) {
        if self.cx.leaving == Leaving::Done {
            return;
        }
        for timer in self.cx.timers.iter() {
            let stands = match &timer {
                Timer::Link(id)
                | Timer::Digest(id)
                | Timer::Announce(id)
                | Timer::Serve(id)
                | Timer::GossipFlush(id) => self.links.get(*id).is_some(),

                _ => true,
            };
            debug_assert!(stands, "a deadline for nothing: {timer:?}");
        }
        for link in self.links.iter().filter(|link| !link.is_up()) {
            // A link that is not up must time out (section 3.1).
            debug_assert!(self.cx.timers.is_set(&Timer::Link(link.id)), "{:?} without an end", link.state);
        }
    }
}
