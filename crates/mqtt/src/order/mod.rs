//! The order of one client's messages across topics, which the mesh does not keep because it orders only each channel.
//!
//! A message names its [`Predecessor`], the client's previous message, if that is in another channel. The
//! [`Sequencer`] of each other listener holds the message until its predecessor has been routed or reported lost. A
//! replay is sorted by a [`Window`] instead.

mod recent;
mod sequencer;
mod window;

use std::fmt;

use self::recent::Recent;
pub(crate) use self::sequencer::{Arrival, Sequencer};
pub(crate) use self::window::Window;
use crate::message::Position;
use crate::record::ClientKey;

/// The message that a client has published before another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Predecessor {
    pub(crate) id: Position,
    /// The listener's epoch. A rejoin gives the messages in flight other positions, so `id` is void in a later one.
    pub(crate) epoch: u64,
    /// The time between the two messages.
    pub(crate) age_ms: u64,
}

impl Predecessor {
    /// Parses the value of a header. Further fields are left for later releases.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.strip_prefix("after ")?.split(' ');
        let epoch = fields.next()?.parse().ok()?;
        let series = u64::from_str_radix(fields.next()?, 16).ok()?;
        let number = fields.next()?.parse().ok()?;
        let age_ms = fields.next()?.parse().ok()?;
        Some(Self { id: Position { series, number }, epoch, age_ms })
    }
}

impl fmt::Display for Predecessor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "after {} {:016x} {} {}", self.epoch, self.id.series, self.id.number, self.age_ms)
    }
}

/// The last message of each of this listener's recent clients, with its epoch and time.
///
/// An entry outlives the client's connection and session, so that a device's next message follows its will.
#[derive(Debug, Default)]
pub(crate) struct LastMessages(Recent<ClientKey, (Position, u64, u64)>);

impl LastMessages {
    pub(crate) fn get(&self, client: ClientKey, now_ms: u64) -> Option<Predecessor> {
        let (id, epoch, published_ms) = self.0.get(&client)?;
        Some(Predecessor { id, epoch, age_ms: now_ms.saturating_sub(published_ms) })
    }

    pub(crate) fn set(&mut self, client: ClientKey, id: Position, epoch: u64, now_ms: u64) {
        self.0.set(client, (id, epoch, now_ms), now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_value_has_a_fixed_format() {
        let predecessor = Predecessor { id: Position { series: 0xabc, number: 17 }, epoch: 3, age_ms: 250 };
        assert_eq!(predecessor.to_string(), "after 3 0000000000000abc 17 250");
        assert_eq!(Predecessor::parse("after 3 0000000000000abc 17 250"), Some(predecessor));
        assert_eq!(Predecessor::parse("after 3 abc 17 250 more"), Some(predecessor));
        for invalid in ["", "17", "after 3 abc 17", "after 3 xyz 17 250", "after 3 abc -1 250"] {
            assert_eq!(Predecessor::parse(invalid), None, "{invalid:?}");
        }
    }
}
