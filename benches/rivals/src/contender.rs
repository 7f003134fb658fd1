//! What a system must do to take part: start nodes on loopback, publish, deliver, and die.

#[cfg(feature = "gossipsub")]
pub(crate) mod gossipsub;
#[cfg(feature = "iroh")]
pub(crate) mod iroh;
pub(crate) mod ours;
pub(crate) mod raw;
#[cfg(feature = "zenoh")]
pub(crate) mod zenoh;

use std::time::Duration;

use bytes::Bytes;

use crate::tally::Ear;

/// Anything that can go wrong while measuring; the row then shows its text.
pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

pub(crate) type Result<T> = std::result::Result<T, Failure>;

/// The warm-up of a system with fixed routes.
const SHORT_WARM_UP: Duration = Duration::from_millis(500);

/// One system, with the settings it is measured with.
pub(crate) trait Contender: Send + Sync + 'static {
    type Node: Node;

    /// How long its nodes carry light traffic before the measurement. A system that builds its broadcast
    /// trees from traffic needs longer than one with fixed routes.
    const WARM_UP: Duration = Duration::from_secs(3);

    /// Starts a node for each ear, all at once, and returns them in that order. They need not be
    /// linked yet. Addresses are given by hand; where the system finds others by itself, each
    /// node is told [`contacts`] only.
    fn start(&self, ears: Vec<Ear>) -> impl Future<Output = Result<Vec<Self::Node>>> + Send;
}

/// One running node. Dropping it ends it without a goodbye, as a crash of its program would.
pub(crate) trait Node: Send + Sync + 'static {
    /// Returns when the system has accepted the message.
    ///
    /// # Errors
    /// The system's own: it did not accept the message.
    fn publish(&self, body: Bytes) -> impl Future<Output = Result<()>> + Send;

    /// How many neighbors it has, where that is not settled once it has started.
    fn neighbors(&self) -> impl Future<Output = Option<usize>> + Send {
        std::future::ready(None)
    }

    /// How many batches it has sent, if the system reports that.
    fn batches(&self) -> impl Future<Output = Option<u64>> + Send {
        std::future::ready(None)
    }
}

/// The nodes whose addresses a node is given: four others, so that all are connected and no node
/// is special. `count` nodes in all.
pub(crate) fn contacts(node: usize, count: usize) -> Vec<usize> {
    let mut others: Vec<usize> = [1, 7, 17, 31].iter().map(|step| (node + step) % count).collect();
    others.sort_unstable();
    others.dedup();
    others.retain(|other| *other != node);
    others
}

#[cfg(test)]
mod tests {
    use super::contacts;

    #[test]
    fn contacts_are_others_and_connect_all() {
        for count in [2, 10, 50, 100, 200] {
            let mut known = vec![false; count];
            let mut next = vec![0];
            while let Some(node) = next.pop() {
                if !std::mem::replace(&mut known[node], true) {
                    assert!(!contacts(node, count).contains(&node));
                    next.extend(contacts(node, count));
                }
            }
            assert!(known.iter().all(|known| *known), "{count} nodes");
        }
    }
}
