//! Tests of recovery from a network partition and from a stopped process. They assert the documented time
//! limits in virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use peerchannel::{DatagramSocket, Events, Incoming, Mesh, MeshEvent, NodeId, Subscription};
use peerchannel_simnet::{Conditions, Network, Socket};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::{advance, sleep};

/// How long a test partitions the network or stops a node's process.
const OUTAGE: Duration = Duration::from_secs(60);

/// Time limit for joining, and for delivering a message in a healthy mesh.
const ONLINE: Duration = Duration::from_secs(10);

/// Time until all members report an unreachable neighbor as failed.
const FAILURE_DETECTION_MAX: Duration = Duration::from_secs(15);

/// The step by which the test advances the virtual clocks of its two runtimes in lockstep.
const TICK: Duration = Duration::from_millis(10);

#[test]
fn partition_heals_within_thirty_seconds_without_loss() {
    let (all, halves) = (0..12, [0..6, 6..12]);
    let mut world = World::new();
    for index in all.clone() {
        // Only the first node of the second half has a seed in the first half.
        world.start(index / 6, if index == 6 { 0 } else { index / 6 * 6 }, Clock::Shared);
    }
    world.until("all have joined", ONLINE, |world| world.is_mesh(all.clone()));
    all.clone().for_each(|index| world.publish(index));
    world.until("the first messages", ONLINE, |world| world.has_all_messages(all.clone()));
    // Six neighbors include at least one in the other half, so every node detects the partition.
    world.until("links between the halves", 5 * ONLINE, |world| {
        world.members.iter().all(|member| member.neighbors.len() >= 6)
    });

    world.partitioned.store(true, Ordering::Relaxed);
    let mut apart = world.until("two meshes", FAILURE_DETECTION_MAX, |world| {
        halves.iter().all(|half| world.is_mesh(half.clone()))
    });
    all.clone().chain(all.clone()).for_each(|index| world.publish(index));
    apart += world.until("messages within each half", ONLINE, |world| {
        halves.iter().all(|half| world.has_all_messages(half.clone()))
    });
    world.run(OUTAGE - apart);

    world.partitioned.store(false, Ordering::Relaxed);
    let promised = Duration::from_secs(30);
    let merged = world.until("one mesh", promised, |world| world.is_mesh(all.clone()));
    all.clone().for_each(|index| world.publish(index));
    world
        .until("the messages of both halves", promised - merged, |world| world.has_all_messages(all.clone()));
}

#[test]
fn node_stopped_for_a_minute_recovers_in_five_seconds() {
    const SLEEPER: usize = 4;
    let (all, awake) = (0..5, 0..SLEEPER);
    let mut world = World::new();
    for index in all.clone() {
        world.start(0, 0, if index == SLEEPER { Clock::Stoppable } else { Clock::Shared });
    }
    world.until("all are linked", ONLINE, |world| {
        world.is_mesh(all.clone()) && world.members.iter().all(|member| member.neighbors.len() == 4)
    });
    world.publish(SLEEPER);
    world.publish(0);
    world.until("the first messages", ONLINE, |world| world.has_all_messages(all.clone()));

    world.stopped = true;
    let noticed =
        world.until("the failure is known", FAILURE_DETECTION_MAX, |world| world.is_mesh(awake.clone()));
    for _ in 0..20 {
        world.publish(0);
        world.publish(3);
    }
    world.run(OUTAGE - noticed);

    world.stopped = false;
    world.stoppable.block_on(advance(OUTAGE));
    let promised = Duration::from_secs(5);
    let back = world.until("it is a member again", promised, |world| world.is_mesh(all.clone()));
    world.publish(SLEEPER);
    world.publish(0);
    world.until("it has caught up", promised - back, |world| {
        world.is_mesh(all.clone()) && world.has_all_messages(all.clone())
    });
    let paused = world.members[SLEEPER].paused;
    assert!(paused > Duration::from_secs(40), "it reported a pause of {paused:?}");
    assert!(world.members.iter().all(|member| member.gaps == 0), "nothing was lost");
}

#[test]
fn node_without_traffic_detects_each_three_second_pause_of_its_process() {
    let mut world = World::new();
    world.start(0, 0, Clock::Shared);
    world.start(0, 0, Clock::Stoppable);
    world.run(OUTAGE);
    for phase in 0..10 {
        world.run(ONLINE + TICK * 37 * phase);
        world.members[1].paused = Duration::ZERO;
        world.stoppable.block_on(advance(Duration::from_secs(3)));
        world.run(TICK);
        assert!(world.members[1].paused >= Duration::from_secs(2), "phase {phase}");
    }
}

/// The runtime that a node runs on.
#[derive(Clone, Copy)]
enum Clock {
    Shared,
    Stoppable,
}

/// Nodes on a simulated network. They run on two tokio runtimes whose virtual clocks advance in lockstep. A
/// test simulates a stopped process by not running one of the runtimes.
struct World {
    members: Vec<Member>,
    network: Network,
    partitioned: Arc<AtomicBool>,
    stopped: bool,
    stoppable: Runtime,
    shared: Runtime,
}

impl World {
    fn new() -> Self {
        let runtime = || Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        let (shared, stoppable) = (runtime(), runtime());
        let network = shared.block_on(async { Network::new(1, Conditions::default(), |_, _| TICK) });
        Self { members: Vec::new(), network, partitioned: Arc::default(), stopped: false, stoppable, shared }
    }

    fn runtime(&self, clock: Clock) -> &Runtime {
        match clock {
            Clock::Shared => &self.shared,
            Clock::Stoppable => &self.stoppable,
        }
    }

