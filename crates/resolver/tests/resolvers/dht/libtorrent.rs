//! Interoperability tests of the DHT resolver against a private DHT of 16 libtorrent nodes on the loopback
//! interface.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{Aead as _, KeyInit as _};
use mainline::{Dht, MutableItem, SigningKey};
use peerchannel_resolver::{Announcement, DhtResolver, Found, HostPort, Resolver as _, keep_registered};
use peerchannel_security::ResolverSecret;
use peerchannel_wire::{DhtEntry, DhtSlot, NodeAddress};
use tokio::sync::{mpsc, watch};

use super::{MESH, at, found, registration};

/// The interpreter that sees the distribution's `python3-libtorrent`.
const PYTHON: &str = "/usr/bin/python3";

/// Reports the current test as skipped, on stdout and to `cargo xtask test`.
fn skip(reason: &str) {
    let line = format!("{}: {reason}\n", std::thread::current().name().unwrap());
    print!("SKIPPED {line}");
    let Some(file) = std::env::var_os("PEERCHANNEL_SKIPS") else { return };
    let mut file = std::fs::OpenOptions::new().append(true).create(true).open(file).unwrap();
    std::io::Write::write_all(&mut file, line.as_bytes()).unwrap();
}

struct Swarm {
    process: Child,
    output: BufReader<ChildStdout>,
    nodes: Vec<HostPort>,
}

impl Swarm {
    /// Starts a private DHT of libtorrent nodes. Returns `None` if the test has to be skipped.
    fn start() -> Option<Self> {
        let probe = Command::new(PYTHON).args(["-c", "import libtorrent"]).output();
        if !probe.is_ok_and(|probe| probe.status.success()) {
            skip("python3-libtorrent is not installed");
            return None;
        }
        Some(Self::spawn())
    }

    fn spawn() -> Self {
        let mut process = Command::new(PYTHON)
            .args(["-c", include_str!("libtorrent_nodes.py")])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let mut swarm = Self { process, output, nodes: Vec::new() };
        swarm.nodes = swarm.line().split_whitespace().map(|node| node.parse().unwrap()).collect();
        // Without bootstrap nodes, a resolver would join the public DHT.
        assert_eq!(swarm.nodes.len(), 16);
        swarm
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line
    }

    /// Makes the given DHT nodes stop answering, and all others answer.
    fn silence(&mut self, nodes: impl IntoIterator<Item = usize>) {
        let nodes: Vec<String> = nodes.into_iter().map(|node| node.to_string()).collect();
        writeln!(self.process.stdin.as_ref().unwrap(), "{}", nodes.join(" ")).unwrap();
        assert_eq!(self.line(), "ok\n");
    }

    /// Creates a client that bootstraps from every node, so that all of them become replicas.
    fn client(&self) -> DhtResolver {
        DhtResolver::new(self.nodes.clone())
    }
}

