//! The operators' decisions about a group, which are latest values in its control channel (docs/protocol.md
//! section 10.5). They need no running worker: a dispatcher applies them when it sees them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;

use super::checkpoint::Place;
use super::position::{Position, WirePosition};

/// The key whose value, whatever it is, pauses the group.
pub(super) const PAUSE_KEY: &str = "pause";

/// The key of the [`Reset`].
pub(super) const RESET_KEY: &str = "reset";

/// The start of the key of each [`LetterList`].
pub(super) const LETTERS_PREFIX: &str = "letters/";

/// Maximum number of dead letters in all lists. They take about 50 MiB.
const LETTERS_MAX: usize = 1 << 21;

#[derive(Debug, Clone, Default)]
pub(super) struct Control {
    pub(super) is_paused: bool,
    pub(super) reset: Reset,
    lists: BTreeMap<Bytes, LetterList>,
    /// The number of dead letters in `lists`, and one more for each list.
    size: usize,
}

/// The last reset or deletion.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Reset {
    /// When it was made, in ms since 1970, and later than any before it. Zero if there was none.
    #[prost(uint64, tag = "1")]
    pub(super) reset_ms: u64,
    /// The publish time from which the group reads again, where zero is its oldest message. Absent for a deletion.
    #[prost(uint64, optional, tag = "2")]
    pub(super) since_ms: Option<u64>,
    /// When the group was last deleted. Earlier dead letters are not its own.
    #[prost(uint64, tag = "3")]
    pub(super) deleted_ms: u64,
    /// The name and the channel or pattern of a deleted group, whose metrics must return to zero.
    #[prost(string, tag = "4")]
    pub(super) group: String,
    #[prost(string, tag = "5")]
    pub(super) selection: String,
    /// The read index at which the group starts again, far above any earlier one.
    #[prost(uint64, tag = "6")]
    pub(super) first_index: u64,
}

/// Dead letters that were retried or dropped. They stay in their channel, but are no longer listed.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LetterList {
    #[prost(message, repeated, tag = "1")]
    pub(super) positions: Vec<WirePosition>,
    /// Whether the group has yet to finish them as jobs.
    #[prost(bool, tag = "2")]
    pub(super) is_returning: bool,
    /// The number of letters that were taken off the group's lists so far, because they had expired.
    #[prost(uint64, tag = "3")]
    pub(super) expired: u64,
    /// When they were sent back, in ms since 1970.
    #[prost(uint64, tag = "4")]
    pub(super) returned_ms: u64,
}

impl Control {
    /// Applies a latest value, or with an empty `payload` its deletion. Ignores the keys of later releases.
    pub(super) fn apply(&mut self, key: &Bytes, payload: Bytes) -> Result<(), String> {
        let damaged = |error| format!("it is damaged: {error}");
        if key == PAUSE_KEY {
            self.is_paused = !payload.is_empty();
        } else if key == RESET_KEY {
            self.reset = Reset::decode(payload).map_err(damaged)?;
        } else if key.starts_with(LETTERS_PREFIX.as_bytes()) {
            self.size -= self.lists.remove(key).map_or(0, |list| list.positions.len() + 1);
            if !payload.is_empty() {
                let list = LetterList::decode(payload).map_err(damaged)?;
                if self.size + list.positions.len() > LETTERS_MAX {
                    return Err(format!("it lists more than {LETTERS_MAX} retried or dropped dead letters"));
                }
                self.size += list.positions.len() + 1;
                self.lists.insert(Bytes::copy_from_slice(key), list);
            }
        }
        Ok(())
    }

    /// Returns whether a reset has made progress obsolete that follows the reset at `reset_ms`.
    pub(super) const fn supersedes(&self, reset_ms: u64) -> bool {
        self.reset.since_ms.is_some() && reset_ms < self.reset.reset_ms
    }

    /// Returns the time of the reset that a checkpoint follows. Release 0.3.0 drops that, but keeps the read index.
    pub(super) fn reset_of(&self, reset_ms: u64, place: Option<&Place>) -> u64 {
        let is_later =
            self.reset.since_ms.is_some() && place.is_some_and(|it| it.index >= self.reset.first_index);
        if reset_ms == 0 && is_later { self.reset.reset_ms } else { reset_ms }
    }

    pub(super) const fn lists(&self) -> &BTreeMap<Bytes, LetterList> {
        &self.lists
    }

    /// Returns the dead letters that were retried or dropped, and have not expired.
    pub(super) fn removed(&self) -> BTreeSet<Position> {
        self.lists.values().flat_map(LetterList::positions).collect()
    }

    /// Returns the number of retried and dropped dead letters that have expired.
    pub(super) fn expired(&self) -> u64 {
        self.lists.values().map(|list| list.expired).max().unwrap_or(0)
    }
}

impl LetterList {
    pub(super) fn positions(&self) -> impl Iterator<Item = Position> {
        self.positions.iter().copied().map(Position::from)
    }
}
