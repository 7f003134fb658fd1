//! The wait of a node that has just started for the relay and the port mapping that its tickets must name.

use std::time::Duration;

use peerchannel_runtime::time::{Instant, timeout_at};
use tokio::sync::watch;

use crate::net::{Exposure, Home};

/// Time after the start within which a directory's relay answers, even through the WebSocket fallback (a guess).
const RELAY_TIMEOUT: Duration = Duration::from_secs(6);

/// Time after the start within which a gateway grants a port mapping (a guess).
const MAPPING_TIMEOUT: Duration = Duration::from_secs(3);

/// What a node expects to get soon after its start.
pub(crate) struct Startup {
    pub(super) began: Instant,
    /// Set if the node uses a directory's relay.
    pub(super) homes: Option<watch::Receiver<Vec<Home>>>,
    pub(super) exposure: Option<watch::Receiver<Exposure>>,
}

impl Startup {
    /// Waits until the node has what it expects, or that is overdue.
    pub(crate) async fn finished(self) {
        if let Some(mut homes) = self.homes {
            let _ = timeout_at(self.began + RELAY_TIMEOUT, homes.wait_for(|homes| !homes.is_empty())).await;
        }
        if let Some(mut exposure) = self.exposure {
            let is_settled = |exposure: &Exposure| !exposure.is_mapping || exposure.mapped.is_some();
            let _ = timeout_at(self.began + MAPPING_TIMEOUT, exposure.wait_for(is_settled)).await;
        }
    }
}
