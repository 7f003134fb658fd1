//! Temporary bans, which apply regardless of a node's credential.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use peerchannel_wire::NodeId;

/// The set of banned nodes. A banned node is refused before its credential is checked, and this node does not
/// open admissions to it. Clones share the set.
///
/// Times use admission's clock, which has an arbitrary fixed origin. The caller must limit the number of
/// bans. Expired bans are removed when the next one is added.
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
