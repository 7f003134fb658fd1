//! The `doctor` checks of the network between this node and a mesh: UDP, path MTU, NAT and relays.

use peerchannel::{Mesh, NatKind, NetworkReport, Status, UdpReach};

use super::Finding;

/// Runs the network checks. A mesh on loopback yields no findings.
pub(super) async fn examine(mesh: &Mesh) -> Vec<(&'static str, Finding)> {
    let (Ok(report), Ok(status)) = (mesh.probe_network().await, mesh.status().await) else {
        return Vec::new();
    };
    let findings = [("udp", udp(&report, &status)), ("nat", nat(&report)), ("relay", relays(&status))];
    findings.into_iter().filter_map(|(name, finding)| Some((name, finding?))).collect()
}

fn udp(report: &NetworkReport, status: &Status) -> Option<Finding> {
    let websocket = status.relays.iter().find(|relay| relay.websocket);
    if let Some(path) = report.paths.iter().find(|path| matches!(path.udp, UdpReach::SmallOnly { .. })) {
        let text = format!(
            "the path MTU to {} is too small for QUIC: small datagrams pass, those of 1200 bytes do not; \
             raise the MTU of the VPN or tunnel to at least 1280",
            path.address
        );
        return Some(if websocket.is_some() || status.online {
            Finding::Warn(text)
        } else {
            Finding::Fail(text)
        });
    }
    if let Some(relay) = websocket {
        let text = format!(
            "UDP to {} is blocked: all traffic is relayed over a WebSocket, which is slower",
            relay.address
        );
        return Some(Finding::Warn(text));
    }
    if let Some(path) = report.paths.iter().find(|path| path.udp != UdpReach::Silent) {
        return Some(Finding::Ok(format!("datagrams of 1200 bytes pass to {} and back", path.address)));
    }
    let directory = report.paths.iter().find(|path| path.is_directory)?.address;
    // A directory of an older release answers lookups, but not the test.
    let has_answered = status.resolvers.iter().any(|resolver| resolver.found.is_some());
    // The resolver's own finding names the proxy and its answer.
    let proxy_failed = status.resolvers.iter().any(|resolver| resolver.proxy_failed);
    (!has_answered && !proxy_failed).then(|| {
        Finding::Warn(format!(
            "{directory} does not answer: it is down, or UDP is blocked; allow UDP, or run it with --relay-listen ADDR:443"
        ))
    })
}

fn nat(report: &NetworkReport) -> Option<Finding> {
    let public = report.observed.first()?;
    Some(match report.nat {
        NatKind::NoNat => Finding::Ok(format!("no NAT: others see this node at {public}")),
        NatKind::EndpointIndependent => {
            Finding::Ok(format!("endpoint-independent NAT at {public}: hole punching works"))
        }
        NatKind::PortPreserving => {
            Finding::Ok(format!("port-preserving NAT at {public}: hole punching is likely to work"))
        }
        NatKind::PortChanging => Finding::Warn(format!(
            "the NAT at {public} changes ports and may be symmetric: `status` shows whether links are relayed"
        )),
        NatKind::Symmetric => Finding::Warn(format!(
            "symmetric NAT at {}: links to other nodes behind NATs are relayed; try --port-mapping, or forward a port",
            public.ip()
        )),
        _ => return None,
    })
}

fn relays(status: &Status) -> Option<Finding> {
    let relays: Vec<_> = status.relays.iter().map(|relay| relay.address.to_string()).collect();
    (!relays.is_empty())
        .then(|| Finding::Ok(format!("others can reach this node through {}", relays.join(", "))))
}
