//! Why a publish was not accepted.

use peerchannel_wire::{Sequence, StreamId};
use thiserror::Error;

/// An accepted message: it is numbered, retained, and on its way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    /// Origin, epoch and channel.
    pub stream: StreamId,
    /// Its number in the stream (of its own lane). Zero if the propagation filter kept it on
    /// this node.
    pub sequence: Sequence,
}

/// Why a message was not accepted. Nothing was changed: it may be tried again.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The message is over the limit of its lane.
    #[error(
        "the message has {size} bytes, the limit for its kind is {limit}: split it, or send it as a file \
         (peerchannel-content)"
    )]
    TooLarge {
        /// Its size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// Members that keep up lack too much of what was published before, or a neighbor's queue is
    /// full. `Event::PublishReady` tells when to try again.
    #[error("the publish window is full: try again when members have acknowledged earlier messages")]
    Busy,
    /// No neighbor yet, and what may be held for the first one is used up.
    #[error("no neighbor yet, and the offline buffer is full ({held} of {limit} bytes): wait until online")]
    HeldFull {
        /// Bytes held.
        held: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The key of a message is over the limit.
    #[error("the key has {size} bytes, the limit is {limit}")]
    KeyTooLong {
        /// Its size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// More links than a hop-limited message may travel.
    #[error("the hop limit is at most {limit}, not {hops}")]
    TooManyHops {
        /// What was asked.
        hops: u32,
        /// The limit.
        limit: u32,
    },
    /// As many channels as `channels_per_origin_max` allows have unacknowledged messages. A reliable message
    /// gets [`Busy`](Self::Busy) instead while there is a neighbor.
    ///
    /// Or only neighbors of release 0.1.0 can commit messages, and they follow no further channel. No
    /// `Event::PublishReady` follows then.
    #[error(
        "{0} channels are in use by this node, which is the limit: wait for acknowledgements, upgrade neighbors of release 0.1.0, or raise channels_per_origin_max at all members"
    )]
    TooManyChannels(usize),
    /// The node is leaving the mesh.
    #[error("the node is leaving the mesh")]
    Leaving,
    /// This join has used as many channels as members remember of one origin. Those channels still work.
    #[error(
        "{0} channels were used in this join, which is the limit: reuse channels, join again, or raise streams_max at all members"
    )]
    ChannelsExhausted(usize),
}
