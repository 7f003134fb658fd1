//! The state of an archive's copying from other archives: what to request next, and how far each copy has
//! got. No I/O.
//!
//! ```text
//!   Messages(page) ─► Messages(next page) ─► … ─► Values ─► done until the next round
//! ```

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::num::NonZeroU64;

use peerchannel_wire::{
    Channels, Listed, NodeId, ReplayEnd, ReplayQuery, Scan, ScanEnd, Sequence, SequenceSet, StreamId,
    Watermark,
};

/// Maximum number of [`Doubt`]s, which are streams that may be damaged both in this archive and in an archive
/// that it copies from (a guess).
///
/// The limit applies separately to the doubts collected from one reply, and to the set of doubts that were
/// already checked. That set is cleared when it would exceed the limit.
pub(super) const DOUBTS_MAX: usize = 1 << 16;

/// Another archive, identified by its store, or by its node if it advertises no store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Peer {
    Store(NonZeroU64),
    Node(NodeId),
}

/// A source archive, and the channels to copy from it. The channels come from one rule of this node's store
/// configuration. Copy progress is tracked separately for each such pair.
pub(super) type Share = (Peer, Channels);

#[derive(Debug, Default)]
pub(super) struct SyncPlan {
    copied: HashMap<Share, Copied>,
    /// The streams for which this archive has already asked a source for replacements of damaged batches,
    /// keyed by source and stream.
    ///
    /// Each value is a hash of the ranges that the source itself listed as possibly damaged at that time. If
    /// the hash changes, this archive asks again.
    compared: HashMap<(Peer, StreamId), u64>,
    /// The number of times that the local store has found damage. When this number changes, all copy progress
    /// is reset, so that the damaged messages are fetched again.
    damage_count: u64,
    /// Whether the store started empty and has not finished its first copy of the other archives.
    is_new: bool,
}

#[derive(Debug, Default, Clone, Copy)]
struct Copied {
    /// The position in the source's storage order up to which all messages have been copied.
    watermark: Option<Watermark>,
    /// The source's store id, and the revision (change counter) of that store up to which all key values have
    /// been copied.
    ///
    /// A source that runs an older release provides no watermark. For such a source, this revision also
    /// records how far its messages have been copied.
    revision: Option<(NonZeroU64, u64)>,
    /// The store id and revision that the source reported with the last messages copied from it. This pair
    /// moves to `revision` once the key values have been copied too.
    pending: Option<(NonZeroU64, u64)>,
    /// Whether a stream expired at the source before this archive had copied it.
    ///
    /// If so, this archive does not report its watermark for the source to subscribers. A subscriber would
    /// take that watermark to mean that this archive has a complete copy.
    is_partial: bool,
}

/// The next request to send to a source archive.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Messages(Box<Scan>),
    Values(ReplayQuery),
}

impl SyncPlan {
    /// Creates a plan for a store that initially holds `messages` messages.
    pub(super) fn new(messages: u64) -> Self {
        Self { is_new: messages == 0, ..Self::default() }
    }

    /// Returns whether this node's store must record that it may lack messages, because the source reports in
    /// `page` that it has lost track of some.
    ///
    /// This applies only to a new store, which gets its past messages from the source. An older store
    /// received those messages itself.
    pub(super) const fn inherits_loss(&self, page: &ScanEnd) -> bool {
        self.is_new && page.is_truncated && !page.is_resumed
    }

    /// Records that this archive has finished copying from every live archive.
    pub(super) fn on_round(&mut self) {
        self.is_new &= self.copied.is_empty();
    }

    /// Resets all progress if the local store has found new damage, so that everything is compared again.
    pub(super) fn on_damage_count(&mut self, count: u64) {
        if std::mem::replace(&mut self.damage_count, count) != count {
            self.copied.clear();
            self.compared.clear();
        }
    }

    /// Returns the first request to send to the source in `share`. It resumes where the previous copy from
    /// that source ended.
    pub(super) fn begin(&self, share: &Share) -> Step {
        let copied = self.copied.get(share).copied().unwrap_or_default();
        Step::Messages(Box::new(Scan::new(copied.query(share), copied.watermark)))
    }

