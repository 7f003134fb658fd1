//! The order of one client's messages across topics, which the mesh does not keep because it orders only each channel.
//!
//! A message names its [`Predecessor`], the client's previous message, if that is in another channel. The
//! [`Sequencer`] of each other listener holds the message until its predecessor has been routed or reported lost.

mod sequencer;

use std::fmt;

pub(crate) use self::sequencer::{Arrival, Sequencer};
use crate::message::Position;
use crate::record::ClientKey;

/// Number of clients whose last messages are kept apart.
const SLOTS: usize = 4096;

/// The message that a client has published before another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Predecessor {
    pub(crate) id: Position,
    /// The time between the two messages.
    pub(crate) age_ms: u64,
}

impl Predecessor {
    /// Parses the value of a header. Further fields are left for later releases.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.strip_prefix("after ")?.split(' ');
        let series = u64::from_str_radix(fields.next()?, 16).ok()?;
        let number = fields.next()?.parse().ok()?;
        let age_ms = fields.next()?.parse().ok()?;
        Some(Self { id: Position { series, number }, age_ms })
    }
}

impl fmt::Display for Predecessor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "after {:016x} {} {}", self.id.series, self.id.number, self.age_ms)
    }
}

/// The last message of each of this listener's clients, and its time.
///
/// An entry outlives the client's connection and session, so that a device's next message follows its will. Clients
/// that share a slot are ordered as one, which keeps the order of each.
#[derive(Debug)]
pub(crate) struct LastMessages(Box<[Option<(Position, u64)>]>);

impl LastMessages {
    pub(crate) fn new() -> Self {
        Self(vec![None; SLOTS].into())
    }

    pub(crate) fn get(&self, client: ClientKey, now_ms: u64) -> Option<Predecessor> {
        let (id, published_ms) = self.0[client.slot(SLOTS)]?;
        Some(Predecessor { id, age_ms: now_ms.saturating_sub(published_ms) })
    }

    pub(crate) fn set(&mut self, client: ClientKey, id: Position, now_ms: u64) {
        self.0[client.slot(SLOTS)] = Some((id, now_ms));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_value_has_a_fixed_format() {
        let predecessor = Predecessor { id: Position { series: 0xabc, number: 17 }, age_ms: 250 };
        assert_eq!(predecessor.to_string(), "after 0000000000000abc 17 250");
        assert_eq!(Predecessor::parse("after 0000000000000abc 17 250"), Some(predecessor));
        assert_eq!(Predecessor::parse("after abc 17 250 more"), Some(predecessor));
        for invalid in ["", "17", "after abc 17", "after xyz 17 250", "after abc -1 250"] {
            assert_eq!(Predecessor::parse(invalid), None, "{invalid:?}");
        }
    }
}
