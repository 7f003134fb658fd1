//! The history component, which fetches past messages for new subscriptions and serves past messages to
//! neighbors.
//!
//! The component owns the open history requests. A request first records the current stream positions (the
//! *cut*). It then asks the neighbors which messages they retain, and pulls those that this node lacks.
//! Finally it merges the streams by publish time. The `gather` module has a diagram. See docs/protocol.md
//! section 4.11.
//!
//! # Invariants
//! - The history ends at the cut and live delivery begins after it, without a hole or a duplicate.
//! - Every request ends in exactly one `Output::History`, within its byte limit, unless the node leaves.
//! - Serving a neighbor's request keeps no state.

mod coverage;
mod fetch;
mod gather;
mod part;
mod reader;
mod serve;

use std::collections::{BTreeMap, VecDeque};

use peerchannel_wire::StreamId;

use self::fetch::Fetch;
pub use self::gather::History;
pub use self::reader::Reader;
use crate::broadcast::Broadcast;
use crate::context::{Context, TokenBucket};
use crate::links::{Links, PerLink};
use crate::membership::Membership;
use crate::policy::Policy;
use crate::publish::Publisher;
use crate::store::Store;

/// The history component: tracks the application's open history requests, and serves those of neighbors.
#[derive(Debug, Default)]
pub(crate) struct Histories {
    /// The next request token.
    next: u64,
    /// The open requests, by token. Only the application can open a request; peers cannot.
    fetches: BTreeMap<u64, Fetch>,
    /// Wall clock time since which this node has received every message, in ms since 1970.
    complete_since_ms: u64,
    /// Limits the history requests that each neighbor may send.
    request_limits: PerLink<TokenBucket>,
    events: VecDeque<HistoryEvent>,
}

/// The lower-layer components that [`Histories`] borrows for the duration of one call.
pub(crate) struct Env<'a> {
    pub(crate) cx: &'a mut Context,
    pub(crate) links: &'a Links,
    pub(crate) store: &'a mut Store,
    pub(crate) membership: &'a Membership,
    pub(crate) policy: &'a mut Policy,
    pub(crate) broadcast: &'a mut Broadcast,
    pub(crate) publish: &'a Publisher,
}

/// Builds an [`Env`] by borrowing the fields of the same names from the given struct.
macro_rules! history_env {
    ($owner:expr) => {
        $crate::history::Env {
            cx: &mut $owner.cx,
            links: &$owner.links,
            store: &mut $owner.store,
            membership: &$owner.membership,
            policy: &mut $owner.policy,
            broadcast: &mut $owner.broadcast,
            publish: &$owner.publish,
        }
    };
}
pub(crate) use history_env;

impl Histories {
    /// Panics in a debug build if an invariant is violated.
    pub(crate) fn check(&self, links: &Links) {
        self.request_limits.check(links);
    }

    pub(crate) fn poll_event(&mut self) -> Option<HistoryEvent> {
        self.events.pop_front()
    }
}

/// An event of the history component. The `node` module routes it to the other components.
#[derive(Debug)]
pub(crate) enum HistoryEvent {
    /// Messages of this stream were pulled from a neighbor and added to retention.
    Retained(StreamId),
}

#[cfg(test)]
mod tests;
