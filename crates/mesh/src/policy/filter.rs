//! Propagation filters, by which the application controls what is delivered and forwarded.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use peerchannel_wire::{ChannelName, NodeId, StreamId};

use super::Policy;
use super::bans::Bans;

/// Where a message that a filter looks at came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origination {
    /// Published by this node.
    Local,
    /// Received from a neighbor.
    Remote,
}

/// What a filter decides about one message.
///
/// A verdict without `Remote` also bars serving the message later, by pull or digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Verdict {
    /// Neither delivered here nor passed on.
    None,
    /// Delivered here, not passed on.
    Local,
    /// Passed on, not delivered here.
    Remote,
    /// Delivered here and passed on: what happens without a filter.
    #[default]
    LocalAndRemote,
}

impl Verdict {
    /// Whether the message is delivered on this node.
    #[must_use]
    pub const fn delivers(self) -> bool {
        matches!(self, Self::Local | Self::LocalAndRemote)
    }

    /// Whether the message is passed on to other nodes.
    #[must_use]
    pub const fn propagates(self) -> bool {
        matches!(self, Self::Remote | Self::LocalAndRemote)
    }

    /// What this and another verdict both allow.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        match (self.delivers() && other.delivers(), self.propagates() && other.propagates()) {
            (true, true) => Self::LocalAndRemote,
            (true, false) => Self::Local,
            (false, true) => Self::Remote,
            (false, false) => Self::None,
        }
    }
}

/// The message a filter looks at. It can be seen, not changed.
#[derive(Debug, Clone, Copy)]
pub struct FilterView<'a> {
    /// The channel it was published in.
    pub channel: &'a ChannelName,
    /// The node that published it.
    pub origin: NodeId,
    /// The key it was published with; empty if there was none.
    pub key: &'a Bytes,
    /// Its body.
    pub payload: &'a Bytes,
    /// Links it travelled; 0 for own messages.
    pub hops: u32,
    /// Whether this node published it.
    pub origination: Origination,
}

/// An application's propagation filter: synchronous and pure. It runs on the path of every
/// message, so it must be quick. It is asked once per message and not about copies; but again about
/// history that a subscription begins with, and about a batch that could not be taken whole the first time.
pub trait Filter: Send {
    /// Decides about one message.
    fn judge(&mut self, message: &FilterView<'_>) -> Verdict;
}

impl<F: FnMut(&FilterView<'_>) -> Verdict + Send> Filter for F {
    fn judge(&mut self, message: &FilterView<'_>) -> Verdict {
        self(message)
    }
}

/// The filters in use: one for the whole mesh, and one for each channel that has its own. None at
/// all passes everything.
#[derive(Default)]
pub(crate) struct Filters {
    mesh: Option<Box<dyn Filter>>,
    channels: BTreeMap<ChannelName, Box<dyn Filter>>,
}

impl Filters {
    pub(super) fn set(&mut self, filter: Option<Box<dyn Filter>>) {
        self.mesh = filter;
    }

    fn set_of_channel(&mut self, channel: ChannelName, filter: Option<Box<dyn Filter>>) {
        match filter {
            Some(filter) => drop(self.channels.insert(channel, filter)),
            None => drop(self.channels.remove(&channel)),
        }
    }

    /// Whether a message of a channel is judged at all.
    fn judge_channel(&self, channel: &ChannelName) -> bool {
        self.mesh.is_some() || self.channels.contains_key(channel)
    }

    /// What both allow; whatever they say, nothing of a banned node is delivered. The channel's is not
    /// asked about what the mesh's lets go nowhere.
    fn judge(&mut self, message: &FilterView<'_>, bans: &Bans) -> Verdict {
        let of_mesh = self.mesh.as_mut().map_or(Verdict::LocalAndRemote, |filter| filter.judge(message));
        let of_both = match self.channels.get_mut(message.channel) {
            Some(filter) if of_mesh != Verdict::None => of_mesh.and(filter.judge(message)),
            _ => of_mesh,
        };
        bans.temper(message, of_both)
    }
}

impl fmt::Debug for Filters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let channels: Vec<&ChannelName> = self.channels.keys().collect();
        f.debug_struct("Filters").field("mesh", &self.mesh.is_some()).field("channels", &channels).finish()
    }
}

impl Policy {
    /// Implements `Node::set_filter`.
    pub(crate) fn set_filter(&mut self, filter: Option<Box<dyn Filter>>) {
        self.filters.set(filter);
    }

    /// Implements `Node::set_channel_filter`.
    pub(crate) fn set_channel_filter(&mut self, channel: ChannelName, filter: Option<Box<dyn Filter>>) {
        self.filters.set_of_channel(channel, filter);
    }

    /// What the filters and the bans allow for a message.
    pub(crate) fn judge(&mut self, message: &FilterView<'_>) -> Verdict {
        self.filters.judge(message, &self.bans)
    }

    /// Whether every message of a remote stream is delivered and forwarded, without being judged.
    pub(crate) fn passes_all(&self, stream: &StreamId) -> bool {
        !self.filters.judge_channel(&stream.channel) && !self.bans.has(stream.origin)
    }

    /// Whether a filter has to see the messages of a channel.
    pub(crate) fn filters_channel(&self, channel: &ChannelName) -> bool {
        self.filters.judge_channel(channel)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_goes_where_both_filters_let_it() {
        use Verdict::{Local, LocalAndRemote, None, Remote};
        let check = |of_mesh: Verdict, of_channel: Verdict, both: Verdict| {
            let mut filters = Filters::default();
            let (channel, other) = (ChannelName::new("c").unwrap(), ChannelName::new("d").unwrap());
            filters.set(Some(Box::new(move |_: &FilterView<'_>| of_mesh)));
            filters.set_of_channel(channel.clone(), Some(Box::new(move |_: &FilterView<'_>| of_channel)));
            let mut judge = |channel| {
                let (origin, empty) = (NodeId::from_bytes([1; 32]), Bytes::new());
                let origination = Origination::Remote;
                let view = FilterView { channel, origin, key: &empty, payload: &empty, hops: 1, origination };
                filters.judge(&view, &Bans::default())
            };
            assert_eq!((judge(&channel), judge(&other)), (both, of_mesh));
        };
        check(LocalAndRemote, Local, Local);
        check(Remote, LocalAndRemote, Remote);
        check(Remote, Local, None);
        check(None, LocalAndRemote, None);
        check(Local, Local, Local);
    }
}
