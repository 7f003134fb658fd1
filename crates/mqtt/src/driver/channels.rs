//! The channels that this listener publishes in, and the task that renews its node's epoch to free them.
//!
//! A node may use a limited number of channels in one epoch. Once half are used, new topics share the overflow channel
//! if they can. When none is left, or most are unused, the node rejoins the mesh in a new epoch.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mqtt_proto::TopicName;
use peerchannel::membership::Epoch;
use peerchannel::{Channel, Mesh};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::shared::Shared;
use crate::engine::{Placement, Rejection};
use crate::message::{self, Position};
use crate::topic::{self, OVERFLOW_CHANNEL};

/// Number of channels after which most new topics share the overflow channel. It is half of what a node may use in
/// one epoch, by default.
const USUAL_CHANNELS_MAX: usize = 16_384;

/// Number of channels after which no topic gets its own. The rest is for records and consumer groups.
const CHANNELS_MAX: usize = 30_720;

/// Time without a message after which a channel counts as unused.
const UNUSED_AFTER: Duration = Duration::from_hours(1);

/// Minimum interval between renewals in a mesh. Other members track two epochs' worth of streams, and forget those of
/// an ended epoch after 2 minutes.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(150);

/// The longest wait for the confirmation of earlier messages, and then for the new epoch.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct Targets {
    mesh: Mesh,
    /// The topics that have their own channel.
    own: HashMap<TopicName, Target>,
    overflow: Target,
    is_renewing: bool,
    exhausted: Arc<Notify>,
}

/// A channel that this listener publishes in.
pub(super) struct Target {
    pub(super) channel: Channel,
    /// The hash of this node's stream in the channel, and the epoch that it is valid for.
    stream: Option<(Epoch, u64)>,
    is_in_use: bool,
}

impl Target {
    fn new(channel: Channel) -> Self {
        Self { channel, stream: None, is_in_use: false }
    }

    /// Returns whether a message is in the stream that this listener has last published in here.
    pub(super) fn contains(&self, id: Position) -> bool {
        self.stream.is_some_and(|(_, series)| series == id.series)
    }

    /// Records a publish, and returns the hash that names its stream.
    pub(super) fn note_published(&mut self, mesh: &Mesh, epoch: Epoch, name: &str) -> u64 {
        self.is_in_use = true;
        self.stream.take_if(|(known, _)| *known != epoch);
        self.stream.get_or_insert_with(|| (epoch, message::series(mesh.node_id(), epoch, name))).1
    }
}

impl Targets {
    pub(super) fn new(mesh: &Mesh) -> Self {
        Self {
            mesh: mesh.clone(),
            own: HashMap::new(),
            overflow: Target::new(mesh.channel(OVERFLOW_CHANNEL)),
            is_renewing: false,
            exhausted: Arc::default(),
        }
    }

    pub(super) fn select(
        &mut self,
        topic: &TopicName,
        placement: Placement,
    ) -> Result<&mut Target, Rejection> {
        let used = self.own.len();
        match placement {
            _ if self.is_renewing => return Err(Rejection::Busy),
            Placement::Overflow => return Ok(&mut self.overflow),
            Placement::Usual if used >= USUAL_CHANNELS_MAX && !self.own.contains_key(topic) => {
                return Err(Rejection::Crowded);
            }
            Placement::Reserve if used >= CHANNELS_MAX && !self.own.contains_key(topic) => {
                self.exhausted.notify_one();
                return Err(Rejection::Busy);
            }
            Placement::Usual | Placement::Reserve => {}
        }
        let new = || {
            if used + 1 == USUAL_CHANNELS_MAX {
                tracing::warn!(
                    "clients have published on {USUAL_CHANNELS_MAX} topics: further ones share the channel \"~\""
                );
            }
            Target::new(self.mesh.channel(topic::channel_of(topic)))
        };
        Ok(self.own.entry(topic.clone()).or_insert_with(new))
    }

    /// Returns whether new topics overflow although most channels were unused since the last call.
    fn sweep(&mut self) -> bool {
        let mut in_use = 0;
        for target in self.own.values_mut() {
            in_use += usize::from(std::mem::take(&mut target.is_in_use));
        }
        self.own.len() >= USUAL_CHANNELS_MAX && in_use < USUAL_CHANNELS_MAX / 2
    }
}

pub(super) async fn run(shared: Arc<Shared>) {
    let exhausted = shared.with(|engine| engine.uplink().targets().exhausted.clone());
    loop {
        let has_timed_out = timeout(UNUSED_AFTER, exhausted.notified()).await.is_err();
        let is_due = shared.with(|engine| {
            let targets = engine.uplink().targets();
            targets.own.len() >= CHANNELS_MAX || (has_timed_out && targets.sweep())
        });
        if is_due {
            renew(&shared).await;
            let earliest = Instant::now() + RENEWAL_INTERVAL;
            while shared.mesh().is_online() && Instant::now() < earliest {
                sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

/// Pauses publishing meanwhile, because the mesh would give a message in flight another position than sessions know.
async fn renew(shared: &Shared) {
    shared.with(|engine| engine.uplink().targets().is_renewing = true);
    let _ = timeout(RENEWAL_TIMEOUT, super::commit::flush(shared)).await;
    let renewed = timeout(RENEWAL_TIMEOUT, shared.mesh().renew_epoch()).await;
    shared.with(|engine| {
        engine.uplink().targets().is_renewing = false;
        if let Ok(Ok(epoch)) = renewed {
            tracing::info!("the MQTT listener has rejoined the mesh, to publish in new channels");
            engine.uplink().targets().own = HashMap::new();
            engine.status().set_epoch(epoch.get());
            engine.announce();
        }
    });
}
