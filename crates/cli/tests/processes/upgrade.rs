//! An end-to-end test of a rolling upgrade and downgrade of a mesh.
//!
//! By default, this build stands in for the older release: with all optional features disabled, it offers
//! what the first release does. If `PEERCHANNEL_OLDER` is set, the test uses the binary at that path instead.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::common::{ONLINE, Place, Proc, timing};
use serde_json::json;

/// Time limit for a replaced node to rejoin.
const REJOIN_LIMIT: Duration = Duration::from_secs(5);

/// Time limit for delivery between healthy neighbors on a busy machine.
const DELIVERED: Duration = Duration::from_secs(2);

const NODES: usize = 6;

/// Number of messages that each node publishes in one burst.
const BURST: u64 = 10;

/// The release that a node runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Release {
    Older,
    Newer,
}

struct Mesh {
    place: Place,
    nodes: Vec<Proc>,
    // Number of messages published, by node id and epoch.
    published: BTreeMap<(String, u64), u64>,
    // Exited processes, whose output is also checked.
    gone: Vec<Proc>,
}

impl Mesh {
    fn start(release: Release) -> Self {
        // Password admission can only differ between two builds.
        let place =
            if std::env::var_os("PEERCHANNEL_OLDER").is_some() { Place::new() } else { Place::open() };
        let mut mesh = Self { place, nodes: vec![], published: BTreeMap::new(), gone: vec![] };
        for index in 0..NODES {
            let node = mesh.node(index, release);
            mesh.nodes.push(node);
        }
        mesh.wait_complete();
        mesh
    }

    fn node(&self, index: usize, release: Release) -> Proc {
        let addresses: Vec<String> =
            self.nodes.iter().enumerate().filter(|(i, _)| *i != index).map(|(_, n)| n.addr()).collect();
        let known: Vec<&str> = addresses.iter().map(String::as_str).collect();
        let identity = self.place.path(&format!("n{index}.key"));
        let resolver =
            format!("static:{}", if known.is_empty() { "127.0.0.1:9".into() } else { known.join(",") });
        let more = ["--identity", identity.to_str().unwrap(), "--resolver", &resolver];
        let name = format!("n{index}");
        match (release, std::env::var_os("PEERCHANNEL_OLDER")) {
            (Release::Newer, _) => self.place.node_at(&name, &more),
            (Release::Older, Some(binary)) => self.place.node_of(Path::new(&binary), &name, &more),
            (Release::Older, None) => {
                self.place.node_at(&name, &[&more[..], &["--features", "none"]].concat())
            }
        }
    }

    fn wait_complete(&mut self) {
        for node in &mut self.nodes {
            node.wait_neighbors(NODES as u64 - 1, ONLINE);
        }
    }

    /// Replaces node `index` with one of `release` while the others publish.
    fn replace(&mut self, index: usize, release: Release) {
        self.publish_burst(None);
        let started = Instant::now();
        self.nodes[index].send(&json!({ "cmd": "leave" }));
        // The other nodes keep publishing during the restart.
        self.publish_burst(Some(index));
        assert_eq!(self.nodes[index].wait_end(REJOIN_LIMIT).0.code(), Some(0));
        let next = self.node(index, release);
        self.publish_burst(Some(index));
        next.wait("online", REJOIN_LIMIT);
        timing("a node is replaced under traffic", REJOIN_LIMIT, started.elapsed());
        self.gone.push(std::mem::replace(&mut self.nodes[index], next));
        self.wait_complete();
    }

    /// Publishes a burst from every node but `except`.
    fn publish_burst(&mut self, except: Option<usize>) {
        for (index, node) in self.nodes.iter_mut().enumerate().filter(|(index, _)| Some(*index) != except) {
            let epoch = epoch(node);
            for _ in 0..BURST {
                let count = self.published.entry((node.id(), epoch)).or_default();
                *count += 1;
                let payload = format!("{index} {count}");
                node.send(&json!({ "cmd": "publish", "channel": "c", "payload": payload }));
            }
        }
    }

    /// Waits until every node has the last message of every other running node.
    fn settle(&self) {
        for node in &self.nodes {
            for other in self.nodes.iter().filter(|other| other.id() != node.id()) {
                let epoch = epoch(other);
                let last = self.published[&(other.id(), epoch)];
                node.wait_from(0, "message", DELIVERED, |event| {
                    event["from"] == other.id() && event["epoch"] == epoch && event["seq"] == last
                });
            }
        }
    }

    /// Asserts in-order, exactly-once delivery without gaps, for every process that ever ran.
    fn check(&self) {
        for node in self.nodes.iter().chain(&self.gone) {
            assert_eq!(node.all("gap"), Vec::<serde_json::Value>::new());
            assert_eq!(node.all("lagged"), Vec::<serde_json::Value>::new());
            let joined = epoch(node);
            let mut next: BTreeMap<(String, u64), u64> = BTreeMap::new();
            for message in node.all("message") {
                let key = (message["from"].as_str().unwrap().to_owned(), message["epoch"].as_u64().unwrap());
                let (sequence, began_later) = (message["seq"].as_u64().unwrap(), key.1 > joined);
                match next.insert(key, sequence) {
                    Some(before) => assert_eq!(sequence, before + 1, "{message}"),
                    // A process may miss the start of a stream that began before it joined.
                    None => assert!(sequence == 1 || !began_later, "{message}"),
                }
            }
            // A process that is still running must have received part of every stream that began after it
            // joined.
            let here = self.nodes.iter().any(|other| other.pid() == node.pid());
            for (stream, _) in self.published.iter().filter(|(s, _)| here && s.1 > joined && s.0 != node.id())
            {
                assert!(next.contains_key(stream), "nothing of {stream:?} came");
            }
            // A process that is still running must have the end of each stream that it received.
            for (stream, last) in next.iter().filter(|_| here) {
                assert_eq!(last, &self.published[stream], "{stream:?} ended early");
            }
        }
        let ids: BTreeSet<String> = self.nodes.iter().map(Proc::id).collect();
        assert_eq!(ids.len(), NODES);
    }
}

/// Returns the epoch of a node.
fn epoch(node: &Proc) -> u64 {
    node.wait("listening", ONLINE).event["epoch"].as_u64().unwrap()
}

#[test]
fn rolling_upgrade_and_downgrade_lose_nothing() {
    let mut mesh = Mesh::start(Release::Older);
    for index in 0..NODES {
        mesh.replace(index, Release::Newer);
    }
    mesh.publish_burst(None);
    mesh.settle();
    for index in (0..NODES).rev() {
        mesh.replace(index, Release::Older);
    }
    mesh.publish_burst(None);
    mesh.settle();
    mesh.check();
}
