//! The messages of a standalone node that no neighbor has acknowledged.
//!
//! Such a node commits its own messages while no neighbor is a custodian, so a commit does not show that they have left
//! it. This module tracks that for a node that is about to leave. Because the node also works alone, a record begins only
//! with a message that a neighbor was there to get. It ends when a neighbor acknowledges its last message.

use std::time::Duration;

use peerchannel_wire::{ChannelName, Sequence};

use super::acks::owed_ack;
use super::{Env, Publisher};
use crate::links::{Link, Links};
use crate::output::Event;
use crate::time::Time;

/// How long a neighbor whose link has broken is expected back (a guess: it covers the restart of a router).
const RETURN_WAIT: Duration = Duration::from_mins(1);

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
    /// Whether the link to such a neighbor has broken less than a minute ago, so that it may yet return and get them.
    pub may_return: bool,
}

/// One channel's unacknowledged messages.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tail {
    first: Sequence,
    last: Sequence,
    /// When a neighbor was last sent one, or last showed that it follows the channel.
    followed: Time,
    /// When the link to such a neighbor has broken since.
    broke: Option<Time>,
}

impl Tail {
    fn is_awaited(&self, links: &Links, channel: &ChannelName) -> bool {
        links.flooding().any(|link| self.is_owed_by(link, channel))
    }

    fn is_owed_by(&self, link: &Link, channel: &ChannelName) -> bool {
        // A later neighbor may skip the messages as history.
        link.since <= self.followed
            && link.selection.as_ref().is_none_or(|selection| selection.includes(channel))
    }

    pub(super) fn may_return(&self, now: Time) -> bool {
        self.broke.is_some_and(|broke| now.since(broke) < RETURN_WAIT)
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
            if has_receiver {
                let first = outgoing.tail.map_or(first, |tail| tail.first);
                outgoing.tail = Some(Tail { first, last, followed: now, broke: None });
            } else if let Some(tail) = &mut outgoing.tail {
                tail.last = last;
            }
        }
    }

    /// Records that a neighbor has acknowledged the messages up to `through`.
    pub(super) fn shorten_tail(&mut self, now: Time, channel: &ChannelName, through: Sequence) {
        let Some(outgoing) = self.publishing.channels.get_mut(channel) else { return };
        outgoing.tail.take_if(|tail| tail.last <= through);
        if let Some(tail) = &mut outgoing.tail {
            *tail = Tail { first: tail.first.max(through.next()), followed: now, broke: None, ..*tail };
            outgoing.idle_sweeps = 0;
        }
    }

    /// Records that the link to a neighbor has ended, although the neighbor has not left the mesh.
    pub(crate) fn note_broken_link(&mut self, now: Time, link: &Link) {
        for (channel, outgoing) in &mut self.publishing.channels {
            if let Some(tail) = outgoing.tail.as_mut().filter(|tail| tail.is_owed_by(link, channel)) {
                tail.broke = Some(now);
            }
        }
    }

    /// Implements `Node::unacknowledged`.
    pub(crate) fn unacknowledged(&self, links: &Links, now: Time) -> impl Iterator<Item = Unacknowledged> {
        self.publishing.channels.iter().filter_map(move |(channel, outgoing)| {
            let tail = outgoing.tail?;
            let is_awaited = tail.is_awaited(links, channel);
            Some(Unacknowledged {
                channel: channel.clone(),
                first: tail.first,
                last: tail.last,
                is_awaited,
                may_return: tail.may_return(now),
            })
        })
    }

    /// Returns whether a neighbor has yet to acknowledge messages that this standalone node has sent it.
    pub(crate) fn awaits_tail(&self, links: &Links) -> bool {
        let mut channels = self.publishing.channels.iter();
        channels.any(|(channel, outgoing)| outgoing.tail.is_some_and(|tail| tail.is_awaited(links, channel)))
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