    /// Records that the messages in one reply from the source archive are on disk, and returns the next
    /// request to send. `page` says where the source's scan stopped. It is `None` if the source does not
    /// support scans.
    pub(super) fn on_messages(&mut self, share: &Share, page: Option<ScanEnd>, end: ReplayEnd) -> Step {
        let copied = self.copied.entry(share.clone()).or_default();
        // Revisions are not comparable if the store was replaced or restored from a backup.
        let is_same = |(store, revision): &(NonZeroU64, u64)| {
            end.store == Some(*store) && end.revision >= *revision && page.is_none_or(|page| page.is_resumed)
        };
        let has_missed = copied.revision.take_if(|known| !is_same(known)).is_some() && page.is_none();
        copied.watermark = page.map(|page| page.watermark);
        copied.pending = end.store.map(|store| (store, end.revision));
        if has_missed || page.is_some_and(|page| page.more_since_ms.is_some()) {
            return self.begin(share);
        }
        Step::Values(copied.query(share))
    }

    pub(super) fn on_values(&mut self, share: &Share) {
        self.copied.entry(share.clone()).and_modify(|copied| copied.revision = copied.pending.take());
    }

    /// Records that a stream expired at the source before it was fully copied (see [`is_missed`]).
    pub(super) fn on_missed_stream(&mut self, share: &Share) {
        self.copied.entry(share.clone()).or_default().is_partial = true;
    }

    /// Returns whether this archive can skip asking the source to replace the damaged batches in the stream
    /// of `doubt`. It can if it has asked before, and the source's own damage in that stream has not changed
    /// since.
    pub(super) fn is_compared(&self, (peer, _): &Share, doubt: &Doubt) -> bool {
        self.compared.get(&(*peer, doubt.stream.clone())) == Some(&doubt.fingerprint)
    }

    pub(super) fn on_compared(&mut self, (peer, _): &Share, doubts: Vec<Doubt>) {
        if self.compared.len() + doubts.len() > DOUBTS_MAX {
            self.compared.clear();
        }
        self.compared.extend(doubts.into_iter().map(|doubt| ((*peer, doubt.stream), doubt.fingerprint)));
    }

    /// Returns, for each source and set of channels, the position in the source's storage order (watermark)
    /// up to which this archive has a complete copy.
    pub(super) fn watermarks(&self) -> impl Iterator<Item = (Channels, Watermark)> {
        self.copied
            .iter()
            .filter(|(_, copied)| !copied.is_partial)
            .filter_map(|((_, channels), copied)| Some((channels.clone(), copied.watermark?)))
    }

    /// Drops the copy progress of archives that are in neither `live` nor `absent`.
    ///
    /// Also drops the progress of an absent archive if that progress has no watermark. Without a watermark,
    /// this node could not detect that the archive was restored from a backup while it was away.
    pub(super) fn retain(&mut self, live: &[Peer], absent: &[Peer]) {
        self.copied.retain(|(peer, _), copied| {
            live.contains(peer) || (absent.contains(peer) && copied.watermark.is_some())
        });
    }
}

impl Copied {
    fn query(&self, (_, channels): &Share) -> ReplayQuery {
        ReplayQuery {
            changed_after: self.revision.map_or(0, |(_, revision)| revision),
            ..ReplayQuery::new(channels.clone())
        }
    }
}

/// A stream that may be damaged both in this archive and in the archive that it copies from. The two may have
/// lost the same batch.
#[derive(Debug, Clone)]
pub(super) struct Doubt {
    stream: StreamId,
    /// A hash of the sequence ranges that the source lists as possibly damaged.
    fingerprint: u64,
}

impl Doubt {
    pub(super) fn shared(offered: &Listed, own: &Listed) -> Option<Self> {
        offered.doubtful.first().and(own.doubtful.first())?;
        let fingerprint =
            BuildHasherDefault::<DefaultHasher>::default().hash_one(offered.doubtful.to_bounds());
        Some(Self { stream: offered.stream.clone(), fingerprint })
    }

    pub(super) const fn stream(&self) -> &StreamId {
        &self.stream
    }
}

/// The effect of this node's propagation filter on a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Filtering {
    PassesAll,
    /// The filter may withhold messages, and would withhold them again if they were refetched.
    MayWithhold,
}

