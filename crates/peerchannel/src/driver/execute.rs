//! Dispatch of the handles' commands to the core and to the driver's components.

use std::time::Duration;

use peerchannel_mesh::Node;
use peerchannel_wire::Rights;

use super::command::Command;
use super::{Driver, access};
use crate::credentials::Certificates;
use crate::host::Request;
use crate::types::{CertificateRefusal, DirectError, ExpelError, MeshEvent};

impl Driver {
    /// Executes a command. Errors in sending a reply are ignored: they only mean that the caller stopped waiting.
    pub(super) fn handle_command(&mut self, command: Command) {
        let cx = &self.cx;
        match command {
            Command::Host(request) => self.handle_request(request),
            Command::History(request, reply) => {
                if let Some(begun) = self.subscriptions.histories().subscribe(cx, &mut self.tasks, *request) {
                    let _ = reply.send(begun);
                }
            }
            Command::CountMembersWith { channel, sequence, within, reply } => {
                let sequence = cx.core.sequence_at(&channel, sequence);
                let token =
                    cx.core.with(|core, now| core.count_members_with(now, &channel, sequence, within));
                self.replies.await_count(token, reply);
            }
            Command::Direct { to, payload, reply } => {
                let recipient =
                    cx.core.with(|core, _| core.record_of(to).map(|record| record.rights().clone()));
                match cx.info.rights().check_direct(&recipient.unwrap_or(Rights::ALL)) {
                    Ok(()) => {
                        let token = cx.core.with(|core, now| core.send_direct(now, to, payload));
                        self.replies.await_direct(token, reply);
                    }
                    Err(missing) if missing.is_remote => _ = reply.send(Err(DirectError::RecipientForbidden)),
                    Err(_) => _ = reply.send(Err(DirectError::Forbidden)),
                }
            }

            Command::SetFilter { channel, filter, reply } => {
                let filter = filter.map(|filter| self.notifier.guard_filter(filter));
                cx.core.with(|core, _| match channel {
                    Some(channel) => core.set_channel_filter(channel, filter),
                    None => core.set_filter(filter),
                });
                let _ = reply.send(());
            }
            Command::SetPriority { channel, priority, reply } => {
                cx.core.with(|core, _| core.set_priority(&channel, priority));
                self.publishing.resume(&cx.core);
                let _ = reply.send(());
            }
            Command::SetMaxDelay { channel, delay, reply } => {
                cx.core.with(|core, _| core.set_max_delay(&channel, delay));
                if let Some(runs) = self.runs.as_ref().filter(|_| delay.is_some()) {
                    runs.note_live_feed(channel);
                }
                let _ = reply.send(());
            }
            Command::TakeCustody(channel) => cx.core.with(|core, _| core.add_custody_channel(channel)),
            Command::Refresh => cx.core.with(Node::refresh),
            Command::RenewEpoch => cx.core.with(Node::renew_epoch),
            Command::Suspend => cx.core.with(Node::suspend),
            Command::Resume => cx.core.with(Node::resume),
            Command::SetMetadata { metadata, reply } => {
                let _ = reply.send(cx.core.with(|core, now| core.set_metadata(now, metadata)));
            }
            Command::Leave(timeout) => self.leave(timeout),
            Command::Size(reply) => _ = reply.send(self.view().size()),

            Command::Status(reply) => {
                self.links.detect_migrations();
                self.drain();
                let _ = reply.send(self.view().status());
            }
            Command::ProbeNetwork(reply) => _ = reply.send(self.view().network_probe()),
            Command::Ban { node, lasts, reply } => _ = reply.send(access::ban(cx, node, lasts)),
            Command::Unban { node, reply } => _ = reply.send(access::unban(cx, node)),
            Command::Bans(reply) => _ = reply.send(self.view().bans()),
            Command::ChangePassword { password, overlap, reply } => {
                self.credentials.password().change(cx, &self.discovery, &password, overlap);
                let _ = reply.send(());
            }
            Command::Reloader(reply) => {
                let _ = reply.send(self.credentials.certificates().map(Certificates::reloader));
            }
            Command::Expel { name, through, reply } => {
                let certificates = self.credentials.certificates_mut().ok_or(ExpelError::NoCertificates);
                let result =
                    certificates.and_then(|certificates| certificates.expel(&cx.env(), &name, through));
                self.expel_rejected();
                let _ = reply.send(result);
            }
            Command::Expelled(reply) => _ = reply.send(self.view().expelled()),
            Command::Node(reply) => _ = reply.send(cx.node.clone()),
            Command::Stats(reply) => _ = reply.send(self.view().stats()),
            Command::Diagnostics(reply) => _ = reply.send(self.view().diagnostics()),
            Command::Revoke { revocation, reply } => {
                cx.core.with(|core, now| core.revoke(now, revocation));
                let _ = reply.send(());
            }
            Command::Startup(reply) => _ = reply.send(self.network.reachability().startup()),
            Command::Invite { invitation, reply } => _ = reply.send(self.view().ticket(invitation)),
        }
        self.drain();
    }

    fn handle_request(&mut self, request: Request) {
        let cx = &self.cx;
        match request {
            Request::Publish(request) => {
                self.publishing.publish(&cx.core, &cx.info, self.links.datagram_limit(), request);
            }
            Request::Reach { member, silent, reply } => self.replies.find_route(cx, member, silent, reply),
            Request::Members(reply) => _ = reply.send(self.view().members()),
            Request::Positions { channels, reply } => {
                let positions = self.view().positions(&channels);
                self.drain();
                let _ = reply.send(positions);
            }
        }
    }

    /// No member accepts anything from this node any more, so its application must not believe otherwise.
    pub(super) fn leave_as_rejected(&mut self, reason: CertificateRefusal) {
        let info = &self.cx.info;
        if info.checks_own_rights() && !self.shutdown.is_leaving() {
            let node = info.node();
            let name = info.name().clone();

            self.cx.registry.event(MeshEvent::Expelled { node, name, reason });
            self.leave(Some(Duration::ZERO));
        }
    }

    fn leave(&mut self, timeout: Option<Duration>) {
        if !self.shutdown.start(timeout) {
            return;
        }
        #[cfg(feature = "port-mapping")]
        self.shutdown.schedule_unmapping(&self.cx.node);
        // The anchors are stored one last time while this node still has neighbors.
        if let Some(mut anchors) = self.anchors.take() {
            anchors.store(&self.cx, &mut self.tasks);
        }
        if let Some(runs) = &self.runs
            && self.discovery.uses_lan()
        {
            self.cx.core.with(|core, _| runs.note_member(core));
        }
        self.discovery.unregister();
        self.cx.core.with(|core, now| match timeout {
            Some(timeout) => core.leave_within(now, timeout),
            None => core.leave(now),
        });
    }
}
