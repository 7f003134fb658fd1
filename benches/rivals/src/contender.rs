//! The traits through which the benchmark drives each compared system: starting nodes on loopback,
//! publishing, delivering and crashing.

#[cfg(feature = "gossipsub")]
pub(crate) mod gossipsub;
#[cfg(feature = "iroh")]
pub(crate) mod iroh;
pub(crate) mod nats;
pub(crate) mod ours;
pub(crate) mod raw;
#[cfg(feature = "zenoh")]
pub(crate) mod zenoh;

use std::time::Duration;

use bytes::Bytes;

use crate::tally::Ear;

/// An error during a measurement. Its message is shown in the table of results.
pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

pub(crate) type Result<T> = std::result::Result<T, Failure>;

/// The names of the two channels.
const FIRST: &str = "rivals";
const SECOND: &str = "second";

/// Warm-up duration for a system with fixed routes.
const SHORT_WARM_UP: Duration = Duration::from_millis(500);

/// The channels that a node subscribes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interest {
    /// The first channel, with the system's default settings.
    First,
    /// The first channel, with any setting that keeps other channels away.
    OnlyFirst,
    /// The first and the second channel.
    Both,
}

/// A messaging system that takes part in the benchmark, together with its settings.
pub(crate) trait Contender: Send + Sync + 'static {
    type Node: Node;

    /// Duration of the warm-up, in which the nodes carry light traffic before the measurement. A system that
    /// builds its broadcast trees from traffic needs a longer warm-up than one with fixed routes.
    const WARM_UP: Duration = Duration::from_secs(3);

    /// Starts one node for each delivery recorder in `ears`, concurrently, and returns the nodes in the same
    /// order. The nodes need not be linked yet.
    ///
    /// Addresses are configured statically. If the system discovers peers itself, each node is given only its
    /// [`contacts`].
    fn start(&self, ears: Vec<Ear>) -> impl Future<Output = Result<Vec<Self::Node>>> + Send;
}

/// One running node. Dropping it stops the node without a graceful leave, like a crash.
pub(crate) trait Node: Send + Sync + 'static {
    /// Publishes a message, and returns when the benchmarked system has accepted it.
    ///
    /// # Errors
    /// Returns the system's own error if it rejects the message.
    fn publish(&self, body: Bytes) -> impl Future<Output = Result<()>> + Send;

    /// Publishes a message in the second channel, which only nodes with [`Interest::Both`] subscribe to.
    fn publish_second(&self, _body: Bytes) -> impl Future<Output = Result<()>> + Send {
        std::future::ready(Err("the adapter has one channel".into()))
    }

    /// Returns the local port that carries all of the node's traffic, if there is one.
    fn port(&self) -> Option<u16> {
        None
    }

    /// Returns the number of neighbors, for systems in which it can change after startup.
    fn neighbors(&self) -> impl Future<Output = Option<usize>> + Send {
        std::future::ready(None)
    }

    /// Returns the number of batches sent, if the system reports it.
    fn batches(&self) -> impl Future<Output = Option<u64>> + Send {
        std::future::ready(None)
    }
}

/// Returns the bootstrap peers of `node` among `count` nodes: four others, chosen so that the graph is
/// connected and symmetric.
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
    fn initial_contacts_connect_all_nodes_and_no_node_to_itself() {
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
