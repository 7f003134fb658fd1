//! The success and error types of publishing a message.

use peerchannel_wire::{Sequence, StreamId};
use thiserror::Error;

/// An accepted message: it is numbered, retained and queued for sending.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    /// The stream of the message: its publisher, epoch and channel.
    pub stream: StreamId,
    /// The sequence number in the stream, counted separately for each lane. It is zero if the propagation
    /// filter kept the message from being sent.
    pub sequence: Sequence,
}

/// The reason why a message was not accepted. No state has changed, so the publish may be retried.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The message exceeds the size limit of its lane.
    #[error(
        "the message has {size} bytes, the limit for its kind is {limit}: split it, or send it as a file \
         (peerchannel-content)"
    )]
    TooLarge {
        /// The size of the message in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// Backpressure: too many earlier messages are unacknowledged, or a neighbor's queue is full. Members
    /// that are too slow do not count. `Event::PublishReady` signals when to retry.
    #[error("the publish window is full: try again when members have acknowledged earlier messages")]
    Busy,
    /// The node has no neighbor yet, and its offline buffer is full.
    #[error("no neighbor yet, and the offline buffer is full ({held} of {limit} bytes): wait until online")]
    HeldFull {
        /// The bytes in the offline buffer.
        held: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The message's key exceeds the size limit.
    #[error("the key has {size} bytes, the limit is {limit}")]
    KeyTooLong {
        /// The size of the key in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The requested hop limit exceeds the maximum.
    #[error("the hop limit is at most {limit}, not {hops}")]
    TooManyHops {
        /// The requested hop limit.
        hops: u32,
        /// The maximum hop limit.
        limit: u32,
    },
    /// The number of channels with unacknowledged messages has reached `channels_per_origin_max`. If this
    /// node has a neighbor, publishing a reliable message fails with [`Busy`](Self::Busy) instead.
    ///
    /// This error has a second cause. Neighbors that run release 0.1.0 track fewer channels. The publish
    /// fails if they are the only neighbors that can commit messages and they cannot track another channel.
    /// In that case no `Event::PublishReady` follows.
    #[error(
        "{0} channels are in use by this node, which is the limit: wait for acknowledgements, upgrade neighbors of release 0.1.0, or raise channels_per_origin_max at all members"
    )]
    TooManyChannels(usize),
    /// The node is leaving the mesh.
    #[error("the node is leaving the mesh")]
    Leaving,
    /// This node has reached the limit on channels that one origin may use in one epoch. It cannot publish in
    /// a new channel, but the existing ones still work.
    #[error(
        "{0} channels were used in this join, which is the limit: reuse channels, join again, or raise streams_max at all members"
    )]
    ChannelsExhausted(usize),
}
