//! The link from a stream to the last messages of its publisher's earlier runs (docs/protocol.md section 4.21).

use bytes::Bytes;
use prost::Message as _;

use crate::{Epoch, NodeId, Position, Sequence, StreamId, generated as proto};

/// The last message that a publisher sent in a channel before it restarted, according to that publisher.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Predecessor {
    /// The message's stream and sequence number.
    pub position: Position,
    /// Whether the publisher has seen or requires an archive of the channel, which may thus have the message.
    pub is_archived: bool,
    // Invariant: fewer than `RUNS_MAX`, and all in the channel of `position`.
    overlapping: Vec<Position>,
}

impl Predecessor {
    /// Maximum number of runs that a predecessor names. Each takes about 45 bytes.
    pub const RUNS_MAX: usize = 16;

    /// Names a message that no archive is known to have.
    #[must_use]
    pub const fn new(position: Position) -> Self {
        Self { position, is_archived: false, overlapping: Vec::new() }
    }

    /// Also names the last message of a run that overlapped with the others. Does nothing if the message is in another
    /// channel or a stream that is named already, or if [`RUNS_MAX`](Self::RUNS_MAX) runs are named.
    pub fn add(&mut self, position: Position) {
        let is_new = self.positions().all(|named| named.stream != position.stream);
        if is_new
            && position.stream.channel == self.position.stream.channel
            && self.positions().count() < Self::RUNS_MAX
        {
            self.overlapping.push(position);
        }
    }

    /// Iterates over the last messages of all named runs.
    pub fn positions(&self) -> impl Iterator<Item = &Position> {
        std::iter::once(&self.position).chain(&self.overlapping)
    }

    pub(crate) fn decode(encoded: Bytes) -> Option<Self> {
        let proto::Predecessor { stream, contiguous, archived, overlapping } =
            proto::Predecessor::decode(encoded).ok()?;
        let position = Position::from_proto(&proto::Position { stream, contiguous }).ok()?;
        let channel = position.stream.channel.clone();
        let mut predecessor = Self { is_archived: archived, ..Self::new(position) };
        for end in overlapping.iter().take(Self::RUNS_MAX) {
            let origin = NodeId::decode("origin", &end.origin).ok()?;
            let stream = StreamId { origin, epoch: Epoch::new(end.epoch)?, channel: channel.clone() };
            predecessor.add(Position { stream, contiguous: Sequence::new(end.contiguous)? });
        }
        Some(predecessor)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let proto::Position { stream, contiguous } = self.position.to_proto();
        let end = |Position { stream, contiguous }: &Position| proto::RunEnd {
            origin: Bytes::copy_from_slice(stream.origin.as_bytes()),
            epoch: stream.epoch.get(),
            contiguous: contiguous.get(),
        };
        let overlapping = self.overlapping.iter().map(end).collect();
        proto::Predecessor { stream, contiguous, archived: self.is_archived, overlapping }
            .encode_to_vec()
            .into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ChannelName;

    #[test]
    fn encoding_is_compatible_with_a_position() {
        let origin = NodeId::from_bytes([1; 32]);
        let stream =
            StreamId { origin, epoch: Epoch::new(2).unwrap(), channel: ChannelName::new("c").unwrap() };
        let plain = Predecessor::new(Position { stream, contiguous: Sequence::new(3).unwrap() });
        assert_eq!(plain.encode(), plain.position.to_proto().encode_to_vec());

        let archived = Predecessor { is_archived: true, ..plain.clone() };
        assert_eq!(proto::Position::decode(archived.encode()).unwrap(), plain.position.to_proto());
        assert_eq!(Predecessor::decode(archived.encode()), Some(archived));
    }

    #[test]
    fn overlapping_runs_are_limited_and_ignored_by_earlier_releases() {
        let end = |epoch, channel| {
            let (origin, epoch) = (NodeId::from_bytes([1; 32]), Epoch::new(epoch).unwrap());
            let stream = StreamId { origin, epoch, channel: ChannelName::new(channel).unwrap() };
            Position { stream, contiguous: Sequence::ZERO.next() }
        };
        let mut predecessor = Predecessor::new(end(1, "c"));
        predecessor.add(end(99, "other"));
        (1..30).for_each(|epoch| predecessor.add(end(epoch, "c")));
        assert!(predecessor.positions().map(|end| end.stream.epoch.get()).eq(1..=16));
        assert_eq!(proto::Position::decode(predecessor.encode()).unwrap(), end(1, "c").to_proto());
        assert_eq!(Predecessor::decode(predecessor.encode()), Some(predecessor));
    }
}
