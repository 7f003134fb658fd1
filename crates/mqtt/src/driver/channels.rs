//! The channels that this listener publishes in.
//!
//! A node may use a limited number of channels in one epoch. Once many are used, new topics share the overflow channel
//! if they can. When none is left, or most are unused, the node rejoins the mesh in a new epoch.

use std::collections::HashMap;

use mqtt_proto::TopicName;
use peerchannel::membership::Epoch;
use peerchannel::{Channel, Mesh};

use crate::engine::{Placement, Rejection};
use crate::hash::hash;
use crate::message::{self, Position};
use crate::topic::{self, OVERFLOW_CHANNEL};

/// Number of channels after which most new topics share the overflow channel. Every member remembers each
/// channel, so topics that are used once, such as those of replies, must not get one for ever.
const USUAL_CHANNELS_MAX: usize = 16_384;

/// The part of the node's channels, as a divisor, that is left for records and consumer groups.
const RESERVED_SHARE: usize = 16;

/// Number of topics whose channels are cached.
const RECENT_MAX: usize = 3072;

pub(super) struct Targets {
    mesh: Mesh,
    /// The hashes of the topics that have their own channel, each with whether it was used since the last sweep.
    own: HashMap<u64, bool>,
    /// The channels of some of those topics.
    recent: HashMap<TopicName, Target>,
    /// The number of channels after which no topic gets its own.
    own_max: usize,
    overflow: Target,
    is_renewing: bool,
    /// Whether a topic has found no channel since the last review.
    is_exhausted: bool,
}

/// A channel that this listener publishes in.
pub(super) struct Target {
    pub(super) channel: Channel,
    /// The hash of this node's stream in the channel, and the epoch that it is valid for.
    stream: Option<(Epoch, u64)>,
}

impl Target {
    const fn new(channel: Channel) -> Self {
        Self { channel, stream: None }
    }

    /// Returns whether a message is known to be in the stream that this listener has last published in here.
    pub(super) fn contains(&self, id: Position) -> bool {
        self.stream.is_some_and(|(_, series)| series == id.series)
    }

    /// Records a publish, and returns the hash that names its stream.
    pub(super) fn note_published(&mut self, mesh: &Mesh, epoch: Epoch, name: &str) -> u64 {
        self.stream.take_if(|(known, _)| *known != epoch);
        self.stream.get_or_insert_with(|| (epoch, message::series(mesh.node_id(), epoch, name))).1
    }
}

impl Targets {
    pub(super) fn new(mesh: &Mesh) -> Self {
        Self {
            mesh: mesh.clone(),
            own: HashMap::new(),
            recent: HashMap::new(),
            own_max: own_max(mesh),
            overflow: Target::new(mesh.channel(OVERFLOW_CHANNEL)),
            is_renewing: false,
            is_exhausted: false,
        }
    }

    pub(super) fn select(
        &mut self,
        topic: &TopicName,
        placement: Placement,
    ) -> Result<&mut Target, Rejection> {
        if self.is_renewing {
            return Err(Rejection::Busy);
        }
        if placement == Placement::Overflow {
            return Ok(&mut self.overflow);
        }
        if !self.recent.contains_key(topic) {
            self.admit(topic, placement)?;
            if self.recent.len() == RECENT_MAX {
                self.recent.clear();
            }
        }
        let new = || Target::new(self.mesh.channel(topic::channel_of(topic)));
        Ok(self.recent.entry(topic.clone()).or_insert_with(new))
    }

    /// Records that a topic's own channel is in use, unless it has none yet and may not get one.
    fn admit(&mut self, topic: &str, placement: Placement) -> Result<(), Rejection> {
        let hash = hash(&[topic.as_bytes()]);
        if !self.own.contains_key(&hash) {
            let used = self.own.len();
            if placement == Placement::Usual && used >= USUAL_CHANNELS_MAX.min(self.own_max) {
                return Err(Rejection::Crowded);
            }
            if used >= self.own_max {
                self.is_exhausted = true;
                return Err(Rejection::Busy);
            }
            if used + 1 == USUAL_CHANNELS_MAX {
                tracing::warn!(
                    "clients have published on {USUAL_CHANNELS_MAX} topics: further ones share the channel \"~\", \
                     unless they are retained"
                );
            }
        }
        self.own.insert(hash, true);
        Ok(())
    }

    /// Sets the limit, and returns whether it is exceeded, or keeps a topic waiting.
    pub(super) fn review(&mut self, own_max: usize) -> bool {
        self.own_max = own_max;
        let is_exhausted = std::mem::take(&mut self.is_exhausted);
        self.own.len() + usize::from(is_exhausted) > own_max
    }

    /// Returns whether new topics overflow although most channels were unused since the last call.
    pub(super) fn sweep(&mut self) -> bool {
        self.recent.clear();
        let mut in_use = 0;
        for is_in_use in self.own.values_mut() {
            in_use += usize::from(std::mem::take(is_in_use));
        }
        self.own.len() >= USUAL_CHANNELS_MAX && in_use < USUAL_CHANNELS_MAX / 2
    }

    /// Selects no channel until [`resume`](Self::resume), while the epoch is renewed.
    pub(super) const fn pause(&mut self) {
        self.is_renewing = true;
    }

    pub(super) const fn resume(&mut self) {
        self.is_renewing = false;
    }

    /// Forgets the channels of an epoch that has ended.
    pub(super) fn clear(&mut self) {
        self.own = HashMap::new();
        self.recent.clear();
    }
}

pub(super) fn own_max(mesh: &Mesh) -> usize {
    let channels_max = mesh.channels_max();
    channels_max - channels_max / RESERVED_SHARE
}
