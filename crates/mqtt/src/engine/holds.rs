//! The messages that sessions wait for, which the listener's store must not evict.
//!
//! A session's queue is a part of the mesh's history. For each subscription of a session that lags, a *hold* keeps the
//! QoS 1 and 2 messages since the session's checkpoint. No session waits for a QoS 0 message, so the store may also defer
//! its sync.

use std::collections::BTreeSet;

use peerchannel::channel::{ChannelName, Headers};

use super::router::Router;
use crate::hash::hash;
use crate::message;
use crate::record::LISTENERS_CHANNEL;
use crate::topic;

/// How long before its checkpoint a hold begins, to allow for the clock of another listener.
const CLOCK_MARGIN_MS: u64 = 60_000;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Hold {
    /// The time of the session's checkpoint.
    pub(crate) since_ms: u64,
    pub(crate) filter: Box<str>,
}

impl Hold {
    pub(crate) fn id(&self) -> u64 {
        hash(&[&self.since_ms.to_be_bytes(), self.filter.as_bytes()])
    }
}

/// What the sessions of all listeners need.
#[derive(Debug)]
pub(crate) struct Needs {
    pub(crate) holds: BTreeSet<Hold>,
    /// The oldest floor of a running listener. Any later message may yet need a hold.
    pub(crate) floor_ms: u64,
}

/// Holds by their filters.
#[derive(Debug, Default)]
pub(crate) struct HoldIndex {
    // Invariant: sorted, so the router finds the oldest hold first.
    holds: Vec<Hold>,
    router: Router<()>,
}

impl HoldIndex {
    pub(crate) fn new(holds: BTreeSet<Hold>) -> Self {
        let mut router = Router::default();
        for (index, hold) in holds.iter().enumerate() {
            router.insert(&hold.filter, index, ());
        }
        Self { holds: holds.into_iter().collect(), router }
    }

    pub(crate) fn holds(&self) -> &[Hold] {
        &self.holds
    }

    /// Returns the oldest hold on a topic.
    pub(crate) fn oldest(&self, topic: &str) -> Option<&Hold> {
        let mut matches = Vec::new();
        self.router.find(topic, &mut matches);
        matches.first().map(|(index, ())| &self.holds[*index])
    }
}

impl peerchannel::store::Holds for HoldIndex {
    fn find(
        &self,
        channel: &ChannelName,
        stored_ms: u64,
        headers: &mut dyn FnMut() -> Vec<Headers>,
    ) -> Option<u64> {
        let channel = channel.as_str();
        let covering = |hold: Option<&Hold>| {
            hold.filter(|hold| hold.since_ms <= stored_ms.saturating_add(CLOCK_MARGIN_MS)).map(Hold::id)
        };
        // Most channels are their topics, so that no headers need to be read to rule out a hold.
        let is_topic = !topic::is_reserved(channel);
        if channel.starts_with('$') || (is_topic && covering(self.oldest(channel)).is_none()) {
            return None;
        }
        let mut queued = headers().into_iter().filter(|headers| headers.get(message::QOS) != Some("0"));
        queued.find_map(|headers| {
            // In a sealed channel the topic is encrypted, and may be any.
            let is_known = is_topic || headers.get(message::TOPIC).is_some();
            covering(if is_known {
                self.oldest(message::topic_of(channel, &headers))
            } else {
                self.holds.first()
            })
        })
    }

    fn may_defer(&self, channel: &ChannelName, headers: &Headers) -> bool {
        channel.as_str() == LISTENERS_CHANNEL || headers.get(message::QOS) == Some("0")
    }
}
