//! The messages of a standalone node that no neighbor has acknowledged.
//!
//! Such a node commits its own messages while no neighbor is a custodian, so a commit does not show that they have left
//! it. This module tracks that for a node that is about to leave. Because the node also works alone, only the end of each
//! channel counts: the record ends with a message that a neighbor acknowledges, or that none was there to get.

use peerchannel_wire::{ChannelName, Sequence};

use super::acks::owed_ack;
use super::{Env, Publisher};
use crate::links::Links;
use crate::output::Event;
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

impl Tail {
    fn is_awaited(&self, links: &Links, channel: &ChannelName) -> bool {
        // A later neighbor skips the messages as history.
        let mut earlier = links.flooding().filter(|link| link.since <= self.sent);
        earlier.any(|link| link.selection.as_ref().is_none_or(|selection| selection.includes(channel)))
    }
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
        if !env.cx.config.standalone {
            return;
        }
        let has_receiver = env.links.flooding().any(|link| owed_ack(env, link, channel).is_some());
        if let Some(outgoing) = self.publishing.channels.get_mut(channel) {
            let first = outgoing.tail.map_or(first, |tail| tail.first);
            outgoing.tail = has_receiver.then_some(Tail { first, last, sent: now });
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
    pub(crate) fn unacknowledged(&self, links: &Links) -> impl Iterator<Item = Unacknowledged> {
        self.publishing.channels.iter().filter_map(|(channel, outgoing)| {
            let tail = outgoing.tail?;
            let is_awaited = tail.is_awaited(links, channel);
            Some(Unacknowledged { channel: channel.clone(), first: tail.first, last: tail.last, is_awaited })
        })
    }

    /// Returns the reports of this node's messages that are uncommitted, or that disconnecting cuts off.
    pub(super) fn left_behind(&self, links: &Links) -> impl Iterator<Item = Event> {
        self.publishing.channels.iter().filter_map(|(channel, outgoing)| {
            let mut first = outgoing.committed.next();
            if let Some(tail) = outgoing.tail.filter(|tail| tail.is_awaited(links, channel)) {
                first = first.min(tail.first);
            }
            let last = outgoing.accepted;
            (first <= last).then(|| Event::Uncommitted { channel: channel.clone(), first, last })
        })
    }
}