/// Returns the sequence numbers of one stream that this archive should copy from a source. `offered` is the
/// source's listing of the stream, and `own` is this archive's.
pub(super) fn lacking(offered: &Listed, own: &Listed, filtering: Filtering) -> SequenceSet {
    let mut lacking = offered.held.without(&own.held);
    if filtering == Filtering::PassesAll {
        for (first, last) in offered.certain().without(&own.certain()).ranges() {
            lacking.insert(first, last);
        }
    }
    lacking.remove(Sequence::ZERO, own.expired);
    lacking
}

/// Returns whether a stream has expired entirely at the source before this archive had copied all of it.
pub(super) fn is_missed(offered: &Listed, own: &Listed) -> bool {
    offered.held.last().is_none() && own.end() < offered.expired
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{ChannelName, Epoch};

    use super::*;

    const STORE: NonZeroU64 = NonZeroU64::MIN;
    const SHARE: Share = (Peer::Store(STORE), Channels::All);

    fn end(revision: u64) -> ReplayEnd {
        ReplayEnd { store: Some(STORE), revision, ..ReplayEnd::default() }
    }

    fn page(offset: u64, is_resumed: bool, more_since_ms: Option<u64>) -> Option<ScanEnd> {
        let mut page = ScanEnd::new(Watermark::new(STORE, 1, offset), 0);
        (page.is_resumed, page.more_since_ms) = (is_resumed, more_since_ms);
        Some(page)
    }

    /// Returns the scan offset and the store revision after which `step` asks the source to continue. The
    /// offset is `None` if the step requests key values.
    fn asked(step: Step) -> (Option<u64>, u64) {
        match step {
            Step::Messages(scan) => {
                (Some(scan.after.map_or(0, |after| after.offset)), scan.query.changed_after)
            }
            Step::Values(query) => (None, query.changed_after),
        }
    }

    #[test]
    fn values_are_copied_again_after_the_source_is_restored_from_a_backup() {
        let mut plan = SyncPlan::default();
        assert_eq!(asked(plan.on_messages(&SHARE, page(7, false, Some(0)), end(3))), (Some(7), 0));
        assert_eq!(asked(plan.on_messages(&SHARE, page(9, true, None), end(4))), (None, 0));
        plan.on_values(&SHARE);
        plan.retain(&[], &[SHARE.0]);
        assert_eq!(asked(plan.begin(&SHARE)), (Some(9), 4));
        assert_eq!(asked(plan.on_messages(&SHARE, page(12, false, None), end(6))), (None, 0));
    }

    #[test]
    fn archive_reports_no_watermark_for_a_source_that_it_copied_incompletely() {
        let mut plan = SyncPlan::default();
        plan.on_messages(&SHARE, page(7, false, None), end(3));
        assert_eq!(plan.watermarks().count(), 1);
        plan.on_missed_stream(&SHARE);
        assert_eq!(plan.watermarks().count(), 0);
        assert_eq!(asked(plan.begin(&SHARE)), (Some(7), 0));
    }

    #[test]
    fn damaged_batches_are_requested_again_only_if_either_archive_finds_new_damage() {
        let (origin, epoch) = (NodeId::from_bytes([1; 32]), Epoch::new(1).unwrap());
        let stream = StreamId { origin, epoch, channel: ChannelName::new("c").unwrap() };
        let listed = |bounds| Listed {
            doubtful: SequenceSet::from_bounds(bounds).unwrap(),
            ..Listed::new(stream.clone())
        };
        let doubt = |bounds| Doubt::shared(&listed(bounds), &listed(&[5, 5]));
        assert!(doubt(&[]).is_none());
        let (first, second, mut plan) =
            (doubt(&[5, 5]).unwrap(), doubt(&[5, 6]).unwrap(), SyncPlan::default());
        plan.on_compared(&SHARE, vec![first.clone()]);
        assert!(plan.is_compared(&SHARE, &first) && !plan.is_compared(&SHARE, &second));
        plan.on_damage_count(1);
        assert!(!plan.is_compared(&SHARE, &first));
    }

    #[test]
    fn copying_restarts_from_the_beginning_if_the_source_reports_a_lower_revision() {
        let mut plan = SyncPlan::default();
        plan.on_messages(&SHARE, None, end(5));
        assert_eq!(asked(plan.begin(&SHARE)), (Some(0), 0), "its values are not here yet");
        plan.on_values(&SHARE);
        assert_eq!(asked(plan.on_messages(&SHARE, None, end(6))), (None, 5));
        assert_eq!(asked(plan.on_messages(&SHARE, None, end(2))), (Some(0), 0));
    }
}
