//! Tests of the DNS resolver against a loopback name server with realistic quirks.

#[cfg(target_os = "linux")]
mod dnsmasq;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::dns_server::{DnsServer, a, srv, txt};
use peerchannel_resolver::{DnsResolver, Found, MeshKey, NodeId, Resolver, ResolverError};

const MESH: MeshKey = MeshKey::from_bytes([1; 32]);

/// Owner name of the SRV and TXT records of `mesh.test`.
const SERVICE: &str = "_peerchannel._udp.mesh.test.";

/// A TTL that never expires during a test.
const LONG: u32 = 3600;

fn resolver(server: &DnsServer, name: &str) -> DnsResolver {
    DnsResolver::new(format!("{name}@{}", server.address).parse().unwrap())
}

fn at(last: u8, port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, last], port))
}

async fn resolve(resolver: &DnsResolver) -> Result<Vec<Found>, ResolverError> {
    let mut found = resolver.resolve(MESH, 16).await?;
    found.sort_by_key(|found| (found.node, found.addresses.clone()));
    Ok(found)
}

#[tokio::test]
async fn srv_and_txt_records_resolve_to_nodes() {
    let server = DnsServer::start();
    let key = "02".repeat(32);
    server.serve([
        srv(SERVICE, LONG, 0, 4001, "one.mesh.test."),
        srv(SERVICE, LONG, 0, 4002, "two.mesh.test."),
        srv(SERVICE, LONG, 0, 4003, "gone.mesh.test."),
        a("one.mesh.test.", LONG, 1),
        a("two.mesh.test.", LONG, 2),
        a("two.mesh.test.", LONG, 3),
        txt(SERVICE, LONG, &["v=1", &format!("n={key}"), "a=127.0.0.4:4004"]),
        txt(SERVICE, LONG, &["google-site-verification=nothing of ours"]),
    ]);
    let of = |node, addresses: &[SocketAddr]| Found { node, addresses: addresses.to_vec() };
    let expected = [
        of(None, &[at(1, 4001)]),
        of(None, &[at(2, 4002), at(3, 4002)]),
        of(Some(NodeId::from_bytes([2; 32])), &[at(4, 4004)]),
    ];
    assert_eq!(resolve(&resolver(&server, "mesh.test")).await.unwrap(), expected);
    // The service name can also be given explicitly.
    assert_eq!(resolve(&resolver(&server, "_peerchannel._udp.mesh.test")).await.unwrap(), expected);
}

#[tokio::test]
async fn name_with_port_yields_one_node_per_address() {
    let server = DnsServer::start();
    server.serve((1..=20).map(|last| a("nodes.test.", LONG, last)));
    let found = resolve(&resolver(&server, "nodes.test:4000")).await.unwrap();
    assert_eq!(found.len(), 16);
    assert!(found.iter().all(|found| found.addresses.len() == 1 && found.addresses[0].port() == 4000));
}

