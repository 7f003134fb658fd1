//! The results of a run: time series, totals and invariant violations.
//!
//! Times are seconds of virtual time since the start unless the name says otherwise.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Maximum number of violations stored in full. Further ones are only counted.
pub const VIOLATIONS_KEPT: usize = 50;

/// Time in seconds after its publication by which a message should have reached nearly every member.
/// [`Counts::soon`] counts the deliveries that meet this deadline.
pub const SOON_S: u64 = 10;

/// The results of a run. Equal plans give equal outcomes, except for [`Outcome::wall_s`] and
/// [`Outcome::peak_memory_bytes`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcome {
    /// The name of the plan that was run.
    pub scenario: String,
    /// Nodes at the start.
    pub nodes: usize,
    /// The seed.
    pub seed: u64,
    /// Virtual time of the run, in seconds.
    pub duration_s: f64,
    /// The command that reproduces the run.
    pub replay: String,
    /// Periodic samples of the mesh's state.
    pub samples: Vec<Sample>,
    /// The injected events, with their detection and recovery times.
    pub marks: Vec<Mark>,
    /// Latency from publication to delivery at each other member, in ms.
    pub latency_ms: Distribution,
    /// Latency from publication to the last delivery, for messages that reached all members, in ms.
    pub last_arrival_ms: Distribution,
    /// Latency stretch: the latency of a message's last delivery, divided by the direct network delay to the
    /// farthest member. Covers only messages that reached all members.
    pub stretch: Distribution,
    /// Hop count per delivery.
    pub hops: Distribution,
    /// Mean number of copies of a message that a node received for each delivery. A value of 1 means that no
    /// duplicates were sent.
    pub redundancy: f64,
    /// Time from a node's start to its first neighbor, in s.
    pub joining_s: Distribution,
    /// Lengths of the periods in which a node had lost all its neighbors, in s. Includes periods that are
    /// still ongoing at the end of the run.
    pub isolation_s: Distribution,
    /// Bytes per second that each node sent, averaged over its lifetime. Includes IP, UDP and QUIC headers.
    pub bytes_per_node_s: Distribution,
    /// Number of messages forwarded per node, counting each outgoing link separately. Covers the nodes that
    /// were running at the end.
    pub forwarded: Distribution,
    /// Mean bytes sent per second and node, by kind of traffic.
    pub bytes_by_kind: BTreeMap<String, f64>,
    /// Total frames sent, by kind. Keep-alives and acknowledgements are counted in packets.
    pub frames_by_kind: BTreeMap<String, u64>,
    /// Time from a crash until each of the node's neighbors detected it, in s.
    pub crash_seen_by_neighbor_s: Distribution,
    /// Time from a crash until a node reported the member as failed, in s. Each reporting node contributes
    /// one value.
    pub crash_seen_s: Distribution,
    /// Time from a crash until the last node reported it, in s. A crash is included only if it was reported
    /// by every node that kept running.
    pub crash_seen_by_all_s: Distribution,
    /// Number of departures (crashes and leaves) that some node never reported, although that node kept
    /// running. Departures in the last 30 s are ignored. `None` if there were no departures, or if member
    /// tables hold only a sample of the members.
    pub departures_unseen: Option<u64>,
    /// Number of wrong member table entries at the end of the run. An entry is wrong if a running node is
    /// missing or not marked alive, or if a stopped node is marked alive. Nodes that started or stopped in
    /// the last 30 s are ignored. `None` if member tables hold only a sample of the members.
    pub members_wrong_end: Option<u64>,
    /// Time from a graceful leave until a node reported that the member had left, in s. Each reporting node
    /// contributes one value.
    pub leave_seen_s: Distribution,
    /// False positives of the failure detector.
    pub false_failures: FalseFailures,
    /// Counters over the whole run.
    pub counts: Counts,
    /// The first [`VIOLATIONS_KEPT`] invariant violations.
    pub violations: Vec<Violation>,
    /// Total number of invariant violations.
    pub violations_total: u64,
    /// Number of times that the run reached each tracked code path, by name.
    pub sometimes: BTreeMap<String, u64>,
    /// A hash of all simulation events in order. Two runs of the same plan have the same hash.
    pub transcript: String,
    /// Number of events handled.
    pub events: u64,
    /// Wall-clock time of the run, in seconds.
    pub wall_s: f64,
    /// Peak memory of the process so far, if the OS reports it.
    pub peak_memory_bytes: Option<u64>,
}

