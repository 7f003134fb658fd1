//! The `epochs` files.

mod notices;
mod recovery;

pub(crate) use self::notices::NoticeFilter;
pub(crate) use self::recovery::{REDIAL_DISPLACED, Recovery};
use crate::node::Node;

impl Node {
    /// Stops a debug build if an invariant does not hold.
    pub(crate) fn check_epochs(&self) {
        self.notice_limits.check(&self.links);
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
