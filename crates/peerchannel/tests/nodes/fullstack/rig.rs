//! A test rig that runs many full nodes on a simulated network and records their events.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use chacha20::ChaCha8Rng;
use peerchannel::{Config, Identity, Incoming, MemberLoss, Mesh, MeshEvent, Node, NodeId};
use peerchannel_simnet::{Conditions, Network, Traffic};
use rand::RngExt;
use rand::{SeedableRng, seq::IteratorRandom};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::directory::Directory;
use super::places::Positions;
use super::schedule::{JITTER, JOINING, NODES, TREES, UPLINK};

/// Upper bound on the time that a packet is in flight.
const SETTLING: Duration = Duration::from_secs(1);

pub(crate) struct Rig {
    pub(crate) network: Network,
    pub(crate) begin: Instant,
    pub(crate) members: Vec<Option<Member>>,
    pub(crate) seen: Arc<Mutex<Observations>>,
    pub(crate) rng: ChaCha8Rng,
}

pub(crate) struct Member {
    pub(crate) mesh: Mesh,
    pub(crate) id: NodeId,
    _node: Node,
    /// The tasks that record the member's events. Their subscriptions keep the mesh joined, so they must end
    /// when the member crashes.
    _observers: JoinSet<()>,
}

/// Events recorded from all nodes.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    /// Time from each node's start to its first neighbor.
    pub(crate) joining: Vec<Duration>,
    /// Time until every node had a neighbor.
    pub(crate) all_online: Duration,
    published: Vec<Instant>,
    /// Delivery latencies by message number.
    pub(crate) deliveries: BTreeMap<u32, Vec<Duration>>,
    /// Lost neighbors, as (observer index, neighbor, time).
    pub(crate) neighbors_down: Vec<(usize, NodeId, Instant)>,
    /// Failed members, as (observer index, member, time).
    pub(crate) members_down: Vec<(usize, NodeId, Instant)>,
    /// Unexpected subscription items, such as gaps.
    pub(crate) wrong: Vec<String>,
}

impl Rig {
    /// Starts the nodes and waits until each has a neighbor.
    pub(crate) async fn start(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let places = Positions::new(NODES, &mut rng);
        let conditions = Conditions { jitter: JITTER, uplink: Some(UPLINK), ..Conditions::default() };
        let network = Network::new(seed, conditions, move |a, b| places.delay(a, b));
        let directory = Directory::new(ChaCha8Rng::seed_from_u64(rng.random()));
        let begin = Instant::now();
        let mut rig = Self { network, begin, members: Vec::new(), seen: Arc::default(), rng };
        for index in 0..NODES {
            sleep_until(begin + JOINING.mul_f64(index as f64 / NODES as f64)).await;
            let member = rig.join(index, &directory).await;
            rig.members.push(Some(member));
        }
        for member in rig.members.iter().flatten() {
            member.mesh.wait_online().await.unwrap();
        }
        rig.seen().all_online = begin.elapsed();
        rig
    }

    async fn join(&mut self, index: usize, directory: &Directory) -> Member {
        let started = Instant::now();
        let socket = self.network.socket(Positions::address(index));
        let identity = Identity::from_seed(&self.rng.random());
        let node = Node::options().identity_key(identity).socket(socket).start().await.unwrap();
        let name = format!("n{index}");
        let mut config = Config::default();
        config.mesh.trees = TREES;
        let join = node.join("rig").open().name(name).config(config);
        let mesh = join.custom_resolver(directory.clone()).await.unwrap();
        let (mut events, mut inbox) = (mesh.events(), mesh.subscribe_all());
        let mut observers = JoinSet::new();
        let seen = self.seen.clone();
        observers.spawn(async move {
            let mut online = false;
            while let Some(event) = events.next().await {
                let (now, mut seen) = (Instant::now(), seen.lock().unwrap());
                match event {
                    MeshEvent::Online if !online => {
                        online = true;
                        seen.joining.push(now - started);
                    }
                    MeshEvent::NeighborDown { node, .. } => seen.neighbors_down.push((index, node, now)),
                    MeshEvent::MemberDown { node, reason: MemberLoss::Failed, .. } => {
                        seen.members_down.push((index, node, now));
                    }
                    _ => {}
                }
            }
        });
        let seen = self.seen.clone();
        observers.spawn(async move {
            while let Some(incoming) = inbox.next().await {
                let (now, mut seen) = (Instant::now(), seen.lock().unwrap());
                match incoming {
                    Incoming::Message(message) => {
                        let number = u32::from_be_bytes(message.payload[..4].try_into().unwrap());
                        let delay = now - seen.published[number as usize];
                        seen.deliveries.entry(number).or_default().push(delay);
                    }
                    other => seen.wrong.push(format!("node {index}: {other:?}")),
                }
            }
        });
        let id = node.node_id();
        Member { mesh, id, _node: node, _observers: observers }
    }

