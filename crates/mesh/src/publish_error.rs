//! The success and error types of publishing a message.

use peerchannel_wire::{Sequence, StreamId};
use thiserror::Error;

/// An accepted message: it is numbered, retained and queued for sending.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    /// The stream of the message: its publisher, epoch and channel.
    pub stream: StreamId,
    /// The message's sequence number in its stream. Reliable, hop-limited and volatile messages are numbered
    /// separately. The number is zero if the propagation filter kept the message from being sent.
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
    /// The node applies backpressure, because too many earlier messages are unacknowledged or a neighbor's
    /// send queue is full. Members that stay below the minimum rate do not cause this error.
    /// `Event::PublishReady` signals when to retry.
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
    /// This node has too many channels in use. The error has two possible causes.
    ///
    /// The first is that the number of channels with unacknowledged messages has reached
    /// `channels_per_origin_max`. If this node has a neighbor, a reliable message fails with
    /// [`Busy`](Self::Busy) instead in that case.
    ///
    /// The second is that all neighbors that can commit messages run release 0.1.0, which tracks fewer
    /// channels, and they cannot track another one. In that case no `Event::PublishReady` follows.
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
    /// The node's rights were changed while the message waited to be accepted.
    #[error("this member has lost the right to publish in the channel")]
    Forbidden,
}
