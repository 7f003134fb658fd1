//! Public methods of `Node` for propagation filters, bans, rights, expulsions and the revocation of tickets.

use std::time::Duration;

use peerchannel_wire::{ChannelName, Expulsion, NodeId, Revocation, Rights};

use crate::node::Node;
use crate::policy::{Filter, TooManyExpulsions};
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

    /// Delivers only the messages that `rights` allow this node to read. It still forwards the others.
    pub fn set_rights(&mut self, rights: Rights) {
        self.policy.set_rights(rights);
    }

    /// Accepts messages only from publishers whose record this node has, also in a history and with a sampled member
    /// table. Call it once any member has limited rights, which could otherwise publish with an uncertified key.
    pub const fn require_publisher_records(&mut self) {
        self.membership.require_publisher_records();
    }

    /// Adds a verified expulsion, and sends it to all members. Returns `false` if it is known or superseded.
    ///
    /// The driver must itself find the members that it applies to, and pass them as
    /// [`Input::Expelled`](crate::Input::Expelled).
    ///
    /// # Errors
    /// [`TooManyExpulsions`]. No state changes.
    pub fn add_expulsion(&mut self, now: Time, expulsion: &Expulsion) -> Result<bool, TooManyExpulsions> {
        let is_new = self.policy.expulsions_mut().add(&mut self.cx, &self.links, now, expulsion);
        self.dispatch(now);
        is_new
    }

    /// Returns the expulsions in the order of their names.
    pub fn expulsions(&self) -> impl ExactSizeIterator<Item = &Expulsion> {
        self.policy.expulsions().iter()
    }

    /// Broadcasts the revocation of a ticket's grant, so that the ticket no longer admits any node.
    pub fn revoke(&mut self, now: Time, revocation: Revocation) {
        self.policy.revoke(&mut self.cx, &self.links, now, revocation);
        self.dispatch(now);
    }
}
