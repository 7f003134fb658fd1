//! An in-memory directory for the full-stack test. It implements `Resolver` and behaves like the simulator's
//! resolver.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chacha20::ChaCha8Rng;
use peerchannel::NodeId;
use peerchannel::resolver::{BoxFuture, Found, Lease, MeshKey, Registration, Resolver, ResolverError};
use rand::seq::IteratorRandom;

/// Maximum number of nodes in one response.
pub(crate) const ANSWERS: usize = 8;

/// Latency of a query.
pub(crate) const DELAY: Duration = Duration::from_millis(100);

#[derive(Debug, Clone)]
pub(crate) struct Directory {
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    nodes: BTreeMap<NodeId, Registration>,
    rng: ChaCha8Rng,
}

impl Directory {
    pub(crate) fn new(rng: ChaCha8Rng) -> Self {
        Self { state: Arc::new(Mutex::new(State { nodes: BTreeMap::new(), rng })) }
    }
}

impl Resolver for Directory {
    fn resolve(&self, _: MeshKey, max: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        Box::pin(async move {
            tokio::time::sleep(DELAY).await;
            let mut state = self.state.lock().unwrap();
            let State { nodes, rng } = &mut *state;
            let chosen = nodes.values().sample(rng, max.min(ANSWERS));
            let found = |r: &Registration| Found { node: Some(r.node), addresses: r.addresses.clone() };
            Ok(chosen.into_iter().map(found).collect())
        })
    }

    fn describe(&self) -> String {
        "a directory in memory".to_owned()
    }

    fn register<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        Box::pin(async move {
            self.state.lock().unwrap().nodes.insert(registration.node, registration.clone());
            Ok(Lease::PERMANENT)
        })
    }

    fn unregister<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<(), ResolverError>> {
        Box::pin(async move {
            self.state.lock().unwrap().nodes.remove(&registration.node);
            Ok(())
        })
    }
}
