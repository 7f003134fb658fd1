//! Delivery of direct messages to a single member, and the setup of links for byte streams.
//!
//! Owns unacknowledged direct messages and open introductions. A message uses an existing link, or one that
//! is dialed for it. If the member is behind NAT, neighbors introduce the two for UDP hole punching (Ford et
//! al., USENIX 2005). See docs/protocol.md section 5.11.
//!
//! # Invariants
//! - Every accepted message ends in exactly one `Event::DirectDone`.
//! - Messages to one member arrive at most once, and in order unless they are reported as lost.
//! - Pending messages and introductions are bounded, and so is the rate of dials that others can cause.

mod hole_punching;
mod messages;

use std::collections::BTreeMap;

use self::hole_punching::Introductions;
use self::messages::Pending;
use crate::context::{Context, TokenBucket};
use crate::input::LinkId;
use crate::links::{Links, PerLink};
use crate::membership::Membership;
use crate::output::Farewell;
use crate::overlay::Overlay;
use crate::policy::Policy;

/// The state of direct messaging: unacknowledged direct messages, and introduction requests for hole
/// punching.
#[derive(Debug, Default)]
pub(crate) struct Direct {
    next_token: u64,
    /// Messages that are not acknowledged yet, by token.
    pending: BTreeMap<u64, Pending>,
    /// The closing links that wait for acknowledgements of direct messages. Each link maps to the last frame
    /// to send when the wait ends, or to `None` if that frame has been sent.
    farewells: BTreeMap<LinkId, Option<Farewell>>,
    introductions: Introductions,
    /// The rate limits on each neighbor's introduction requests. The first bucket is for requests that the
    /// neighbor originates, the second for requests that it forwards.
    introduction_limits: PerLink<(TokenBucket, TokenBucket)>,
}

/// References to the other components that a method of [`Direct`] needs.
pub(crate) struct Env<'a> {
    pub(crate) cx: &'a mut Context,
    pub(crate) links: &'a Links,
    pub(crate) membership: &'a Membership,
    pub(crate) policy: &'a Policy,
    pub(crate) overlay: &'a Overlay,
}

/// Builds an [`Env`] by borrowing the fields of the same names from a struct.
macro_rules! direct_env {
    ($owner:expr) => {
        $crate::direct::Env {
            cx: &mut $owner.cx,
            links: &$owner.links,
            membership: &$owner.membership,
            policy: &$owner.policy,
            overlay: &$owner.overlay,
        }
    };
}
pub(crate) use direct_env;

impl Direct {
    /// Asserts the invariants in debug builds.
    pub(crate) fn check(&self, links: &Links) {
        self.introduction_limits.check(links);
    }
}

#[cfg(test)]
mod tests;
