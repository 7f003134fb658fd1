//! Detection of restored and cloned identities, and the move to a higher epoch.
//!
//! This component decides whether this process may use its identity. It also routes epoch notices, which
//! inform a node that its identity has joined the mesh another time. Epochs act as fencing tokens: of two
//! joins of one identity, members accept only the one with the higher epoch. The module `recovery` has the
//! state diagram. See docs/protocol.md section 3.12.
//!
//! # Invariants
//! - An unsigned notice can raise the epoch only at a bounded rate, and to a bounded value.
//! - If members list another join of this identity as alive, a process moves to a higher epoch than that join
//!   only at startup, or to break a tie within one epoch. So clones cannot keep outbidding each other.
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

/// The component that handles conflicts between processes that use the same identity. It tracks whether this
/// process may use its identity. It also forwards epoch notices, which inform a node that its identity has
/// joined the mesh another time.
#[derive(Debug)]
pub(crate) struct Epochs {
    recovery: Recovery,
    notices: NoticeFilter,
    /// The per-link rate limit on epoch notices. The limit counts both the notices that the neighbor sends,
    /// and the notices that this node sends in reaction to the neighbor's frames.
    notice_limits: PerLink<TokenBucket>,
    events: VecDeque<EpochsEvent>,
}

/// The lower components that [`Epochs`] works with during one call.
pub(crate) struct Env<'a> {
    pub(crate) cx: &'a mut Context,
    pub(crate) links: &'a Links,
    pub(crate) store: &'a Store,
    pub(crate) membership: &'a Membership,
    pub(crate) broadcast: &'a Broadcast,
}

/// Borrows an [`Env`] from the fields of a value that has them all.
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

/// Events that `node` routes from this component to others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EpochsEvent {
    /// This node's identity has also joined the mesh in another run or process. This node will move to a
    /// higher epoch than that join, once its own messages in flight are acknowledged.
    Overtaking,
    /// Another process holds this identity from now on.
    Displaced,
    /// Another process still holds this identity, although some neighbors have accepted this node.
    StillDisplaced,
}

#[cfg(test)]
mod tests;
