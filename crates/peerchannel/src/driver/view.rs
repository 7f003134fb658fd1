//! Read-only reports on a running mesh: members, status, statistics, diagnostics and tickets.

use peerchannel_mesh::{MemberView, NeighborView, Node, Time};
use peerchannel_transport::Path;
use peerchannel_wire::{
    Channels, Diagnostics, MemberName, MemberRecord, RelayAddress, Rights, Sequence, StreamId,
};

use super::context::Context;
use super::credentials::Credentials;
use super::discovery::Discovery;
use super::links::Links;
use super::network::Network;
use super::notifier::Notifier;
use super::reachability::{NetworkProbe, first_addresses};
use super::store_report;
use crate::archive::LocalStore;
use crate::credentials::{Certificates, Invitation, invite};
use crate::types::{Ban, InviteError, MemberInfo, MeshSize, MeshStats, NeighborInfo, Status, StoreId};

/// Borrowed references to the driver state from which reports are built.
pub(super) struct View<'a> {
    pub(super) cx: &'a Context,
    pub(super) links: &'a Links,
    pub(super) network: &'a Network,
    pub(super) discovery: &'a Discovery,
    pub(super) credentials: &'a Credentials,
    pub(super) notifier: &'a Notifier,
}

impl View<'_> {
    pub(super) fn members(&self) -> Vec<MemberInfo> {
        let archives: Vec<_> = self.cx.core.with(|core, _| core.archives().map(|(node, _)| node).collect());
        let info = |core: &Node, member: MemberView| {
            let own = member.node == self.cx.info.node();
            let (addresses, relays) = RelayAddress::split(&member.addresses);
            let record = if own { core.own_record() } else { core.record_of(member.node) };
            MemberInfo {
                own,
                archive: if own { self.cx.host.archive().is_some() } else { archives.contains(&member.node) },
                store: record.and_then(|record| record.archive_scope()).map(|scope| StoreId(scope.store)),
                websocket_url: record.and_then(MemberRecord::websocket_url).cloned(),
                intermittent: record.is_some_and(MemberRecord::is_intermittent),
                rights: if own {
                    self.cx.info.rights().clone()
                } else {
                    record.map_or(Rights::ALL, |record| record.rights().clone())
                },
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
        self.cx.core.with(|core, _| core.members().map(|member| info(core, member)).collect())
    }

    pub(super) fn bans(&self) -> Vec<Ban> {
        self.cx.core.with(|core, now| core.bans(now).map(|(node, left)| Ban { node, left }).collect())
    }

    /// Returns the sequence number up to which this node has each stream in `channels` without a hole.
    pub(super) fn positions<C: FromIterator<(StreamId, Sequence)>>(&self, channels: &Channels) -> C {
        self.cx.core.with(|core, _| self.cx.info.readable_positions(core, channels).collect())
    }

    pub(super) fn expelled(&self) -> Vec<MemberName> {
        let mut names: Vec<_> =
            self.cx.core.with(|core, _| core.expulsions().map(|it| it.name.clone()).collect());
        names.dedup();
        names
    }

    pub(super) fn size(&self) -> MeshSize {
        self.cx
            .core
            .with(|core, _| MeshSize { members: core.size_estimate(), complete: core.members_complete() })
    }

    pub(super) fn status(&self) -> Status {
        let info = |neighbor: NeighborView| NeighborInfo {
            node: neighbor.node,
            address: neighbor.address,
            path: self.links.path_to(neighbor.node).unwrap_or(Path::Direct),
            rtt: neighbor.rtt,
            far: neighbor.far,
            features: neighbor.features,
            useful: neighbor.useful,
            duplicates: neighbor.duplicates,
        };
        Status {
            mesh: self.cx.info.mesh_name().clone(),
            node: self.cx.info.node(),
            name: self.cx.info.name().clone(),
            epoch: self.cx.info.epoch(),
            online: self.notifier.is_online(),
            suspended: self.cx.core.with(|core, _| core.is_suspended()),
            size: self.size(),
            local_address: self.cx.info.local_address(),
            advertised: RelayAddress::split(self.network.advertised()).0,
            neighbors: self.cx.core.with(|core, _| core.neighbors().map(info).collect()),
            resolvers: self.discovery.status(),
            resolved: self
                .discovery
                .found()
                .iter()
                .filter_map(|found| found.node)
                .filter(|node| *node != self.cx.info.node())
                .collect(),
            relays: self.network.reachability().relays(),
            mapped: self.network.reachability().mapped(),
            websocket_url: self.cx.node.state().websocket_url(),
            awaited_member: self.cx.core.with(|core, _| core.awaited_member()),
        }
    }

    pub(super) fn diagnostics(&self) -> Diagnostics {
        let stats = self.stats();
        let load = self.cx.registry.load();
        let neighbors: Vec<_> = self.cx.core.with(|core, _| core.neighbors().collect());
        let mut report = Diagnostics::default();
        env!("CARGO_PKG_VERSION").clone_into(&mut report.version);
        report.uptime = self.cx.core.clock().now().since(Time::ZERO);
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
        report.archive = self
            .cx
            .parts
            .store()
            .map(LocalStore::status)
            .as_ref()
            .and_then(store_report::diagnostics)
            .map(Box::new);
        report
    }

    pub(super) fn stats(&self) -> MeshStats {
        let (bytes_in, bytes_out) = self.links.traffic();
        let store = self.cx.parts.store().map(LocalStore::status).zip(self.cx.parts.outbox());
        MeshStats {
            mesh: self.cx.core.with(|core, _| core.stats()),
            bytes_in,
            bytes_out,
            queue_bytes: self.links.queue_bytes(),
            datagrams_dropped: self.links.datagrams_dropped(),
            low_power_links: self.links.low_power().count() as u64,
            websockets: self.cx.node.state().open_websockets().unwrap_or_default(),
            filter_panics: self.notifier.filter_panics(),
            recovered: self.cx.registry.recovered(),
            deduplicated: self.cx.registry.deduplicated(),
            requests_refused: self.cx.listeners.counters().refused().get(),
            forbidden: self.cx.listeners.counters().forbidden().get(),
            expulsions: self.cx.core.with(|core, _| core.expulsions().len() as u64),
            requests_declined: self.cx.listeners.counters().declined().get(),
            request_failovers: self.cx.listeners.counters().failovers().get(),
            admissions_refused: self.cx.registry.admissions_refused(),
            certificate_expiry: self.credentials.certificates().and_then(Certificates::expiry),
            store: store.map(|(status, outbox)| store_report::stats(&status, outbox.limit())),
            roster: self.cx.parts.roster().map(|roster| roster.stats()),
            sealing: self.cx.parts.sealing().map(|sealing| sealing.stats()),
        }
    }

    /// Prepares a test of UDP connectivity to the directories, relays, direct neighbors and resolved peers.
    pub(super) fn network_probe(&self) -> NetworkProbe {
        let neighbors = self.status().neighbors.into_iter();
        let direct = neighbors.filter(|neighbor| !matches!(neighbor.path, Path::Relayed { .. }));
        let peers = direct.map(|neighbor| neighbor.address).chain(first_addresses(self.discovery.found()));
        self.network.reachability().probe(self.network.local(), peers.collect())
    }

    /// Creates a ticket that names this node, other members and the directories.
    pub(super) fn ticket(&self, invitation: Invitation) -> Result<String, InviteError> {
        let keys = (self.cx.node.state().identity(), self.cx.entry.admission());
        let mut status = self.status();
        // The driver may not have seen the latest relay or port mapping yet.
        status.advertised =
            RelayAddress::split(&self.network.reachability().advertise(self.network.local())).0;
        let members = self.members();
        let directories = self.network.reachability().directories();
        let websocket_urls = self.cx.entry.relays().websockets().working_urls();
        let contacts = invite::Contacts { status: &status, members: &members, directories, websocket_urls };
        invite::ticket(&self.cx.info, keys, contacts, invitation)
    }
}
