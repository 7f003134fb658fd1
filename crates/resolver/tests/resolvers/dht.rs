//! Tests of the DHT resolver against a private DHT of twenty nodes on the loopback interface.

#[cfg(target_os = "linux")]
mod libtorrent;

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use mainline::Testnet;
use peerchannel_resolver::{
    DhtResolver, Found, HostPort, MeshKey, NodeId, Registration, Resolver, ResolverError,
};
use peerchannel_security::ResolverSecret;

const MESH: MeshKey = MeshKey::from_bytes([1; 32]);

/// Number of DHT nodes.
const SIZE: usize = 20;

/// Timeout after which a search counts as hung.
const HANG: Duration = Duration::from_secs(60);

fn dht() -> (Testnet, Vec<HostPort>) {
    let testnet = Testnet::builder(SIZE).bind_address(Ipv4Addr::LOCALHOST).build().unwrap();
    // Two of the nodes serve as bootstrap nodes.
    let entrances = testnet.bootstrap[..2].iter().map(|node| node.parse().unwrap()).collect();
    (testnet, entrances)
}

fn registration(node: u8) -> Registration {
    let addresses = vec![at(node)];
    Registration { mesh: MESH, node: NodeId::from_bytes([node; 32]), addresses }
}

fn at(node: u8) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 4000 + u16::from(node)))
}

fn found(node: u8) -> Found {
    Found { node: Some(NodeId::from_bytes([node; 32])), addresses: vec![at(node)] }
}

/// Waits until exactly the `expected` nodes are found.
async fn wait_found(resolver: &DhtResolver, expected: &[Found]) {
    let started = Instant::now();
    loop {
        let mut found = resolver.resolve(MESH, 16).await.unwrap();
        found.sort_by_key(|found| found.node);
        if found == expected {
            return;
        }
        assert!(started.elapsed() < HANG, "{found:?}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn registered_node_is_found_until_it_unregisters() {
    let (_dht, entrances) = dht();
    let resolvers: Vec<DhtResolver> = (0..4).map(|_| DhtResolver::new(entrances.clone())).collect();
    assert_eq!(resolvers[0].resolve(MESH, 16).await, Ok(vec![]), "an empty mesh is no error");

    // Register concurrently. Two of the nodes share a slot.
    let registrations = [1, 2, 4].map(registration);
    let (one, two, four) = tokio::join!(
        resolvers[1].register(&registrations[0]),
        resolvers[2].register(&registrations[1]),
        resolvers[3].register(&registrations[2]),
    );
    for lease in [one, two, four] {
        assert!(lease.unwrap().lifetime.is_some());
    }
    // The first refresh restores entries lost to concurrent writes.
    for (resolver, registration) in resolvers[1..].iter().zip(&registrations) {
        let _ = resolver.refresh(registration).await.unwrap();
    }
    wait_found(&resolvers[0], &[found(1), found(2), found(4)]).await;
    wait_found(&resolvers[1], &[found(2), found(4)]).await; // not itself
    assert_eq!(resolvers[0].resolve(MESH, 2).await.unwrap().len(), 2);

    resolvers[2].unregister(&registrations[1]).await.unwrap();
    wait_found(&resolvers[0], &[found(1), found(4)]).await;
    // Another mesh uses different slots.
    assert_eq!(resolvers[0].resolve(MeshKey::from_bytes([2; 32]), 16).await, Ok(vec![]));
}

#[tokio::test]
async fn password_mesh_is_found_only_with_its_secret() {
    let (_dht, entrances) = dht();
    let with = |byte| DhtResolver::new(entrances.clone()).with_secret(ResolverSecret::from_bytes([byte; 32]));
    let (member, other, stranger) = (with(1), with(1), with(2));
    let _ = member.register(&registration(1)).await.unwrap();
    wait_found(&other, &[found(1)]).await;
    assert_eq!(stranger.resolve(MESH, 16).await, Ok(vec![]));
    assert_eq!(DhtResolver::new(entrances).resolve(MESH, 16).await, Ok(vec![]));
}

#[tokio::test]
async fn resolving_fails_within_seconds_if_the_dht_is_unreachable() {
    let port = crate::port::ReservedPort::new();
    let closed = port.address();
    let resolver = DhtResolver::new([closed.into()]);
    let started = Instant::now();
    let error = resolver.resolve(MESH, 16).await.unwrap_err();
    assert!(matches!(error, ResolverError::Unreachable { .. }), "{error}");
    assert!(error.to_string().contains(&closed.to_string()), "{error}");
    // The DHT's thread keeps real time. Five times the search time is a hang, not a busy machine.
    assert!(started.elapsed() < Duration::from_secs(25), "{:?}", started.elapsed());
    assert!(resolver.register(&registration(1)).await.is_err());
}

#[tokio::test]
async fn unresolvable_bootstrap_host_is_named_in_error() {
    let resolver = DhtResolver::new(["no-such-host.invalid:6881".parse().unwrap()]);
    let error = resolver.resolve(MESH, 16).await.unwrap_err();
    assert!(matches!(error, ResolverError::Unreachable { .. }), "{error}");
    assert!(error.to_string().contains("no-such-host.invalid:6881"), "{error}");
}

#[tokio::test]
async fn undialable_addresses_are_not_registered() {
    let (_dht, entrances) = dht();
    let mut registration = registration(1);
    registration.addresses = vec!["0.0.0.0:4000".parse().unwrap(), "[fe80::1]:4000".parse().unwrap()];
    let error = DhtResolver::new(entrances).register(&registration).await.unwrap_err();
    assert!(matches!(error, ResolverError::BadRequest { .. }), "{error}");
}
