//! The `epochs` files.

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

/// The state of this component.
#[derive(Debug)]
pub(crate) struct Epochs {
    recovery: Recovery,
    notices: NoticeFilter,
    /// Limits the notices that each neighbor may send or cause.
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
        &mut $crate::epochs::Env {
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

    /// Stops a debug build if an invariant does not hold.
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

/// What this component reports to `node`, which routes it to other components.
#[derive(Debug)]
pub(crate) enum EpochsEvent {
    /// This node will move above another join of its identity once its messages are acknowledged.
    Overtaking,
    /// Another process holds this identity from now on.
    Displaced,
    /// It still does, although some neighbors have accepted this node.
    StillDisplaced,
}
