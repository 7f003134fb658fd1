//! The rows of the table: what is done, for how long, and what we want of ourselves.

use std::time::Duration;

use crate::figures::Metric;
use crate::systems::System;
use crate::workload::{Job, Workload};

/// One workload with its numbers.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) name: &'static str,
    pub(crate) workload: Workload,
    pub(crate) nodes: usize,
    /// Bytes of a message.
    pub(crate) size: usize,
    /// Whether `--quick` runs it unasked.
    pub(crate) quick: bool,
    /// What is wanted of us.
    pub(crate) wants: &'static [Want],
    /// Deliveries per second of raw QUIC on the machine the wants come from.
    pub(crate) raw: Option<f64>,
}

/// What is wanted of one metric.
#[derive(Debug)]
pub(crate) struct Want {
    pub(crate) metric: Metric,
    pub(crate) signed: Bound,
    pub(crate) unsigned: Bound,
}

/// Where a number should be.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Bound {
    Least(f64),
    Most(f64),
    /// Times what raw QUIC does in the same run.
    LeastOfRaw(f64),
    MostOfRaw(f64),
}

use Bound::{Least, LeastOfRaw, Most, MostOfRaw};
use Metric::{
    BesideSlow, CpuPerMillion, DelayP50Ms, DelayP99Ms, DeliveredShare, DeliveriesPerSecond,
    IdleBytesPerSecond, JoinMs, LastP50Ms, LastP99Ms, Lost, LostSilently, MemoryKib, NeighborKib, SlowestMs,
    WaitedKib, WirePerDelivery, WirePerPayload, WorksAfterwards,
};

const fn want(metric: Metric, signed: Bound, unsigned: Bound) -> Want {
    Want { metric, signed, unsigned }
}

const fn both(metric: Metric, bound: Bound) -> Want {
    want(metric, bound, bound)
}

const SMALL: Want = want(DeliveriesPerSecond, LeastOfRaw(0.25), LeastOfRaw(0.4));
const TINY: Want = want(DeliveriesPerSecond, LeastOfRaw(0.25), LeastOfRaw(0.5));
const BULK: Want = both(DeliveriesPerSecond, LeastOfRaw(0.85));
const SMALL_CPU: Want = want(CpuPerMillion, Most(2.4), Most(1.5));
/// 24 bytes of control and authentication beside 256 of payload; here headers are among them.
const FRAMED: Want = both(WirePerPayload, Most(1.09));
const LARGE: Want = both(DeliveriesPerSecond, LeastOfRaw(0.75));
const ALL: Want = both(DeliveredShare, Least(1.0));

const fn row(
    name: &'static str,
    workload: Workload,
    nodes: usize,
    size: usize,
    wants: &'static [Want],
) -> Row {
    Row { name, workload, nodes, size, quick: false, wants, raw: None }
}

const fn flood(name: &'static str, nodes: usize, size: usize, raw: f64, wants: &'static [Want]) -> Row {
    Row { raw: Some(raw), ..row(name, Workload::Flood, nodes, size, wants) }
}

const fn quick(row: Row) -> Row {
    Row { quick: true, ..row }
}

/// Every row, in the order of the table.
pub(crate) const ROWS: &[Row] = &[
    row("flood-64-2", Workload::Flood, 2, 64, &[TINY, ALL]),
    flood("flood-256-2", 2, 256, 1_700_000.0, &[SMALL, FRAMED, ALL]),
    quick(flood("flood-256-10", 10, 256, 3_200_000.0, &[SMALL, SMALL_CPU, FRAMED, ALL])),
    quick(flood(
        "flood-256-50",
        50,
        256,
        3_400_000.0,
        &[SMALL, SMALL_CPU, both(WirePerPayload, Most(1.08)), ALL],
    )),
    row("flood-1k-50", Workload::Flood, 50, 1024, &[both(WirePerPayload, Most(1.05)), ALL]),
    row("flood-4k-10", Workload::Flood, 10, 4096, &[ALL]),
    row("flood-1m-2", Workload::Flood, 2, 1 << 20, &[BULK, ALL]),
    flood("flood-64k-2", 2, 65_536, 11_900.0, &[LARGE, ALL]),
    quick(flood("flood-64k-10", 10, 65_536, 17_300.0, &[LARGE, ALL])),
    flood("flood-64k-50", 50, 65_536, 12_100.0, &[LARGE, both(WirePerPayload, Most(1.05)), ALL]),
    row("fan-8", Workload::Fan, 9, 256, &[both(CpuPerMillion, MostOfRaw(2.0)), ALL]),
    row("blast-10", Workload::Blast, 10, 256, &[ALL, both(WorksAfterwards, Least(1.0))]),
    row("blast-50", Workload::Blast, 50, 256, &[ALL, both(WorksAfterwards, Least(1.0))]),
    row(
        "lone-2",
        Workload::Lone,
        2,
        64,
        &[both(DelayP50Ms, MostOfRaw(1.5)), both(DelayP99Ms, MostOfRaw(2.0)), ALL],
    ),
    row("lone-10", Workload::Lone, 10, 64, &[ALL]),
    quick(row(
        "lone-50",
        Workload::Lone,
        50,
        64,
        &[
            both(DelayP50Ms, MostOfRaw(1.2)),
            both(LastP99Ms, MostOfRaw(2.0)),
            want(WirePerDelivery, Most(310.0), Most(240.0)),
            ALL,
        ],
    )),
    row("lone-100", Workload::Lone, 100, 64, &[ALL]),
    row("lone-200", Workload::Lone, 200, 64, &[both(LastP50Ms, MostOfRaw(3.0)), ALL]),
    quick(row(
        "chat-50",
        Workload::Chat,
        50,
        200,
        &[both(DelayP99Ms, MostOfRaw(3.0)), both(CpuPerMillion, MostOfRaw(2.5)), ALL],
    )),
    quick(row("join-10", Workload::Join, 10, 64, &[])),
    quick(row("join-50", Workload::Join, 50, 64, &[both(JoinMs, Most(200.0))])),
    row("join-100", Workload::Join, 100, 64, &[both(JoinMs, Most(400.0))]),
    row(
        "idle-100",
        Workload::Idle,
        100,
        64,
        &[both(MemoryKib, Most(600.0)), both(IdleBytesPerSecond, Most(450.0))],
    ),
    row("neighbors-33", Workload::Neighbors, 33, 64, &[both(NeighborKib, MostOfRaw(1.25))]),
    row("kill-50", Workload::Kill, 50, 64, &[both(Lost, Most(0.0)), both(SlowestMs, Most(100.0))]),
    row(
        "slow-8",
        Workload::Slow,
        8,
        16_384,
        // The last is what may wait in a subscription (`Config::subscription_bytes`).
        &[both(BesideSlow, Most(1.1)), both(LostSilently, Most(0.0)), both(WaitedKib, Most(16_384.0))],
    ),
];

