//! Infrequent events that wake a driver.
//!
//! A separate task waits for these events. Otherwise the driver would have to register a waker with each
//! source after every message.

use std::future::pending;
use std::sync::Arc;

use tokio::sync::watch;

use super::reachability::Changes;
use crate::dispatch::Registry;

/// An infrequent change that the driver must handle.
#[derive(Debug, Clone, Copy)]
pub(super) enum Signal {
    /// The machine's network changed.
    NetworkChanged,
    /// This node's relays or public addresses changed.
    ReachabilityChanged,
    /// The certificate files changed.
    CertificatesChanged,
    /// The application's subscriptions changed.
    InterestChanged,
    /// A lossless subscription fell behind or has capacity again.
    CatchUp,
}

/// The sources of signals. A signal that occurs while no task is waiting is not lost: its source stores it.
pub(super) struct Signals {
    network: watch::Receiver<u64>,
    reachability: Changes,
    certificates: Option<watch::Receiver<u64>>,
    registry: Arc<Registry>,
}

impl Signals {
    pub(super) const fn new(
        network: watch::Receiver<u64>,
        reachability: Changes,
        certificates: Option<watch::Receiver<u64>>,
        registry: Arc<Registry>,
    ) -> Self {
        Self { network, reachability, certificates, registry }
    }

    /// Waits for the next signal. Cancel safe.
    pub(super) async fn next(&mut self) -> Signal {
        let certificates = async {
            match &mut self.certificates {
                Some(changes) => changes.changed().await,
                None => pending().await,
            }
        };
        tokio::select! {
            Ok(()) = self.network.changed() => Signal::NetworkChanged,
            () = self.reachability.next() => Signal::ReachabilityChanged,
            Ok(()) = certificates => Signal::CertificatesChanged,
            () = self.registry.interest_changes() => Signal::InterestChanged,
            () = self.registry.catch_up_wanted() => Signal::CatchUp,
        }
    }
}
