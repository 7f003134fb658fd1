//! Doing what handles ask, and answering their questions.

use std::sync::atomic::Ordering;

use peerchannel_mesh::{Node, Time};
use peerchannel_transport::Path;
use peerchannel_wire::{Diagnostics, RelayAddress};

use super::certificates::Certificates;
use super::command::Command;
use super::filter::Guarded;
use super::reachability::first_addresses;
use super::{Driver, invite, store_report};
use crate::types::{Ban, MemberInfo, MeshSize, MeshStats, NeighborInfo, Status, StoreId};

impl Driver {
    pub(super) fn handle_command(&mut self, command: Command) {
        // A caller that no longer waits does not want the answer.
        match command {
            Command::Publish(order) => {
                let limit = self.links.datagram_limit();
                self.publishing.publish(&self.core, &self.info, limit, order);
            }
            Command::History { channels, largest, lossless, history, resumes_latest, reply } => {
                self.begin_history(channels, largest, lossless, (history, resumes_latest), reply);
            }
            Command::CountMembersWith { channel, sequence, within, reply } => {
                let sequence = self.core.sequence_at(&channel, sequence);
                let counted =
                    self.core.with(|core, now| core.count_members_with(now, &channel, sequence, within));
                self.replies.await_count(counted, reply);
            }
            Command::Direct { to, payload, reply } => {
                let sent = self.core.with(|core, now| core.send_direct(now, to, payload));
                self.replies.await_direct(sent, reply);
            }
            Command::Reach { member, silent, reply } => {
                let route = self.core.with(|core, now| match core.way_for_stream(now, member) {
                    Ok(_) if !silent => Ok(None),
                    _ => core.approach(now, member),
                });
                match route {
                    Ok(None) => self.reply_with_route(member, reply),
                    Ok(Some(token)) => self.replies.await_route(token, member, reply),
                    Err(error) => {
                        let _ = reply.send(Err(error));
                    }
                }
            }
            Command::SetFilter { channel, filter, reply } => {
                let panics = &self.filter_panics;
                let filter = filter.map(|filter| Guarded::boxed(filter, panics));
                self.core.with(|core, _| match channel {
                    Some(channel) => core.set_channel_filter(channel, filter),
                    None => core.set_filter(filter),
                });
                let _ = reply.send(());
            }
            Command::SetPriority { channel, priority, reply } => {
                self.core.with(|core, _| core.set_priority(&channel, priority));
                self.publishing.sort(&self.core);
                let _ = reply.send(());
            }
            Command::TakeCustody(channel) => self.core.with(|core, _| core.add_custody_channel(channel)),
            Command::Refresh => self.core.with(Node::refresh),
            Command::Suspend => self.core.with(Node::suspend),
            Command::Resume => self.core.with(Node::resume),
            Command::SetMetadata { metadata, reply } => {
                let _ = reply.send(self.core.with(|core, now| core.set_metadata(now, metadata)));
            }
            Command::Leave(timeout) => self.leave(timeout),
            Command::Size(reply) => {
                let _ = reply.send(self.size());
            }
            Command::Members(reply) => {
                let _ = reply.send(self.members());
            }
            Command::Status(reply) => {
                self.links.find_moved(&mut self.pending);
                self.drain();
                let _ = reply.send(self.status());
            }
            Command::ProbeNetwork(reply) => {
                let neighbors = self
                    .status()
                    .neighbors
                    .into_iter()
                    .filter(|neighbor| !matches!(neighbor.path, Path::Relayed { .. }));
                let peers =
                    neighbors.map(|neighbor| neighbor.address).chain(first_addresses(self.discovery.found()));
                let _ = reply.send(self.reachability.probe(&self.addresses, peers.collect()));
            }
            Command::Ban { node, lasts, reply } => {
                let _ = reply.send(self.ban(node, lasts));
            }
            Command::Unban { node, reply } => {
                let _ = reply.send(self.unban(node));
            }
            Command::Bans(reply) => {
                let ban = |(node, left)| Ban { node, left };
                let _ = reply.send(self.core.with(|core, now| core.bans(now).map(ban).collect()));
            }
            Command::ChangePassword { password, overlap, reply } => {
                self.change_password(&password, overlap);
                let _ = reply.send(());
            }
            Command::Reloader(reply) => {
                let _ = reply.send(self.certificates.as_ref().map(|own| own.reloader.clone()));
            }
            Command::Stats(reply) => {
                let _ = reply.send(self.stats());
            }
            Command::Positions { channels, reply } => {
                let positions = self.core.with(|core, _| {
                    core.positions(&channels).map(|position| (position.stream, position.contiguous)).collect()
                });
                self.drain();
                let _ = reply.send(positions);
            }
            Command::Diagnostics(reply) => {
                let _ = reply.send(self.diagnostics());
            }
            Command::Revoke { revocation, reply } => {
                self.core.with(|core, now| core.revoke(now, revocation));
                let _ = reply.send(());
            }
            Command::Invite { invitation, reply } => {
                let keys = (&self.node.state().identity, &self.entry.admission);
                let (status, members) = (self.status(), self.members());
                let places = invite::Places {
                    status: &status,
                    members: &members,
                    directories: self.reachability.directories(),
                };
                let ticket = invite::ticket(&self.info, keys, places, invitation);
                let _ = reply.send(ticket);
            }
        }
        self.drain();
    }

