//! Temporary bans of nodes. A banned node is refused admission even if its credential is valid.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use peerchannel_wire::NodeId;

/// The set of banned nodes. This node refuses a banned node before checking its credential, and does not
/// request admission from a banned node. Clones share the set.
///
/// All times are measured from the same arbitrary origin as the `now` that the admission state machines
/// receive. The set has no size limit, so the caller must limit the number of bans. Expired bans are removed
/// whenever a ban is added.
#[derive(Debug, Clone, Default)]
pub struct Bans(Arc<RwLock<BTreeMap<NodeId, Duration>>>);

impl Bans {
    /// Bans `node` until `until`, replacing any earlier ban.
    pub fn add(&self, now: Duration, node: NodeId, until: Duration) {
        let mut bans = self.0.write().unwrap_or_else(PoisonError::into_inner);
        bans.retain(|_, until| *until > now);
        bans.insert(node, until);
    }

    /// Lifts the ban on `node`.
    pub fn remove(&self, node: &NodeId) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).remove(node);
    }

    /// Returns the remaining duration of the ban on `node`, or `None` if it is not banned.
    #[must_use]
    pub fn left(&self, now: Duration, node: &NodeId) -> Option<Duration> {
        let until = *self.0.read().unwrap_or_else(PoisonError::into_inner).get(node)?;
        until.checked_sub(now).filter(|left| !left.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ban_expires_and_is_removed() {
        let (ann, bob) = (NodeId::from_bytes([1; 32]), NodeId::from_bytes([2; 32]));
        let second = Duration::from_secs;
        let bans = Bans::default();
        bans.add(second(1), ann, second(5));
        let left = |at, node| bans.clone().left(second(at), node);
        assert_eq!((left(2, &ann), left(5, &ann), left(2, &bob)), (Some(second(3)), None, None));
        bans.add(second(6), bob, second(9));
        assert_eq!(bans.0.read().unwrap().len(), 1);
        bans.remove(&bob);
        assert_eq!(left(7, &bob), None);
    }
}
