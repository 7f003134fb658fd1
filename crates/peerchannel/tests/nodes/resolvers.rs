//! Resolvers that name what is not so: who joins finds its mesh all the same, and nobody else.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use peerchannel::resolver::{BoxFuture, Found, MeshKey, Resolver, ResolverError};
use peerchannel::{Identity, NodeId};

use crate::common::{at, join, join_with_password, next_message, pair, pair_with_password, timing, within};
use crate::port::ReservedPort;

/// A join beside resolvers that lie takes no longer than any other may.
const ONLINE: Duration = Duration::from_secs(10);

/// Names the same places whatever is asked, and how many of them are wanted.
#[derive(Debug)]
struct Liar(Vec<Found>);

impl Resolver for Liar {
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
async fn forged_records_lead_nobody_to_a_stranger_or_away_from_the_mesh() {
    let (ann, bob) = pair_with_password("forged").await;
    // It would like to be taken for bob, and can reach nobody by itself.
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
    // Far more than was asked for.
    forged.extend((0..1000).map(|_| record(nobody(), silence)));

    let started = Instant::now();
    let cleo = join_with_password("forged").custom_resolver(Liar(forged)).resolver(at(&ann)).await.unwrap();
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

/// As when a node got a new identity and its resolver still has the old one.
#[tokio::test(flavor = "multi_thread")]
async fn a_place_that_is_known_by_an_old_identity_alone_is_found_as_soon_as_its_resolver_knows_better() {
    let (ann, _bob) = pair("old").await;
    let old = vec![record(Identity::generate().node_id(), ann.local_address())];
    let cleo = join("old").custom_resolver(Liar(old)).await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!cleo.is_online(), "whoever is named by a key has to have it");
    // Ann looks for others as well.
    let dan = join("old").resolver(at(&cleo)).resolver(at(&ann)).await.unwrap();
    within(dan.wait_online()).await.unwrap();
    within(cleo.wait_online()).await.unwrap();
}
