//! A diagnostic test of UDP connectivity between this node and the hosts that it knows.

use std::net::SocketAddr;
use std::sync::Arc;

use peerchannel_nat::NatKind;
use peerchannel_resolver::HostPort;
use tokio::task::JoinSet;

use crate::net::NodeState;
use crate::types::{NetworkReport, PathReport};

/// Maximum number of hosts in one UDP connectivity test. The hosts are probed concurrently.
const HOSTS_MAX: usize = 8;

/// A UDP connectivity test that is ready to run.
pub(crate) struct NetworkProbe {
    pub(super) node: Arc<NodeState>,
    pub(super) local: Vec<SocketAddr>,
    pub(super) services: Vec<HostPort>,
    pub(super) members: Vec<SocketAddr>,
    pub(super) observed_by_dht: Vec<SocketAddr>,
}

impl NetworkProbe {
    pub(crate) async fn run(self) -> NetworkReport {
        let mut targets = Vec::new();
        for service in self.services.iter().take(HOSTS_MAX) {
            targets.extend(service.lookup().await.into_iter().flatten().map(|address| (address, true)));
        }
        targets.extend(self.members.iter().map(|address| (*address, false)));
        let mut tests = JoinSet::new();
        let mut tested = Vec::new();
        for (address, is_directory) in targets {
            if !address.ip().is_loopback() && !tested.contains(&address) && tested.len() < HOSTS_MAX {
                tested.push(address);
                let node = self.node.clone();
                tests.spawn(async move {
                    Some(PathReport { address, is_directory, udp: node.nat()?.echo().test(address).await })
                });
            }
        }
        let mut paths = Vec::new();
        while let Some(ended) = tests.join_next().await {
            paths.extend(ended.ok().flatten());
        }
        paths.sort_by_key(|path| (!path.is_directory, path.address));
        let observed: Vec<_> =
            paths.iter().filter_map(|path| path.udp.observed()).chain(self.observed_by_dht).collect();
        NetworkReport { nat: NatKind::classify(&self.local, &observed), observed, paths }
    }
}
