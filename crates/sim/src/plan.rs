//! The input of a simulation run. A [`Plan`], including its seed, determines every event of the run.
//!
//! A plan is plain data with defaults. Shares range from 0 to 1, and times count from the start of the run.

mod validate;

use std::ops::Range;
use std::time::Duration;

use peerchannel_mesh::Config;

pub use self::validate::PlanError;

/// Maximum number of nodes in a run: simulated addresses have 24 bits for the index.
pub const NODES_MAX: usize = 1 << 24;

/// The description of a run: its nodes, network, traffic and faults.
#[derive(Debug, Clone)]
pub struct Plan {
    /// A human-readable name. Appears in reports and in [`Plan::replay`].
    pub name: String,
    /// The command that reproduces this run, printed with each violation. If empty, it is derived from the
    /// name, node count and seed.
    pub replay: String,
    /// Nodes at the start. Default 200.
    pub nodes: usize,
    /// The seed for all randomness in the run. Default 1.
    pub seed: u64,
    /// How long the run lasts in virtual time. Default 60 s.
    pub duration: Duration,
    /// The configuration of every node.
    pub config: Config,
    /// Whether every frame is encoded and decoded with the real codec. This is several times slower, and
    /// suits only small runs. Default off: frames are passed as values, and their sizes are computed.
    pub codec: bool,
    /// The share of nodes that emulate the first Peer Channel release, which supports no optional protocol
    /// features. Default 0. [`Happening::RollingRestart`] can upgrade these nodes.
    pub older: f64,
    /// The geography that determines delays.
    pub map: Map,
    /// The share of nodes that can dial but cannot be dialed, as behind most home NATs. Packets to their
    /// advertised address are dropped. The first node is always dialable. Default 0.3.
    pub undialable: f64,
    /// The uplink speeds of the nodes. Default: a mix of 10 Mbit/s, 100 Mbit/s and 1 Gbit/s.
    pub bandwidth: Vec<BandwidthClass>,
    /// Packet loss and jitter.
    pub packets: Packets,
    /// The kind of admission handshake. It determines how many round trips a dial takes.
    pub admission: Admission,
    /// The publish workload.
    pub traffic: Traffic,
    /// How the initial nodes join.
    pub join: Join,
    /// The behavior of the simulated resolver while no scripted event changes it.
    pub resolver: Resolver,
    /// Members that one attacker runs. Default none.
    pub sybils: Sybils,
    /// Random arrivals and departures. Default none.
    pub churn: Option<Churn>,
    /// Scripted events, in any order.
    pub events: Vec<Scripted>,
    /// Interval between samples of the whole mesh. Default 1 s.
    pub sample_every: Duration,
    /// The invariants to check.
    pub checks: Checks,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            name: "unnamed".to_owned(),
            replay: String::new(),
            nodes: 200,
            seed: 1,
            duration: Duration::from_secs(60),
            config: Config::default(),
            codec: false,
            older: 0.0,
            map: Map::default(),
            undialable: 0.3,
            bandwidth: BandwidthClass::mix(),
            packets: Packets::default(),
            admission: Admission::Password,
            traffic: Traffic::default(),
            join: Join::default(),
            resolver: Resolver::default(),
            sybils: Sybils::default(),
            churn: None,
            events: Vec::new(),
            sample_every: Duration::from_secs(1),
            checks: Checks::default(),
        }
    }
}

/// The simulated geography. Regions are points in a two-dimensional space, and the distance between two
/// points is the one-way delay between them.
#[derive(Debug, Clone, PartialEq)]
pub struct Map {
    /// The (x, y) coordinates of each region's centre. Distances in these coordinates are one-way delays in
    /// ms. Nodes are spread evenly over the regions. Default: eight regions within a rectangle of 120 by 60
    /// ms.
    pub regions: Vec<(f64, f64)>,
    /// Maximum distance of a node from its region's centre, in ms. Default 2.
    pub spread_ms: f64,
    /// Range from which each node's last-mile delay is drawn uniformly, in ms one way. Default 0.25 to 5.
    pub last_mile_ms: Range<f64>,
    /// If set, the range in ms from which the one-way delay of each pair of nodes is drawn, uniformly and
    /// once per pair. Node locations are then ignored. Default none.
    pub pair_ms: Option<Range<f64>>,
    /// Processing time per packet. Default 0.2 ms.
    pub handling: Duration,
}

