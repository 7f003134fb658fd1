//! The archives that an outbox has seen. If one of them stores a message's channel, the outbox keeps the
//! message until an archive confirms it. No I/O.

use std::num::NonZeroU64;

use peerchannel_wire::{ArchiveScope, ChannelName, Channels};

/// `STORES_MAX` is the maximum number of archive stores that the outbox remembers. Above it, the oldest store
/// is evicted.
///
/// `CHANNELS_MAX` is the maximum number of channels that the outbox learns from one store's receipts. A store
/// with more channels is assumed to archive all channels.
const STORES_MAX: usize = 1024;
const CHANNELS_MAX: usize = 256;

/// The known archives of the channels that the outbox has published in.
#[derive(Debug)]
pub(super) struct SeenArchives {
    scopes: Vec<ArchiveScope>,
    changed: bool,
}

impl SeenArchives {
    pub(super) const fn new(scopes: Vec<ArchiveScope>) -> Self {
        Self { scopes, changed: false }
    }

    /// Records that the archive with id `store` advertises the channels in `kept`.
    ///
    /// If the archive is already known, `kept` replaces its previous channel list. Otherwise the archive is
    /// added only if it stores the channel `published_in` and no known archive does.
    pub(super) fn note_advertised(
        &mut self,
        store: NonZeroU64,
        kept: &[Channels],
        published_in: &ChannelName,
    ) {
        if let Some(known) = self.scopes.iter_mut().find(|scope| scope.store == store) {
            if known.channels != kept {
                known.channels = kept.to_vec();
                self.changed = true;
            }
        } else if !self.keep(published_in) && kept.iter().any(|kept| kept.contains(published_in)) {
            self.add(ArchiveScope::new(store, kept.to_vec()));
        }
    }

    /// Records that an archive has confirmed a message of a channel.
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

    /// Stops waiting for receipts from the archive with id `store`, and returns whether that archive was
    /// known.
    ///
    /// The archive stays recorded with an empty channel list, which marks it as retired. The mark is needed
    /// because the member table may still list the archive for a while.
    pub(super) fn forget(&mut self, store: NonZeroU64) -> bool {
        let Some(scope) = self.scopes.iter_mut().find(|scope| scope.store == store) else {
            self.add(ArchiveScope::new(store, Vec::new()));
            return false;
        };
        self.changed |= !std::mem::take(&mut scope.channels).is_empty();
        true
    }

    /// Returns the store ids of the archives that the operator has retired and that have not been seen alive
    /// since.
    pub(super) fn retired(&self) -> Vec<NonZeroU64> {
        self.scopes.iter().filter(|scope| scope.channels.is_empty()).map(|scope| scope.store).collect()
    }

    /// Returns the known archives and their channels for persisting, or `None` if they are unchanged since
    /// the last call.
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
    fn outbox_waits_for_an_archive_only_in_channels_that_it_still_stores() {
        let [a, b] = ["a", "b"].map(|name| ChannelName::new(name).unwrap());
        let mut seen = SeenArchives::new(Vec::new());
        seen.note_receipt(NonZeroU64::MIN, &a);
        seen.note_advertised(NonZeroU64::MAX, &[Channels::One(b.clone())], &a);
        assert!(seen.keep(&a) && !seen.keep(&b));
        assert!(seen.take_change().is_some() && seen.take_change().is_none());
        seen.note_advertised(NonZeroU64::MIN, &[Channels::One(b.clone())], &a);
        assert!(!seen.keep(&a) && seen.keep(&b));
    }
}
