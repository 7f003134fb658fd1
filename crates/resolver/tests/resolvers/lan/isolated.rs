//! Tests of the LAN resolver beside other mDNS software and under a flood. Each test runs in a process and a
//! network namespace of its own.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use mdns_sd::{ServiceDaemon, ServiceEvent, ServiceInfo};
use peerchannel_resolver::{Found, NodeId, Resolver as _};
use simple_dns::rdata::{A, RData, SRV, TXT};
use simple_dns::{CLASS, Name, Packet, ResourceRecord};
use socket2::{Domain, Socket, Type};
use tokio::time::timeout;

use super::{HANG, MESH, on, registration, resolve_until, skip};

const SERVICE_TYPE: &str = "_peerchannel._udp.local.";

/// Environment variable that is set in the process inside the namespace.
const INSIDE: &str = "PEERCHANNEL_LAN_TEST_ISOLATED";

/// Returns whether this process runs in the test's own namespace. If not, runs the test there.
fn is_isolated(test: &str) -> bool {
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let unshared = || {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-ec", r#"ip link set lo up; exec "$@""#, "sh"]);
        command
    };
    if unshared().arg("true").output().is_ok_and(|output| output.status.success()) {
        let mut command = unshared();
        command.arg(std::env::current_exe().unwrap()).env(INSIDE, "1");
        let output = command
            .args(["--exact", "--include-ignored", &format!("lan::isolated::{test}")])
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && printed.contains("1 passed"), "{printed}");
    } else {
        skip(test, "no network namespaces here");
    }
    false
}

