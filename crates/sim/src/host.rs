//! A simulated machine: its process, identity, network capabilities and injected faults.

use std::collections::VecDeque;

use peerchannel_mesh::{Candidate, Node};
use peerchannel_wire::NodeId;

use crate::ledger::Received;
use crate::place::Place;
use crate::world::Event;

/// A simulated machine, which runs one node at a time.
#[derive(Debug)]
pub(crate) struct Host {
    /// The node's state machine. `None` while the process is down, and while the simulator has moved the node
    /// out to call it.
    pub(crate) core: Option<Box<Node>>,
    /// Whether a process runs.
    pub(crate) up: bool,
    pub(crate) id: NodeId,
    /// Number of times a new identity has replaced the node on this host.
    pub(crate) identity: u32,
    /// Number of processes started on this host, which identifies the current one.
    pub(crate) life: u32,
    /// The epoch of the current process.
    pub(crate) epoch: u64,
    pub(crate) place: Place,
    pub(crate) dialable: bool,
    /// Whether the node emulates the first Peer Channel release, which supports no optional protocol
    /// features.
    pub(crate) older: bool,
    /// Whether the current process subscribes to the traffic.
    pub(crate) subscribes: bool,
    /// Number of address changes.
    pub(crate) moves: u16,
    /// Time to transmit one byte, in units of 1/1024 ns.
    pub(crate) byte_time: u64,
    /// The time at which the uplink becomes free, per lane.
    pub(crate) uplink_free: [u64; 3],
    /// This host's ends of its links, each encoded as the link's slab key and the side. Includes ends that
    /// belonged to earlier processes on this host.
    pub(crate) links: Vec<u32>,
    /// Number of inbound handshakes in progress.
    pub(crate) handshakes: u32,
    pub(crate) scheduling: Scheduling,
    /// Number of active faults that cut this host off entirely.
    pub(crate) cut: u16,
    pub(crate) history: ProcessHistory,
    /// The neighbors (anchors) that the previous process saved, for the next process to dial first.
    pub(crate) anchors: Vec<Candidate>,
    pub(crate) received: Received,
    /// Whether the process is leaving the mesh. It exits when the leave completes.
    pub(crate) leaving: bool,
    /// Whether the node has finished leaving. The process exits after its remaining outputs are executed.
    pub(crate) done: bool,
}

/// The scheduling state of a process: paused, slowed down, or normal.
#[derive(Debug, Default)]
pub(crate) struct Scheduling {
    /// The time at which the process was paused, if it is.
    pub(crate) paused: Option<u64>,
    /// The time at which the process last resumed.
    pub(crate) resumed_at: Option<u64>,
    /// Processing time per event if the process is slowed down, in ns.
    pub(crate) handling: u64,
    /// The time at which the process finishes its current event.
    pub(crate) busy_until: u64,
    /// Events that arrived while the process was paused or busy.
    pub(crate) waiting: VecDeque<Event>,
    /// Whether a wake-up is scheduled to process `waiting`.
    pub(crate) woken: bool,
}

/// The history of the current process, or of the last one if the host is down.
#[derive(Debug, Default)]
pub(crate) struct ProcessHistory {
    pub(crate) started: u64,
    /// The time at which the node got its first neighbor.
    pub(crate) online: Option<u64>,
    /// The time at which the node lost its last neighbor, while it is isolated.
    pub(crate) alone: Option<u64>,
    /// The time at which the node began to leave.
    pub(crate) left: Option<u64>,
    /// Index of the `Departure` that records this process's crash or leave.
    pub(crate) departure: Option<u32>,
    /// Current number of neighbors, according to the node's events.
    pub(crate) neighbors: u32,
    /// Bytes sent, of all kinds.
    pub(crate) sent: u64,
    /// Number of bad signatures that the node had counted at the last sample.
    pub(crate) faults: u64,
    /// Number of timer expirations that the node handled since the last sample.
    pub(crate) deadlines: u32,
}

impl Host {
    /// Returns whether the process numbered `life` is still running.
    pub(crate) fn lives(&self, life: u32) -> bool {
        self.up && self.life == life
    }

    /// Returns whether the process is paused or still handling an event, so that incoming events must be
    /// queued.
    pub(crate) fn is_busy(&self, now: u64) -> bool {
        let scheduling = &self.scheduling;
        scheduling.paused.is_some()
            || (scheduling.handling > 0 && (scheduling.busy_until > now || !scheduling.waiting.is_empty()))
    }

    /// Reserves the uplink for `bytes` on a lane, and returns when they will have been sent. Lower-numbered
    /// lanes have priority.
    pub(crate) fn occupy_uplink(&mut self, lane: usize, bytes: u64, now: u64) -> u64 {
        let takes = (bytes * self.byte_time) >> 10;
        let leaves = self.uplink_free[lane].max(now) + takes;
        self.uplink_free[lane] = leaves;
        for later in &mut self.uplink_free[lane + 1..] {
            *later = (*later).max(now) + takes;
        }
        leaves
    }
}

/// Returns the time to transmit one byte, in units of 1/1024 ns.
pub(crate) fn byte_time(uplink_bits: u64) -> u64 {
    8 * 1024 * 1_000_000_000 / uplink_bits.max(1)
}