impl Default for Map {
    fn default() -> Self {
        Self {
            regions: vec![
                (8.0, 22.0),
                (26.0, 14.0),
                (30.0, 48.0),
                (58.0, 10.0),
                (64.0, 26.0),
                (86.0, 34.0),
                (108.0, 18.0),
                (116.0, 54.0),
            ],
            spread_ms: 2.0,
            last_mile_ms: 0.25..5.0,
            pair_ms: None,
            handling: Duration::from_micros(200),
        }
    }
}

/// An uplink speed, and the proportion of nodes that have it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct BandwidthClass {
    /// Relative share of the nodes in this class.
    pub weight: f64,
    /// Uplink speed in bits per second. Downlinks are unlimited, since home uplinks are the bottleneck.
    pub uplink_bits: u64,
}

impl BandwidthClass {
    /// Returns the default mix: 30 % with 10 Mbit/s, 50 % with 100 Mbit/s, 20 % with 1 Gbit/s.
    #[must_use]
    pub fn mix() -> Vec<Self> {
        vec![
            Self { weight: 0.3, uplink_bits: 10_000_000 },
            Self { weight: 0.5, uplink_bits: 100_000_000 },
            Self { weight: 0.2, uplink_bits: 1_000_000_000 },
        ]
    }
}

/// Packet loss and jitter on every path.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Packets {
    /// The share of packets lost. Streams retransmit them after a delay, datagrams do not. Default 0.
    pub loss: f64,
    /// Maximum jitter, as a share of the one-way delay. Each packet is further delayed by a uniformly random
    /// amount up to this maximum. Default 0.05.
    pub jitter: f64,
}

impl Default for Packets {
    fn default() -> Self {
        Self { loss: 0.0, jitter: 0.05 }
    }
}

/// The kind of admission handshake, which runs after the QUIC handshake and adds round trips.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Admission {
    /// Admission to an open mesh, which takes one round trip: a hello and its reply.
    Open,
    /// Admission with a password, which takes two round trips: key shares, then confirmations.
    #[default]
    Password,
}

/// The publish workload.
#[derive(Debug, Clone, PartialEq)]
pub struct Traffic {
    /// Mean number of messages per second, summed over all publishers and published at random times.
    /// Default 1. Zero disables publishing.
    pub per_second: f64,
    /// Payload size in bytes. Default 256, and at least 4 because a payload begins with its index.
    pub payload_bytes: usize,
    /// Number of publishers, chosen at random among the initial nodes. Default 16. A publisher is silent
    /// while its node is down.
    pub publishers: usize,
    /// Start of publishing. Default 20 s.
    pub from: Duration,
    /// End of publishing. Default: 10 s before the end of the run.
    pub until: Option<Duration>,
}

impl Default for Traffic {
    fn default() -> Self {
        Self {
            per_second: 1.0,
            payload_bytes: 256,
            publishers: 16,
            from: Duration::from_secs(20),
            until: None,
        }
    }
}

impl Traffic {
    /// Returns a workload without messages.
    #[must_use]
    pub fn none() -> Self {
        Self { per_second: 0.0, ..Self::default() }
    }
}

/// How the initial nodes join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Join {
    /// All at time zero.
    AtOnce,
    /// One after another, spread evenly over this duration. The first node joins at time zero.
    Over(Duration),
}

impl Default for Join {
    fn default() -> Self {
        Self::Over(Duration::from_secs(10))
    }
}

/// The simulated directory. Nodes register while they are up, and query it for addresses.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Resolver {
    /// Number of addresses per answer, chosen at random among the registered nodes. Default 8.
    pub answers: usize,
    /// Latency of an answer. Default 100 ms.
    pub delay: Duration,
    /// How long a crashed node stays registered. Default 10 min, which is the lease of the real directory
    /// service.
    pub lease: Duration,
    /// How the resolver responds to queries.
    pub mood: Mood,
}

impl Default for Resolver {
    fn default() -> Self {
        Self {
            answers: 8,
            delay: Duration::from_millis(100),
            lease: Duration::from_mins(10),
            mood: Mood::Honest,
        }
    }
}

/// Members controlled by one attacker. They take part in the protocol, but never send a message. They
/// recommend only other sybils to their peers. Their deliveries are not counted.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Sybils {
    /// The share of all nodes that are sybils. Default 0.
    pub share: f64,
    /// Whether the sybils mount an eclipse attack on the first node. Each dials that node when it starts, and
    /// again whenever it needs a neighbor. Default false.
    pub surround: bool,
    /// Whether the mesh requires certificates. If so, all sybils share one certificate, and every other node
    /// has its own. Default false.
    pub one_certificate: bool,
    /// Whether the sybils behave honestly, like a fleet of machines with one owner. Default false.
    pub helpful: bool,
}