    /// Starts a node on the given side of the partition. Its resolver returns the node with index `seed`.
    fn start(&mut self, side: usize, seed: usize, clock: Clock) {
        let address = SocketAddr::from(([10, self.members.len() as u8, side as u8, 1], 4000));
        let seed = self.members.get(seed).map_or(address, |seed| seed.mesh.local_address());
        let socket = PartitionSocket {
            socket: self.network.socket(address),
            partitioned: self.partitioned.clone(),
            network_runtime: self.shared.handle().clone(),
        };
        let member = self.runtime(clock).block_on(async {
            let join = Mesh::join("m").open().socket(socket).resolver(format!("static:{seed}"));
            Member::new(join.await.unwrap(), clock)
        });
        self.members.push(member);
    }

    fn publish(&mut self, index: usize) {
        let member = &self.members[index];
        self.runtime(member.clock).block_on(member.mesh.channel("c").publish("text")).unwrap();
        self.members[index].published += 1;
    }

    fn run(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / TICK.as_millis() {
            self.shared.block_on(async { sleep(TICK).await });
            if !self.stopped {
                self.stoppable.block_on(async { sleep(TICK).await });
            }
            self.members.iter_mut().for_each(Member::read);
        }
    }

    /// Runs until the condition holds, and returns how long that took.
    fn until(&mut self, what: &str, limit: Duration, holds: impl Fn(&Self) -> bool) -> Duration {
        let mut elapsed = Duration::ZERO;
        while !holds(self) {
            assert!(elapsed < limit, "{what}: not within {limit:?}");
            self.run(TICK);
            elapsed += TICK;
        }
        println!("{what}: {elapsed:?}");
        elapsed
    }

    /// Returns whether every node in `nodes` lists exactly `nodes` as its members.
    fn is_mesh(&self, nodes: Range<usize>) -> bool {
        let members = &self.members[nodes];
        let ids: BTreeSet<NodeId> = members.iter().map(|member| member.mesh.node_id()).collect();
        members.iter().all(|member| member.alive == ids)
    }

    /// Returns whether each of these nodes got every message of the others, or a gap that covers it.
    fn has_all_messages(&self, nodes: Range<usize>) -> bool {
        let members = &self.members[nodes];
        members.iter().all(|member| {
            let mut others = members.iter().filter(|other| other.mesh.node_id() != member.mesh.node_id());
            others.all(|other| *member.received.get(&other.mesh.node_id()).unwrap_or(&0) == other.published)
        })
    }
}

/// A node and what it has reported.
struct Member {
    mesh: Mesh,
    clock: Clock,
    events: Events,
    inbox: Subscription,
    /// The members that this node considers alive, including itself.
    alive: BTreeSet<NodeId>,
    neighbors: BTreeSet<NodeId>,
    published: u64,
    /// The last sequence number of each publisher.
    received: BTreeMap<NodeId, u64>,
    gaps: usize,
    paused: Duration,
}

impl Member {
    fn new(mesh: Mesh, clock: Clock) -> Self {
        Self {
            events: mesh.events(),
            inbox: mesh.channel("c").subscribe(),
            alive: BTreeSet::from([mesh.node_id()]),
            neighbors: BTreeSet::new(),
            published: 0,
            received: BTreeMap::new(),
            gaps: 0,
            paused: Duration::ZERO,
            mesh,
            clock,
        }
    }

    /// Drains the queued events and messages. Panics on a duplicate, a reordering or an unreported loss.
    fn read(&mut self) {
        while let Some(event) = self.events.try_next() {
            match event {
                MeshEvent::MemberUp { node, .. } => _ = self.alive.insert(node),
                MeshEvent::MemberDown { node, .. } => _ = self.alive.remove(&node),
                MeshEvent::NeighborUp { node, .. } => _ = self.neighbors.insert(node),
                MeshEvent::NeighborDown { node, .. } => _ = self.neighbors.remove(&node),
                MeshEvent::Paused { lasted } => self.paused = lasted,
                _ => {}
            }
        }
        while let Some(item) = self.inbox.try_next() {
            let (from, first, last) = match &item {
                Incoming::Message(message) => (message.from, message.sequence, message.sequence),
                Incoming::Gap(gap) => (gap.from, gap.first, gap.last),
                _ => continue,
            };
            self.gaps += usize::from(matches!(item, Incoming::Gap(_)));
            let before = self.received.insert(from, last.get()).unwrap_or(0);
            assert_eq!(first.get(), before + 1, "{item}");
        }
    }
}

/// A socket that drops datagrams to the other side during a partition. The third byte of an address is its
/// side.
#[derive(Debug)]
struct PartitionSocket {
    socket: Socket,
    partitioned: Arc<AtomicBool>,
    network_runtime: Handle,
}

impl DatagramSocket for PartitionSocket {
    fn local_address(&self) -> io::Result<SocketAddr> {
        self.socket.local_address()
    }

    fn send(&self, to: SocketAddr, datagram: &[u8]) {
        let side = |address| match address {
            SocketAddr::V4(address) => Some(address.ip().octets()[2]),
            SocketAddr::V6(_) => None,
        };
        if !self.partitioned.load(Ordering::Relaxed) || side(to) == side(self.local_address().unwrap()) {
            // The network must timestamp the datagram with its own clock, not the sender's.
            let _entered = self.network_runtime.enter();
            self.socket.send(to, datagram);
        }
    }

    fn poll_recv(&self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>> {
        self.socket.poll_recv(cx, buffer)
    }
}
