//! The schedule and parameters of the full-stack test, shared by the run with full nodes and the run in the
//! simulator.

use std::time::Duration;

/// Number of mesh members.
pub(crate) const NODES: usize = 64;

/// Period over which the nodes join, at even intervals.
pub(crate) const JOINING: Duration = Duration::from_secs(10);

/// Random jitter of each packet, as a share of its path's delay.
pub(crate) const JITTER: f64 = 0.05;

/// Bits per second of every node's uplink.
pub(crate) const UPLINK: u64 = 100_000_000;

/// Messages per second, summed over all publishers.
pub(crate) const RATE: f64 = 2.0;
pub(crate) const PUBLISHERS: usize = 16;
pub(crate) const PAYLOAD: usize = 256;

/// Whether the nodes use broadcast trees. They do not, because the test compares latencies. With flooding,
/// latency depends only on the network. With trees, it would also depend on where the few roots happen to be.
pub(crate) const TREES: bool = false;

/// Time at which the topology is stable, in seconds from the start.
pub(crate) const SETTLED: u64 = 45;
/// Start and end of publishing, in seconds.
pub(crate) const TRAFFIC: (u64, u64) = (50, 70);
/// Start and end of the period without publishing, in seconds from the start of the run. By then, nodes
/// exchange digests at their longest interval. The period is long enough to average the traffic of tasks that
/// run every five or ten minutes.
pub(crate) const IDLE: (u64, u64) = (190, 790);
/// The crash schedule: (time of the first crash in seconds, seconds between crashes, number of crashes).
pub(crate) const CRASHES: (u64, u64, u64) = (IDLE.1, 15, 4);
