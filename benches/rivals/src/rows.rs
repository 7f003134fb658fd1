//! The benchmark's cases, called rows. Each is a workload with its size and targets, and fills one row of the
//! results table.

use std::time::Duration;

use crate::figures::Metric::{
    self, BesideSlow, BytesIn, BytesOut, CpuPerMillion, DelayP50Ms, DelayP99Ms, DeliveriesPerSecond,
    LastP50Ms, NeighborKib, UploadedCopies, WirePerPayload,
};
use crate::systems::System;
use crate::tally::STAMP;
use crate::target::Bound::{self, AtLeast, AtMost};
use crate::target::{Reference, Target};
use crate::workload::{Job, Workload};

/// One workload with its parameters.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) name: &'static str,
    pub(crate) workload: Workload,
    pub(crate) nodes: usize,
    /// Bytes of a message.
    pub(crate) size: usize,
    /// Whether this benchmark case runs if the command line selects no case by name.
    pub(crate) is_default: bool,
    pub(crate) targets: &'static [Target],
}

const RAW: Reference = Reference::System(System::Raw);
const ZENOH: Reference = Reference::System(System::Zenoh);

const fn target(metric: Metric, signed: Bound, unsigned: Bound) -> Target {
    Target { metric, signed, unsigned: Some(unsigned) }
}

const fn signed(metric: Metric, signed: Bound) -> Target {
    Target { metric, signed, unsigned: None }
}

const fn both(metric: Metric, bound: Bound) -> Target {
    target(metric, bound, bound)
}

/// Returns a throughput target. With signatures, this library must reach `factor` times zenoh's rate.
/// Without them, it must reach the fraction `share` of raw QUIC's rate.
const fn throughput(factor: f64, share: f64) -> Target {
    target(DeliveriesPerSecond, AtLeast(factor, ZENOH), AtLeast(share, RAW))
}

/// Returns the target that this library, with signatures, reaches `factor` times zenoh's rate.
const fn rate_of_zenoh(factor: f64) -> Target {
    signed(DeliveriesPerSecond, AtLeast(factor, ZENOH))
}

const FRAMING: Target = both(WirePerPayload, AtMost(1.05, RAW));
const BULK: Target = both(DeliveriesPerSecond, AtLeast(0.85, RAW));
const LARGE: Target = both(DeliveriesPerSecond, AtLeast(0.75, RAW));
const NO_STALL: Target = both(DeliveriesPerSecond, AtLeast(0.9, Reference::Row("flood-64k-10")));
const LONE: Target = target(DelayP50Ms, AtMost(3.0, RAW), AtMost(1.5, RAW));
const OVERHEAD: &[Target] =
    &[signed(BytesIn, AtMost(230.0, Reference::One)), signed(BytesOut, AtMost(180.0, Reference::One))];
const CHAT: Target = target(DelayP99Ms, AtMost(1.0, ZENOH), AtMost(5.0, RAW));

const fn row(
    name: &'static str,
    workload: Workload,
    nodes: usize,
    size: usize,
    targets: &'static [Target],
) -> Row {
    Row { name, workload, nodes, size, is_default: false, targets }
}

const fn default(row: Row) -> Row {
    Row { is_default: true, ..row }
}

/// All benchmark cases, in the order in which the results table lists them.
pub(crate) const ROWS: &[Row] = &[
    row("flood-64-2", Workload::Flood, 2, 64, &[throughput(1.0, 0.5)]),
    default(row("flood-256-2", Workload::Flood, 2, 256, &[throughput(1.2, 0.4), FRAMING])),
    default(row("flood-256-10", Workload::Flood, 10, 256, &[throughput(1.2, 0.65), FRAMING])),
    default(row("flood-256-50", Workload::Flood, 50, 256, &[throughput(1.0, 0.55), FRAMING])),
    row("flood-1k-50", Workload::Flood, 50, 1024, &[FRAMING]),
    row("flood-4k-10", Workload::Flood, 10, 4096, &[]),
    row("flood-1m-2", Workload::Flood, 2, 1 << 20, &[BULK]),
    row("flood-64k-2", Workload::Flood, 2, 65_536, &[LARGE]),
    default(row("flood-64k-10", Workload::Flood, 10, 65_536, &[throughput(1.0, 0.75)])),
    row("flood-64k-50", Workload::Flood, 50, 65_536, &[LARGE, FRAMING]),
    default(row("slide-256-2", Workload::Slide, 2, 256, &[rate_of_zenoh(1.2)])),
    default(row("slide-64k-12", Workload::Slide, 12, 65_536, &[rate_of_zenoh(1.0)])),
    row("fan-8", Workload::Fan, 9, 256, &[both(CpuPerMillion, AtMost(2.0, RAW))]),
    default(row("blast-2", Workload::Blast, 2, 256, &[rate_of_zenoh(1.2)])),
    default(row("blast-10", Workload::Blast, 10, 256, &[rate_of_zenoh(1.0)])),
    default(row("blast-12", Workload::Blast, 12, 256, &[rate_of_zenoh(1.2)])),
    row("blast-50", Workload::Blast, 50, 256, &[]),
    default(row("blast-64k-10", Workload::Blast, 10, 65_536, &[NO_STALL])),
    row("blast-64k-17", Workload::Blast, 17, 65_536, &[rate_of_zenoh(0.8)]),
    row(
        "lone-2",
        Workload::Lone,
        2,
        64,
        &[both(DelayP50Ms, AtMost(1.5, RAW)), both(DelayP99Ms, AtMost(2.0, RAW))],
    ),
    default(row("lone-5", Workload::Lone, 5, 64, &[signed(DelayP50Ms, AtMost(0.8, ZENOH))])),
    row("lone-10", Workload::Lone, 10, 64, &[]),
    default(row("lone-12", Workload::Lone, 12, 64, &[signed(DelayP50Ms, AtMost(1.0, ZENOH))])),
    default(row("lone-50", Workload::Lone, 50, 64, &[signed(DelayP50Ms, AtMost(1.25, ZENOH)), LONE])),
    row("lone-100", Workload::Lone, 100, 64, &[]),
    row("lone-200", Workload::Lone, 200, 64, &[both(LastP50Ms, AtMost(3.0, RAW))]),
    default(row("member-4", Workload::Member, 4, STAMP, OVERHEAD)),
    default(row("reader-4", Workload::Reader, 4, STAMP, OVERHEAD)),
    default(row(
        "uplink-10",
        Workload::Uplink,
        10,
        65_536,
        &[signed(UploadedCopies, AtMost(1.1, Reference::One))],
    )),
    default(row("chat-50", Workload::Chat, 50, 200, &[CHAT])),
    row("join-10", Workload::Join, 10, 64, &[]),
    default(row("join-50", Workload::Join, 50, 64, &[])),
    row("join-100", Workload::Join, 100, 64, &[]),
    row("idle-100", Workload::Idle, 100, 64, &[]),
    row("neighbors-33", Workload::Neighbors, 33, 64, &[both(NeighborKib, AtMost(1.25, RAW))]),
    row("kill-50", Workload::Kill, 50, 64, &[]),
    row("slow-8", Workload::Slow, 8, 16_384, &[both(BesideSlow, AtMost(1.1, Reference::One))]),
];