#[tokio::test]
async fn answer_is_cached_until_ttl_expires() {
    let server = DnsServer::start();
    let resolver = resolver(&server, "mesh.test");
    server.serve([srv(SERVICE, LONG, 0, 4000, "one.mesh.test."), a("one.mesh.test.", 1, 1)]);
    let asked = Instant::now();
    assert_eq!(resolve(&resolver).await.unwrap(), [Found::at(at(1, 4000))]);
    server.take_questions();

    server.serve([srv(SERVICE, LONG, 0, 4000, "one.mesh.test."), a("one.mesh.test.", 1, 9)]);
    while resolve(&resolver).await.unwrap() == [Found::at(at(1, 4000))] {
        assert!(asked.elapsed() < Duration::from_secs(10), "the old answer is used for ever");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(asked.elapsed() >= Duration::from_secs(1), "its TTL had not passed: {:?}", asked.elapsed());
    assert_eq!(resolve(&resolver).await.unwrap(), [Found::at(at(9, 4000))]);
    // SRV, TXT, A and AAAA, once.
    let questions = server.take_questions();
    assert_eq!(questions.len(), 4, "{questions:?}");
}

#[tokio::test]
async fn missing_name_is_reported_and_not_cached() {
    let server = DnsServer::start();
    let resolver = resolver(&server, "mesh.test");
    let error = resolve(&resolver).await.unwrap_err();
    assert!(matches!(error, ResolverError::Unreachable { .. }), "{error}");
    let said = error.to_string();
    assert!(said.contains("_peerchannel._udp.mesh.test has no SRV and no TXT records"), "{said}");
    // The name exists, but has only other record types.
    server.serve([a(SERVICE, LONG, 1)]);
    assert_eq!(resolve(&resolver).await.unwrap_err(), error);
    server.serve([txt(SERVICE, LONG, &["v=1", "a=127.0.0.4:4004"])]);
    assert_eq!(resolve(&resolver).await.unwrap(), [Found::at(at(4, 4004))]);
}

#[tokio::test]
async fn answer_with_unresolved_host_is_not_cached() {
    let server = DnsServer::start();
    let resolver = resolver(&server, "mesh.test");
    let zone = [
        srv(SERVICE, LONG, 0, 4001, "one.mesh.test."),
        srv(SERVICE, LONG, 0, 4002, "two.mesh.test."),
        a("one.mesh.test.", LONG, 1),
    ];
    server.serve(zone.clone());
    assert_eq!(resolve(&resolver).await.unwrap(), [Found::at(at(1, 4001))]);
    server.serve(zone.into_iter().chain([a("two.mesh.test.", LONG, 2)]));
    assert_eq!(resolve(&resolver).await.unwrap(), [Found::at(at(1, 4001)), Found::at(at(2, 4002))]);
}

#[tokio::test]
async fn server_timeout_is_not_cached() {
    let server = DnsServer::start();
    let resolver = resolver(&server, "mesh.test:4000");
    server.serve([a("mesh.test.", LONG, 1)]);
    server.set_silent(true);
    let error = resolve(&resolver).await.unwrap_err();
    assert!(matches!(error, ResolverError::TimedOut { .. } | ResolverError::Unreachable { .. }), "{error}");
    server.set_silent(false);
    assert_eq!(resolve(&resolver).await.unwrap(), [Found::at(at(1, 4000))]);
}

#[tokio::test]
async fn invalid_records_are_skipped_and_results_bounded() {
    let server = DnsServer::start();
    // Invalid SRV records: a root target, port zero, and a target that loops back to the service name.
    let mut zone = vec![
        srv(SERVICE, 0, 0, 4000, "."),
        srv(SERVICE, 0, 0, 0, "one.mesh.test."),
        srv(SERVICE, 0, 0, 4000, SERVICE),
        srv(SERVICE, u32::MAX, 1, 4000, "one.mesh.test."),
        a("one.mesh.test.", u32::MAX, 1),
    ];
    zone.extend((0..60).map(|index| srv(SERVICE, LONG, 2, 5000 + index, "one.mesh.test.")));
    zone.push(txt(SERVICE, LONG, &["v=1", "n=nobody", "a=127.0.0.1:1"]));
    zone.push(txt(SERVICE, LONG, &["v=1", "a=0.0.0.0:1,224.0.0.1:1,255.255.255.255:1"]));
    server.serve(zone);
    let resolver = resolver(&server, "mesh.test");
    let found = resolver.resolve(MESH, 1).await.unwrap();
    assert_eq!(found, [Found::at(at(1, 4000))], "the least priority number comes first");
    let all = resolver.resolve(MESH, 1000).await.unwrap();
    assert!((2..=32).contains(&all.len()), "{}", all.len());
}

#[tokio::test(start_paused = true)]
async fn resolving_fails_within_seconds_if_the_name_server_is_silent_or_its_port_closed() {
    let (server, port) = (DnsServer::start(), crate::port::ReservedPort::new());
    server.set_silent(true);
    let closed = DnsResolver::new(format!("mesh.test@{}", port.address()).parse().unwrap());
    for resolver in [resolver(&server, "mesh.test:4000"), closed] {
        let started = tokio::time::Instant::now();
        assert!(resolve(&resolver).await.is_err());
        assert!(started.elapsed() < Duration::from_secs(7), "{:?}", started.elapsed());
    }
}
