//! The outbox entries that are in flight: accepted by the core for sending, but not yet acknowledged by a
//! custodian. No I/O.
//!
//! In this module, a *position* is a message's number in its channel. Unlike a sequence number, it does not
//! restart when the node rejoins.

use std::collections::{BTreeMap, VecDeque};

use peerchannel_wire::{ChannelName, Sequence, StreamRange};

use super::settlement::{EntryRef, Proof, Sent};

#[derive(Debug, Default)]
pub(super) struct InFlight {
    // Invariant: none is empty.
    channels: BTreeMap<ChannelName, Channel>,
}

/// The in-flight entries of one channel. Both queues are sorted by position.
#[derive(Debug, Default)]
struct Channel {
    /// Signed batches, each with the position of its first message.
    signed: VecDeque<(Sequence, Sent)>,
    unsigned: VecDeque<(Sequence, EntryRef)>,
}

impl InFlight {
    pub(super) fn note_accepted(&mut self, channel: &ChannelName, position: Sequence, kept: EntryRef) {
        self.channels.entry(channel.clone()).or_default().unsigned.push_back((position, kept));
    }

    /// Removes and returns a channel's entries that the core has not signed yet, up to the given message
    /// position.
    pub(super) fn take_unsigned(
        &mut self,
        name: &ChannelName,
        through: Sequence,
    ) -> BTreeMap<Sequence, EntryRef> {
        self.update(name, |channel| {
            std::iter::from_fn(|| channel.unsigned.pop_front_if(|(at, _)| *at <= through)).collect()
        })
    }

    pub(super) fn note_signed(&mut self, first: Sequence, range: StreamRange, entries: Vec<EntryRef>) {
        let channel = self.channels.entry(range.stream().channel.clone()).or_default();
        channel.signed.push_back((first, Sent::new(range, entries, Proof::Committed)));
    }

    /// Removes and returns the signed batches that end at or before position `through`.
    pub(super) fn take_committed(&mut self, name: &ChannelName, through: Sequence) -> Vec<Sent> {
        let is_committed = |(first, sent): &mut (Sequence, Sent)| {
            first.plus(sent.entries.len() as u64).previous() <= through
        };
        self.update(name, |channel| {
            std::iter::from_fn(|| channel.signed.pop_front_if(is_committed)).map(|(_, sent)| sent).collect()
        })
    }

    /// Marks all entries as unsigned, because the core signs them again after a rejoin. Returns the entries
    /// that had been signed.
    pub(super) fn restart(&mut self) -> Vec<EntryRef> {
        let mut unsigned = Vec::new();
        for channel in self.channels.values_mut() {
            while let Some((first, sent)) = channel.signed.pop_back() {
                for (index, kept) in sent.entries.iter().enumerate().rev() {
                    channel.unsigned.push_front((first.plus(index as u64), *kept));
                }
                unsigned.extend(sent.entries);
            }
        }
        unsigned
    }

    fn update<T: Default>(&mut self, name: &ChannelName, change: impl FnOnce(&mut Channel) -> T) -> T {
        let Some(channel) = self.channels.get_mut(name) else { return T::default() };
        let result = change(channel);
        if channel.signed.is_empty() && channel.unsigned.is_empty() {
            self.channels.remove(name);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{Epoch, NodeId, StreamId};

    use super::*;

    #[test]
    fn unacknowledged_batches_must_be_signed_again_after_a_rejoin() {
        let (channel, at) = (ChannelName::new("c").unwrap(), |number| Sequence::new(number).unwrap());
        let (origin, epoch) = (NodeId::from_bytes([1; 32]), Epoch::new(1).unwrap());
        let stream = StreamId { origin, epoch, channel: channel.clone() };
        let mut flight = InFlight::default();
        (1..=5).for_each(|id| flight.note_accepted(&channel, at(id), EntryRef { id, cost: 1 }));
        for (first, last) in [(at(1), at(2)), (at(3), at(4))] {
            let entries = flight.take_unsigned(&channel, last).into_values().collect();
            flight.note_signed(first, StreamRange::new(stream.clone(), first, last).unwrap(), entries);
        }
        assert_eq!(flight.take_committed(&channel, at(3)).len(), 1);
        assert_eq!(flight.restart().len(), 2);
        let unsigned = flight.take_unsigned(&channel, at(5));
        assert!(unsigned.iter().map(|(at, kept)| (at.get(), kept.id)).eq([(3, 3), (4, 4), (5, 5)]));
        assert!(flight.channels.is_empty());
    }
}
