//! The public methods for filters, bans and revoked tickets.

use std::time::Duration;

use peerchannel_wire::{ChannelName, NodeId, Revocation};

use crate::node::Node;
use crate::policy::Filter;
use crate::time::Time;

impl Node {
    /// Who is banned, and for how long yet.
    pub fn bans(&self, now: Time) -> impl Iterator<Item = (NodeId, Duration)> {
        self.policy.remaining_bans(now)
    }

    /// Replaces the propagation filter; `None` passes everything. Messages judged before
    /// keep their verdict.
    pub fn set_filter(&mut self, filter: Option<Box<dyn Filter>>) {
        self.policy.set_filter(filter);
    }

    /// Replaces the propagation filter of one channel, which has its say beside that of the mesh:
    /// a message goes where both let it. `None` leaves it to that one.
    pub fn set_channel_filter(&mut self, channel: ChannelName, filter: Option<Box<dyn Filter>>) {
        self.policy.set_channel_filter(channel, filter);
    }

    /// Tells all members that a grant admits nobody any more.
    pub fn revoke(&mut self, now: Time, revocation: Revocation) {
        self.policy.revoke(&mut self.cx, &self.links, now, revocation);
        self.dispatch(now);
    }
}
