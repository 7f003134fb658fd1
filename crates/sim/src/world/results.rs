//! Construction of the `Outcome` at the end of a run.

use std::time::Duration;

use super::sampling::by_kind;
use super::{World, ns};
use crate::meter::Meter;
use crate::outcome::{FalseFailures, Outcome};
use crate::watch::seconds;

const DAY_NS: f64 = 86_400e9;

/// Grace period at the end of a run. A departure in this period does not count as unreported, because some
/// members may not know of it yet.
const SEEN_WITHIN: Duration = Duration::from_secs(30);

fn per(count: u64, whole: f64) -> f64 {
    if whole > 0.0 { count as f64 / whole } else { 0.0 }
}

impl World {
    pub(super) fn into_outcome(self, took: Duration) -> Outcome {
        let (crash_seen_by_all, departures_unseen) = self.seen_by_all();
        let watch = self.watch;
        let (transcript, sometimes) = (watch.transcript(), watch.sometimes().clone());
        let uptime = watch.uptime as f64;
        let node_days = uptime / DAY_NS;
        let seconds_up = uptime / 1e9;
        Outcome {
            replay: self.plan.replay(),
            scenario: self.plan.name,
            nodes: self.plan.nodes,
            seed: self.plan.seed,
            duration_s: self.plan.duration.as_secs_f64(),
            samples: watch.samples,
            marks: watch.marks,
            latency_ms: watch.latency.summary(),
            last_arrival_ms: watch.last_arrival.summary(),
            stretch: watch.stretch.summary(),
            hops: watch.hops.summary(),
            redundancy: per(watch.counts.copies, watch.counts.delivered as f64),
            joining_s: watch.joining.summary(),
            isolation_s: watch.isolation.summary(),
            bytes_per_node_s: watch.rate.summary(),
            forwarded: watch.forwarded.summary(),
            bytes_by_kind: by_kind(&watch.sent)
                .into_iter()
                .map(|(name, bytes)| (name, per(bytes, seconds_up)))
                .collect(),
            frames_by_kind: by_kind(&watch.frames),
            crash_seen_by_neighbor_s: watch.crash_seen_by_neighbor.summary(),
            crash_seen_s: watch.crash_seen.summary(),
            crash_seen_by_all_s: crash_seen_by_all.summary(),
            departures_unseen,
            members_wrong_end: watch.members_wrong,
            leave_seen_s: watch.leave_seen.summary(),
            false_failures: FalseFailures {
                events: watch.false_events,
                cases: watch.false_cases,
                node_days,
                per_node_day: per(watch.false_cases, node_days),
                heard_per_node_day: per(watch.false_events, node_days),
            },
            counts: watch.counts,
            transcript,
            sometimes,
            violations: watch.violations,
            violations_total: watch.violations_total,
            events: self.handled,
            wall_s: took.as_secs_f64(),
            peak_memory_bytes: peak_memory(),
        }
    }

    /// Measures how departures were reported by the nodes that kept running. Returns two values:
    ///
    /// - the distribution of the time until all those nodes had reported a crash;
    /// - the number of departures that at least one of those nodes never reported, if member tables hold
    ///   every node.
    fn seen_by_all(&self) -> (Meter, Option<u64>) {
        let (mut meter, mut unseen) = (Meter::default(), 0);
        let running = |node: &u32| self.hosts.get(*node as usize).is_some_and(|host| host.up);
        let mut started: Vec<u64> =
            self.hosts.iter().filter(|host| host.up).map(|host| host.history.started).collect();
        started.sort_unstable();
        for departure in &self.watch.departures {
            let witnesses = started.partition_point(|started| *started <= departure.at);
            let mut reported = 0;
            let mut last = departure.at;
            for (_, at) in departure.reported.iter().filter(|(node, _)| running(node)) {
                reported += 1;
                last = last.max(*at);
            }
            // The count can exceed the witnesses: a restarted node may have reported from an earlier process.
            if reported >= witnesses && witnesses > 0 {
                if departure.crash {
                    meter.add(seconds(last - departure.at));
                }
            } else if self.tables_are_complete()
                && departure.at + ns(SEEN_WITHIN) <= self.now
                && !running(&departure.node)
            {
                unseen += 1;
            }
        }
        (meter, (self.tables_are_complete() && !self.watch.departures.is_empty()).then_some(unseen))
    }

    /// Returns whether member tables are large enough to hold every node.
    pub(super) fn tables_are_complete(&self) -> bool {
        self.plan.config.members_max >= self.hosts.len()
    }
}

/// Returns the peak memory of this process in bytes, which is only available on Linux.
fn peak_memory() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}
