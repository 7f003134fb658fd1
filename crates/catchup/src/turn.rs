//! How long a subscription that is reading keeps its turn, while other subscriptions wait for one.

use std::ops::ControlFlow;
use std::time::Duration;

use peerchannel_mesh::Time;

use crate::context::Context;
use crate::io::{Input, Wait};

/// If others wait, a turn ends when the subscription has had no capacity for `STALL_MAX`, or after `TURN_MAX`.
const STALL_MAX: Duration = Duration::from_millis(100);
const TURN_MAX: Duration = Duration::from_secs(2);

/// How long a session may stay open without delivering anything, even if nobody waits.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Turn {
    first_reply: Option<Time>,
    stalled_since: Time,
}

impl Turn {
    /// Returns the time since the first call, which must be made for the turn's first reply.
    pub(crate) fn age(&mut self, now: Time) -> Duration {
        now - *self.first_reply.get_or_insert(now)
    }

    /// Waits for capacity in the subscription. The next input must go to [`resume`](Self::resume).
    pub(crate) fn await_room(&mut self, cx: &mut Context<'_>) {
        self.stalled_since = cx.now;
        cx.outputs.wait_for(Wait::Room);
        cx.wake_in(STALL_MAX);
    }

    /// Returns whether to read on or to end the turn, or `None` if the wait for capacity continues.
    pub(crate) fn resume(&mut self, cx: &mut Context<'_>, input: &Input) -> Option<ControlFlow<()>> {
        let others_wait = cx.env.others_wait();
        if let Input::Ready(Wait::Room) = input {
            let is_over = others_wait && self.age(cx.now) >= TURN_MAX;
            return Some(if is_over { ControlFlow::Break(()) } else { ControlFlow::Continue(()) });
        }
        if others_wait || cx.now - self.stalled_since >= IDLE_MAX {
            return Some(ControlFlow::Break(()));
        }
        cx.outputs.wait_for(Wait::Room);
        cx.wake_in(STALL_MAX);
        None
    }
}
