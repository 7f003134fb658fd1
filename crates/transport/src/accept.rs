//! The task that accepts incoming QUIC connections. It runs a bounded number of concurrent handshakes,
//! requires address validation under load, and limits each subnet's share of handshake slots and CPU time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_runtime::time::StdInstant as Instant;
use peerchannel_runtime::time::timeout;
use peerchannel_security::{NetworkRates, NetworkShare, NetworkShares};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::connection::Connection;
use crate::endpoint::EndpointShared;
use crate::quic;
use crate::watchdog::Watchdog;

/// Rate limit for incoming handshakes from one subnet: `BURST` is the burst size, and `PER_SECOND` is the
/// sustained rate.
///
/// At the sustained rate, handshakes use about an eighth of a core (measured: 0.4 ms each). The burst size is
/// a guess, meant to let all machines in a building connect promptly when they start together.
const BURST: u32 = 512;
const PER_SECOND: u32 = 256;

/// Accepts connections until the endpoint closes. At most `handshakes_max` connections are in their handshake
/// or waiting for the application to accept them.
pub(crate) async fn run(endpoint: Arc<EndpointShared>, ready: mpsc::Sender<Connection>) {
    let mut handshakes = JoinSet::new();
    let handshakes_max = endpoint.config.handshakes_max;
    // Stalled handshakes hold their slot until the timeout. One network gets half of the slots, so that it
    // cannot lock out the others, and only half of that with unvalidated addresses, which may be spoofed.
    let networks = NetworkShares::default();
    let claimed_max = (handshakes_max / 2).max(1);
    let mut rates = NetworkRates::new(BURST, Duration::from_secs(1) * BURST / PER_SECOND);
    let started = Instant::now();
    loop {
        let incoming = tokio::select! {
            incoming = endpoint.quic.accept() => incoming,
            Some(_) = handshakes.join_next() => continue,
        };
        let Some(incoming) = incoming else { return };
        // Free the slots of finished handshakes, whichever branch was taken.
        while handshakes.try_join_next().is_some() {}
        // From half load on, require address validation before doing handshake work (RFC 9000 section 8.1).
        let proved = incoming.remote_address_validated();
        let Some((peer, _)) = endpoint.routes.locate(incoming.remote_address()) else {
            incoming.ignore();
            continue;
        };
        let ip = peer.ip();
        let share = networks.take(ip, if proved { handshakes_max } else { claimed_max });
        let crowded = handshakes.len() >= handshakes_max / 2 || share.is_none();
        if handshakes.len() >= handshakes_max {
            endpoint.counters.refused.add(1);
            incoming.refuse();
        } else if crowded && !proved {
            endpoint.counters.retried.add(1);
            // Cannot fail: an unvalidated address may always be retried.
            let _ = incoming.retry();
        } else if let Some(share) = share.filter(|_| rates.take(started.elapsed(), ip)) {
            handshakes.spawn(handshake(endpoint.clone(), incoming, peer, share, ready.clone()));
        } else {
            endpoint.counters.refused.add(1);
            incoming.refuse();
        }
    }
}

async fn handshake(
    endpoint: Arc<EndpointShared>,
    incoming: quinn::Incoming,
    remote: SocketAddr,
    share: NetworkShare,
    ready: mpsc::Sender<Connection>,
) {
    let Some(accepting_from) = endpoint.routes.begin_accept(incoming.remote_address()) else {
        // The client retransmits, and that packet arrives through the tunnel.
        incoming.ignore();
        return;
    };
    let windows = endpoint.windows.grant(&endpoint.config, remote);
    let config = quic::for_peer(
        &endpoint.server,
        &endpoint.config,
        incoming.remote_address(),
        &windows,
        endpoint.mtus,
    );
    let watchdog = Arc::<Watchdog>::default();
    let accepting = async { watchdog.attach(|| incoming.accept_with(config))?.await };
    let connection = match timeout(endpoint.config.handshake_timeout, accepting).await {
        Ok(Ok(quic)) => endpoint.adopt(quic, windows, watchdog),
        Ok(Err(error)) => {
            tracing::debug!(%remote, %error, "handshake failed");
            None
        }
        Err(_) => {
            tracing::debug!(%remote, "handshake took too long");
            None
        }
    };
    drop(share);
    drop(accepting_from);
    match connection {
        Some(connection) => {
            endpoint.counters.accepted.add(1);
            // Blocks until the application accepts. Fails if the endpoint has been dropped.
            let _ = ready.send(connection).await;
        }
        None => endpoint.counters.failed.add(1),
    }
}
