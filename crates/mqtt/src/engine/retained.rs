//! This listener's copy of the retained messages, which the mesh keeps as latest values.
//!
//! The mesh decides which of two values wins. A local publish applies at once, though, so that a client that
//! subscribes after its acknowledgement gets it. What the mesh yields before it echoes that publish is usually older,
//! and is set aside. It applies if the echo does not come, because the mesh does not yield a superseded value.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use crate::message::{Message, Position};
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
    /// For a value that awaits its echo, the last one that the mesh has yielded instead, with its date.
    rivals: BTreeMap<Box<str>, (Arc<Message>, u64)>,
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
        self.rivals.remove(&*message.topic);
        self.insert(Value { message, awaits_echo_until_ms: now_ms + ECHO_TIMEOUT_MS, date_ms });
    }

    /// Applies a latest value of the mesh, unless its date is older, as it can be at the start of a new listing.
    /// Returns `false` if there is no room for it.
    pub(super) fn update(&mut self, mut message: Arc<Message>, date_ms: u64, now_ms: u64) -> bool {
        if let Some(value) = self.values.get(&*message.topic) {
            if date_ms < value.date_ms {
                return true;
            }
            self.rivals.remove(&*message.topic);
            match value.message.id.zip(message.id) {
                // The local copy shares its payload with other holders.
                Some((current, id)) if current == id => message = value.message.clone(),
                Some((current, id)) if current.is_up_to(id) => {}
                Some((current, id)) if id.is_up_to(current) => return true,
                _ if now_ms < value.awaits_echo_until_ms => {
                    self.rivals.insert((*message.topic).into(), (message, date_ms));
                    return true;
                }
                _ => {}
            }
        }
        let has_room = self.has_room(&message.topic, message.payload.len());
        if message.payload.is_empty() || !has_room {
            self.bytes -= self.values.remove(&*message.topic).map_or(0, |old| old.message.size());
        } else {
            self.insert(Value { message, awaits_echo_until_ms: 0, date_ms });
        }
        has_room
    }

    /// Applies the values that the mesh has yielded in place of an echo that is now overdue. Returns those for which
    /// there is no room.
    pub(super) fn settle(&mut self, now_ms: u64) -> Vec<Arc<Message>> {
        let mut dropped = Vec::new();
        for (message, date_ms) in std::mem::take(&mut self.rivals).into_values() {
            if !self.update(message.clone(), date_ms, now_ms) {
                dropped.push(message);
            }
        }
        dropped
    }

    fn insert(&mut self, value: Value) {
        self.bytes += value.message.size();
        self.bytes -=
            self.values.insert((*value.message.topic).into(), value).map_or(0, |old| old.message.size());
    }

    /// Returns the id and the date of a topic's value. One that awaits its echo counts as newer than any other.
    pub(super) fn origin(&self, topic: &str) -> Option<(Position, u64)> {
        let value = self.values.get(topic)?;
        Some((value.message.id?, if value.awaits_echo_until_ms > 0 { u64::MAX } else { value.date_ms }))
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

    /// Returns the bytes of the payloads, without those of `$SYS`.
    pub(super) fn payload_bytes(&self) -> usize {
        let messages = self.values.values().map(|value| &value.message);
        messages.filter(|message| !message.topic.is_sys()).map(|message| message.payload.len()).sum()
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

    const OWN: u64 = 1;
    const OTHER: u64 = 2;

    fn message(payload: &'static str, series: u64, number: u64) -> Arc<Message> {
        let packet = Publish::new(QosPid::Level0, "t".try_into().unwrap(), payload.into());
        Arc::new(Message { id: Some(Position { series, number }), ..Message::new(packet, 0) })
    }

    fn payloads(retained: &Retained) -> Vec<&[u8]> {
        retained.matching("t").map(|message| &*message.payload).collect()
    }

    #[test]
    fn value_with_an_older_date_does_not_replace_a_newer_one() {
        let mut retained = Retained::default();
        for (payload, date_ms, expected) in [("b", 2, b"b"), ("a", 1, b"b"), ("c", 3, b"c")] {
            retained.update(message(payload, OTHER, date_ms), date_ms, 0);
            assert_eq!(payloads(&retained), [expected]);
        }
    }

    #[test]
    fn value_that_arrives_instead_of_the_echo_applies_after_the_timeout() {
        for (payload, expected) in [("won", vec![b"won"]), ("", vec![])] {
            let mut retained = Retained::default();
            retained.set_local(message("own", OWN, 1), 0);
            retained.update(message(payload, OTHER, 1), 2, 10);
            retained.settle(ECHO_TIMEOUT_MS - 1);
            assert_eq!(payloads(&retained), [b"own"]);
            retained.settle(ECHO_TIMEOUT_MS);
            assert_eq!(payloads(&retained), expected);
        }
    }

    #[test]
    fn value_that_a_local_publish_has_superseded_never_applies() {
        let followers: [fn(&mut Retained); 3] = [
            |retained| _ = retained.update(message("own", OWN, 2), 3, 20),
            |retained| _ = retained.update(message("earlier", OWN, 1), 3, 20),
            |retained| retained.set_local(message("own", OWN, 3), 20),
        ];
        for follow in followers {
            let mut retained = Retained::default();
            retained.set_local(message("own", OWN, 2), 0);
            retained.update(message("lost", OTHER, 1), 2, 10);
            follow(&mut retained);
            retained.settle(2 * ECHO_TIMEOUT_MS);
            assert_eq!(payloads(&retained), [b"own"]);
        }
    }

    #[test]
    fn late_echo_of_an_earlier_publish_does_not_replace_a_later_one() {
        let mut retained = Retained::default();
        retained.set_local(message("later", OWN, 2), 0);
        retained.update(message("earlier", OWN, 1), 1, 2 * ECHO_TIMEOUT_MS);
        assert_eq!(payloads(&retained), [b"later"]);
    }
}
