//! The state that a joined mesh shares with its channels and operations, and the way in which it leaves.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerchannel::{Events, Mesh};
use peerchannel_content::Transfers;
use tokio::sync::OnceCell;

use crate::answers::Answers;
use crate::failure::Failure;
use crate::group::Consumers;
use crate::ports::Port;
use crate::runtime::Runtime;
use crate::work::Queues;
use crate::{lock, mqtt};

/// How long leaving the mesh waits for replies to requests that are still being sent, and for the results
/// of jobs to be saved. It allows for a few round trips, and applies even if no `leave_timeout` is set.
const ANSWER_WAIT: Duration = Duration::from_secs(1);

pub(crate) struct Joined {
    pub(crate) mesh: Mesh,
    pub(crate) answers: Arc<Answers>,
    pub(crate) consumers: Consumers,
    pub(crate) transfers: Transfers,
    pub(crate) queues: Queues,
    pub(crate) mqtt: mqtt::Slot,
    /// The event subscription that began at the join. The first call of `events` takes it.
    first_events: Mutex<Option<Events>>,
    is_left: AtomicBool,
    /// The result of `leave`, which concurrent calls share.
    lost: OnceCell<u64>,
    /// `None` once the node has released its port.
    port: Mutex<Option<Port>>,
}

impl Joined {
    pub(crate) fn new(runtime: &'static Runtime, mesh: Mesh) -> Self {
        Self {
            answers: Arc::default(),
            consumers: Consumers::default(),
            transfers: Transfers::new(&mesh),
            queues: Queues::default(),
            mqtt: mqtt::Slot::default(),
            first_events: Mutex::new(Some(mesh.events())),
            is_left: AtomicBool::new(false),
            lost: OnceCell::new(),
            port: Mutex::new(Some(runtime.ports().add(mesh.local_address()))),
            mesh,
        }
    }

    /// Subscribes to events. The first subscription also yields those since the join.
    pub(crate) fn events(&self) -> Result<Events, Failure> {
        let first = lock(&self.first_events).take();
        first.map_or_else(|| self.check_not_left().map(|()| self.mesh.events()), Ok)
    }

    /// Fails if the node has left the mesh. Some library calls need this check because they would return an
    /// empty stream instead of an error.
    pub(crate) fn check_not_left(&self) -> Result<(), Failure> {
        if self.is_left.load(Ordering::Relaxed) { Err(Failure::Left) } else { Ok(()) }
    }

    /// Waits until requesters have their answers, and closes the workers of consumer groups and the MQTT
    /// listener. Cancel safe.
    pub(crate) async fn settle(&self) {
        tokio::join!(self.answers.flush(), self.consumers.close(), self.mqtt.stop());
    }

    /// Leaves within 3 s, and returns the number of messages that reached neither another member nor the store.
    pub(crate) async fn leave(&self, runtime: &Runtime) -> u64 {
        let _ = tokio::time::timeout(ANSWER_WAIT, self.settle()).await;
        self.is_left.store(true, Ordering::Relaxed);
        let forks = runtime.ports().delay_forks().await;
        let leave = async || match self.mesh.flush_and_leave(Duration::ZERO).await {
            Err(error) if !error.is_stored => error.uncommitted,
            _ => 0,
        };
        let lost = *self.lost.get_or_init(leave).await;
        *lock(&self.port) = None;
        drop(forks);
        // This returns at once now, and logs the workers that did not close in time.
        self.consumers.close().await;
        self.queues.clear();
        lost
    }
}
