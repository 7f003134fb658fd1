//! [`Incoming`], an item of a subscription.

use std::fmt;

use peerchannel_wire::{Sequence, StreamId};

use super::incomplete::Incomplete;
use super::message::{Count, Gap, Lane, Message};

/// An item of a subscription: a message or a loss report.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Incoming {
    /// A message.
    Message(Message),
    /// A range of messages that the node has given up on. A message that turns up later may still be
    /// delivered, once.
    Gap(Gap),
    /// The number of oldest items that were dropped because this subscription was read too slowly.
    Lagged(u64),
    /// Messages may be missing, and the node cannot identify them.
    Incomplete(Incomplete),
}

impl Incoming {
    /// Returns the stream and the sequence range of a reliable message or a gap.
    pub(crate) fn span(&self) -> Option<(StreamId, Sequence, Sequence)> {
        let (origin, epoch, channel, first, last) = match self {
            Self::Message(Message { from, epoch, channel, sequence, lane: Lane::Reliable, .. })
                if *sequence > Sequence::ZERO =>
            {
                (from, epoch, channel, sequence, sequence)
            }
            Self::Gap(Gap { from, epoch, channel, first, last, .. }) => (from, epoch, channel, first, last),
            _ => return None,
        };
        Some((StreamId { origin: *origin, epoch: *epoch, channel: channel.clone() }, *first, *last))
    }

    /// Returns the message, or `None` for a loss report.
    #[must_use]
    pub fn message(self) -> Option<Message> {
        match self {
            Self::Message(message) => Some(message),
            Self::Gap(_) | Self::Lagged(_) | Self::Incomplete(_) => None,
        }
    }
}

impl fmt::Display for Incoming {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Message(message) => message.fmt(f),
            Self::Gap(gap) => gap.fmt(f),
            Self::Incomplete(report) => report.fmt(f),
            Self::Lagged(missed) => write!(f, "[{} missed: read too slowly]", Count(*missed)),
        }
    }
}
