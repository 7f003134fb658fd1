//! Reporting of the core's events: to the application as [`MeshEvent`]s, and to handles and background tasks
//! through watch channels.

use std::time::Duration;

use peerchannel_mesh::{Event, Filter};
use peerchannel_wire::{MemberRecord, NodeId, RelayAddress, Right, StreamId};
use tokio::sync::watch;

use super::context::Context;
use super::filter::FilterPanics;
use super::unanswered::UnreachableFilter;
use crate::host::{Disruptions, Readiness, Watches};
use crate::types::{
    Direct, Gap, Incoming, IncomingDirect, Incomplete, MeshEvent, MeshSize, Refusal, log_target,
};

/// The sending ends of a driver's watch channels, and the state that suppresses repeated events.
#[derive(Default)]
pub(super) struct Notifier {
    readiness: watch::Sender<Readiness>,
    /// Notified when a neighbor connects, or an archive appears, changes or disappears.
    peers: watch::Sender<()>,
    members: watch::Sender<()>,
    disruptions: watch::Sender<Disruptions>,
    unreachable: UnreachableFilter,
    filter_panics: FilterPanics,
}

impl Notifier {
    /// Applies an event of the core to the watch channels and the message store. Returns whether the event
    /// concerns a member that is an archive.
    pub(super) fn observe(&self, cx: &Context, event: &Event) -> bool {
        if let Event::MemberUp { .. } | Event::MemberChanged { .. } | Event::MemberDown { .. } = event {
            self.members.send_replace(());
        }
        match event {
            Event::NeighborUp { node, .. }
            | Event::MemberUp { node, .. }
            | Event::MemberChanged { node, .. }
            | Event::MemberDown { node, .. }
                if cx.core.with(|core, _| core.record_of(*node).is_some_and(MemberRecord::is_archive)) =>
            {
                self.peers.send_replace(());
                if !matches!(event, Event::MemberDown { .. }) {
                    self.disruptions.send_modify(|count| count.others += 1);
                }
                return true;
            }
            Event::NeighborUp { .. } => self.peers.send_replace(()),
            Event::MemberUp { node, .. } if is_inviter(cx, *node) => self.peers.send_replace(()),
            Event::Online => self.disruptions.send_modify(|count| count.connects += 1),
            Event::Incomplete { .. } => self.disruptions.send_modify(|count| count.others += 1),
            Event::Uncommitted { channel, first, last } if cx.host.flush().covers(channel) => {
                self.readiness.send_modify(|readiness| readiness.unflushed += last.get() - first.get() + 1);
            }
            _ => {}
        }
        if let (Some(store), Some(outbox)) = (cx.parts.store(), cx.parts.outbox()) {
            match event {
                Event::Online | Event::Incomplete { .. } | Event::Gap { .. } => store.note_missed(),
                Event::PublishReady => outbox.note_publish_ready(),
                Event::GrantRevoked(revocation) => {
                    _ = store.writer().submit(|changes| changes.revoke(*revocation));
                }
                _ => {}
            }
        }
        self.update_readiness(event);
        false
    }

    /// Passes an event of the core to the application's event stream or subscriptions.
    pub(super) fn emit(&mut self, cx: &Context, event: Event) {
        match event {
            Event::Gap { stream, .. } if !cx.info.rights().may_read(&stream.channel) => {}
            Event::Gap { stream, first, last, reason } => {
                let name = cx.name_of(stream.origin);
                let channel = stream.channel.clone();
                let skipped = cx.core.with(|core, _| core.is_live_feed(&stream));
                let gap = Gap { skipped, ..Gap::new(stream, name, first, last, reason) };
                cx.registry.deliver(&channel, &[Incoming::Gap(gap)]);
            }
            Event::Incomplete { channel, reason } => cx.registry.incomplete(Incomplete::new(channel, reason)),
            Event::Direct { from, payload } => {
                cx.registry.direct(IncomingDirect::Direct(Direct { from, name: cx.name_of(from), payload }));
            }
            event => match to_mesh_event(cx, event) {
                Some(event) if self.unreachable.should_report(&event) => cx.registry.event(event),
                Some(repeated) => repeated.log(),
                None => {}
            },
        }
    }

    /// Reports that the process did not run for the duration `lasted`.
    pub(super) fn report_pause(&self, cx: &Context, lasted: Duration) {
        self.disruptions.send_modify(|count| count.others += 1);
        cx.registry.event(MeshEvent::Paused { lasted });
    }

    /// Wraps a propagation filter so that its panics are caught and counted.
    pub(super) fn guard_filter(&self, filter: Box<dyn Filter>) -> Box<dyn Filter> {
        self.filter_panics.guard(filter)
    }

