//! The lanes of a link and their priorities.

use peerchannel_wire::DataLane;
use peerchannel_wire::limits::{BULK_FRAME_MAX, CONTROL_FRAME_MAX, INTERACTIVE_FRAME_MAX};

/// One of the three byte streams of a link, most important first (docs/protocol.md section 1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Protocol messages between the two neighbors, on the bidirectional stream.
    Control,
    /// Messages of ordinary size, on one unidirectional stream in each direction.
    Interactive,
    /// Large messages, which must not delay the others, on one unidirectional stream in each direction.
    Bulk,
}

impl Lane {
    /// Every lane, most important first.
    pub const ALL: [Self; 3] = [Self::Control, Self::Interactive, Self::Bulk];

    /// Returns the lane's maximum frame size in bytes, excluding the length prefix.
    #[must_use]
    pub const fn frame_max(self) -> usize {
        match self {
            Self::Control => CONTROL_FRAME_MAX,
            Self::Interactive => INTERACTIVE_FRAME_MAX,
            Self::Bulk => BULK_FRAME_MAX,
        }
    }

    /// Returns the QUIC stream priority. Higher values are sent first.
    pub(crate) const fn priority(self) -> i32 {
        match self {
            Self::Control => 2,
            Self::Interactive => 1,
            Self::Bulk => 0,
        }
    }

    /// Returns the factor by which the lane's queue may grow on a fast link. Growth is cheap for the
    /// interactive lane, because the mesh keeps those messages in memory anyway for retransmission.
    pub(crate) const fn queue_growth(self) -> usize {
        match self {
            Self::Interactive => 4,
            Self::Control | Self::Bulk => 1,
        }
    }

    pub(crate) const fn index(self) -> usize {
        match self {
            Self::Control => 0,
            Self::Interactive => 1,
            Self::Bulk => 2,
        }
    }
}

impl From<DataLane> for Lane {
    fn from(lane: DataLane) -> Self {
        match lane {
            DataLane::Interactive => Self::Interactive,
            DataLane::Bulk => Self::Bulk,
        }
    }
}
