//! The dials of a client, which needs only one or two custodians as neighbors (docs/protocol.md section 3.13).
//!
//! A handshake is most of what a one-shot command costs. Candidates are therefore tried one after another, with
//! overlapping attempts as in Happy Eyeballs (RFC 8305).

use std::time::Duration;

use super::{Env, Overlay};
use crate::context::Context;
use crate::links::{Link, Links};
use crate::time::Time;

/// Time after which an unanswered dial no longer delays the next one. It is the minimum of RFC 8305 section 5.
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);

/// Number of unanswered dials from which all remaining candidates are dialed at once.
const STAGGERED_MAX: usize = 3;

impl Overlay {
    /// Returns whether this node is a client that needs no further link.
    pub(crate) fn is_served(&self, cx: &Context, links: &Links) -> bool {
        cx.client.is_some() && missing_links(cx, links) == 0
    }

    pub(super) fn client_wants_to_dial(&self, env: &Env<'_>, now: Time) -> bool {
        let recent = self.passive.dial_times().filter(|since| now.since(*since) < ATTEMPT_DELAY).count();
        let is_staggered = self.passive.dialing() - recent < STAGGERED_MAX;
        missing_links(env.cx, env.links) > if is_staggered { recent } else { 0 }
    }

    /// Returns when a client may begin its next dial, if a pending one delays it.
    pub(super) fn next_client_dial(&self, cx: &Context, now: Time) -> Option<Time> {
        cx.client?;
        self.passive.dial_times().map(|since| since + ATTEMPT_DELAY).filter(|at| *at > now).min()
    }
}

/// Returns the number of links that a client lacks. A listed one takes two, because it reads from its neighbors too.
fn missing_links(cx: &Context, links: &Links) -> usize {
    let wanted: usize = if cx.is_unlisted() { 1 } else { 2 };
    // A link counts until its peer says that it is no custodian.
    let serves = |link: &&Link| link.takes_slot() && link.status.is_custodian();
    let is_full = links.iter().filter(|link| link.takes_slot()).count() >= cx.config.neighbors_high;
    if is_full { 0 } else { wanted.saturating_sub(links.iter().filter(serves).count()) }
}
