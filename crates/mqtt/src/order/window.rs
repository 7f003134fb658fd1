//! The reorder buffer for a replay. It has no I/O and no clock.
//!
//! A history is sorted by the publish times of batches, so a message can overtake those in other channels that have the
//! same time, or that waited in their listener's publish window. The [`Window`] sorts each listener's messages by their
//! [order](crate::message::Publication::order), within the places that they have among those of other publishers.
//! Predecessors are of no use here, because a replay reads only the topics of its sessions.
//!
//! # Invariants
//! * Each message is released once, and those of one stream in the order of their arrival.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use crate::message::Message;

/// Maximum memory of the held messages in bytes: twice the default publish window.
const BYTES_MAX: usize = 16 << 20;

/// How long a message is held. On a slow line, filling the window can take longer than a client stays connected.
const HOLD_MAX: Duration = Duration::from_secs(2);

/// What sorts a held message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    publisher: u64,
    order: u64,
    arrival: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Window {
    held: BTreeMap<Rank, Message>,
    /// For each held message in the order of arrival, its publisher and the time at which that has to release one.
    places: VecDeque<(u64, Duration)>,
    /// The last held message of each stream.
    streams: HashMap<u64, Rank>,
    arrivals: u64,
    bytes: usize,
}

impl Window {
    /// Takes a message of a history. `now` is measured from any fixed origin.
    pub(crate) fn push(&mut self, message: Message, now: Duration) {
        let series = message.id.unwrap_or_default().series;
        let publisher = message.replayed.map_or(0, |replayed| replayed.publisher);
        let order = message.replayed.and_then(|replayed| replayed.order).unwrap_or(0);
        let order = self.streams.get(&series).map_or(order, |last| last.order.max(order));
        let rank = Rank { publisher, order, arrival: self.arrivals };
        self.arrivals += 1;
        self.bytes += message.size();
        self.places.push_back((publisher, now + HOLD_MAX));
        self.streams.insert(series, rank);
        self.held.insert(rank, message);
    }

    /// Returns the next message, if the window is full or has held one for long enough. At [`Duration::MAX`], all are due.
    pub(crate) fn pop(&mut self, now: Duration) -> Option<Message> {
        let is_full = self.bytes > BYTES_MAX;
        let (publisher, _) = self.places.pop_front_if(|(_, due)| is_full || *due <= now)?;
        let rank = *self.held.range(Rank { publisher, order: 0, arrival: 0 }..).next()?.0;
        let message = self.held.remove(&rank)?;
        let series = message.id.unwrap_or_default().series;
        if self.streams.get(&series) == Some(&rank) {
            self.streams.remove(&series);
        }
        self.bytes -= message.size();
        Some(message)
    }
}

#[cfg(test)]
mod tests {
    use mqtt_proto::QosPid;
    use mqtt_proto::v5::Publish;

    use super::*;
    use crate::message::{Position, Replayed};

    /// Returns a message whose number in its stream is `name`.
    fn message(name: u64, (publisher, series): (u64, u64), order: Option<u64>) -> Message {
        Message {
            id: Some(Position { series, number: name }),
            replayed: Some(Replayed { publisher, order, published_ms: 0 }),
            ..Message::new(Publish::new(QosPid::Level0, "t".try_into().unwrap(), "".into()), 0)
        }
    }

    fn due(window: &mut Window, now: Duration) -> Vec<u64> {
        std::iter::from_fn(|| window.pop(now)).map(|message| message.id.unwrap().number).collect()
    }

    #[test]
    fn each_publisher_is_sorted_within_its_places() {
        let mut window = Window::default();
        window.push(message(1, (7, 70), Some(20)), Duration::ZERO);
        window.push(message(2, (5, 50), None), Duration::ZERO);
        window.push(message(3, (7, 70), None), Duration::ZERO);
        window.push(message(4, (7, 71), Some(10)), Duration::ZERO);
        window.push(message(5, (5, 51), None), Duration::ZERO);
        assert_eq!(due(&mut window, Duration::MAX), [4, 2, 1, 3, 5]);
        assert_eq!((window.bytes, window.streams.len()), (0, 0));
    }

    #[test]
    fn holding_is_limited_in_time_and_memory() {
        let mut window = Window::default();
        window.push(message(1, (7, 70), Some(20)), Duration::ZERO);
        window.push(message(2, (7, 71), Some(10)), HOLD_MAX / 2);
        assert!(window.pop(HOLD_MAX / 2).is_none());
        assert_eq!(due(&mut window, HOLD_MAX), [2]);
        let mut large = message(3, (7, 71), Some(30));
        large.payload = vec![0; BYTES_MAX - large.size()].into();
        window.push(large, HOLD_MAX);
        assert_eq!(due(&mut window, HOLD_MAX), [1]);
    }
}