/// A snapshot of the mesh, with counters since the previous sample.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    /// Time of the sample, in seconds from the start.
    pub at: f64,
    /// Number of running nodes.
    pub up: usize,
    /// Number of running nodes that have a neighbor.
    pub online: usize,
    /// Number of connected components among running nodes, including paused and cut-off ones. Half-open links
    /// do not count.
    pub components: usize,
    /// The share of running nodes in the largest component.
    pub giant_share: f64,
    /// Fewest neighbors of any running node.
    pub degree_min: usize,
    /// Mean neighbor count of the running nodes.
    pub degree_mean: f64,
    /// Most neighbors of any running node.
    pub degree_max: usize,
    /// The share of running nodes whose neighbor count is within the configured bounds, from `neighbors_low`
    /// to the maximum.
    pub degree_in_bounds: f64,
    /// Number of running nodes that have lost all their neighbors.
    pub isolated: usize,
    /// Longest ongoing isolation of a node, in seconds.
    pub isolated_longest_s: f64,
    /// Messages published since the previous sample.
    pub published: u64,
    /// Deliveries since the previous sample.
    pub delivered: u64,
    /// Number of message copies that nodes received since the previous sample, including duplicates.
    pub copies: u64,
    /// Message copies received per delivery since the previous sample, or 0 if there were no deliveries.
    pub redundancy: f64,
    /// Median latency of the deliveries since the previous sample in ms, or 0 if there were none.
    pub latency_p50_ms: f64,
    /// 99th percentile of the delivery latency, in ms.
    pub latency_p99_ms: f64,
    /// Highest delivery latency, in ms.
    pub latency_max_ms: f64,
    /// Number of messages that reached their last recipient since the previous sample.
    ///
    /// A message's recipients are the nodes that were running when it was published. The message counts only
    /// if mesh links connected all recipients to its origin. The next three fields are means over these
    /// messages, and are 0 if there are none.
    pub complete: u64,
    /// Mean latency from publication to the last delivery, in ms.
    pub last_arrival_mean_ms: f64,
    /// Mean latency overhead of the broadcast algorithm, as a ratio. For each message, the latency of its
    /// last delivery is divided by the best possible latency. The best possible latency is the delay of the
    /// shortest path over mesh links to the farthest member.
    pub detour_mean: f64,
    /// Mean number of hops on a message's longest delivery path, over the messages that `complete` counts.
    pub farthest_hops_mean: f64,
    /// Bytes sent per second and node.
    pub bytes_per_node_s: f64,
    /// Bytes sent per second and node, by kind of traffic.
    pub bytes_by_kind: BTreeMap<String, f64>,
    /// Number of times the running nodes have changed a tree parent or pruned a tree link since they started.
    pub tree_changes: u64,
    /// Neighbor links established, counted once per link.
    pub links_made: u64,
    /// Number of links that ended since the previous sample.
    pub links_lost: u64,
    /// Nodes that crashed or left.
    pub departures: u64,
    /// Nodes that started.
    pub arrivals: u64,
    /// Number of times since the previous sample that a node reported a running member as failed.
    pub false_failures: u64,
    /// Mean number of members that a node knows.
    pub members_mean: f64,
}

/// An injected event, with the times of its detection and of recovery.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Mark {
    /// Start time, in seconds from the start of the run.
    pub at: f64,
    /// A description of the event.
    pub what: String,
    /// Number of affected nodes.
    pub nodes: usize,
    /// The time in seconds at which the event ended, or `None` if the event has no duration.
    pub until: Option<f64>,
    /// For a crash event, the time in seconds at which the last link to a crashed node timed out. From then
    /// on, every neighbor of a crashed node knew of the crash.
    pub detected_at: Option<f64>,
    /// The time at which the mesh had recovered from the event. Recovery means that all running nodes formed
    /// one connected component, and remained so until the next event or the end of the run.
    pub one_component_at: Option<f64>,
}

