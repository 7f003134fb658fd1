//! Classification of sent traffic by kind.

use peerchannel_wire::{ControlFrame, DataFrame};

/// A category of sent traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Connections and admission.
    Dial,
    /// Keep-alives of idle connections.
    KeepAlive,
    /// QUIC's acknowledgements.
    Acknowledge,
    /// Batches of messages.
    Flood,
    /// Hop-limited and volatile messages.
    Aside,
    /// Connect, Welcome, Refuse, Disconnect.
    Links,
    /// Ping, pong, probes and their results.
    Probes,
    /// Member records.
    Members,
    /// Member table digests, record pulls and doubts.
    Comparisons,
    /// Shuffles, by which nodes exchange the addresses of dialable members.
    Shuffles,
    /// Position digests and announcements.
    Digests,
    /// Pulls and their refusals.
    Repair,
    /// `Ack` frames, by which a node acknowledges stream positions.
    Positions,
    /// `Baseline` frames, which give a joining node its initial stream positions.
    Baselines,
    /// Everything else on the control lane.
    Other,
}

/// Number of `Kind` variants.
pub(crate) const KINDS: usize = Kind::Other as usize + 1;

/// The name under which reports list each `Kind` of traffic, in the order of the variants.
pub(crate) const NAMES: [&str; KINDS] = [
    "dial",
    "keep-alive",
    "quic-ack",
    "flood",
    "aside",
    "links",
    "probes",
    "members",
    "comparisons",
    "shuffles",
    "digests",
    "repair",
    "positions",
    "baselines",
    "other",
];

impl Kind {
    pub(crate) fn of_control(frame: &ControlFrame) -> Self {
        match frame {
            ControlFrame::Connect(_)
            | ControlFrame::Welcome(_)
            | ControlFrame::Refuse(_)
            | ControlFrame::Disconnect(_) => Self::Links,
            ControlFrame::Ping(_)
            | ControlFrame::Pong(_)
            | ControlFrame::Probe { .. }
            | ControlFrame::ProbeResult { .. }
            | ControlFrame::Introduce(_)
            | ControlFrame::Introduced(_) => Self::Probes,
            ControlFrame::Members(_) => Self::Members,
            ControlFrame::MemberDigest(_) | ControlFrame::MemberPull(_) | ControlFrame::MemberDoubt(_) => {
                Self::Comparisons
            }
            ControlFrame::Shuffle(_) => Self::Shuffles,
            ControlFrame::Digest(_) | ControlFrame::Announce(_) => Self::Digests,
            ControlFrame::Pull(_)
            | ControlFrame::Gone(_)
            | ControlFrame::NotFromMe(_)
            | ControlFrame::ChunkPull(_)
            | ControlFrame::ChunksLater(_) => Self::Repair,
            ControlFrame::Ack(_) => Self::Positions,
            ControlFrame::Baseline { .. } => Self::Baselines,
            _ => Self::Other,
        }
    }

    pub(crate) fn of_data(frame: &DataFrame) -> Self {
        match frame {
            DataFrame::Flood(_) | DataFrame::Large(_) | DataFrame::Chunk(_) => Self::Flood,
            DataFrame::Local(_) | DataFrame::Volatile(_) => Self::Aside,
        }
    }
}
