//! The archives that an outbox has seen, and therefore waits for. No I/O.

use std::num::NonZeroU64;

use peerchannel_wire::{ArchiveScope, ChannelName, Channels};

/// Most stores that are remembered, and most channels of one that does not state them. Beyond the former the
/// oldest is forgotten; beyond the latter the store counts as keeping everything.
const STORES_MAX: usize = 1024;
const CHANNELS_MAX: usize = 256;

/// Only archives of channels that the outbox has published in are recorded.
#[derive(Debug)]
pub(super) struct SeenArchives {
    scopes: Vec<ArchiveScope>,
    changed: bool,
}

impl SeenArchives {
    pub(super) const fn new(scopes: Vec<ArchiveScope>) -> Self {
        Self { scopes, changed: false }
    }

    /// An archive states what it keeps, which replaces what its store kept before.
    pub(super) fn note_stated(&mut self, store: NonZeroU64, kept: &[Channels], published_in: &ChannelName) {
        if let Some(known) = self.scopes.iter_mut().find(|scope| scope.store == store) {
            if known.channels != kept {
                (known.channels, self.changed) = (kept.to_vec(), true);
            }
        } else if !self.keep(published_in) && kept.iter().any(|kept| kept.contains(published_in)) {
            self.add(ArchiveScope::new(store, kept.to_vec()));
        }
    }

    /// An archive has confirmed a message.
    pub(super) fn note_receipt(&mut self, store: NonZeroU64, channel: &ChannelName) {
        if !self.keep(channel) {
            let known =
                self.scopes.extract_if(.., |scope| scope.store == store).flat_map(|scope| scope.channels);
            let kept: Vec<_> = known.chain([Channels::One(channel.clone())]).collect();
            self.add(ArchiveScope::new(
                store,
                if kept.len() > CHANNELS_MAX { vec![Channels::All] } else { kept },
            ));
        }
    }

    pub(super) fn keep(&self, channel: &ChannelName) -> bool {
        self.stores_of(channel).next().is_some()
    }

    pub(super) fn stores_of(&self, channel: &ChannelName) -> impl Iterator<Item = NonZeroU64> {
        let keeps = |scope: &&ArchiveScope| scope.channels.iter().any(|kept| kept.contains(channel));
        self.scopes.iter().filter(keeps).map(|scope| scope.store)
    }

    /// Keeps a store without channels, because the member table may name it for some time yet. Returns whether it
    /// was known.
    pub(super) fn forget(&mut self, store: NonZeroU64) -> bool {
        let Some(scope) = self.scopes.iter_mut().find(|scope| scope.store == store) else {
            self.add(ArchiveScope::new(store, Vec::new()));
            return false;
        };
        self.changed |= !std::mem::take(&mut scope.channels).is_empty();
        true
    }

    /// The stores that were forgotten, and have not been alive since.
    pub(super) fn retired(&self) -> Vec<NonZeroU64> {
        self.scopes.iter().filter(|scope| scope.channels.is_empty()).map(|scope| scope.store).collect()
    }

    /// What has to be written, if anything.
    pub(super) fn take_change(&mut self) -> Option<Vec<ArchiveScope>> {
        std::mem::take(&mut self.changed).then(|| self.scopes.clone())
    }

    fn add(&mut self, scope: ArchiveScope) {
        if self.scopes.len() >= STORES_MAX {
            self.scopes.remove(0);
        }
        self.scopes.push(scope);
        self.changed = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_is_expected_until_its_store_states_other_channels() {
        let [a, b] = ["a", "b"].map(|name| ChannelName::new(name).unwrap());
        let mut seen = SeenArchives::new(Vec::new());
        seen.note_receipt(NonZeroU64::MIN, &a);
        seen.note_stated(NonZeroU64::MAX, &[Channels::One(b.clone())], &a);
        assert!(seen.keep(&a) && !seen.keep(&b));
        assert!(seen.take_change().is_some() && seen.take_change().is_none());
        seen.note_stated(NonZeroU64::MIN, &[Channels::One(b.clone())], &a);
        assert!(!seen.keep(&a) && seen.keep(&b));
    }
}
