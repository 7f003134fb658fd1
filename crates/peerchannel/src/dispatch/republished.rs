//! Suppression of republished writes in a subscription to all messages. No I/O.
//!
//! A publisher repeats a write of a key with a later publish time if an earlier value has superseded it
//! (docs/protocol.md section 4.13). The copy follows the original in the same channel. A subscription has therefore
//! read the original, has reported it as lost, or began after it was published, and can skip the copy.
//!
//! The rule needs no memory of earlier runs, so a consumer group gets the same jobs each time that it resumes.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use peerchannel_mesh::History;

use crate::types::Message;

/// Maximum number of keys that are remembered during a history (a guess). At this limit they take about 1 MiB, and
/// every further copy is skipped.
const KEYS_MAX: usize = 1 << 16;

/// Decides which republished writes a subscription yields.
#[derive(Debug, Default)]
pub(crate) struct Republished {
    /// Selects copies that are always yielded.
    is_wanted: Option<fn(&Message) -> bool>,
    /// A hash for each stream and key that a history of the last messages has yielded. Such a history may have a
    /// copy without its original, and would otherwise omit the newest write. The original is the previous write of
    /// the key in the copy's stream.
    history_keys: Option<HashSet<u64>>,
}

impl Republished {
    pub(crate) const fn keep(&mut self, is_wanted: fn(&Message) -> bool) {
        self.is_wanted = Some(is_wanted);
    }

    pub(crate) fn begin(&mut self, history: &History) {
        // `u32::MAX` requests the whole history, as consumer groups do.
        let is_partial = matches!(history, History::Last(count) if (1..u32::MAX).contains(count));
        self.history_keys = is_partial.then(HashSet::new);
    }

    /// Returns whether the subscription should yield a message.
    pub(crate) fn admit(&mut self, message: &Message) -> bool {
        if let Some(keys) = &mut self.history_keys
            && message.history
            && !message.key.is_empty()
            && keys.len() < KEYS_MAX
            && keys.insert(key_hash(message))
        {
            return true;
        }
        !message.is_republished || self.is_wanted.is_some_and(|is_wanted| is_wanted(message))
    }
}

fn key_hash(message: &Message) -> u64 {
    let mut hasher = DefaultHasher::new();
    (message.from, message.epoch, message.channel.as_str(), &message.key).hash(&mut hasher);
    hasher.finish()
}
