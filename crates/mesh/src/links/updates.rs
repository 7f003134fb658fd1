//! Changes to an established link: addresses, queue levels, roles and the peer's status.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_wire::{
    ControlFrame, Extension, Features, LinkKind, NodeAddress, PeerStatus, RelayAddress, StreamId, StreamRange,
};

use super::link::Level;
use super::{Links, Missed};
use crate::context::{ChannelMap, Context, Moment, Paced};
use crate::input::LinkId;
use crate::time::Time;

/// The effects of a neighbor's status frame.
pub(crate) struct StatusChange {
    /// Whether it is the first on the link.
    pub(crate) first: bool,
    /// Whether the neighbor has become a custodian.
    pub(crate) promoted: bool,
    pub(crate) missed: Option<Missed>,
    /// The age of the newest messages that the neighbor has already discarded. It is set only if those
    /// messages were published while the neighbor was partitioned from this node.
    pub(crate) forgotten: Option<Duration>,
}

impl Links {
    /// Records the arrival time of a control frame.
    pub(crate) fn note_heard(&mut self, now: Time, id: LinkId) {
        if let Some(link) = self.get_mut(id) {
            link.heard = now;
        }
    }

    pub(crate) fn set_low_power(&mut self, id: LinkId) {
        if let Some(link) = self.get_mut(id) {
            link.low_power = true;
        }
    }

    pub(crate) fn set_intermittent(&mut self, id: LinkId) {
        if let Some(link) = self.get_mut(id) {
            link.intermittent = true;
        }
    }

    pub(crate) fn set_selection(&mut self, id: LinkId, selection: ChannelMap<()>) {
        if let Some(link) = self.get_mut(id).filter(|link| link.features.contains(Features::SELECTION)) {
            link.selection = Some(selection);
        }
    }

    /// Returns whether the peer of a link follows a stream.
    pub(crate) fn follows(&self, id: LinkId, stream: &StreamId) -> bool {
        self.get(id).is_some_and(|link| link.follows(stream))
    }

    pub(crate) fn set_peer_low_power(&mut self, id: LinkId) {
        if let Some(link) = self.get_mut(id) {
            (link.low_power, link.peer_low_power) = (true, true);
        }
    }

    pub(crate) fn on_moved(&mut self, id: LinkId, address: SocketAddr) {
        if let Some(link) = self.get_mut(id) {
            link.address = address;
        }
    }

    /// Makes this node's status on a link claim an absence that began at `since`.
    pub(crate) fn claim_absence(&mut self, id: LinkId, since: Moment) {
        if let Some(link) = self.get_mut(id) {
            link.status.claim(since);
        }
    }

    pub(crate) fn update_status(
        &mut self,
        now: Time,
        id: LinkId,
        status: PeerStatus,
    ) -> Option<StatusChange> {
        let link = self.get_mut(id)?;
        let link_age = now.since(link.since);
        let known = &mut link.status;
        let promoted = status.custodian && !known.is_custodian();
        let forgot = known.expired_while_partitioned(now, link_age, status);
        Some(StatusChange {
            first: known.joined().is_none(),
            promoted,
            missed: known.update(now, status),
            forgotten: status.forgotten_age.filter(|_| forgot),
        })
    }

    /// Records the fill level of a link's interactive send queue, and notifies the neighbor when congestion
    /// begins or ends. Returns whether the queue has drained and accepts messages again.
    pub(crate) fn set_data_level(&mut self, cx: &mut Context, now: Time, id: LinkId, level: Level) -> bool {
        let Some(link) = self.get_mut(id) else { return false };
        if link.level == Level::Low {
            link.high_since = now;
        }
        // A later report of "high" does not downgrade "full".
        link.level = if level == Level::Low { level } else { link.level.max(level) };
        let (congested, up) = (link.level == Level::Full, link.carries_floods());
        if up && (congested || level == Level::Low) && congested != link.congestion_reported {
            link.congestion_reported = congested;
            cx.send_control(id, ControlFrame::Congestion { congested });
        }
        level == Level::Low && up
    }

