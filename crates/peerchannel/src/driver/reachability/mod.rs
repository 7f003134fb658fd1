//! This node's reachability in one mesh: the tasks that maintain it, and the choice of addresses to
//! advertise.
//!
//! The tasks maintain sessions with the directory services and, while the node cannot be dialed, with a
//! reachable member. With the DHT they also keep NAT holes open for registered nodes.

#[cfg(feature = "dht")]
mod dht;
mod members;
mod probe;
mod service;
mod startup;
mod websockets;

use std::net::SocketAddr;
use std::sync::Arc;

use peerchannel_mesh::Candidate;
use peerchannel_nat::NatKind;
use peerchannel_runtime::time::Instant;
use peerchannel_wire::RelayAddress;
use peerchannel_wire::limits::NODE_ADDRESSES_MAX;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tracing::{Instrument as _, Span};

use super::discovery::Rendezvous;
use crate::net::{Exposure, Home, MeshEntry, NodeState};
use crate::types::RelayInfo;

pub(crate) use self::probe::NetworkProbe;
pub(crate) use self::startup::Startup;

/// Maximum number of directory services used as relays (`SERVICES_MAX`), and of relays advertised
/// (`ADVERTISED_MAX`).
const SERVICES_MAX: usize = 2;
const ADVERTISED_MAX: usize = 3;

pub(super) struct Reachability {
    node: Arc<NodeState>,
    rendezvous: Rendezvous,
    homes: watch::Receiver<Vec<Home>>,
    /// What is known about whether others can dial this node. `None` for a node without NAT traversal.
    exposure: Option<watch::Receiver<Exposure>>,
    /// This node's addresses as DHT nodes observe them.
    observed_by_dht: watch::Receiver<Vec<SocketAddr>>,
    tasks: JoinSet<()>,
    began: Instant,
}

/// A watcher for changes of this node's relays and public addresses; see [`Reachability::changes`].
pub(super) struct Changes {
    homes: watch::Receiver<Vec<Home>>,
    exposure: Option<watch::Receiver<Exposure>>,
    observed_by_dht: watch::Receiver<Vec<SocketAddr>>,
}

impl Changes {
    /// Waits for the next change. Cancel safe.
    pub(super) async fn next(&mut self) {
        let Some(exposure) = &mut self.exposure else { return std::future::pending().await };
        tokio::select! {
            Ok(()) = self.homes.changed() => {}
            Ok(()) = exposure.changed() => {}
            Ok(()) = self.observed_by_dht.changed() => {}
            else => std::future::pending().await,
        }
    }
}

impl Reachability {
    /// Starts the tasks that keep this node reachable. They log within `span`. `suggested` supplies the
    /// addresses of possible relays.
    pub(super) fn start(
        (node, mesh): (&Arc<NodeState>, &Arc<MeshEntry>),
        rendezvous: Rendezvous,
        suggested: mpsc::Receiver<SocketAddr>,
        span: &Span,
    ) -> Self {
        let _entered = span.enter();
        let exposure = node.nat().map(|nat| nat.exposure());
        #[cfg_attr(not(feature = "dht"), expect(unused_variables))]
        let (observed, observed_by_dht) = watch::channel(Vec::new());
        let mut tasks = JoinSet::new();
        if let Some(exposure) = &exposure {
            for service in rendezvous.services.iter().take(SERVICES_MAX).cloned() {
                tasks.spawn(service::maintain(node.clone(), mesh.clone(), service).in_current_span());
            }
            if peerchannel_runtime::HAS_UDP {
                let members = members::maintain(node.clone(), mesh.clone(), exposure.clone(), suggested);
                tasks.spawn(members.in_current_span());
            }
            if mesh.relays().websockets().are_used() {
                tasks.spawn(websockets::maintain(node.clone(), mesh.clone()).in_current_span());
            }
            #[cfg(feature = "dht")]
            if let Some(resolver) = rendezvous.dht.clone() {
                let meeting = dht::Meeting::new(node.clone(), resolver, mesh, exposure.clone());
                tasks.spawn(meeting.run(rendezvous.mesh, observed).in_current_span());
            }
        }
        Self {
            node: node.clone(),
            rendezvous,
            homes: mesh.relays().homes(),
            exposure,
            observed_by_dht,
            tasks,
            began: Instant::now(),
        }
    }

    /// Returns a watcher for changes of the relays and public addresses.
    pub(super) fn changes(&self) -> Changes {
        Changes {
            homes: self.homes.clone(),
            exposure: self.exposure.clone(),
            observed_by_dht: self.observed_by_dht.clone(),
        }
    }

