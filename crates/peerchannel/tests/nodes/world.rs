//! A test fixture that starts a few nodes of one open mesh on a simulated network.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel::resolver::{BoxFuture, Found, MeshKey, Resolver, ResolverError};
use peerchannel::{Join, Mesh, Message, Subscription};
use peerchannel_simnet::{Conditions, Network};

/// Timeout in virtual time after which a test counts as hung.
pub(crate) const HANG: Duration = Duration::from_secs(3600);

pub(crate) struct World {
    pub(crate) network: Network,
    hosts: u8,
}

impl World {
    pub(crate) fn new() -> Self {
        Self::with_delay(Duration::from_millis(10))
    }

    /// Creates a world in which every packet takes `delay`.
    pub(crate) fn with_delay(delay: Duration) -> Self {
        Self { network: Network::new(1, Conditions::default(), move |_, _| delay), hosts: 0 }
    }

    /// Prepares a node with the next address (10.0.0.1 and up), whose resolver finds no peer.
    pub(crate) fn join(&mut self, name: &str) -> Join {
        self.join_mesh("m", name).open()
    }

    /// Prepares a node of the given mesh with the next address, without choosing a credential.
    pub(crate) fn join_mesh(&mut self, mesh: impl Into<String>, name: &str) -> Join {
        self.hosts += 1;
        let address = SocketAddr::from(([10, 0, 0, self.hosts], 4000));
        let socket = self.network.socket(address);
        Mesh::join(mesh).name(name).socket(socket).resolver("static:10.0.0.255:9")
    }

    /// Prepares a node that can discover only the node `known`, because it ignores referrals.
    pub(crate) fn behind(&mut self, known: Option<&Mesh>, name: &str) -> Join {
        self.join(name).custom_resolver(SinglePeerResolver(known.map(Mesh::local_address)))
    }

    /// Starts nodes in a line topology, where each knows only its predecessor.
    pub(crate) async fn line(&mut self, names: &[&str]) -> Vec<Mesh> {
        let mut line: Vec<Mesh> = Vec::new();
        for name in names {
            line.push(self.behind(line.last(), name).await.unwrap());
        }
        for mesh in &line {
            within(mesh.wait_online()).await.unwrap();
        }
        line
    }

    /// Starts two nodes that are neighbors.
    pub(crate) async fn pair(&mut self) -> (Mesh, Mesh) {
        let line = self.line(&["ann", "bob"]).await;
        (line[0].clone(), line[1].clone())
    }
}

/// A custom resolver that returns at most one node and disables referrals.
#[derive(Debug)]
struct SinglePeerResolver(Option<SocketAddr>);

impl Resolver for SinglePeerResolver {
    fn resolve(&self, _: MeshKey, _: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        Box::pin(std::future::ready(Ok(self.0.into_iter().map(Found::at).collect())))
    }

    fn describe(&self) -> String {
        "who is before me".to_owned()
    }

    fn can_share_referrals(&self) -> bool {
        false
    }
}

pub(crate) async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(HANG, future).await.expect("it hangs")
}

pub(crate) async fn next_message(subscription: &mut Subscription) -> Message {
    let item = within(subscription.next()).await.unwrap();
    item.clone().message().unwrap_or_else(|| panic!("not a message: {item}"))
}
