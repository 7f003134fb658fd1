//! Carrying out the core's orders, and handing on what it tells.

use peerchannel_mesh::{Batched, CloseCause, Deliveries, Delivery, DeliveryLane, Event, Output};
use peerchannel_transport::CloseReason;
use peerchannel_wire::{MemberName, MemberRecord, NodeId, StreamId};
use tracing::field::display;

use super::Driver;
use super::crypto::{Claim, Job};
use super::replies::RouteReply;
use super::wake::{Done, Purpose};
use crate::dispatch::Messages;
use crate::net::{DialError, PeerRoute, dial};
use crate::platform::wall_ms;
use crate::types::{
    Direct, Gap, Incoming, IncomingDirect, Incomplete, MeshEvent, MeshSize, Message, Reached, Refusal,
};

impl Driver {
    pub(super) fn carry_out(&mut self, output: Output) {
        match output {
            Output::Dial { dial: id, candidate } => {
                let node = candidate.node.map(|node| display(node.short()));
                tracing::debug!(event = "dialing", node, addresses = ?candidate.addresses, "dialing");
                let (node, entry) = (self.node.state().clone(), self.entry.clone());
                self.spawn(Purpose::Dial(id), async move {
                    match dial(&node, &entry, id, &candidate).await {
                        Ok(opened) => Done::Dialed(Box::new(opened)),
                        Err(DialError { address, failure }) => {
                            Done::DialFailed { dial: id, address, failure }
                        }
                    }
                });
            }
            Output::Knock(address) => self.node.state().endpoint.knock(address),
            Output::Establish { link, number } => self.links.establish(link, number),
            Output::Control { link, frame } => self.links.control(link, frame, &mut self.pending),
            Output::Data { link, frame } => self.links.data(link, &frame, &mut self.pending),
            Output::Finish { link, farewell } => self.links.finish(link, farewell, &mut self.pending),
            Output::Close { link, cause } => self.links.close(link, close_reason(cause)),
            Output::Resolve => {
                let lookup = self.discovery.resolve();
                self.spawn(Purpose::Resolve, async move { Done::Resolved(lookup.await) });
            }
            Output::Sign { job, transcript } => {
                self.jobs.push_back(Job::Sign { job, transcript });
            }
            Output::Verify { job, signer, transcript, signature } => {
                self.jobs.push_back(Job::Verify { job, claim: Claim { signer, transcript, signature } });
            }
            Output::VerifyMember { job, record } => self.jobs.push_back(Job::VerifyMember { job, record }),
            Output::Deliver(delivery) => self.deliver(delivery),
            Output::History { token, past } => self.tell_history(token, past),
            Output::Event(event) => self.emit(event),
        }
    }

    /// Hands on a message, and those of its stream that come right after it: their readers are
    /// woken once.
    fn deliver(&mut self, first: Delivery) {
        let stream = first.stream.clone();
        if first.sequence.get() == 1 && first.lane == DeliveryLane::Reliable {
            let follows =
                self.core.with(|core, _| core.retention().at_or_before(&stream, first.sequence)?.follows());
            self.registry.order_after(&stream, follows.as_ref());
        }
        let name = self.name_of(stream.origin);
        let is_next = |order: &mut Batched| matches!(order, Batched::Output(Output::Deliver(next)) if next.stream == stream);
        let mut messages = Vec::new();
        let mut take = |delivery: Delivery| {
            trace_delivery(&delivery);
            messages.push(Incoming::Message(Message::new(delivery, name.clone())));
        };
        take(first);
        while let Some(Batched::Output(Output::Deliver(delivery))) = self.orders.pop_front_if(is_next) {
            take(delivery);
        }
        self.registry.deliver(&stream.channel, &messages);
    }

    pub(super) fn deliver_batch(&self, deliveries: Deliveries) {
        if tracing::enabled!(tracing::Level::TRACE) {
            deliveries.clone().for_each(|delivery| trace_delivery(&delivery));
        }
        let name = self.name_of(deliveries.stream().origin);
        self.registry.order_after(deliveries.stream(), deliveries.batch().follows().as_ref());
        self.registry.deliver_batch(&Messages::new(deliveries, name));
    }

    /// How a member is reached, for a stream of the application's own.
    pub(super) fn reply_with_route(&self, member: NodeId, reply: RouteReply) {
        let route = self.core.with(|core, now| core.way_for_stream(now, member)).map(|candidate| PeerRoute {
            node: self.node.state().clone(),
            mesh: self.entry.clone(),
            candidate,
        });
        // A caller that no longer waits does not want to know.
        let _ = reply.send(route);
    }

    /// The name a member shows; empty while it is not known here.
    pub(super) fn name_of(&self, node: NodeId) -> MemberName {
        self.core.name_of(node).unwrap_or_default()
    }

    /// Tells the store and the replays what concerns them.
    fn observe(&mut self, event: &Event) {
        match event {
            Event::NeighborUp { node, .. }
            | Event::MemberUp { node, .. }
            | Event::MemberChanged { node, .. }
            | Event::MemberDown { node, .. }
                if self.core.with(|core, _| core.record_of(*node).is_some_and(MemberRecord::is_archive)) =>
            {
                self.peers.send_replace(());
                if !matches!(event, Event::MemberDown { .. }) {
                    self.disruptions.send_modify(|count| count.others += 1);
                }
                self.replay_waiting_histories();
                self.follow_archives();
            }
            Event::NeighborUp { .. } => self.peers.send_replace(()),
            Event::Online => {
                self.disruptions.send_modify(|count| count.connects += 1);
                self.durable.note_missed();
            }
            Event::Incomplete { .. } => {
                self.disruptions.send_modify(|count| count.others += 1);
                self.durable.note_missed();
            }
            Event::Gap { .. } => self.durable.note_missed(),
            Event::PublishReady => self.durable.note_publish_ready(),
            Event::GrantRevoked(revocation) => self.durable.keep_revocation(*revocation),
            _ => {}
        }
    }

