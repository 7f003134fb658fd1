//! Crash tests that run a directory in a child process and kill it at random moments while clients register.
//! Every acknowledged registration must be in the store afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use peerchannel_resolver::{MeshKey, NodeId, Registration, Resolver, ResolverUri, ServiceResolver};
use peerchannel_resolver_service::{DurableStore, Server, ServerConfig, Store};
use peerchannel_security::Identity;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::mpsc;

/// Environment variable that passes the store's path to the child.
const STORE: &str = "PEERCHANNEL_KILL_TEST_STORE";

/// Timeout after which the test counts as hung. It is five times the timeout of a directory client's call.
const HANG: Duration = Duration::from_secs(25);

/// Default number of kills, which takes a few seconds. `PEERCHANNEL_KILLS` overrides it.
const KILLS: u32 = 12;

const CLIENTS: u8 = 6;

/// Number of meshes that each client cycles through.
const MESHES: u8 = 40;

/// The child process of the kill test, which runs the directory. Does nothing unless the parent test has
/// passed it a store path.
#[tokio::test(flavor = "multi_thread")]
async fn a_child_serves() {
    let Ok(path) = std::env::var(STORE) else { return };
    let mut config = ServerConfig::default();
    config.listen = (Ipv4Addr::LOCALHOST, 0).into();
    config.requests_per_second = 100_000;
    config.requests_burst = 100_000;
    let identity = Identity::from_seed(&[0xd1; 32]);
    let server = Server::start(&identity, config, DurableStore::open(path).unwrap()).await.unwrap();
    println!("serving {}@{}", server.node_id(), server.local_address());
    // Serve until the parent kills this process or exits.
    let _ = tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await;
}

fn start(store: &Path) -> (Child, String) {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "kill::a_child_serves", "--nocapture"])
        .env(STORE, store)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
    let place = lines.filter_map(|line| Some(line.split_once("serving ")?.1.to_owned())).next();
    (child, format!("service:{}", place.expect("the child serves")))
}

fn client(seed: u8, uri: &str) -> (ServiceResolver, NodeId) {
    let ResolverUri::Service(addresses) = uri.parse().unwrap() else { panic!("{uri}") };
    let identity = Identity::from_seed(&[seed; 32]);
    let node = identity.node_id();
    (ServiceResolver::new(identity, addresses), node)
}

/// Returns a socket address that encodes `number`, so that a test can tell registrations apart by their
/// address.
fn numbered(number: u32) -> SocketAddr {
    (Ipv6Addr::from_bits(0x2001_0db8 << 96 | u128::from(number)), 4000).into()
}

fn number_of(address: &SocketAddr) -> u32 {
    let IpAddr::V6(ip) = address.ip() else { panic!("{address}") };
    ip.to_bits() as u32
}

/// Registers continuously until a call fails, and reports each acknowledgement.
async fn load(
    resolver: ServiceResolver,
    node: NodeId,
    first: u32,
    acks: mpsc::Sender<(MeshKey, NodeId, u32)>,
) {
    // Numbers only increase, so that a rollback of acknowledged state is detected.
    for number in first.. {
        let mesh = MeshKey::from_bytes([(number % u32::from(MESHES)) as u8; 32]);
        let registration = Registration { mesh, node, addresses: vec![numbered(number)] };
        if resolver.register(&registration).await.is_err() {
            return;
        }
        let _ = acks.send((mesh, node, number)).await;
    }
}

/// Checks that killing the directory process loses no acknowledged registration. For a longer run, which
/// takes minutes, use `PEERCHANNEL_KILLS=200 cargo xtask test kill::`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn acknowledged_registrations_survive_sigkill() {
    let kills = std::env::var("PEERCHANNEL_KILLS").map_or(KILLS, |text| text.parse().unwrap());
    let seed = std::env::var("SEED").map_or_else(|_| rand::random(), |text| text.parse().unwrap());
    println!("replay with SEED={seed} (the moments differ a little)");
    let mut rng = SmallRng::seed_from_u64(seed);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("directory.redb");
    // The number that each node registered last in each mesh, as acknowledged.
    let mut acknowledged: BTreeMap<(MeshKey, NodeId), u32> = BTreeMap::new();
    let (mut total, mut next) = (0, 0);
    for kill in 1..=kills {
        let (mut child, uri) = start(&path);
        let (acks, mut reports) = mpsc::channel(1024);
        let mut clients = tokio::task::JoinSet::new();
        for seed in 1..=CLIENTS {
            let (resolver, node) = client(seed, &uri);
            clients.spawn(load(resolver, node, next, acks.clone()));
        }
        drop(acks);
        // A loaded machine may delay replies, so start the kill timer only after every client has a reply in
        // the first round, and after the first reply in later rounds.
        let mut heard = BTreeSet::new();
        let mut note = |(mesh, node, number)| {
            acknowledged.insert((mesh, node), number);
            next = next.max(number + 1);
            total += 1;
        };
        while heard.len() < if kill == 1 { usize::from(CLIENTS) } else { 1 } {
            let report = tokio::time::timeout(HANG, reports.recv()).await.expect("it hangs");
            let report = report.expect("a directory that lives answers");
            heard.insert(report.1);
            note(report);
        }
        let moment = tokio::time::Instant::now() + Duration::from_micros(rng.random_range(0..250_000));
        while let Ok(Some(report)) = tokio::time::timeout_at(moment, reports.recv()).await {
            note(report);
        }
        child.kill().unwrap();
        child.wait().unwrap();
        // Stop the clients, which would otherwise retry until they time out.
        clients.shutdown().await;
        while let Some(report) = reports.recv().await {
            note(report);
        }

        let mut stored = BTreeMap::new();
        let mut store = DurableStore::open(&path).unwrap();
        store.load(&mut |r| stored.extend([((r.mesh, r.node), number_of(&r.addresses[0]))])).unwrap();
        for (key, number) in &acknowledged {
            let found = stored.get(key);
            assert!(found >= Some(number), "kill {kill}, SEED={seed}: {key:?} at {number}, stored {found:?}");
        }
    }
    println!("{kills} kills, {total} registrations acknowledged, none lost");
    let nodes: BTreeSet<NodeId> = acknowledged.keys().map(|(_, node)| *node).collect();
    assert_eq!(nodes.len(), usize::from(CLIENTS), "the load was real");
}