    pub(super) fn startup(&self) -> Startup {
        let uses_relay = self.exposure.is_some() && !self.rendezvous.services.is_empty();
        let homes = uses_relay.then(|| self.homes.clone());
        Startup { began: self.began, homes, exposure: self.exposure.clone() }
    }

    /// Returns the addresses to advertise: `local`, public addresses and relays. Also updates the candidates
    /// for hole punching.
    pub(super) fn advertise(&self, local: &[SocketAddr]) -> Vec<SocketAddr> {
        let Some(nat) = &self.node.nat() else { return local.to_vec() };
        let homes = self.homes.borrow();
        let mapped = self.mapped();
        nat.traversal().set_candidates(&[mapped.as_slice(), &RelayAddress::split(local).0].concat());
        let mut observed: Vec<SocketAddr> = homes.iter().filter_map(|home| home.session.observed()).collect();
        observed.extend(&*self.observed_by_dht.borrow());
        if !self.node.advertise().is_empty() {
            observed.clear();
        }
        let relays: Vec<RelayAddress> = homes.iter().filter_map(|home| home.address).collect();
        compose(local, mapped, &observed, &relays)
    }

    pub(super) fn mapped(&self) -> Option<SocketAddr> {
        self.exposure.as_ref()?.borrow().mapped
    }

    pub(super) fn relays(&self) -> Vec<RelayInfo> {
        let info = |home: &Home| RelayInfo {
            address: home.address.map_or_else(|| home.session.address(), RelayAddress::get),
            is_member: home.session.is_member(),
            websocket: home.session.is_websocket(),
            observed: home.session.observed(),
        };
        self.homes.borrow().iter().map(info).collect()
    }

    /// Returns the URIs of the mesh's directory services, for tickets.
    pub(super) fn directories(&self) -> Vec<String> {
        self.rendezvous.directories()
    }

    /// Prepares a test of UDP connectivity to the directory services, the relays and `peers`.
    pub(super) fn probe(&self, local: &[SocketAddr], peers: Vec<SocketAddr>) -> NetworkProbe {
        NetworkProbe {
            node: self.node.clone(),
            local: local.to_vec(),
            services: self
                .rendezvous
                .services
                .iter()
                .flat_map(|service| &service.instances)
                .map(|instance| instance.host.clone())
                .collect(),
            members: self.relays().iter().map(|relay| relay.address).chain(peers).collect(),
            observed_by_dht: self.observed_by_dht.borrow().clone(),
        }
    }

    pub(super) async fn shut_down(mut self) {
        self.tasks.shutdown().await;
    }
}

/// Returns the first direct address of each candidate.
pub(super) fn first_addresses(candidates: &[Candidate]) -> Vec<SocketAddr> {
    candidates
        .iter()
        .filter_map(|candidate| RelayAddress::split(&candidate.addresses).0.first().copied())
        .collect()
}

/// Builds the list of addresses to advertise. A DHT record stores only the first four entries, so the list
/// starts with a public address, a local address and the relays.
fn compose(
    local: &[SocketAddr],
    mapped: Option<SocketAddr>,
    observed: &[SocketAddr],
    relays: &[RelayAddress],
) -> Vec<SocketAddr> {
    // Behind a symmetric NAT, an observed address works only for its observer.
    let is_shared = NatKind::classify(local, observed) != NatKind::Symmetric;
    let public = mapped.or(observed.iter().copied().find(|address| is_shared && !local.contains(address)));
    let (best, rest) = local.split_at(local.len().min(1));
    let relays = relays.iter().take(ADVERTISED_MAX).map(|relay| relay.to_entry());
    let mut list = Vec::new();
    for address in public.into_iter().chain(best.iter().copied()).chain(relays).chain(rest.iter().copied()) {
        if !list.contains(&address) && list.len() < NODE_ADDRESSES_MAX {
            list.push(address);
        }
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn first_four_addresses_include_public_address_and_relay() {
        let local: Vec<_> = (0..16).map(|net| SocketAddr::from(([10, 0, net, 2], 4000))).collect();
        let (public, relay) = (at("192.0.2.1:4000"), RelayAddress::new(at("192.0.2.7:4400")).unwrap());
        let list = compose(&local, None, &[public, public], &[relay]);
        assert_eq!((&list[..4], list.len()), (&[public, local[0], relay.to_entry(), local[1]][..], 16));
    }

    #[test]
    fn symmetric_nat_addresses_are_not_advertised() {
        let local = [at("10.0.0.2:4000")];
        assert_eq!(compose(&local, None, &[at("192.0.2.1:5"), at("192.0.2.1:6")], &[]), local);
    }
}
