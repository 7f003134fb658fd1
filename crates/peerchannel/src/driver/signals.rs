//! Rare reasons to wake a driver.
//!
//! A task of their own waits for them, so that the driver need not register with each of them between
//! any two messages.

use std::future::pending;
use std::sync::Arc;

use tokio::sync::watch;

use super::reachability::Changes;
use crate::dispatch::Registry;

/// What happened.
#[derive(Debug, Clone, Copy)]
pub(super) enum Signal {
    /// The machine's network changed.
    NetworkChanged,
    /// A relay or a public address came or went.
    ReachabilityChanged,
    /// The files with certificates changed.
    CertificatesChanged,
    /// Somebody subscribed.
    InterestChanged,
    /// A lossless subscription fell behind or has room again.
    CatchUp,
}

/// The sources of signals. Each remembers a signal that comes while nobody waits.
pub(super) struct Signals {
    pub(super) network: watch::Receiver<u64>,
    pub(super) reachability: Changes,
    pub(super) certificates: Option<watch::Receiver<u64>>,
    pub(super) registry: Arc<Registry>,
}

impl Signals {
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
