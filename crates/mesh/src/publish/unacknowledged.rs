//! The messages of a standalone node that no neighbor has acknowledged.
//!
//! Such a node commits its own messages while no neighbor is a custodian, so a commit does not show that they have left
//! it. This module tracks that for a node that is about to leave. A message that no neighbor was there to get does not
//! count, because the node also works alone.

use peerchannel_wire::{ChannelName, Sequence};

use super::acks::owed_ack;
use super::{Env, Publisher};
use crate::time::Time;

/// The last messages of a channel that a [standalone](crate::Config::standalone) node has sent to its neighbors, and
/// that none of them has acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unacknowledged {
    /// The channel.
    pub channel: ChannelName,
    /// The first of the messages.
    pub first: Sequence,
    /// The last of them.
    pub last: Sequence,
    /// Whether a neighbor to which they were sent is still linked. If none is, they may be lost.
    pub is_awaited: bool,
}

/// One channel's unacknowledged messages.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tail {
    first: Sequence,
    last: Sequence,
    /// When the last one was sent.
    sent: Time,
}

impl Publisher {
    /// Records that the messages from `first` to `last` were sent.
    pub(super) fn extend_tail(
        &mut self,
        env: &Env<'_>,
        now: Time,
        channel: &ChannelName,
        (first, last): (Sequence, Sequence),
    ) {
        if env.cx.config.standalone
            && env.links.flooding().any(|link| owed_ack(env, link, channel).is_some())
            && let Some(outgoing) = self.publishing.channels.get_mut(channel)
        {
            let first = outgoing.tail.map_or(first, |tail| tail.first);
            outgoing.tail = Some(Tail { first, last, sent: now });
        }
    }

    /// Records that a neighbor has acknowledged the messages up to `through`.
    pub(super) fn shorten_tail(&mut self, channel: &ChannelName, through: Sequence) {
        let Some(outgoing) = self.publishing.channels.get_mut(channel) else { return };
        outgoing.tail.take_if(|tail| tail.last <= through);
        if let Some(tail) = &mut outgoing.tail {
            tail.first = tail.first.max(through.next());
        }
    }

    /// Implements `Node::unacknowledged`.
    pub(crate) fn unacknowledged(&self, env: &Env<'_>) -> Vec<Unacknowledged> {
        let mut all = Vec::new();
        for (channel, outgoing) in &self.publishing.channels {
            let Some(Tail { first, last, sent }) = outgoing.tail else { continue };
            // A later neighbor skips them as history.
            let is_awaited =
                env.links.flooding().any(|link| link.since <= sent && owed_ack(env, link, channel).is_some());
            all.push(Unacknowledged { channel: channel.clone(), first, last, is_awaited });
        }
        all
    }
}