    fn emit(&mut self, event: Event) {
        self.observe(&event);
        let event = match event {
            Event::Online => {
                self.readiness.send_modify(|readiness| readiness.online = true);
                MeshEvent::Online
            }
            Event::Offline => {
                self.readiness.send_modify(|readiness| readiness.online = false);
                MeshEvent::Offline
            }
            Event::NeighborUp { node, address } => MeshEvent::NeighborUp { node, address },
            Event::NeighborDown { node, loss } => MeshEvent::NeighborDown { node, reason: loss },
            Event::MemberUp { node, name, epoch } => {
                let member = self.core.with(|core, _| core.member(node));
                MeshEvent::MemberUp {
                    node,
                    name,
                    epoch,
                    suspended: member.as_ref().is_some_and(|member| member.suspended),
                    metadata: member.map(|member| member.metadata).unwrap_or_default(),
                }
            }
            Event::MemberChanged { node, name } => {
                let Some(member) = self.core.with(|core, _| core.member(node)) else { return };
                MeshEvent::MemberChanged {
                    node,
                    name,
                    suspended: member.suspended,
                    metadata: member.metadata,
                }
            }
            Event::MembersKnown { members, complete } => {
                self.readiness.send_modify(|readiness| readiness.members_known = true);
                self.replay_waiting_histories();
                self.follow_archives();
                self.tell_held_histories();
                MeshEvent::MembersKnown { size: MeshSize { members, complete } }
            }
            Event::MemberDown { node, name, loss } => MeshEvent::MemberDown { node, name, reason: loss },
            Event::DialFailed { node, address, failure } => {
                MeshEvent::from_dial_failure(node, address, failure)
            }
            Event::ConnectRefused { node, address, reason } => {
                MeshEvent::Refused { node: Some(node), address: Some(address), reason: Refusal::from(reason) }
            }
            Event::Gap { stream, first, last, reason } => {
                let name = self.name_of(stream.origin);
                let channel = stream.channel.clone();
                let gap = Gap::new(stream, name, first, last, reason);
                return self.registry.deliver(&channel, &[Incoming::Gap(gap)]);
            }
            Event::Committed { channel, through } => return self.core.committed(&channel, through),
            Event::Uncommitted { channel, first, last } => {
                self.readiness.send_modify(|readiness| readiness.left_behind.add_uncommitted(first, last));
                MeshEvent::Uncommitted { channel, first, last }
            }
            Event::HandoffFailed(range) => {
                let (StreamId { origin: from, epoch, channel }, first, last) =
                    (range.stream().clone(), range.first(), range.last());
                self.readiness.send_modify(|readiness| readiness.left_behind.add_unplaced(first, last));
                MeshEvent::HandoffFailed { channel, from, epoch, first, last }
            }
            Event::Incomplete { channel, reason } => {
                return self.registry.incomplete(Incomplete::new(channel, reason));
            }
            Event::HistoryIncomplete { token, reason } => return self.beginnings.incomplete(token, reason),
            Event::PublishReady => {
                self.publish_ready = true;
                return;
            }
            Event::Direct { from, payload } => {
                let direct = Direct { from, name: self.name_of(from), payload };
                return self.registry.direct(IncomingDirect::Direct(direct));
            }
            Event::DirectDone { token, result } => {
                if let Some((member, reply)) = self.replies.direct_done(token, result) {
                    self.reply_with_route(member, reply);
                }
                return;
            }
            Event::Reached { token, members, of } => {
                return self.replies.counted(token, Reached { members, of });
            }
            Event::GrantRevoked(revocation) => {
                let admission = &self.entry.admission;
                let is_own = admission.grant_uses_left(&revocation.grant).is_some();
                admission.revoke_grant(&revocation, wall_ms());
                if !is_own {
                    return;
                }
                MeshEvent::TicketRevoked
            }
            Event::EpochStale { known } => return self.raise_epoch(known),
            Event::IdentityConflict { addresses, displaced, .. } => MeshEvent::IdentityConflict {
                addresses: peerchannel_wire::RelayAddress::split(&addresses).0,
                displaced,
            },
            Event::Misbehaved { node, .. } => return self.blame(node),
            Event::Overloaded(what) => MeshEvent::Overloaded(what),
            Event::Left => {
                // Told as the last event, when everything else is over too.
                self.left = true;
                return;
            }
            other => {
                tracing::debug!(?other, "an event this release does not tell");
                return;
            }
        };
        if self.unanswered.is_news(&event) {
            self.registry.event(event);
        } else {
            event.log();
        }
    }
}

fn trace_delivery(Delivery { stream, sequence, hops, payload, .. }: &Delivery) {
    tracing::trace!(
        event = "message_delivered", channel = %stream.channel, node = %stream.origin.short(),
        sequence = sequence.get(), hops, bytes = payload.len(), "delivered"
    );
}

/// What the peer is told.
const fn close_reason(cause: CloseCause) -> CloseReason {
    match cause {
        CloseCause::Done => CloseReason::Unused,
        CloseCause::Unwanted => CloseReason::Busy,
        CloseCause::Violation => CloseReason::ProtocolViolation,
        CloseCause::TooLate => CloseReason::DeadlinePassed,
    }
}