fn at(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

fn tag() -> String {
    data_encoding::HEXLOWER.encode(&blake3::derive_key("peerchannel/1 lan tag", MESH.as_bytes())[..16])
}

/// The responder has more instances than fit into one of its packets.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_of_earlier_releases_are_found() {
    if !is_isolated("nodes_of_earlier_releases_are_found") {
        return;
    }
    let earlier = ServiceDaemon::new().unwrap();
    for number in 1..=10 {
        let node = NodeId::from_bytes([number; 32]).to_string();
        let properties = [("v", "1"), ("m", &tag()), ("n", &node)];
        let (name, host) = (format!("n{number}"), format!("n{number}.local."));
        let mut service =
            ServiceInfo::new(SERVICE_TYPE, &name, &host, "127.0.0.1", 4000, &properties[..]).unwrap();
        service.set_requires_probe(false);
        earlier.register(service).unwrap();
    }
    // Let the announcements pass, so that only queries can find the nodes.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let lan = on("lo");
    let found = resolve_until(&lan, |found| found.len() == 10).await.unwrap();
    assert!(found.iter().all(|node| node.addresses == [at(4000)]), "{found:?}");
    earlier.shutdown().unwrap();
    resolve_until(&lan, <[Found]>::is_empty).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn earlier_releases_find_this_node_until_it_leaves() {
    if !is_isolated("earlier_releases_find_this_node_until_it_leaves") {
        return;
    }
    let (lan, node) = (on("lo"), registration(1, &[at(4001)]));
    let _ = lan.register(&node).await.unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    let earlier = ServiceDaemon::new().unwrap();
    let events = earlier.browse(SERVICE_TYPE).unwrap();
    let next = async || events.recv_async().await.unwrap();
    let resolved = timeout(HANG, async {
        loop {
            if let ServiceEvent::ServiceResolved(service) = next().await {
                return service;
            }
        }
    });
    let service = resolved.await.unwrap();
    assert_eq!((service.port, service.get_addresses_v4()), (4001, [Ipv4Addr::LOCALHOST].into()));
    let properties = ["v", "m", "n"].map(|key| service.get_property_val_str(key).unwrap());
    assert_eq!(properties, ["1", &tag(), &node.node.to_string()]);
    drop(lan);
    timeout(HANG, async { while !matches!(next().await, ServiceEvent::ServiceRemoved(..)) {} })
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn interface_that_returns_with_the_same_index_joins_the_group_again() {
    if !is_isolated("interface_that_returns_with_the_same_index_joins_the_group_again") {
        return;
    }
    let shell = |script| {
        let output = Command::new("sh").args(["-ec", script]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let (lan, node) = (on("e0"), registration(1, &[at(4001)]));
    for round in 0..2 {
        shell("ip link add e0 index 50 type veth peer name e1; ip address add 192.0.2.1/24 dev e0");
        shell("ip link set e0 up; ip link set e1 up");
        let start = Instant::now();
        while !shell("ip maddress show e0").contains("224.0.0.251") {
            assert!(start.elapsed() < HANG, "no membership in round {round}");
            tokio::time::sleep(Duration::from_millis(50)).await;
            // Each registration makes the resolver read the interfaces.
            let _ = lan.register(&node).await.unwrap();
        }
        shell("ip link delete e0");
        let _ = lan.register(&node).await.unwrap();
    }
}

/// The flood comes from another address than the real node, and claims to be of the same mesh.
#[test]
#[ignore = "slow"]
fn flood_neither_grows_memory_nor_prevents_discovery() {
    /// Enough instances to exceed `GROWTH_MAX_KB` several times, if all were cached.
    const INSTANCES: usize = 100_000;
    /// The documented size of the cache.
    const GROWTH_MAX_KB: usize = 6000;
    if !is_isolated("flood_neither_grows_memory_nor_prevents_discovery") {
        return;
    }
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (ann, bob, of_bob) = (on("lo"), on("lo"), registration(2, &[at(4002)]));
    runtime.block_on(ann.resolve(MESH, 10)).unwrap();
    let (before, sent) = (resident_kb(), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        scope.spawn(|| flood(INSTANCES, &sent));
        let start = Instant::now();
        while sent.load(Ordering::Relaxed) < INSTANCES / 10 && start.elapsed() < HANG {
            std::thread::sleep(Duration::from_millis(10));
        }
        let _ = runtime.block_on(bob.register(&of_bob)).unwrap();
        let is_found =
            |found: &[Found]| found.len() == 10 && found.iter().any(|it| it.node == Some(of_bob.node));
        runtime.block_on(resolve_until(&ann, is_found)).unwrap();
    });
    let growth = resident_kb().saturating_sub(before);
    assert!(growth < GROWTH_MAX_KB, "{growth} kB");
}

/// Multicasts `count` different instances with the longest possible TTL, and counts them in `sent`.
fn flood(count: usize, sent: &AtomicUsize) {
    const PER_PACKET: usize = 20;
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 2], 5353)).into()).unwrap();
    socket.set_multicast_if_v4(&Ipv4Addr::LOCALHOST).unwrap();
    let socket = UdpSocket::from(socket);
    let properties = ["v=1".to_owned(), format!("m={}", tag()), format!("n={}", NodeId::from_bytes([9; 32]))];
    let txt = properties.iter().try_fold(TXT::new(), |txt, text| txt.with_string(text)).unwrap();
    let record = |name, rdata| ResourceRecord::new(name, CLASS::IN, u32::MAX >> 1, rdata);
    let host = Name::new_unchecked("flood.local");
    for first in (0..count).step_by(PER_PACKET) {
        let mut packet = Packet::new_reply(0);
        packet.answers.push(record(host.clone(), RData::A(A { address: 0x7f00_0002 })));
        for number in first..first + PER_PACKET {
            let name = Name::new_unchecked(&format!("f{number}.{SERVICE_TYPE}")).into_owned();
            let service = SRV { priority: 0, weight: 0, port: 9, target: host.clone() };
            packet.answers.push(record(name.clone(), RData::SRV(service)));
            packet.answers.push(record(name, RData::TXT(txt.clone())));
        }
        socket.send_to(&packet.build_bytes_vec().unwrap(), "224.0.0.251:5353").unwrap();
        sent.fetch_add(PER_PACKET, Ordering::Relaxed);
        // Unpaced, most packets would overflow the socket's buffer instead of reaching the cache.
        std::thread::sleep(Duration::from_micros(500));
    }
}

fn resident_kb() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}
