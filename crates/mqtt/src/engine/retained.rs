//! This listener's copy of the retained messages, which the mesh keeps as latest values.
//!
//! The mesh decides which of two values wins. A local publish applies at once, though, so that a client that
//! subscribes after its acknowledgement gets it. Until the mesh echoes that publish, what the mesh yields is older.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use crate::message::Message;
use crate::topic;

/// Maximum number of retained messages. All of them fit into one client's queue.
const COUNT_MAX: usize = 200_000;

/// Maximum memory of the retained messages in bytes (a guess).
const BYTES_MAX: usize = 256 << 20;

/// How long a local publish waits for its echo, which may never come if a value of another member has won.
const ECHO_TIMEOUT_MS: u64 = 5000;

#[derive(Debug)]
struct Value {
    /// Its payload is empty if a local deletion waits for its echo.
    message: Arc<Message>,
    /// Until when only the echo of `message` replaces it.
    awaits_echo_until_ms: u64,
    /// The date of the newest value that the mesh has yielded for the topic, in ms since 1970.
    date_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Retained {
    values: BTreeMap<Box<str>, Value>,
    bytes: usize,
}

impl Retained {
    /// Returns whether a topic may get a payload of this size. Replacing and deleting remain possible when full.
    pub(super) fn has_room(&self, topic: &str, payload_len: usize) -> bool {
        let old = self.values.get(topic).map(|value| value.message.payload.len());
        payload_len <= old.unwrap_or(0)
            || (self.bytes + payload_len <= BYTES_MAX && (old.is_some() || self.values.len() < COUNT_MAX))
    }

    /// Applies a publish of this listener.
    pub(super) fn set_local(&mut self, message: Arc<Message>, now_ms: u64) {
        let date_ms = self.values.get(&*message.topic).map_or(0, |old| old.date_ms);
        self.insert(Value { message, awaits_echo_until_ms: now_ms + ECHO_TIMEOUT_MS, date_ms });
    }

    /// Applies a latest value of the mesh, unless its date is older, as it can be at the start of a new listing.
    /// Returns `false` if there is no room for it.
    pub(super) fn update(&mut self, message: Arc<Message>, date_ms: u64, now_ms: u64) -> bool {
        let is_outdated = |value: &Value| {
            let is_echo = value.message.id.zip(message.id).is_some_and(|(own, id)| own.is_up_to(id));
            date_ms < value.date_ms || (now_ms < value.awaits_echo_until_ms && !is_echo)
        };
        if self.values.get(&*message.topic).is_some_and(is_outdated) {
            return true;
        }
        let has_room = self.has_room(&message.topic, message.payload.len());
        if message.payload.is_empty() || !has_room {
            self.bytes -= self.values.remove(&*message.topic).map_or(0, |old| old.message.size());
        } else {
            self.insert(Value { message, awaits_echo_until_ms: 0, date_ms });
        }
        has_room
    }

    fn insert(&mut self, value: Value) {
        self.bytes += value.message.size();
        self.bytes -=
            self.values.insert((*value.message.topic).into(), value).map_or(0, |old| old.message.size());
    }

    /// Returns the messages whose topics match a filter, in the order of their topics.
    pub(super) fn matching<'a>(&'a self, filter: &'a str) -> impl Iterator<Item = &'a Arc<Message>> {
        self.candidates(filter)
            .filter(|message| !message.payload.is_empty() && topic::covers(filter, &message.topic))
    }

    /// Returns the messages that [`matching`](Self::matching) compares with a filter.
    pub(super) fn candidates<'a>(&'a self, filter: &'a str) -> impl Iterator<Item = &'a Arc<Message>> {
        // `a/#` also matches `a`.
        let prefix = filter.find(['+', '#']).map(|wildcard| &filter[..wildcard.saturating_sub(1)]);
        self.values
            .range::<str, _>((Bound::Included(prefix.unwrap_or(filter)), Bound::Unbounded))
            .take_while(move |(topic, _)| {
                prefix.map_or(***topic == *filter, |prefix| topic.starts_with(prefix))
            })
            .map(|(_, value)| &value.message)
    }

    /// Removes expired messages, and deletions whose echo has not come.
    pub(super) fn purge(&mut self, now: super::Now) {
        self.values.retain(|_, Value { message, awaits_echo_until_ms, .. }| {
            let is_void = message.payload.is_empty() || message.is_expired(now.wall_ms);
            let is_kept = !is_void || now.ms < *awaits_echo_until_ms;
            self.bytes -= if is_kept { 0 } else { message.size() };
            is_kept
        });
    }

    /// Returns the number of messages, without those of `$SYS`.
    pub(super) fn len(&self) -> usize {
        self.values.len() - self.matching("$SYS/#").count()
    }
}

#[cfg(test)]
mod tests {
    use mqtt_proto::QosPid;
    use mqtt_proto::v5::Publish;

    use super::*;

    #[test]
    fn value_with_an_older_date_does_not_replace_a_newer_one() {
        let mut retained = Retained::default();
        for (payload, date_ms, expected) in [("b", 2, "b"), ("a", 1, "b"), ("c", 3, "c")] {
            let packet = Publish::new(QosPid::Level0, "t".try_into().unwrap(), payload.into());
            retained.update(Arc::new(Message::new(packet, 0)), date_ms, 0);
            assert_eq!(retained.matching("t").next().unwrap().payload, expected);
        }
    }
}
