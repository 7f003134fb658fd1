//! How messages, direct messages and events are accounted for in a subscription queue.

use std::time::UNIX_EPOCH;

use peerchannel_mesh::{GapReason, Reader};
use peerchannel_wire::Sequence;

use super::queue::Queued;
use crate::types::{Gap, Incoming, IncomingDirect, Lane, MeshEvent};

/// What a queued item costs beside its payload: the struct, its queue slot, shared names.
const ITEM_OVERHEAD: usize = 256;

impl Queued for Incoming {
    fn lagged(missed: u64) -> Self {
        Self::Lagged(missed)
    }

    fn size(&self) -> usize {
        ITEM_OVERHEAD
            + match self {
                Self::Message(message) => message.payload.len() + message.key.len(),
                Self::Gap(_) | Self::Lagged(_) | Self::Incomplete(_) => 0,
            }
    }

    fn stands_for(&self) -> u64 {
        match self {
            Self::Message(_) | Self::Incomplete(_) => 1,
            Self::Gap(gap) => gap.count(),
            Self::Lagged(missed) => *missed,
        }
    }

    fn within(self, largest: usize) -> Option<Self> {
        match self {
            // Those of the other lanes are numbered apart, and promised to nobody.
            Self::Message(message) if message.payload.len() > largest => {
                (message.lane == Lane::Reliable).then(|| Self::Gap(Gap::of(message, GapReason::TooLarge)))
            }
            item => Some(item),
        }
    }

    fn read(&self, reader: &mut Reader) -> bool {
        match self {
            Self::Message(message) if message.lane == Lane::Reliable && message.sequence > Sequence::ZERO => {
                let published = message.published.duration_since(UNIX_EPOCH).unwrap_or_default();
                let published_ms = u64::try_from(published.as_millis()).unwrap_or(u64::MAX);
                // What a subscription begins with comes once, whatever else counts as read.
                reader.read(message.from, message.epoch, message.sequence, published_ms) || message.history
            }
            Self::Gap(gap) => gap.hearsay || reader.skip(gap.from, gap.epoch, gap.last) || gap.history,
            Self::Message(_) | Self::Lagged(_) | Self::Incomplete(_) => true,
        }
    }
}

impl Queued for IncomingDirect {
    fn lagged(missed: u64) -> Self {
        Self::Lagged(missed)
    }

    fn size(&self) -> usize {
        ITEM_OVERHEAD
            + match self {
                Self::Direct(direct) => direct.payload.len(),
                Self::Lagged(_) => 0,
            }
    }

    fn stands_for(&self) -> u64 {
        if let Self::Lagged(missed) = self { *missed } else { 1 }
    }
}

impl Queued for MeshEvent {
    fn lagged(missed: u64) -> Self {
        Self::Lagged(missed)
    }

    fn size(&self) -> usize {
        let beyond = match self {
            Self::MemberChanged { metadata, .. } => metadata.len(),
            _ => 0,
        };
        size_of::<Self>() + beyond
    }

    fn stands_for(&self) -> u64 {
        if let Self::Lagged(missed) = self { *missed } else { 1 }
    }
}
