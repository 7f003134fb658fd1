//! Compact identifiers of messages.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use peerchannel::channel::{ChannelName, Sequence};
use peerchannel::{Epoch, Message, NodeId};

/// A 128-bit hash of a stream's publisher, epoch and channel. It consists of two halves, as on the wire.
pub(super) type StreamHash = (u64, u64);

/// The stream and sequence number of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) stream: StreamHash,
    pub(super) sequence: u64,
}

impl Position {
    /// Returns the position of the job that a dead letter with this position becomes when it is sent back.
    pub(super) fn returned(self) -> Self {
        self.derive(0)
    }

    /// Returns the position of this job's dead letter. After a reset, a job can become a dead letter again.
    pub(super) fn dead_letter(self, reset_ms: u64) -> Self {
        if reset_ms == 0 { self } else { self.derive(reset_ms) }
    }

    fn derive(self, salt: u64) -> Self {
        Self {
            stream: hash([self.stream.0, self.stream.1, salt].map(u64::to_be_bytes).as_flattened()),
            ..self
        }
    }

    /// Returns the name by which users select the dead letter with this position.
    pub(super) fn short_name(self) -> String {
        format!("{:016x}", self.derive(self.sequence).stream.1)
    }
}

/// A [`Position`] on the wire.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct WirePosition {
    #[prost(fixed64, tag = "1")]
    stream_high: u64,
    #[prost(fixed64, tag = "2")]
    stream_low: u64,
    #[prost(uint64, tag = "3")]
    sequence: u64,
}

impl From<Position> for WirePosition {
    fn from(Position { stream: (stream_high, stream_low), sequence }: Position) -> Self {
        Self { stream_high, stream_low, sequence }
    }
}

impl From<WirePosition> for Position {
    fn from(wire: WirePosition) -> Self {
        Self { stream: (wire.stream_high, wire.stream_low), sequence: wire.sequence }
    }
}

/// Computes the positions of messages, and caches the hash of the last stream.
#[derive(Debug, Default)]
pub(super) struct Positions(Option<(NodeId, Epoch, ChannelName, StreamHash)>);

impl Positions {
    pub(super) fn of(&mut self, message: &Message) -> Position {
        self.at((message.from, message.epoch, &message.channel), message.sequence)
    }

    pub(super) fn at(
        &mut self,
        (from, epoch, channel): (NodeId, Epoch, &ChannelName),
        sequence: Sequence,
    ) -> Position {
        let stream = match &self.0 {
            Some(last) if (last.0, last.1, &last.2) == (from, epoch, channel) => last.3,
            _ => {
                let parts = [from.as_bytes(), &epoch.get().to_be_bytes()[..], channel.as_str().as_bytes()];
                self.0.insert((from, epoch, channel.clone(), hash(&parts.concat()))).3
            }
        };
        Position { stream, sequence: sequence.get() }
    }
}

/// Returns a hash of a message's channel and id, if it has an id.
pub(super) fn id_hash(message: &Message) -> Option<u64> {
    let id = message.id()?;
    Some(hash(&[message.channel.as_str().as_bytes(), &[0], id.as_bytes()].concat()).0)
}

/// Converts a time to ms since 1970.
pub(super) fn unix_ms(time: SystemTime) -> u64 {
    millis(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

pub(super) fn from_unix_ms(ms: u64) -> SystemTime {
    UNIX_EPOCH.checked_add(Duration::from_millis(ms)).unwrap_or(UNIX_EPOCH)
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the first two big-endian words of the BLAKE3 hash of `bytes`.
pub(super) fn hash(bytes: &[u8]) -> StreamHash {
    let hash = blake3::hash(bytes);
    let word =
        |offset: usize| u64::from_be_bytes(std::array::from_fn(|index| hash.as_bytes()[offset + index]));
    (word(0), word(8))
}
