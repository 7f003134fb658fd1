//! The subscriptions whose retained messages wait for their session's replay.
//!
//! A retained message is usually newer than the queued messages of its topic. It must follow them, or the client's state
//! would go backwards. It is looked up only then, so that it is as new as all that the replay has yielded.

use std::collections::BTreeSet;

use mqtt_proto::TopicFilter;

#[derive(Debug, Default)]
pub(super) struct DueRetained {
    // Invariant: the session is subscribed to each.
    filters: BTreeSet<TopicFilter>,
    /// Whether the replay has yielded all that it can for now. It may wait for an archive for minutes.
    is_replay_stalled: bool,
}

impl DueRetained {
    pub(super) fn insert(&mut self, filter: TopicFilter) {
        self.filters.insert(filter);
    }

    pub(super) fn remove(&mut self, filter: &TopicFilter) {
        self.filters.remove(filter);
    }

    pub(super) const fn set_replay_stalled(&mut self, is_stalled: bool) {
        self.is_replay_stalled = is_stalled;
    }

    /// Takes a filter whose retained messages may be queued now.
    pub(super) fn pop(&mut self, is_live: bool) -> Option<TopicFilter> {
        if is_live || self.is_replay_stalled { self.filters.pop_first() } else { None }
    }
}