    fn members(&self) -> Vec<MemberInfo> {
        let archives: Vec<_> = self.core.with(|core, _| core.archives().map(|(node, _)| node).collect());
        let info = |core: &Node, member: peerchannel_mesh::MemberView| {
            let own = member.node == self.info.node;
            let (addresses, relays) = RelayAddress::split(&member.addresses);
            let record = if own { core.own_record() } else { core.record_of(member.node) };
            MemberInfo {
                own,
                archive: if own {
                    self.durable.host().archive.is_some()
                } else {
                    archives.contains(&member.node)
                },
                store: record.and_then(|record| record.archive_scope()).map(|scope| StoreId(scope.store)),
                node: member.node,
                name: member.name,
                status: member.status,
                epoch: member.epoch,
                addresses,
                relays,
                suspended: member.suspended,
                metadata: member.metadata,
            }
        };
        self.core.with(|core, _| core.members().map(|member| info(core, member)).collect())
    }

    fn size(&self) -> MeshSize {
        self.core
            .with(|core, _| MeshSize { members: core.size_estimate(), complete: core.members_complete() })
    }

    fn status(&self) -> Status {
        let info = |neighbor: peerchannel_mesh::NeighborView| NeighborInfo {
            node: neighbor.node,
            address: neighbor.address,
            path: self.links.path_to(neighbor.node).unwrap_or(Path::Direct),
            rtt: neighbor.rtt,
            far: neighbor.far,
            useful: neighbor.useful,
            duplicates: neighbor.duplicates,
        };
        Status {
            mesh: self.info.mesh_name.clone(),
            node: self.info.node,
            name: self.info.name.clone(),
            epoch: *self.info.epoch.borrow(),
            online: self.readiness.borrow().online,
            suspended: self.core.with(|core, _| core.is_suspended()),
            size: self.size(),
            local_address: self.info.local_address,
            advertised: RelayAddress::split(&self.advertised).0,
            neighbors: self.core.with(|core, _| core.neighbors().map(info).collect()),
            resolvers: self.discovery.status(),
            resolved: self
                .discovery
                .found()
                .iter()
                .filter_map(|found| found.node)
                .filter(|node| *node != self.info.node)
                .collect(),
            relays: self.reachability.relays(),
            mapped: self.reachability.mapped(),
        }
    }

    fn diagnostics(&self) -> Diagnostics {
        let (stats, load) = (self.stats(), self.registry.load());
        let neighbors: Vec<_> = self.core.with(|core, _| core.neighbors().collect());
        let mut report = Diagnostics::default();
        env!("CARGO_PKG_VERSION").clone_into(&mut report.version);
        report.uptime = self.core.clock().now().since(Time::ZERO);
        report.published = stats.mesh.published;
        report.delivered = stats.mesh.delivered;
        report.gaps = stats.mesh.gaps;
        report.dropped = load.dropped;
        report.backlog_bytes = load.bytes as u64;
        report.backlogged = load.half_full;
        report.retained_bytes = stats.mesh.retained_bytes;
        report.bytes_in = stats.bytes_in;
        report.bytes_out = stats.bytes_out;
        report.links =
            neighbors.iter().map(|neighbor| self.links.diagnostics(neighbor.node, neighbor.rtt)).collect();
        report.archive = self.durable.status().as_ref().and_then(store_report::diagnostics).map(Box::new);
        report
    }

    pub(super) fn stats(&self) -> MeshStats {
        let (bytes_in, bytes_out) = self.links.traffic();
        let store = self.durable.status().zip(self.durable.outbox());
        MeshStats {
            mesh: self.core.with(|core, _| core.stats()),
            bytes_in,
            bytes_out,
            queue_bytes: self.links.queue_bytes(),
            datagrams_dropped: self.links.datagrams_dropped,
            filter_panics: self.filter_panics.load(Ordering::Relaxed),
            recovered: self.registry.recovered(),
            requests_refused: self.listeners.requests_refused(),
            admissions_refused: self.registry.admissions_refused(),
            certificate_expiry: self.certificates.as_ref().and_then(Certificates::expiry),
            store: store.map(|(status, outbox)| store_report::stats(&status, outbox.limit())),
        }
    }
}