/// A summary of many values.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Distribution {
    /// Number of values summarized. If it is 0, all other fields are 0 too. Those fields have the same unit
    /// as the values.
    pub count: u64,
    /// Smallest of the values, exact.
    pub min: f64,
    /// Mean of the values, exact.
    pub mean: f64,
    /// Median. All percentiles are accurate to 1 %.
    pub p50: f64,
    /// 90th percentile of the values.
    pub p90: f64,
    /// 99th percentile of the values.
    pub p99: f64,
    /// 99.9th percentile of the values.
    pub p999: f64,
    /// Largest of the values, exact.
    pub max: f64,
}

/// False positives of the failure detector: running members that were reported as failed.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FalseFailures {
    /// Number of false member-failed events, summed over all nodes.
    pub events: u64,
    /// Number of incidents in which a running member was reported as failed. Reports about the same member
    /// within 60 s count as one incident.
    pub cases: u64,
    /// Total uptime of all nodes, in days.
    pub node_days: f64,
    /// Number of false-failure incidents per day of node uptime. This is how often a given member is wrongly
    /// declared failed, by any node.
    pub per_node_day: f64,
    /// Number of false member-failed events per day of node uptime. This is how often a given node wrongly
    /// reports a failure, of any member.
    pub heard_per_node_day: f64,
}

/// Counters over the whole run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// Messages accepted from publishers.
    pub published: u64,
    /// Publish calls rejected by backpressure or for another reason.
    pub publish_refused: u64,
    /// Deliveries to members other than the origin.
    pub delivered: u64,
    /// Copies of messages received.
    pub copies: u64,
    /// Number of messages that were reported to a member as a gap, summed over all members.
    pub gaps: u64,
    /// Number of expected deliveries. A member is expected to receive a message if it was fully joined when
    /// the message was published, and kept running for another [`SOON_S`] seconds.
    pub due: u64,
    /// Number of expected deliveries that occurred within [`SOON_S`] seconds of the message's publication.
    pub soon: u64,
    /// Number of times that a member missed a message that another member has, even if the miss was reported
    /// as a gap. Only the members and messages to which the delivery deadline [`crate::Checks::delta`]
    /// applies are counted.
    pub lost: u64,
    /// Lost messages for which no gap was reported.
    pub lost_silently: u64,
    /// Messages delivered to the same member again.
    pub duplicates: u64,
    /// Number of messages that a node obtained by pulling them from a neighbor.
    pub repairs: u64,
    /// Messages lost because their origin crashed before any neighbor acknowledged them.
    pub lost_with_origin: u64,
    /// Dials started.
    pub dials: u64,
    /// Dials that produced no link.
    pub dials_failed: u64,
    /// Links on which both ends became neighbors.
    pub links_made: u64,
    /// Neighbors lost, counted at each end.
    pub neighbors_lost: u64,
    /// Nodes that started.
    pub arrivals: u64,
    /// Nodes that crashed.
    pub crashes: u64,
    /// Nodes that left gracefully.
    pub leaves: u64,
    /// Control frames sent.
    pub control_frames: u64,
    /// Data frames sent.
    pub data_frames: u64,
    /// Number of timer expirations that nodes handled.
    pub deadlines: u64,
    /// Resolver queries.
    pub resolves: u64,
    /// Frames refused by a full queue.
    pub queue_full: u64,
    /// Items that nodes dropped because a limit was reached.
    pub overloads: u64,
}

/// An invariant violation.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Violation {
    /// Time of the violation, in seconds from the start.
    pub at: f64,
    /// Index of the node, if the violation concerns a single one.
    pub node: Option<usize>,
    /// Name of the violated invariant.
    pub rule: String,
    /// A description of what was observed.
    pub text: String,
}
