//! Recording of a run's measurements, its invariant violations, and the hash of its events (the
//! *transcript*).

use std::collections::BTreeMap;

use peerchannel_mesh::{Output, Stats};
use peerchannel_wire::{ControlFrame, LaneEncoder};

use crate::ledger::Message;
use crate::meter::Meter;
use crate::outcome::{Counts, Mark, Sample, VIOLATIONS_KEPT, Violation};
use crate::rng::mix;
use crate::traffic::KINDS;

/// A crash or a graceful leave.
#[derive(Debug)]
pub(crate) struct Departure {
    /// Index of the departed node.
    pub(crate) node: u32,
    /// Time of the departure, in ns.
    pub(crate) at: u64,
    /// Whether the node crashed.
    pub(crate) crash: bool,
    /// Index of the `Mark` that records the scripted event that caused this departure, if any.
    pub(crate) mark: Option<usize>,
    /// The time at which each node first reported the departure, by node index. Includes only nodes that were
    /// running at the departure.
    pub(crate) reported: BTreeMap<u32, u64>,
}

/// All measurements from which the outcome is built.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    pub(crate) counts: Counts,
    pub(crate) samples: Vec<Sample>,
    pub(crate) marks: Vec<Mark>,
    pub(crate) departures: Vec<Departure>,
    /// Number of wrong member table entries at the end.
    pub(crate) members_wrong: Option<u64>,
    pub(crate) latency: Meter,
    pub(crate) last_arrival: Meter,
    pub(crate) stretch: Meter,
    pub(crate) hops: Meter,
    pub(crate) joining: Meter,
    pub(crate) isolation: Meter,
    pub(crate) crash_seen_by_neighbor: Meter,
    pub(crate) crash_seen: Meter,
    pub(crate) leave_seen: Meter,
    pub(crate) rate: Meter,
    pub(crate) forwarded: Meter,
    /// Total bytes sent, by kind of traffic.
    pub(crate) sent: [u64; KINDS],
    /// Total frames sent, by kind of traffic.
    pub(crate) frames: [u64; KINDS],
    /// Total uptime of the processes that have ended, in ns.
    pub(crate) uptime: u128,
    pub(crate) false_events: u64,
    pub(crate) false_cases: u64,
    /// For each member by node index, the time at which the latest series of false failure reports about it
    /// began.
    pub(crate) false_began: BTreeMap<u32, u64>,
    pub(crate) recent: Recent,
    pub(crate) violations: Vec<Violation>,
    pub(crate) violations_total: u64,
    sometimes: BTreeMap<String, u64>,
    transcript: [u64; 2],
    /// Number of times each pair of nodes became neighbors in the current minute.
    pub(crate) pairs: BTreeMap<(u32, u32), u32>,
    /// For each pair of nodes that disagree about their link, when the disagreement began.
    pub(crate) disagreements: BTreeMap<(u32, u32), u64>,
}

/// Counters since the last sample.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    pub(crate) at: u64,
    pub(crate) published: u64,
    pub(crate) delivered: u64,
    pub(crate) copies: u64,
    pub(crate) latency: Meter,
    pub(crate) sent: [u64; KINDS],
    pub(crate) neighbors_up: u64,
    pub(crate) neighbors_down: u64,
    pub(crate) departures: u64,
    pub(crate) arrivals: u64,
    pub(crate) false_failures: u64,
    pub(crate) complete: Complete,
}

/// Running sums for the messages that reached all members. A message is included only if all members were
/// reachable from its origin over links.
#[derive(Debug, Default)]
pub(crate) struct Complete {
    messages: u64,
    last_arrival_ms: f64,
    detour: f64,
    hops: f64,
}

impl Recent {
    /// Records that a message reached its last member `took_ms` after its publication.
    pub(crate) fn note_complete(&mut self, took_ms: f64, message: &Message) {
        let Some(by_links) = message.by_links.filter(|delay| *delay > 0) else { return };
        self.complete.messages += 1;
        self.complete.last_arrival_ms += took_ms;
        self.complete.detour += took_ms / (seconds(by_links) * 1000.0);
        self.complete.hops += f64::from(message.hops);
    }

    /// Fills in the message statistics of `sample`.
    pub(crate) fn fill_message_stats(&self, sample: &mut Sample) {
        let Complete { messages, last_arrival_ms, detour, hops } = self.complete;
        let mean = |sum: f64| if messages == 0 { 0.0 } else { sum / messages as f64 };
        sample.published = self.published;
        sample.delivered = self.delivered;
        sample.copies = self.copies;
        sample.redundancy =
            if self.delivered == 0 { 0.0 } else { self.copies as f64 / self.delivered as f64 };
        sample.latency_p50_ms = self.latency.quantile(0.5);
        sample.latency_p99_ms = self.latency.quantile(0.99);
        sample.latency_max_ms = self.latency.max();
        sample.complete = messages;
        sample.last_arrival_mean_ms = mean(last_arrival_ms);
        sample.detour_mean = mean(detour);
        sample.farthest_hops_mean = mean(hops);
    }
}

