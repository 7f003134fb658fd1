//! The wait of a closing endpoint for its peers to confirm that their connections are closed.
//!
//! A closed QUIC connection stays for three probe timeouts, to repeat its close frame if that was lost. That
//! is 80 ms on a LAN, and 3 s for a cancelled dial. A peer answers a close frame with one of its own, which
//! shows that no repetition is needed. An endpoint that closes its socket may then stop (RFC 9000 section
//! 10.2).

use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_runtime::time::sleep;
use quinn::ConnectionError;

use crate::connection::{Connection, WeakConnection};

/// Interval between checks for the peers' answers, which quinn reports only in its statistics. It is the
/// resolution of tokio's timers.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The established connections of an endpoint that still have a handle.
#[derive(Debug, Default)]
pub(crate) struct Established(Mutex<Vec<WeakConnection>>);

impl Established {
    pub(crate) fn insert(&self, connection: WeakConnection) {
        let mut all = self.lock();
        // Pruning only when the list would grow keeps the cost per connection constant.
        if all.len() == all.capacity() {
            all.retain(WeakConnection::has_handle);
        }
        all.push(connection);
    }

    /// Returns a future that resolves once every peer knows that its connection is closed. It never resolves
    /// if a peer does not answer. Call this before closing the connections.
    pub(crate) fn confirmed(&self) -> impl Future<Output = ()> + use<> {
        let mut pending: Vec<_> = self.lock().iter().filter_map(WeakConnection::quic).collect();
        pending.retain(|quic| !is_confirmed(quic));
        async move {
            loop {
                // The first pause also lets handshakes and dropped connections send their close frames.
                sleep(POLL_INTERVAL).await;
                pending.retain(|quic| !is_confirmed(quic));
                if pending.is_empty() {
                    return;
                }
            }
        }
    }

    /// Returns the connections whose peer has the address `remote`, as QUIC sees it.
    pub(crate) fn to(&self, remote: SocketAddr) -> Vec<Connection> {
        let is_to =
            |it: &&WeakConnection| it.quic().is_some_and(|quic| canonical(quic.remote_address()) == remote);
        self.lock().iter().filter(is_to).filter_map(WeakConnection::upgrade).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<WeakConnection>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Returns whether the peer has sent a close frame or a reset, or has timed out.
fn is_confirmed(quic: &quinn::Connection) -> bool {
    matches!(quic.close_reason(), Some(ConnectionError::Reset | ConnectionError::TimedOut))
        || quic.stats().frame_rx.connection_close > 0
}