impl Drop for Swarm {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

async fn register(client: &DhtResolver, nodes: impl IntoIterator<Item = u8>) {
    for node in nodes {
        let _ = client.register(&registration(node)).await.unwrap();
    }
}

async fn resolve(client: &DhtResolver) -> Vec<Found> {
    let mut found = client.resolve(MESH, 16).await.unwrap();
    found.sort_by_key(|found| found.node);
    found
}

/// Fills each of the mesh's three DHT slots with 16 entries of nodes that never refresh or leave. Builds the
/// items in the format of release 0.1.0.
async fn fill(swarm: &Swarm) {
    let nodes: Vec<String> = swarm.nodes.iter().map(ToString::to_string).collect();
    let dht = Dht::builder().bootstrap(&nodes).bind_address(Ipv4Addr::LOCALHOST).port(0).build();
    let dht = dht.unwrap().as_async();
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let root = blake3::derive_key("peerchannel 2026 dht root v1", MESH.as_bytes());
    let write = async |index: u8| {
        let dead = (index..48).step_by(3).map(|node| DhtEntry {
            node: NodeAddress::new(registration(node).node, [at(node), at(node + 100)]).unwrap(),
            written_min: (now_s / 60).try_into().unwrap(),
        });
        let content = DhtSlot { entries: dead.collect() }.encode(952);
        let mut keys = [[0; 32]; 2];
        let mut hasher = blake3::Hasher::new_keyed(&root);
        hasher.update(&(now_s / 86_400).to_be_bytes()).update(&[index]);
        hasher.finalize_xof().fill(keys.as_flattened_mut());
        let nonce = [index; 24];
        let sealed = XChaCha20Poly1305::new(&keys[1].into()).encrypt(&nonce.into(), &content[..]).unwrap();
        let item =
            MutableItem::new(SigningKey::from_bytes(&keys[0]), &[&nonce[..], &sealed].concat(), 48, None);
        dht.put_mutable(item, None).await.unwrap();
    };
    tokio::join!(write(0), write(1), write(2));
}

#[tokio::test]
#[ignore = "needs libtorrent"]
async fn dead_entries_do_not_lock_new_nodes_out() {
    let Some(swarm) = Swarm::start() else { return };
    fill(&swarm).await;
    assert_eq!(resolve(&swarm.client()).await.len(), 16);
    // Two of them share a slot.
    let live = [200, 201, 203];
    register(&swarm.client(), live).await;
    let reader = swarm.client();
    for _ in 0..3 {
        let all = resolve(&reader).await;
        assert!(live.iter().all(|node| all.contains(&found(*node))), "{all:?}");
    }
}

#[tokio::test]
#[ignore = "needs libtorrent"]
async fn refresh_restores_an_entry_that_other_nodes_displaced() {
    let Some(swarm) = Swarm::start() else { return };
    let (live, reader) = (swarm.client(), swarm.client());
    let first = live.register(&registration(200)).await.unwrap();
    fill(&swarm).await;
    assert!(!reader.resolve(MESH, 64).await.unwrap().contains(&found(200)));
    let second = live.refresh(&registration(200)).await.unwrap();
    assert!(resolve(&reader).await.contains(&found(200)));
    assert!(second.lifetime > first.lifetime, "the nodes of a large mesh must back off");
}

#[tokio::test]
#[ignore = "needs libtorrent"]
async fn node_can_unregister_while_a_quarter_of_the_dht_is_unresponsive() {
    let Some(mut swarm) = Swarm::start() else { return };
    register(&swarm.client(), [4]).await;
    let (announcement, announced) = watch::channel(Announcement::default());
    let (report, mut reports) = mpsc::channel(1);
    let registrar = keep_registered(Arc::new(swarm.client()), registration(1), announced, move |_, lease| {
        report.try_send(lease.is_ok()).unwrap();
    });
    tokio::join!(registrar, async {
        assert_eq!(reports.recv().await, Some(true));
        swarm.silence(0..4);
        drop(announcement);
    });
    assert_eq!(resolve(&swarm.client()).await, [found(4)]);

    swarm.silence([]);
    assert_eq!(resolve(&swarm.client()).await, [found(4)], "stale replicas do not bring it back");
    register(&swarm.client(), [7]).await;
    assert_eq!(resolve(&swarm.client()).await, [found(4), found(7)], "nor does the next writer");
}

#[tokio::test]
#[ignore = "needs libtorrent"]
async fn unregister_removes_entry_written_under_an_earlier_secret() {
    let Some(swarm) = Swarm::start() else { return };
    let [old, new] = [1, 2].map(|byte| ResolverSecret::from_bytes([byte; 32]));
    let (secret, changing) = watch::channel(old.clone());
    let client = swarm.client().with_changing_secret(changing);
    register(&client, [1]).await;
    // As at midnight, the slots move.
    secret.send_replace(new.clone());
    register(&client, [1]).await;
    client.unregister(&registration(1)).await.unwrap();
    for secret in [old, new] {
        assert_eq!(resolve(&swarm.client().with_secret(secret)).await, []);
    }
}

/// Checks that stale replicas catch up after a write.
///
/// The first `stale` replicas miss the registration of node 4. Node `writer` then registers or refreshes. A
/// search that reaches only the formerly stale replicas must return `expected`.
async fn check_catching_up(stale: usize, writer: u8, expected: &[Found]) {
    let Some(mut swarm) = Swarm::start() else { return };
    register(&swarm.client(), [1]).await;
    swarm.silence(0..stale);
    register(&swarm.client(), [4]).await;
    swarm.silence([]);
    register(&swarm.client(), [writer]).await;
    swarm.silence(stale..16);
    assert_eq!(resolve(&swarm.client()).await, expected);
}

#[tokio::test]
#[ignore = "needs libtorrent"]
async fn stale_replica_accepts_next_write() {
    check_catching_up(1, 7, &[1, 4, 7].map(found)).await;
}

#[tokio::test]
#[ignore = "needs libtorrent"]
async fn write_succeeds_even_if_most_replicas_are_stale() {
    check_catching_up(12, 7, &[1, 4, 7].map(found)).await;
}

#[tokio::test]
#[ignore = "needs libtorrent"]
async fn refresh_repairs_a_stale_replica() {
    check_catching_up(1, 1, &[1, 4].map(found)).await;
}
