//! Handling of nodes that were restored from a backup or cloned, and so reuse an identity.
//!
//! This component decides whether this process may use its identity, and moves it to a higher epoch if
//! necessary. It also routes epoch notices, which inform a node that the mesh knows of another join with the
//! same identity. Epochs act as fencing tokens: of two joins of one identity, members accept only the one
//! with the higher epoch. The module `recovery` has the state diagram. See docs/protocol.md section 3.12.
//!
//! # Invariants
//! - An unsigned notice can raise the epoch only at a bounded rate, and to a bounded value.
//! - While members list another join of this identity as alive, this process moves to a higher epoch in only
//!   two cases: at startup, and to break a tie between equal epochs. So two clones cannot keep raising their
//!   epochs in turn.
//! - No batch is signed while the node moves to the next epoch.

mod notices;
mod recovery;

use std::collections::VecDeque;
use std::num::NonZeroU32;

use self::notices::NoticeFilter;
pub(crate) use self::recovery::REDIAL_DISPLACED;
use self::recovery::Recovery;
use crate::broadcast::Broadcast;
use crate::context::{Context, TokenBucket};
use crate::links::{Links, PerLink};
use crate::membership::Membership;
use crate::store::Store;

/// The component that resolves conflicts between processes that use the same node identity. It tracks whether
/// this process may use its identity. It also forwards epoch notices, which inform a node that the mesh knows
/// of another join with the same identity.
#[derive(Debug)]
pub(crate) struct Epochs {
    recovery: Recovery,
    notices: NoticeFilter,
    /// The per-neighbor rate limit on epoch notices, which inform a node of another join with its identity.
    /// Notices from the neighbor count against the limit. So do notices that this node sends because of a
    /// frame from the neighbor.
    notice_limits: PerLink<TokenBucket>,
    events: VecDeque<EpochsEvent>,
}

/// References to the other components that a method of [`Epochs`] needs.
pub(crate) struct Env<'a> {
    pub(crate) cx: &'a mut Context,
    pub(crate) links: &'a Links,
    pub(crate) store: &'a Store,
    pub(crate) membership: &'a Membership,
    pub(crate) broadcast: &'a Broadcast,
}

/// Builds an [`Env`] by borrowing the fields of the same names from a struct.
macro_rules! epochs_env {
    ($owner:expr) => {
        $crate::epochs::Env {
            cx: &mut $owner.cx,
            links: &$owner.links,
            store: &$owner.store,
            membership: &$owner.membership,
            broadcast: &$owner.broadcast,
        }
    };
}
pub(crate) use epochs_env;

impl Epochs {
    pub(crate) fn new(instance: NonZeroU32) -> Self {
        Self {
            recovery: Recovery::new(instance),
            notices: NoticeFilter::default(),
            notice_limits: PerLink::default(),
            events: VecDeque::default(),
        }
    }

    /// Panics in a debug build if an invariant is violated.
    pub(crate) fn check(&self, links: &Links) {
        self.notice_limits.check(links);
    }

    pub(crate) fn poll_event(&mut self) -> Option<EpochsEvent> {
        self.events.pop_front()
    }

    pub(crate) const fn recovery(&self) -> &Recovery {
        &self.recovery
    }
}

/// An event of the `epochs` component. The `node` module routes it to the other components.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EpochsEvent {
    /// This node has learned of another join with its identity, by an earlier run or another process. It will
    /// rejoin in a higher epoch than that join, once its messages in flight are acknowledged.
    Overtaking,
    /// Another process has taken over this node's identity, and this node gives way to it.
    Displaced,
    /// This node had already given up its identity to another process, and has learned that the other process
    /// still holds it. Some neighbors have accepted this node nevertheless.
    StillDisplaced,
}

#[cfg(test)]
mod tests;
