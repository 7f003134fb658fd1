//! The MQTT listeners that the dashboard shows, and the loop that queries them while a page is open.

use std::sync::Arc;
use std::time::Duration;

use peerchannel::Mesh;
use peerchannel_mqtt::{ListenerStatus, listeners};
use serde::Serialize;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

/// Minimum time between two queries. A listener updates its counters every 10 s.
const INTERVAL: Duration = Duration::from_secs(3);

#[derive(Debug, Serialize)]
pub(crate) struct Listener {
    node: String,
    name: String,
    endpoints: Vec<String>,
    clients: u64,
    sessions: u64,
    received: u64,
    sent: u64,
    lost: u64,
}

impl From<ListenerStatus> for Listener {
    fn from(status: ListenerStatus) -> Self {
        let ListenerStatus { node, name, endpoints, clients, sessions, received, sent, lost, .. } = status;
        Self {
            node: node.to_string(),
            name: name.as_str().to_owned(),
            endpoints,
            clients,
            sessions,
            received,
            sent,
            lost,
        }
    }
}

/// The latest list of listeners, which is refreshed only while it is being read.
#[derive(Debug, Default)]
pub(crate) struct Listeners {
    latest: watch::Sender<Arc<[Listener]>>,
    was_read: Notify,
}

impl Listeners {
    /// Returns the latest list, and requests a newer one.
    pub(crate) fn read(&self) -> Arc<[Listener]> {
        self.was_read.notify_one();
        self.latest.borrow().clone()
    }

    /// Queries the mesh on demand.
    pub(crate) async fn refresh(&self, mesh: &Mesh) -> ! {
        loop {
            self.was_read.notified().await;
            if let Ok(listed) = listeners(mesh).await {
                self.latest.send_replace(listed.into_iter().map(Listener::from).collect());
            }
            sleep(INTERVAL).await;
        }
    }
}