    /// Records the fill level of a link's bulk send queue. Returns whether the queue has drained and accepts
    /// messages again.
    pub(crate) fn set_bulk_level(&mut self, now: Time, id: LinkId, level: Level) -> bool {
        let Some(link) = self.get_mut(id) else { return false };
        if link.bulk == Level::Low {
            link.bulk_high_since = now;
        }
        link.bulk = if level == Level::Low { level } else { link.bulk.max(level) };
        level == Level::Low && link.carries_floods()
    }

    /// Turns a trial link, which was opened to measure the RTT, into an ordinary near link.
    pub(crate) fn end_trial(&mut self, id: LinkId) {
        if let Some(link) = self.get_mut(id).filter(|link| link.kind == LinkKind::Trial) {
            link.kind = LinkKind::Near;
        }
    }

    /// Records that the peer opened the link to heal a partition. The link is not pruned before
    /// `protected_until`.
    pub(crate) fn note_healer(&mut self, id: LinkId, protected_until: Option<Time>) {
        if let Some(link) = self.get_mut(id) {
            link.opened_to_heal = true;
            link.heals_until = protected_until.or(link.heals_until);
        }
    }

    /// Clears the expired pruning protection of links that were opened to heal a partition.
    pub(crate) fn end_healing(&mut self, now: Time) {
        for link in self.iter_mut().filter(|link| link.is_up() && !link.is_healing(now)) {
            link.heals_until = None;
        }
    }

    /// Returns whether both ends of a link support a feature.
    pub(crate) fn supports(&self, id: LinkId, feature: Features) -> bool {
        self.get(id).is_some_and(|link| link.features.contains(feature))
    }

    /// Sends an extension frame, unless the link does not support the feature that the frame needs.
    pub(crate) fn send_extension(&self, cx: &mut Context, link: LinkId, extension: &Extension) {
        if self.supports(link, extension.feature()) {
            let paced = match extension {
                Extension::TimelineRequest(stream) | Extension::PredecessorRequest(stream) => {
                    Some(Paced::Essential(Paced::bytes([stream])))
                }
                Extension::CustodyRequest(request) => {
                    Some(Paced::Repeatable(Paced::bytes(request.ranges.iter().map(StreamRange::stream))))
                }
                Extension::CustodyReply { positions, .. } => {
                    Some(Paced::Repeatable(Paced::bytes(positions.iter().map(|at| &at.stream))))
                }
                Extension::Want(messages) => Some(Paced::Repeatable(Paced::bytes([messages.stream()]))),
                Extension::AlsoCalled { ranges, .. } => {
                    Some(Paced::Essential(Paced::bytes(ranges.iter().map(StreamRange::stream))))
                }
                Extension::Have(batches) => {
                    Some(Paced::Repeatable(Paced::bytes(batches.iter().map(StreamRange::stream))))
                }
                Extension::HaveChunks(chunks) | Extension::PullChunks(chunks) => {
                    Some(Paced::Repeatable(Paced::bytes(chunks.iter().map(|chunk| &chunk.stream))))
                }
                _ => None,
            };
            cx.send_paced(link, extension.to_frame(), paced);
        }
    }

    /// Returns a node's reported addresses, without those that would reach this node's own machine. This
    /// node's own addresses are removed. Loopback addresses are removed too, unless this node or one of its
    /// links uses loopback.
    pub(crate) fn dialable_addresses<'a>(
        &self,
        cx: &Context,
        reported: &'a NodeAddress,
    ) -> Option<Cow<'a, NodeAddress>> {
        let own = &cx.me.addresses;
        let is_loopback = |address: &SocketAddr| address.ip().is_loopback();
        // Many nodes share one relay.
        let is_own =
            |address: &SocketAddr| own.contains(address) && RelayAddress::from_entry(*address).is_none();
        let is_odd = |address: &SocketAddr| is_loopback(address) || is_own(address);
        if !reported.addresses().iter().any(is_odd) {
            return Some(Cow::Borrowed(reported));
        }
        let is_local = own.iter().any(is_loopback) || self.iter().any(|link| is_loopback(&link.address));
        let may_be = |address: &&SocketAddr| !is_own(address) && (is_local || !is_loopback(address));
        NodeAddress::new(reported.node(), reported.addresses().iter().filter(may_be).copied()).map(Cow::Owned)
    }
}