    /// Emits an event if a propagation filter has panicked since the last call.
    pub(super) fn report_filter_panics(&mut self, cx: &Context) {
        if let Some(panics) = self.filter_panics.take_unreported() {
            tracing::error!(target: super::LOG_TARGET, panics, "the propagation filter panicked");
            cx.registry.event(MeshEvent::FilterPanicked);
        }
    }

    pub(super) fn set_offline(&self) {
        self.readiness.send_modify(|readiness| readiness.online = false);
    }

    pub(super) fn is_online(&self) -> bool {
        self.readiness.borrow().online
    }

    pub(super) fn filter_panics(&self) -> u64 {
        self.filter_panics.count()
    }

    pub(super) fn watches(&self) -> Watches {
        Watches::new(
            self.readiness.subscribe(),
            self.peers.subscribe(),
            self.members.subscribe(),
            self.disruptions.subscribe(),
        )
    }

    fn update_readiness(&self, event: &Event) {
        let readiness = &self.readiness;
        match event {
            Event::Online => readiness.send_modify(|readiness| readiness.online = true),
            Event::Offline => self.set_offline(),
            Event::MembersKnown { .. } => readiness.send_modify(|readiness| readiness.members_known = true),
            Event::Uncommitted { first, last, .. } => {
                readiness.send_modify(|readiness| readiness.left_behind.add_uncommitted(*first, *last));
            }
            Event::HandoffFailed(range) => {
                readiness
                    .send_modify(|readiness| readiness.left_behind.add_unplaced(range.first(), range.last()));
            }
            _ => {}
        }
    }
}

/// Converts an event of the core to its public form, if it has one.
fn to_mesh_event(cx: &Context, event: Event) -> Option<MeshEvent> {
    Some(match event {
        Event::Online => MeshEvent::Online,
        Event::Offline => MeshEvent::Offline,
        Event::NeighborUp { node, address } => MeshEvent::NeighborUp { node, address },
        Event::NeighborDown { node, loss } => MeshEvent::NeighborDown { node, reason: loss },
        Event::MemberUp { node, name, epoch } => {
            let member = cx.core.with(|core, _| core.member(node));
            MeshEvent::MemberUp {
                node,
                name,
                epoch,
                suspended: member.as_ref().is_some_and(|member| member.suspended),
                metadata: member.map_or_default(|member| member.metadata),
            }
        }
        Event::MemberChanged { node, name } => {
            let member = cx.core.with(|core, _| core.member(node))?;
            MeshEvent::MemberChanged { node, name, suspended: member.suspended, metadata: member.metadata }
        }
        Event::MembersKnown { members, complete } => {
            MeshEvent::MembersKnown { size: MeshSize { members, complete } }
        }
        Event::MemberDown { node, name, loss } => MeshEvent::MemberDown { node, name, reason: loss },
        Event::DialFailed { node, address, failure } => MeshEvent::from_dial_failure(node, address, failure),
        Event::ConnectRefused { node, address, reason } => {
            MeshEvent::Refused { node: Some(node), address: Some(address), reason: Refusal::from(reason) }
        }
        Event::Uncommitted { channel, first, last } => MeshEvent::Uncommitted { channel, first, last },
        Event::HandoffFailed(range) => {
            let StreamId { origin: from, epoch, channel } = range.stream().clone();
            MeshEvent::HandoffFailed { channel, from, epoch, first: range.first(), last: range.last() }
        }
        Event::IdentityConflict { addresses, displaced, .. } => {
            MeshEvent::IdentityConflict { addresses: RelayAddress::split(&addresses).0, displaced }
        }
        Event::Overloaded(what) => MeshEvent::Overloaded(what),
        other => {
            tracing::debug!(target: log_target::OUTPUTS, ?other, "an event this release does not tell");
            return None;
        }
    })
}

/// Returns whether a member may be able to renew this node's certificate.
fn is_inviter(cx: &Context, node: NodeId) -> bool {
    let may_invite = |record: &MemberRecord| record.rights().holds(&Right::Invite);
    cx.info.member().is_some() && cx.core.with(|core, _| core.record_of(node).is_some_and(may_invite))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_known_flag_stays_set_after_going_offline() {
        let notifier = Notifier::default();
        let readiness = notifier.watches().readiness();
        let after = |event: Event| {
            notifier.update_readiness(&event);
            (notifier.is_online(), readiness.borrow().members_known)
        };
        assert_eq!(after(Event::Online), (true, false));
        assert_eq!(after(Event::MembersKnown { members: 2, complete: true }), (true, true));
        assert_eq!(after(Event::Offline), (false, true));
    }
}
