//! Tests with resolvers that return false records. A node must still find its mesh, and must not link to an
//! outsider.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use peerchannel::resolver::{BoxFuture, Found, MeshKey, Resolver, ResolverError};
use peerchannel::{Identity, NodeId};

use crate::common::{at, join, join_with_password, next_message, pair, pair_with_password, timing, within};
use crate::port::ReservedPort;

/// Time limit for any join, which also applies with false resolver records.
const ONLINE: Duration = Duration::from_secs(10);

/// A resolver that returns fixed records, ignoring the mesh key and the requested maximum.
#[derive(Debug)]
struct FixedResolver(Vec<Found>);

impl Resolver for FixedResolver {
    fn resolve(&self, _: MeshKey, _: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        Box::pin(std::future::ready(Ok(self.0.clone())))
    }

    fn describe(&self) -> String {
        "somebody who lies".into()
    }
}

fn record(node: NodeId, address: SocketAddr) -> Found {
    Found { node: Some(node), addresses: vec![address] }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn node_links_only_to_members_despite_forged_records() {
    let (ann, bob) = pair_with_password("forged").await;
    // An outsider whose address is advertised under Bob's id. It cannot find the members by itself.
    let stranger = join("elsewhere").await.unwrap();
    let nobody = || Identity::generate().node_id();
    let port = ReservedPort::new();
    let silence = port.address();
    let mut forged = vec![
        record(bob.node_id(), stranger.local_address()),
        record(nobody(), ann.local_address()),
        record(stranger.node_id(), bob.local_address()),
        record(ann.node_id(), silence),
    ];
    // Far more records than the node requests.
    forged.extend((0..1000).map(|_| record(nobody(), silence)));

    let started = Instant::now();
    let cleo =
        join_with_password("forged").custom_resolver(FixedResolver(forged)).resolver(at(&ann)).await.unwrap();
    let mut inbox = cleo.subscribe_all();
    within(cleo.wait_online()).await.unwrap();
    timing("a join beside forged records", ONLINE, started.elapsed());
    for (publisher, text) in [(&ann, "from ann"), (&bob, "from bob")] {
        publisher.channel("c").publish(text).await.unwrap();
        assert_eq!(next_message(&mut inbox).await.text(), text);
    }
    let neighbors = cleo.status().await.unwrap().neighbors;
    assert!(neighbors.iter().all(|neighbor| neighbor.node != stranger.node_id()), "{neighbors:?}");
    assert!(stranger.status().await.unwrap().neighbors.is_empty());
}

/// Simulates a node that restarted with a new identity while a resolver still lists the old one.
#[tokio::test(flavor = "multi_thread")]
async fn resolver_record_with_an_outdated_node_id_does_not_prevent_a_later_link() {
    let (ann, _bob) = pair("old").await;
    let old = vec![record(Identity::generate().node_id(), ann.local_address())];
    let cleo = join("old").custom_resolver(FixedResolver(old)).await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!cleo.is_online(), "whoever is named by a key has to have it");
    // A third node that knows both addresses connects Ann and Cleo.
    let dan = join("old").resolver(at(&cleo)).resolver(at(&ann)).await.unwrap();
    within(dan.wait_online()).await.unwrap();
    within(cleo.wait_online()).await.unwrap();
}
