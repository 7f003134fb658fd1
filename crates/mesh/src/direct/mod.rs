//! The `direct` files.

mod hole_punching;
mod messages;

pub(crate) use self::hole_punching::Introductions;
pub(crate) use self::messages::Directs;
use crate::node::Node;

impl Node {
    /// Stops a debug build if an invariant does not hold.
    pub(crate) fn check_direct(&self) {
        self.introduction_limits.check(&self.links);
    }
}