/// How thorough a run is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    Full,
    Quick,
}

impl Pace {
    /// When no more goes are begun.
    pub(crate) const fn budget(self) -> Option<Duration> {
        match self {
            Self::Full => None,
            Self::Quick => Some(Duration::from_secs(220)),
        }
    }

    /// When a go is given up and says so.
    pub(crate) const fn limit(self) -> Duration {
        match self {
            Self::Full => Duration::from_secs(120),
            // Fifty nodes of zenoh take half of it to join.
            Self::Quick => Duration::from_secs(20),
        }
    }
}

impl Row {
    /// Whether a person means this row: by its name, or by a beginning that is no other's name.
    pub(crate) fn is_called(&self, name: &str) -> bool {
        self.name == name || self.name.starts_with(name) && ROWS.iter().all(|row| row.name != name)
    }

    pub(crate) fn job(&self, pace: Pace) -> Job {
        let seconds =
            |full: f32, quick: f32| Duration::from_secs_f32(if pace == Pace::Quick { quick } else { full });
        let span = match self.workload {
            Workload::Flood | Workload::Fan | Workload::Blast => seconds(3.0, 0.5),
            Workload::Idle | Workload::Neighbors => seconds(30.0, 2.0),
            _ => seconds(10.0, 1.0),
        };
        Job {
            workload: self.workload,
            nodes: self.nodes,
            size: self.size,
            span,
            // Ours grows trees in the first two.
            warm_up: seconds(5.0, 2.5),
            patience: seconds(5.0, 1.5),
        }
    }

    /// What a person reads about it.
    pub(crate) fn title(&self) -> String {
        let (nodes, size) = (self.nodes, self.size);
        match self.workload {
            Workload::Flood => {
                format!("{nodes} nodes, one publishes {size} B as fast as the slowest receives")
            }
            Workload::Fan => {
                format!("one publishes {size} B to {} neighbors as fast as the slowest receives", nodes - 1)
            }
            Workload::Blast => format!("{nodes} nodes, one publishes {size} B as fast as it is accepted"),
            Workload::Lone => format!("{nodes} nodes, one publishes {size} B fifty times a second"),
            Workload::Chat => format!("{nodes} nodes, each publishes {size} B four times a second"),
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

impl Want {
    /// What is wanted of a system; nothing of others than ours.
    pub(crate) fn text_for(&self, system: System) -> Option<String> {
        match system {
            System::Ours => Some(self.signed.text()),
            System::Unsigned => Some(self.unsigned.text()),
            _ => None,
        }
    }
}

impl Bound {
    /// Whether a number is where it should be; `None` if raw QUIC's is needed and missing.
    pub(crate) fn holds(self, value: f64, raw: Option<f64>) -> Option<bool> {
        Some(match self {
            Self::Least(least) => value >= least,
            Self::Most(most) => value <= most,
            Self::LeastOfRaw(share) => value >= share * raw?,
            Self::MostOfRaw(times) => value <= times * raw?,
        })
    }

    pub(crate) fn text(self) -> String {
        match self {
            Self::Least(least) => format!(">= {least}"),
            Self::Most(most) => format!("<= {most}"),
            Self::LeastOfRaw(share) => format!(">= {share}x raw"),
            Self::MostOfRaw(times) => format!("<= {times}x raw"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_name_is_that_row_alone() {
        let called = |name: &str| ROWS.iter().filter(|row| row.is_called(name)).count();
        assert_eq!((called("lone"), called("lone-2"), called("join-10"), called("nothing")), (5, 1, 1, 0));
    }
}
