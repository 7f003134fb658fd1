//! Optional protocol features, which two nodes negotiate at admission.
//!
//! A feature adds frames or semantics that an older node would reject. Each side offers the features it
//! supports ([`Hello`](crate::Hello)), and a link uses those that both offered, so a mesh can be upgraded one
//! node at a time (docs/protocol.md section 2.1). A feature never removes a guarantee from a link that lacks
//! it.

use std::fmt;
use std::ops::{BitAnd, BitOr, Not};

/// A bit set of optional protocol features. Bits that this release does not know are preserved. The admission
/// handshake authenticates the features that a peer offered, and therefore needs them exactly as they were
/// sent.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Features(u64);

impl Features {
    /// No optional features: the base protocol.
    pub const NONE: Self = Self(0);

    /// The feature for neighbor maintenance. It adds shuffle frames, and adds the sender's network coordinate
    /// and link balance to pongs (docs/protocol.md section 3).
    pub const NEIGHBORHOOD: Self = Self(1);

    /// The feature by which neighbors compare digests of their member tables and merge the differences. In a
    /// large mesh, all tables hold the same sample of the members, and nodes estimate the mesh size from that
    /// sample (docs/protocol.md section 5).
    pub const MEMBERSHIP: Self = Self(1 << 1);

    /// Trees: messages are pushed along trees instead of over every link (docs/protocol.md
    /// section 4.4).
    pub const TREES: Self = Self(1 << 2);

    /// History: neighbors list the retained messages of a channel and send them to late joiners
    /// (docs/protocol.md section 4.11).
    pub const HISTORY: Self = Self(1 << 3);

    /// The feature for receipts. A publisher learns how far the members have received its streams, and how
    /// many members hold a given message (docs/protocol.md section 4.6).
    pub const RECEIPTS: Self = Self(1 << 4);

    /// The feature for byte streams between two members. If the opener of a control stream offers only this
    /// feature, the stream carries application bytes after admission instead of link frames (docs/protocol.md
    /// section 5.7).
    pub const BYTE_STREAMS: Self = Self(1 << 5);

    /// Large messages are sent in chunks that are verified and forwarded individually (docs/protocol.md
    /// section 4.14).
    pub const LARGE_MESSAGES: Self = Self(1 << 6);

    /// The feature by which a node declines streams that neither it nor any node downstream of it needs. For
    /// those streams, the node then receives only positions, not messages (docs/protocol.md section 4.12).
    pub const INTEREST: Self = Self(1 << 7);

    /// Grants: neighbors exchange ticket revocations (docs/protocol.md section 2.9).
    pub const GRANTS: Self = Self(1 << 8);

    /// Introductions: neighbors help connect members that cannot dial each other (docs/protocol.md section
    /// 5.11).
    pub const INTRODUCTIONS: Self = Self(1 << 9);

    /// Custody: a message is committed only when a custodian, a member that stays in the mesh, acknowledges
    /// it. A joining node also learns the age of messages (docs/protocol.md sections 4.15 and 4.16).
    pub const CUSTODY: Self = Self(1 << 10);

    /// Stripes: members forward the batches of a publisher whose uplink is the bottleneck in releases 0.3.0 and 0.4.0.
    /// [`SWARM`](Self::SWARM) replaces it, so this release does not offer it.
    pub const STRIPES: Self = Self(1 << 11);

    /// The swarm: members offer and pull the batches of a congested channel, and so share its upload
    /// (docs/protocol.md section 4.17). They also mute duplicate volatile messages (section 4.10).
    pub const SWARM: Self = Self(1 << 15);

    /// Request sessions: a byte stream carries consecutive requests, a busy worker declines, and a working one
    /// sends heartbeats (docs/protocol.md section 5.9). It is offered only together with
    /// [`BYTE_STREAMS`](Self::BYTE_STREAMS).
    pub const REQUEST_SESSIONS: Self = Self(1 << 14);

    /// The feature by which members notify a node that another process has joined with the same identity.
    /// That happens if the node was cloned or restored from a backup (docs/protocol.md section 3.12).
    pub const EPOCH_RECOVERY: Self = Self(1 << 20);

    /// Signed expulsions, which neighbors exchange in a mesh with certificates (docs/protocol.md section 12.3).
    pub const EXPULSIONS: Self = Self(1 << 12);

    /// Selection: a selective member receives only the channels that it names (docs/protocol.md section 4.19).
    pub const SELECTION: Self = Self(1 << 13);

    /// Clients: a short-lived node is served by one or two members, and the others deliver the runs of a script in order
    /// (docs/protocol.md sections 3.13 and 4.21).
    pub const CLIENTS: Self = Self(1 << 16);

    /// Many streams: by default, the node follows 262,144 channels of one publisher instead of 32,768 (docs/protocol.md
    /// section 7). It also answers lookups (section 9.1).
    pub const MANY_STREAMS: Self = Self(1 << 17);

    /// Every feature that this release offers.
    pub const SUPPORTED: Self = Self(
        Self::NEIGHBORHOOD.0
            | Self::MEMBERSHIP.0
            | Self::EPOCH_RECOVERY.0
            | Self::TREES.0
            | Self::HISTORY.0
            | Self::RECEIPTS.0
            | Self::BYTE_STREAMS.0
            | Self::REQUEST_SESSIONS.0
            | Self::LARGE_MESSAGES.0
            | Self::INTEREST.0
            | Self::GRANTS.0
            | Self::INTRODUCTIONS.0
            | Self::CUSTODY.0
            | Self::EXPULSIONS.0
            | Self::SELECTION.0
            | Self::SWARM.0
            | Self::CLIENTS.0
            | Self::MANY_STREAMS.0,
    );

    /// Creates a set from its bits.
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// Returns the bits.
    #[must_use]
    pub const fn bits(self) -> u64 {
        self.0
    }

    /// Returns whether the set contains all features of `other`.
    #[must_use]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

impl BitAnd for Features {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl BitOr for Features {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl Not for Features {
    type Output = Self;

    fn not(self) -> Self {
        Self(!self.0)
    }
}

impl fmt::Debug for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Features({:#b})", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn negotiated_features_are_the_intersection() {
        let newer = Features::SUPPORTED | Features::from_bits(1 << 40);
        assert_eq!(newer & Features::SUPPORTED, Features::SUPPORTED);
        assert_eq!(newer & Features::NONE, Features::NONE);
        assert!(newer.contains(Features::NEIGHBORHOOD) && newer.contains(Features::NONE));
        assert!(!Features::MEMBERSHIP.contains(Features::NEIGHBORHOOD));
    }
}