    pub(crate) fn seen(&self) -> std::sync::MutexGuard<'_, Observations> {
        self.seen.lock().unwrap()
    }

    /// Sleeps until `seconds` after the start of the run.
    pub(crate) async fn until(&self, seconds: u64) {
        sleep_until(self.begin + Duration::from_secs(seconds)).await;
    }

    /// Returns the traffic that each node has sent so far.
    pub(crate) fn sent(&self) -> Vec<Traffic> {
        (0..self.members.len()).map(|index| self.network.sent(Positions::address(index))).collect()
    }

    /// Returns the number of neighbors of each running node.
    pub(crate) async fn degrees(&self) -> Vec<usize> {
        let mut degrees = Vec::new();
        for member in self.members.iter().flatten() {
            degrees.push(member.mesh.status().await.unwrap().neighbors.len());
        }
        degrees
    }

    /// Returns the numbers of delivered and of duplicate messages, summed over all nodes.
    pub(crate) async fn copies(&self) -> (u64, u64) {
        let (mut first, mut further) = (0, 0);
        for member in self.members.iter().flatten() {
            let stats = member.mesh.stats().await.unwrap().mesh;
            first += stats.delivered;
            further += stats.duplicates;
        }
        (first, further)
    }

    /// Publishes for `seconds` as a Poisson process, choosing each sender from `publishers` random nodes.
    pub(crate) async fn publish(&mut self, per_second: f64, publishers: usize, bytes: usize, seconds: u64) {
        let publishers = (0..self.members.len()).sample(&mut self.rng, publishers);
        let (begin, until) = (Instant::now(), Duration::from_secs(seconds));
        let mut at = Duration::ZERO;
        loop {
            let even: f64 = self.rng.random_range(f64::MIN_POSITIVE..1.0);
            at += Duration::from_secs_f64(-even.ln() / per_second);
            if at > until {
                return sleep_until(begin + until).await;
            }
            sleep_until(begin + at).await;
            let publisher = publishers.iter().copied().choose(&mut self.rng).unwrap();
            let number = {
                let mut seen = self.seen();
                seen.published.push(Instant::now());
                u32::try_from(seen.published.len() - 1).unwrap()
            };
            let mut payload = number.to_be_bytes().to_vec();
            payload.resize(bytes, 0xa5);
            let channel = self.members[publisher].as_ref().unwrap().mesh.channel("c");
            channel.publish(Bytes::from(payload)).await.unwrap();
        }
    }

    pub(crate) fn published(&self) -> usize {
        self.seen().published.len()
    }

    /// Crashes a random node. Returns its id, the number of nodes that still list it as a neighbor, and the
    /// time of that count.
    pub(crate) async fn kill_one(&mut self) -> (NodeId, usize, Instant) {
        let up = (0..NODES).filter(|index| self.members[*index].is_some());
        let index = up.choose(&mut self.rng).unwrap();
        let member = self.members[index].take().unwrap();
        self.network.silence(Positions::address(index));
        // Lets packets in flight arrive, since one may close a link. No node detects the crash this early.
        sleep(SETTLING).await;
        let mut neighbors = 0;
        for other in self.members.iter().flatten() {
            let status = other.mesh.status().await.unwrap();
            neighbors += status.neighbors.iter().filter(|neighbor| neighbor.node == member.id).count();
        }
        (member.id, neighbors, Instant::now())
    }
}