/// Converts nanoseconds to seconds.
pub(crate) fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

impl Watch {
    /// Counts that the run reached the tracked code path `branch`.
    pub(crate) fn reached(&mut self, branch: &str) {
        self.reached_times(branch, 1);
    }

    pub(crate) fn reached_times(&mut self, branch: &str, times: u64) {
        if let Some(count) = self.sometimes.get_mut(branch) {
            *count += times;
        } else if times > 0 {
            self.sometimes.insert(branch.to_owned(), times);
        }
    }

    /// Adds a node's lifetime statistics to the totals.
    pub(crate) fn note_stats(&mut self, stats: &Stats) {
        self.counts.repairs += stats.repairs;
        self.counts.overloads += stats.overloads;
        for (branch, times) in [
            ("a message arrived by pull", stats.repairs),
            ("core: stood in as a full member", stats.stand_ins),
            ("core: probed a tree", stats.tree_rounds),
            ("core: took another parent in a tree", stats.grafts),
            ("core: cut a link from a tree", stats.cuts),
            ("core: called the roll", stats.roll_calls),
            ("core: left a neighbor behind", stats.left_behind),
            ("core: retried in isolation", stats.isolated_retries),
            ("core: refused for want of room", stats.refused_full),
            ("core: refused by quota", stats.refused_by_quota),
            ("core: refused a trial", stats.refused_trials),
            ("core: made room for an urgent node", stats.evicted_for_urgent),
            ("core: dropped a neighbor that sent nothing", stats.unhelpful_dropped),
            ("core: pruned", stats.pruned),
            ("core: swapped", stats.swaps),
            ("core: a trial brought nothing", stats.swaps_failed),
            ("core: rotated", stats.rotations),
            ("core: began a shuffle", stats.shuffles_sent),
            ("core: reported a member as failed", stats.members_failed),
            ("core: a suspect was vouched for", stats.suspects_vouched),
            ("core: a suspect spoke for itself", stats.suspects_refuted),
            ("core: refuted its own failure", stats.refutations),
            ("core: doubted what a neighbor said of a member", stats.members_doubted),
            ("core: compared tables that differed", stats.members_merged),
            ("core: became more patient", stats.health_raised),
            ("core: woke up", stats.resumes),
            ("core: gave up a neighbor that did not answer after a pause", stats.links_unconfirmed),
            ("core: suspected a split", stats.splits_suspected),
            ("core: dialed a member of the past", stats.reservoir_probes),
            ("core: a member of the past became a neighbor", stats.reservoir_merges),
            ("core: checked a member without a link to it", stats.audits),
            ("core: a member that was checked did not answer", stats.audits_failed),
        ] {
            self.reached_times(branch, times);
        }
    }

    pub(crate) fn sometimes(&self) -> &BTreeMap<String, u64> {
        &self.sometimes
    }

    /// Records an invariant violation.
    pub(crate) fn violated(&mut self, now: u64, node: Option<u32>, rule: &str, text: String) {
        self.violations_total += 1;
        if self.violations.len() < VIOLATIONS_KEPT {
            let node = node.map(|node| node as usize);
            self.violations.push(Violation { at: seconds(now), node, rule: rule.to_owned(), text });
        }
    }

    /// Mixes an event at a node into the transcript hash.
    pub(crate) fn write(&mut self, kind: u64, now: u64, node: u32, detail: u64) {
        let [a, b] = &mut self.transcript;
        *a = (*a ^ now ^ (kind << 56)).wrapping_mul(0x9fb2_1c65_1e98_df25).rotate_left(23) ^ *b;
        *b = (*b ^ detail ^ (u64::from(node) << 40)).wrapping_mul(0xd6e8_feb8_6659_fd93).rotate_left(31);
    }

    /// Mixes a node's output into the hash of the run's events. The hash covers the output's recipient and,
    /// for a control frame, its wire bytes. It omits the bodies of data frames, because the `Ledger` already
    /// checks every delivery.
    ///
    /// Returns the number of bytes hashed, which for a control frame is its length on the wire.
    pub(crate) fn write_output(&mut self, now: u64, node: u32, output: &Output) -> usize {
        let (link, bytes) = match output {
            Output::Control { link, frame } => (link, frame.encode()),
            Output::Finish { link, farewell } => (link, ControlFrame::from(farewell.clone()).encode()),
            Output::Data { link, frame } => {
                (link, LaneEncoder::new().encode(frame).map_or_default(|frame| frame.head))
            }
            _ => return 0,
        };
        self.write(11, now, node, link.0);
        let (words, rest) = bytes.as_chunks();
        for word in words {
            self.write(12, now, node, u64::from_be_bytes(*word));
        }
        if !rest.is_empty() {
            self.write(12, now, node, rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)));
        }
        bytes.len()
    }

    pub(crate) fn transcript(&self) -> String {
        let [a, b] = self.transcript;
        format!("{:016x}{:016x}", mix(a), mix(b ^ a))
    }
}
