//! The link from an outbox's stream to the last message of its earlier runs (docs/protocol.md section 9.4).

use bytes::Bytes;
use prost::Message as _;

use crate::{Position, generated as proto};

/// The last message that a publisher sent in a channel before it restarted, according to that publisher.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Predecessor {
    /// The message's stream and sequence number.
    pub position: Position,
    /// Whether the publisher has seen or requires an archive of the channel, which may thus have the message.
    pub is_archived: bool,
}

impl Predecessor {
    /// Names a message that no archive is known to have.
    #[must_use]
    pub const fn new(position: Position) -> Self {
        Self { position, is_archived: false }
    }

    pub(crate) fn decode(encoded: Bytes) -> Option<Self> {
        let proto::Predecessor { stream, contiguous, archived } = proto::Predecessor::decode(encoded).ok()?;
        let position = Position::from_proto(&proto::Position { stream, contiguous }).ok()?;
        Some(Self { position, is_archived: archived })
    }

    pub(crate) fn encode(&self) -> Bytes {
        let proto::Position { stream, contiguous } = self.position.to_proto();
        proto::Predecessor { stream, contiguous, archived: self.is_archived }.encode_to_vec().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ChannelName, Epoch, NodeId, Sequence, StreamId};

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
}
