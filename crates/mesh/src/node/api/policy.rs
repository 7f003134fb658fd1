//! Public methods of `Node` for propagation filters, bans and the revocation of tickets.

use std::time::Duration;

use peerchannel_wire::{ChannelName, NodeId, Revocation};

use crate::node::Node;
use crate::policy::Filter;
use crate::time::Time;

impl Node {
    /// Returns the banned nodes with the remaining duration of each ban.
    pub fn bans(&self, now: Time) -> impl Iterator<Item = (NodeId, Duration)> {
        self.policy.remaining_bans(now)
    }

    /// Replaces the propagation filter. `None` passes everything. Messages that were already evaluated keep
    /// their verdict.
    pub fn set_filter(&mut self, filter: Option<Box<dyn Filter>>) {
        self.policy.set_filter(filter);
    }

    /// Replaces the propagation filter of one channel. A message must pass both this filter and the mesh-wide
    /// one. With `None`, only the mesh-wide filter applies.
    pub fn set_channel_filter(&mut self, channel: ChannelName, filter: Option<Box<dyn Filter>>) {
        self.policy.set_channel_filter(channel, filter);
    }

    /// Broadcasts the revocation of a ticket's grant, so that the ticket no longer admits any node.
    pub fn revoke(&mut self, now: Time, revocation: Revocation) {
        self.policy.revoke(&mut self.cx, &self.links, now, revocation);
        self.dispatch(now);
    }
}