/// How a resolver responds to queries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mood {
    /// Answers correctly.
    #[default]
    Honest,
    /// Does not answer, so queries time out.
    Down,
    /// Answers with no addresses.
    Empty,
    /// Answers after this delay.
    Slow(Duration),
    /// Answers with unreachable addresses.
    Dead,
    /// Answers with nodes of other meshes, which refuse admission.
    Foreign,
    /// Answers with a random mix of correct, unreachable and foreign addresses.
    Lying,
}

/// Random departures and replacements of nodes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Churn {
    /// Start of the churn. Default 30 s.
    pub from: Duration,
    /// End of the churn. Default: the end of the run minus [`Checks::delta`].
    pub until: Option<Duration>,
    /// The share of nodes that depart per minute. Default 0.1.
    pub per_minute: f64,
    /// Shape parameter of the Weibull distribution of session lengths. With 1 the distribution is
    /// exponential. Below 1, the longer a node has been running, the longer it tends to stay. Default 0.5.
    pub shape: f64,
    /// Delay until a departed node is replaced. Default 5 s, which keeps the mesh size stable.
    pub absence: Duration,
    /// The share of departures that are graceful; the others are crashes. Default 0.5.
    pub clean: f64,
    /// The share of departed nodes that return with the same identity in a new epoch. The other departed
    /// nodes are replaced by new identities. Default 0.2.
    pub returning: f64,
}

impl Default for Churn {
    fn default() -> Self {
        Self {
            from: Duration::from_secs(30),
            until: None,
            per_minute: 0.1,
            shape: 0.5,
            absence: Duration::from_secs(5),
            clean: 0.5,
            returning: 0.2,
        }
    }
}

/// An event scheduled at a fixed time.
#[derive(Debug, Clone, PartialEq)]
pub struct Scripted {
    /// The time of the event.
    pub at: Duration,
    /// The event.
    pub what: Happening,
}

/// An event or fault that can be injected.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Happening {
    /// Processes crash without notifying their peers.
    Crash {
        /// The nodes that crash.
        who: Who,
    },
    /// Nodes leave gracefully.
    Leave {
        /// The nodes that leave.
        who: Who,
    },
    /// New nodes join, spread evenly over a period.
    Join {
        /// Number of new nodes.
        nodes: usize,
        /// The period over which the new nodes join.
        over: Duration,
    },
    /// Nodes are restarted one after another, on the same address under a new epoch.
    RollingRestart {
        /// The nodes to restart.
        who: Who,
        /// The period over which the restarts are spread.
        over: Duration,
        /// Downtime of each node.
        down: Duration,
        /// Whether the nodes leave gracefully instead of crashing.
        clean: bool,
        /// Whether the restarted nodes are upgraded to support all optional protocol features.
        upgrade: bool,
    },
    /// A region loses power, so its nodes crash. If `back` is set, the nodes restart after that delay.
    RegionLoss {
        /// Index into [`Map::regions`].
        region: usize,
        /// Delay until the region's nodes restart.
        back: Option<Duration>,
    },
    /// A network partition: packets between groups are lost.
    Partition {
        /// Number of random groups of equal size.
        groups: usize,
        /// Duration of the partition.
        lasts: Duration,
    },
    /// A region is cut off from the others.
    RegionCut {
        /// Index into [`Map::regions`].
        region: usize,
        /// Duration of the partition.
        lasts: Duration,
    },
    /// A one-way partition: the selected nodes can receive packets, but all packets that they send are lost.
    OneWay {
        /// The nodes whose outbound packets are lost.
        who: Who,
        /// Duration of the fault.
        lasts: Duration,
    },
    /// The resolver temporarily changes its behavior.
    Resolver {
        /// The temporary behavior.
        mood: Mood,
        /// Duration of the change.
        lasts: Duration,
    },
    /// Processes are paused repeatedly, like a descheduled virtual machine or a sleeping laptop. Packets and
    /// deadlines are queued meanwhile.
    Pause {
        /// The nodes to pause.
        who: Who,
        /// Duration of each pause.
        stands: Duration,
        /// The interval at which a node's pause repeats. Each node starts at a random offset within the
        /// interval. `None` means a single, immediate pause.
        every: Option<Duration>,
        /// Total duration of the fault.
        lasts: Duration,
    },
    /// Nodes process events slowly.
    Slow {
        /// The nodes to slow down.
        who: Who,
        /// Processing time per packet.
        handling: Duration,
        /// Duration of the fault.
        lasts: Duration,
    },
    /// Swizzle-clogging (FoundationDB): nodes are cut off one by one in a random order, then reconnected one
    /// by one in another random order.
    Swizzle {
        /// The nodes to cut off.
        who: Who,
        /// Time from the first disconnection to the last reconnection.
        lasts: Duration,
    },
    /// Nodes change their addresses, as when moving to another Wi-Fi network. Packets to the old addresses
    /// are lost.
    Move {
        /// The nodes whose address changes.
        who: Who,
        /// Whether QUIC migrates the nodes' connections to the new addresses. If not, the connections break
        /// silently.
        migrates: bool,
    },
    /// One node signs an expulsion of a name that is not in the mesh. The event's mark counts the nodes that accept
    /// it, and ends when the last one has.
    Expel,
    /// The processes that start from now on differ in what they receive. Until then, all are full members that
    /// subscribe to the traffic.
    Interests {
        /// The share that is [selective](Config::selective).
        selective: f64,
        /// The share that subscribes, among full and selective members alike.
        subscribers: f64,
    },
}