/// How thorough a run is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    Full,
    Quick,
}

impl Pace {
    /// Returns the timeout after which a run is reported as failed.
    pub(crate) const fn limit(self) -> Duration {
        match self {
            Self::Full => Duration::from_secs(120),
            // Fifty zenoh nodes need half of this time to join.
            Self::Quick => Duration::from_secs(20),
        }
    }
}

impl Row {
    /// Returns whether `name` selects this row. An exact row name selects only that row, and any other name
    /// selects the rows that start with it.
    pub(crate) fn is_called(&self, name: &str) -> bool {
        self.name == name || self.name.starts_with(name) && ROWS.iter().all(|row| row.name != name)
    }

    pub(crate) fn job(&self, pace: Pace) -> Job {
        let seconds =
            |full: f32, quick: f32| Duration::from_secs_f32(if pace == Pace::Quick { quick } else { full });
        let span = match self.workload {
            Workload::Flood | Workload::Fan | Workload::Slide | Workload::Blast | Workload::Join => {
                seconds(2.0, 0.5)
            }
            Workload::Lone | Workload::Chat => seconds(3.0, 1.0),
            Workload::Idle | Workload::Neighbors => seconds(30.0, 2.0),
            Workload::Member | Workload::Reader | Workload::Uplink => seconds(5.0, 1.0),
            Workload::Kill | Workload::Slow => seconds(10.0, 1.0),
        };
        Job {
            workload: self.workload,
            nodes: self.nodes,
            size: self.size,
            span,
            messages: None,
            patience: seconds(5.0, 1.5),
        }
    }

    /// Returns a human-readable description of the row.
    pub(crate) fn title(&self) -> String {
        let (nodes, size) = (self.nodes, self.size);
        match self.workload {
            Workload::Flood => {
                format!("{nodes} nodes, one publishes {size} B as fast as the slowest receives")
            }
            Workload::Fan => {
                format!("one publishes {size} B to {} neighbors as fast as the slowest receives", nodes - 1)
            }
            Workload::Slide => {
                format!("{nodes} nodes, one publishes {size} B whenever a message has reached all")
            }
            Workload::Blast => format!("{nodes} nodes, one publishes {size} B as fast as it is accepted"),
            Workload::Lone => format!("{nodes} nodes, one publishes {size} B fifty times a second"),
            Workload::Chat => format!("{nodes} nodes, each publishes {size} B four times a second"),
            Workload::Member => format!("{nodes} nodes, one publishes {size} B ten times a second"),
            Workload::Reader => format!(
                "one of {nodes} nodes reads {size} B ten times a second, beside 1 MB/s for the others"
            ),
            Workload::Uplink => format!("one of {nodes} nodes publishes {size} B for one subscriber"),
            Workload::Join => format!("{nodes} nodes join at once"),
            Workload::Idle => format!("{nodes} nodes, nobody publishes"),
            Workload::Neighbors => format!("{nodes} nodes, all linked to all, nobody publishes"),
            Workload::Kill => format!("{nodes} nodes, 30 % die while one publishes a hundred times a second"),
            Workload::Slow => {
                format!("{nodes} nodes, one reads 1 KB/s while another publishes {size} B 200 times a second")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn benchmark_rows_are_selected_by_exact_name_or_else_by_prefix() {
        let called = |name: &str| ROWS.iter().filter(|row| row.is_called(name)).count();
        assert_eq!((called("lone"), called("lone-2"), called("join-10"), called("nothing")), (7, 1, 1, 0));
    }
}
