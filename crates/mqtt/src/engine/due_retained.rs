//! The retained messages for new subscriptions that wait for their session's replay.
//!
//! A client's state must not go backwards. So a retained message follows the older messages of its topic, which the replay
//! has yet to yield, and precedes the newer ones.

use std::collections::BTreeMap;

use super::queue::{ENTRY_BYTES, Entry, QUEUE_MAX};
use crate::message::Message;

/// Maximum number of waiting messages: as many as a queue holds.
const COUNT_MAX: usize = QUEUE_MAX / ENTRY_BYTES;

#[derive(Debug, Default)]
pub(super) struct DueRetained {
    /// The messages of each topic, one for each subscription, with their dates in ms since 1970.
    topics: BTreeMap<Box<str>, Vec<(Entry, u64)>>,
    count: usize,
}

impl DueRetained {
    pub(super) const fn has_room(&self) -> bool {
        self.count < COUNT_MAX
    }

    pub(super) fn insert(&mut self, entry: Entry, date_ms: u64) {
        self.count += 1;
        self.topics.entry((*entry.message.topic).into()).or_default().push((entry, date_ms));
    }

    /// Takes the messages that must be queued before `next`.
    pub(super) fn take_before(&mut self, next: &Message) -> Vec<Entry> {
        let Some(due) = self.topics.get_mut(&*next.topic) else { return Vec::new() };
        let taken = due.extract_if(.., |(entry, date_ms)| is_newer(next, &entry.message, *date_ms));
        let taken: Vec<_> = taken.map(|(entry, _)| entry).collect();
        if due.is_empty() {
            self.topics.remove(&*next.topic);
        }
        self.count -= taken.len();
        taken
    }

    /// Takes the messages that `is_taken` selects.
    pub(super) fn take(&mut self, is_taken: impl Fn(&Entry) -> bool) -> Vec<Entry> {
        let mut taken = Vec::new();
        self.topics.retain(|_, due| {
            taken.extend(due.extract_if(.., |(entry, _)| is_taken(entry)).map(|(entry, _)| entry));
            !due.is_empty()
        });
        self.count -= taken.len();
        taken
    }

    /// Returns the memory that the entries take, in bytes. The messages are in memory anyway.
    pub(super) const fn cost(&self) -> usize {
        self.count * ENTRY_BYTES
    }
}

fn is_newer(next: &Message, retained: &Message, date_ms: u64) -> bool {
    let Some(replayed) = next.replayed else { return true };
    match next.id.zip(retained.id) {
        Some((next, retained)) if next.series == retained.series => next.number > retained.number,
        _ => replayed.published_ms > date_ms,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mqtt_proto::v5::Publish;
    use mqtt_proto::{QoS, QosPid};

    use super::*;
    use crate::engine::queue::Source;
    use crate::message::{Position, Replayed};

    fn message(topic: &str, (series, number): (u64, u64), published_ms: Option<u64>) -> Message {
        Message {
            id: Some(Position { series, number }),
            replayed: published_ms.map(|published_ms| Replayed { publisher: 0, order: None, published_ms }),
            ..Message::new(Publish::new(QosPid::Level0, topic.try_into().unwrap(), "".into()), 0)
        }
    }

    #[test]
    fn retained_message_precedes_only_the_newer_ones_of_its_topic() {
        for (next, precedes) in [
            (message("t", (1, 5), Some(200)), false),
            (message("t", (1, 6), Some(100)), true),
            (message("t", (2, 9), Some(100)), false),
            (message("t", (2, 1), Some(101)), true),
            (message("t", (2, 1), None), true),
            (message("other", (3, 1), None), false),
        ] {
            let entry = Entry {
                message: Arc::new(message("t", (1, 5), None)),
                source: Source::Retained,
                qos: QoS::Level0,
                retain: true,
                subscription_ids: Box::default(),
                cost: 0,
            };
            let mut due = DueRetained::default();
            due.insert(entry, 100);
            let counts = (due.take_before(&next).len(), due.take(|_| true).len(), due.cost());
            assert_eq!(counts, (precedes.into(), (!precedes).into(), 0), "{next:?}");
        }
    }
}