/// A selection among the running nodes.
#[derive(Debug, Clone, PartialEq)]
pub enum Who {
    /// A random subset that contains this share of the running nodes.
    Share(f64),
    /// A given number of random nodes.
    Count(usize),
    /// All nodes of the region with this index.
    Region(usize),
    /// The nodes with these indices.
    Nodes(Vec<usize>),
}

/// The configurable invariants. In addition, a run always checks that:
///
/// - each message arrives at most once, and in order or after an exact gap;
/// - no node is its own neighbor or dials a neighbor;
/// - honest nodes never violate the protocol;
/// - memory stays within its limits.
#[derive(Debug, Clone, PartialEq)]
pub struct Checks {
    /// Delivery deadline: every member that keeps running must receive a message within this time. The time
    /// counts from the publication or from the end of the last fault, whichever is later. Default 60 s.
    /// `None`: not checked.
    pub delta: Option<Duration>,
    /// How long a node must have had a neighbor before it is expected to receive every message. Default 10 s.
    pub settled: Duration,
    /// Maximum number of neighbors per node. Default: the configured limit.
    pub neighbors_max: Option<usize>,
    /// Time limit for two nodes to agree on whether they are linked. It applies only while they can reach
    /// each other. Default 12 s, because QUIC detects a dead peer within 9.5 s. `None`: not checked.
    pub agree_within: Option<Duration>,
    /// Maximum number of times per minute that the same two nodes become neighbors. Default 6.
    pub links_per_pair_minute: Option<u32>,
    /// Time after the last join, fault or departure from which the mesh counts as settled. Default 3 min.
    ///
    /// If the run continues for at least a minute after the mesh has settled, that period is checked. Its
    /// average overhead, rate of new links and rate of tree changes must be within their limits.
    pub settles_in: Duration,
    /// Maximum overhead of a settled mesh, in bytes per second and node. Messages and the traffic that they
    /// cause do not count. Default 2000, which is four times the overhead target for a mesh of 1000 members.
    /// `None`: not checked.
    pub quiet_bytes: Option<f64>,
    /// Maximum number of new links per node and minute in a settled mesh. Default 2. `None`: not checked.
    pub links_per_node_minute: Option<f64>,
    /// Maximum number of broadcast tree changes per node and minute in a settled mesh. A change is a new
    /// parent or a pruned link. Default 20. `None`: not checked.
    pub tree_changes_per_node_minute: Option<f64>,
    /// Maximum number of timer expirations that a node may handle per second. More indicates a busy loop.
    /// Default 2000.
    pub deadlines_per_second: u32,
}

impl Default for Checks {
    fn default() -> Self {
        Self {
            delta: Some(Duration::from_secs(60)),
            settled: Duration::from_secs(10),
            neighbors_max: None,
            agree_within: Some(Duration::from_secs(12)),
            links_per_pair_minute: Some(6),
            settles_in: Duration::from_secs(180),
            quiet_bytes: Some(2000.0),
            links_per_node_minute: Some(2.0),
            tree_changes_per_node_minute: Some(20.0),
            deadlines_per_second: 2000,
        }
    }
}

impl Plan {
    /// Returns the command that reproduces this run.
    #[must_use]
    pub fn replay(&self) -> String {
        if self.replay.is_empty() {
            format!("cargo xtask sim {} --nodes {} --seed {}", self.name, self.nodes, self.seed)
        } else {
            self.replay.clone()
        }
    }
}
