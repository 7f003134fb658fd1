//! Discovery of an endpoint's public address. As in STUN, the endpoint asks remote endpoints which source
//! address they observe for it. It also answers such requests from other endpoints.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerchannel_runtime::time::timeout;
use peerchannel_transport::Endpoint;
use peerchannel_wire::Echo;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::lock;
use crate::punch::QUIC_DATAGRAM;

/// Retry settings for an echo request, which asks a remote endpoint for this endpoint's public address.
/// `ATTEMPTS` is the number of attempts, and `ATTEMPT_TIMEOUT` is the timeout of each. With 10 % packet loss
/// in each direction, all attempts fail for one request in 800.
const ATTEMPTS: usize = 4;
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(400);

type Waiting = Mutex<HashMap<u64, mpsc::Sender<SocketAddr>>>;

/// A service that asks remote endpoints for this endpoint's public address (echo requests), and answers such
/// requests from them. It stops when dropped.
#[derive(Debug)]
pub struct EchoService {
    endpoint: Endpoint,
    waiting: Arc<Waiting>,
    _task: JoinSet<()>,
}

/// The result of a UDP reachability test between this endpoint and another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UdpReach {
    /// Datagrams large enough for QUIC pass in both directions.
    Open {
        /// This endpoint's address as the remote endpoint sees it.
        observed: SocketAddr,
    },
    /// Small datagrams arrive, but datagrams of 1,200 bytes are lost. The path MTU is too small for QUIC.
    SmallOnly {
        /// This endpoint's address as the remote endpoint sees it.
        observed: SocketAddr,
    },
    /// The remote endpoint did not answer. Either UDP is blocked, or that endpoint is down or runs a release
    /// that does not support the test.
    Silent,
}

impl UdpReach {
    /// Returns this endpoint's address as observed by the remote endpoint.
    #[must_use]
    pub const fn observed(self) -> Option<SocketAddr> {
        match self {
            Self::Open { observed } | Self::SmallOnly { observed } => Some(observed),
            Self::Silent => None,
        }
    }
}

impl EchoService {
    /// Starts answering echo requests. Must be called within a tokio runtime.
    #[must_use]
    pub fn new(endpoint: &Endpoint) -> Self {
        let waiting = Arc::<Waiting>::default();
        let (mut datagrams, mut task) = (endpoint.intercept(Echo::PREFIX), JoinSet::new());
        let (answering, askers) = (endpoint.clone(), waiting.clone());
        task.spawn(async move {
            while let Some((from, datagram)) = datagrams.recv().await {
                match Echo::decode(&datagram) {
                    Ok(Echo { nonce, observed: None }) => {
                        answering
                            .send_raw(from, &Echo { nonce, observed: Some(from) }.encode(datagram.len()));
                    }
                    Ok(Echo { nonce, observed: Some(observed) }) => {
                        if let Some(asker) = lock(&askers).get(&nonce) {
                            let _ = asker.try_send(observed);
                        }
                    }
                    Err(_) => {}
                }
            }
        });
        Self { endpoint: endpoint.clone(), waiting, _task: task }
    }

    /// Tests the path to another endpoint with small and large datagrams. Takes at most 1.6 s. Cancel safe.
    pub async fn test(&self, address: SocketAddr) -> UdpReach {
        match tokio::join!(self.ask(address, QUIC_DATAGRAM), self.ask(address, Echo::LENGTH_MIN)) {
            (Some(observed), _) => UdpReach::Open { observed },
            (None, Some(observed)) => UdpReach::SmallOnly { observed },
            (None, None) => UdpReach::Silent,
        }
    }

    async fn ask(&self, address: SocketAddr, length: usize) -> Option<SocketAddr> {
        let (nonce, (sender, mut replies)) = (rand::random(), mpsc::channel(1));
        {
            let mut waiting = lock(&self.waiting);
            waiting.retain(|_, asker| !asker.is_closed());
            waiting.insert(nonce, sender);
        }
        let request = Echo { nonce, observed: None }.encode(length);
        for _ in 0..ATTEMPTS {
            self.endpoint.punch(address, &request);
            if let Ok(observed) = timeout(ATTEMPT_TIMEOUT, replies.recv()).await {
                return observed;
            }
        }
        None
    }
}

/// How the NAT in front of an endpoint maps addresses (RFC 4787 section 4.1).
///
/// The kind is inferred from *observers*: remote endpoints that report the source address of this endpoint's
/// datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum NatKind {
    /// No remote endpoint has reported this endpoint's public address.
    Unknown,
    /// Remote endpoints see this endpoint's local address, so there is no NAT. There may still be a firewall.
    NoNat,
    /// Several remote endpoints see the same public address and port for this endpoint. Hole punching works.
    EndpointIndependent,
    /// Remote endpoints see different public addresses or ports for this endpoint. Links to other nodes
    /// behind NATs are relayed.
    Symmetric,
    /// Only one remote endpoint has reported this endpoint's public address, and the public port equals the
    /// local port. That is typical of endpoint-independent NATs.
    PortPreserving,
    /// Only one remote endpoint has reported this endpoint's public address, and the public port differs from
    /// the local port. The NAT may be symmetric.
    PortChanging,
}

impl NatKind {
    /// Classifies a NAT by comparing the endpoint's `local` addresses with its `observed` public addresses.
    /// Each observed address must come from a different remote endpoint.
    #[must_use]
    pub fn classify(local: &[SocketAddr], observed: &[SocketAddr]) -> Self {
        let mut translated: Vec<_> = observed.iter().filter(|address| !local.contains(address)).collect();
        let Some(&first) = translated.first() else {
            return if observed.is_empty() { Self::Unknown } else { Self::NoNat };
        };
        translated.retain(|address| address.is_ipv4() == first.is_ipv4());
        match translated.len() {
            1 if local.iter().any(|address| address.port() == first.port()) => Self::PortPreserving,
            1 => Self::PortChanging,
            _ if translated.iter().all(|address| *address == first) => Self::EndpointIndependent,
            _ => Self::Symmetric,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nat_is_classified_by_observed_addresses() {
        let check = |observed: &[&str], kind| {
            let observed: Vec<_> = observed.iter().map(|text| text.parse().unwrap()).collect();
            assert_eq!(
                NatKind::classify(&["10.0.0.2:4000".parse().unwrap()], &observed),
                kind,
                "{observed:?}"
            );
        };
        check(&[], NatKind::Unknown);
        check(&["10.0.0.2:4000"], NatKind::NoNat);
        check(&["10.0.0.2:4000", "192.0.2.1:4000"], NatKind::PortPreserving);
        check(&["192.0.2.1:5", "[2001:db8::1]:6"], NatKind::PortChanging);
        check(&["192.0.2.1:5", "192.0.2.1:5"], NatKind::EndpointIndependent);
        check(&["192.0.2.1:5", "192.0.2.1:6"], NatKind::Symmetric);
    }
}
