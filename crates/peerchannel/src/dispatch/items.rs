//! How messages, direct messages and events are accounted for in a subscription queue.

use peerchannel_mesh::{Deliveries, GapReason, Reader};
use peerchannel_wire::{ChannelName, MemberName, Sequence, StreamId};

use super::queue::Queued;
use super::runs::Run;
use crate::types::{Gap, Incoming, IncomingDirect, Lane, MeshEvent, Message};

/// Bytes charged per queued item on top of its payload: the struct, its queue slot and shared names.
pub(super) const ITEM_OVERHEAD: usize = 256;

/// The messages of one batch, with the name of their publisher.
#[derive(Debug, Clone)]
pub(crate) struct Messages {
    deliveries: Deliveries,
    name: MemberName,
}

impl Messages {
    pub(crate) const fn new(deliveries: Deliveries, name: MemberName) -> Self {
        Self { deliveries, name }
    }

    pub(super) fn span(&self) -> (StreamId, Sequence, Sequence) {
        (self.deliveries.stream().clone(), self.deliveries.batch().first(), self.deliveries.batch().last())
    }

    pub(super) const fn channel(&self) -> &ChannelName {
        &self.deliveries.stream().channel
    }
}

impl Iterator for Messages {
    type Item = Incoming;

    fn next(&mut self) -> Option<Incoming> {
        let delivery = self.deliveries.next()?;
        let attributes = self.deliveries.batch().attributes(delivery.sequence);
        Some(Incoming::Message(Message::new(delivery, attributes, self.name.clone())))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.deliveries.size_hint()
    }
}

impl ExactSizeIterator for Messages {}

impl Run<Incoming> for Messages {
    fn total_size(&self) -> usize {
        let batch = self.deliveries.batch();
        let keys: usize = batch.keys().map(|(_, key)| key.len()).sum();
        // The queue subtracts each message's size when it is read, so the encoded size cannot stand in here.
        let attributes: usize = match batch.attribute_bytes() {
            0 => 0,
            _ => batch.messages().map(|(sequence, _)| batch.attributes(sequence).size()).sum(),
        };
        batch.count() * ITEM_OVERHEAD + batch.payload_bytes() + keys + attributes
    }

    fn largest(&self) -> usize {
        self.deliveries.batch().largest_payload()
    }
}

impl Queued for Incoming {
    fn lagged(missed: u64) -> Self {
        Self::Lagged(missed)
    }

    fn size(&self) -> usize {
        ITEM_OVERHEAD
            + match self {
                Self::Message(message) => {
                    let attributes = message.id().map_or(0, str::len) + message.headers.size();
                    message.payload.len() + message.key.len() + attributes
                }
                Self::Gap(_) | Self::Lagged(_) | Self::Incomplete(_) => 0,
            }
    }

    fn lag_count(&self) -> u64 {
        match self {
            Self::Message(_) | Self::Incomplete(_) => 1,
            Self::Gap(gap) => gap.count(),
            Self::Lagged(missed) => *missed,
        }
    }

    fn within(self, largest: usize) -> Option<Self> {
        match self {
            // Only reliable messages get a gap: other lanes are numbered separately and are best-effort.
            Self::Message(message) if message.payload.len() > largest => {
                (message.lane == Lane::Reliable).then(|| Self::Gap(Gap::of(message, GapReason::TooLarge)))
            }
            item => Some(item),
        }
    }

    fn as_message(&self) -> Option<&Message> {
        if let Self::Message(message) = self { Some(message) } else { None }
    }

    /// Members drop the superseded progress of consumer groups (docs/protocol.md section 4.8), which no reader misses.
    fn concerns_all(&self) -> bool {
        let Self::Gap(gap) = self else { return true };
        gap.reason != GapReason::Gone || !gap.channel.as_str().starts_with("$groups/")
    }

    fn read(&self, reader: &mut Reader) -> bool {
        match self {
            Self::Message(message) if message.listed => true,
            Self::Message(message) if message.lane == Lane::Reliable && message.sequence > Sequence::ZERO => {
                // History items are yielded exactly once, even if the cursor already counts them as read.
                let author = reader.cursor().author(message.from, &message.channel);
                reader.read(author, message.epoch, message.sequence, message.published_ms())
                    || message.history
            }
            Self::Gap(gap) => {
                let author = reader.cursor().author(gap.from, &gap.channel);
                gap.hearsay || reader.skip(author, gap.epoch, gap.last) || gap.history
            }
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

    fn lag_count(&self) -> u64 {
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

    fn lag_count(&self) -> u64 {
        if let Self::Lagged(missed) = self { *missed } else { 1 }
    }
}
