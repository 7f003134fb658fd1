//! Reassembly of large messages: the chunks received, and which neighbor sends the rest.
//!
//! ```text
//!               first chunk                       its share is complete
//!  Known ─ask─► Asked ──────────► sending ───────────────────────────► Done
//!    ▲            │ "later"                                             │ asked for half of
//!    │            ├────────► Waits ─ has capacity ► Ready, if no other  │ the remaining share
//!    │            │                                 source sends yet    │ of another source
//!    └─ pause ── Silent ◄── timeout                                     ▼
//! ```
//! This file only keeps state. `receive` sends the requests (docs/protocol.md section 4.14).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::{Assembly, ChunkSet, Manifest, Put, Route, StreamRange, Supply};

use crate::context::MessageId;
use crate::input::LinkId;
use crate::time::Time;

/// Neighbors that are asked for parts of one message at a time.
const SHARES: usize = 3;

/// A share of fewer chunks is not split once more: half of it is on its way (a guess).
const SPLIT_MIN: usize = 8;

/// After this long one neighbor is not enough, if others have all of a message (a guess).
const LONG: Duration = Duration::from_secs(1);

/// A message of which nothing came for so long makes room for another (a guess).
const STALLED: Duration = Duration::from_secs(2);

/// How a neighbor stands to a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SourceState {
    /// It has the message, or gets it.
    Known,
    /// It is to send its share.
    Asked,
    /// It serves others first.
    Deferred,
    /// It has time now.
    Ready,
    /// It sent its share.
    Done,
    /// It did not send what it was asked for.
    TimedOut,
}

#[derive(Debug)]
struct Source {
    link: LinkId,
    standing: SourceState,
    /// What it is to send. Shares of those that were asked do not overlap once chunks come.
    share: ChunkSet,
    /// When it was asked, or sent something.
    heard: Time,
    /// It sent the same manifest: its chunks fit, or it is to blame.
    sent_manifest: bool,
    /// It has all of it.
    whole: bool,
}

/// What to tell a neighbor: which chunks it is to send, none to stop it.
pub(crate) type ChunkRequest = (LinkId, ChunkSet);

/// The reassembly of one large message.
#[derive(Debug)]
pub(crate) struct Reassembly {
    pub(super) hops: u32,
    pub(super) route: Route,
    assembly: Assembly,
    /// Its origin signed it. Nothing is passed on before that is known.
    pub(super) verified: bool,
    sources: Vec<Source>,
    /// Neighbors that had the manifest from here: to them it is on its way.
    pub(super) forwarded_to: Vec<LinkId>,
    /// When the first chunk came.
    began: Option<Time>,
    /// When a chunk came that was missing; at first, when the manifest did.
    pub(super) progress: Time,
    /// It is too large for this node, which takes no chunk of it.
    pub(super) refused: bool,
}

impl Reassembly {
    pub(super) fn new(manifest: ManifestHeader, now: Time) -> Self {
        let ManifestHeader { hops, route, manifest } = manifest;
        let (sources, forwarded_to) = (Vec::new(), Vec::new());
        let assembly = Assembly::new(manifest);
        let (verified, refused, began, progress) = (false, false, None, now);
        Self { hops, route, assembly, verified, sources, forwarded_to, began, progress, refused }
    }

    pub(crate) const fn manifest(&self) -> &Arc<Manifest> {
        self.assembly.manifest()
    }

    pub(crate) const fn hops(&self) -> u32 {
        self.hops
    }

    pub(crate) const fn route(&self) -> Route {
        self.route
    }

    pub(crate) const fn is_refused(&self) -> bool {
        self.refused
    }

    /// Bytes of memory it takes, or will.
    fn cost(&self) -> usize {
        if self.refused { 0 } else { self.manifest().size() }
    }

    pub(super) const fn missing(&self) -> &ChunkSet {
        self.assembly.missing()
    }

    pub(super) fn chunk(&self, index: usize) -> Option<Bytes> {
        self.assembly.chunk(index)
    }

    /// Whether it is to be delivered as it comes, not pulled as history.
    pub(super) fn is_live(&self) -> bool {
        self.route != Route::History
    }

    /// Whether any of it is here.
    pub(super) const fn has_begun(&self) -> bool {
        self.began.is_some()
    }

    /// Whether it comes, or is about to.
    pub(super) fn is_arriving(&self) -> bool {
        self.has_begun() || self.sources.iter().any(|source| source.standing == SourceState::Asked)
    }

    pub(super) fn has_source(&self, link: LinkId) -> bool {
        self.sources.iter().any(|source| source.link == link)
    }

    /// Neighbors that have it or get it.
    pub(crate) fn sources(&self) -> Vec<LinkId> {
        self.sources.iter().map(|source| source.link).collect()
    }

    /// Nobody is known who has it.
    pub(super) fn has_no_source(&self) -> bool {
        self.sources.is_empty()
    }

    /// What is here, and its sources; those first that sent the last of it.
    pub(super) fn into_parts(mut self) -> (Assembly, Vec<LinkId>) {
        self.sources.sort_by_key(|source| std::cmp::Reverse(source.heard));
        let sources = self.sources();
        (self.assembly, sources)
    }

    /// Tells all that were asked that nothing more is wanted.
    pub(super) fn cancellations(&self) -> Vec<ChunkRequest> {
        let idle = |source: &&Source| matches!(source.standing, SourceState::Known | SourceState::TimedOut);
        let asked = self.sources.iter().filter(|source| !idle(source));
        asked.map(|source| (source.link, ChunkSet::default())).collect()
    }

    /// Whether a neighbor that sent a wrong chunk is to blame for it: it sent the manifest, too.
    pub(super) fn is_accountable(&self, link: LinkId) -> bool {
        self.sources.iter().any(|source| source.link == link && source.sent_manifest)
    }

    /// A neighbor is said to have the message, or says so itself.
    pub(super) fn add_source(&mut self, link: LinkId, whole: bool, now: Time) {
        match self.sources.iter_mut().find(|source| source.link == link) {
            Some(source) => {
                source.whole |= whole;
                if source.standing == SourceState::Deferred {
                    source.standing = SourceState::Ready;
                }
            }
            None => {
                let (standing, share) = (SourceState::Known, ChunkSet::default());
                self.sources.push(Source { link, standing, share, heard: now, sent_manifest: false, whole });
            }
        }
    }

    /// A neighbor sent the same manifest, and says how its chunks come.
    pub(super) fn note(&mut self, link: LinkId, supply: Supply, now: Time) {
        self.add_source(link, false, now);
        let all = || self.assembly.missing().clone();
        let (standing, share) = match supply {
            Supply::Asked => (SourceState::Known, ChunkSet::default()),
            Supply::Follows => (SourceState::Asked, all()),
            Supply::Later => (SourceState::Deferred, all()),
        };
        let Some(source) = self.sources.iter_mut().find(|source| source.link == link) else { return };
        source.sent_manifest = true;
        // Else what it was asked for stands.
        if supply != Supply::Asked {
            (source.standing, source.share, source.heard) = (standing, share, now);
        }
    }

    /// A neighbor serves others first.
    pub(super) fn postpone(&mut self, link: LinkId) {
        let asked = |source: &&mut Source| source.link == link && source.standing == SourceState::Asked;
        if let Some(source) = self.sources.iter_mut().find(asked) {
            source.standing = SourceState::Deferred;
        }
    }

    /// A neighbor does not have it, or is one no longer.
    pub(super) fn forget(&mut self, link: LinkId) {
        self.sources.retain(|source| source.link != link);
    }

    /// Takes a chunk. Tells what it was, and who need not send it any more.
    pub(super) fn put(
        &mut self,
        from: LinkId,
        index: usize,
        data: &[u8],
        now: Time,
    ) -> (Put, Vec<ChunkRequest>) {
        let put = self.assembly.put(index, data);
        if put != Put::New {
            return (put, Vec::new());
        }
        self.progress = now;
        self.began.get_or_insert(now);
        let was_assigned = self.sources.iter_mut().find(|source| source.link == from).is_some_and(|source| {
            source.heard = now;
            let was_assigned = source.share.remove(index);
            if was_assigned {
                source.standing =
                    if source.share.is_empty() { SourceState::Done } else { SourceState::Asked };
            }
            was_assigned
        });
        let mut cancellations = Vec::new();
        for source in self.sources.iter_mut().filter(|s| s.link != from && s.share.contains(index)) {
            if was_assigned {
                // It would send the same.
                (source.standing, source.share) = (SourceState::Known, ChunkSet::default());
                cancellations.push((source.link, ChunkSet::default()));
            } else {
                // From one that was replaced meanwhile.
                source.share.remove(index);
                if source.share.is_empty() {
                    source.standing = SourceState::Done;
                }
            }
        }
        (put, cancellations)
    }

    /// Whom to ask for what now. `nearest`: the neighbors that can be asked, the nearest first.
    pub(super) fn next(&mut self, now: Time, nearest: &[LinkId]) -> Vec<ChunkRequest> {
        let asked = self.sources.iter().filter(|source| source.standing == SourceState::Asked);
        let open = asked.fold(self.missing().clone(), |open, source| open.without(&source.share));
        let place = |link: LinkId| nearest.iter().position(|near| *near == link);
        let mut able: Vec<(usize, usize)> = self
            .sources
            .iter()
            .enumerate()
            .filter(|(_, source)| {
                matches!(source.standing, SourceState::Known | SourceState::Ready | SourceState::Done)
            })
            .filter_map(|(index, source)| Some((place(source.link)?, index)))
            .collect();
        able.sort_unstable();
        if open.is_empty() {
            return self.help(now, &able);
        }
        // Before anything came, one is enough: whoever sends first is kept.
        let parts = if self.has_begun() { SHARES.min(able.len()) } else { 1 };
        let shares = open.split(parts);
        able.iter().zip(shares).map(|((_, index), share)| self.ask(*index, share, now)).collect()
    }

    /// Who sent its share takes half of the largest that is left. If it takes long, so does one that
    /// has all of it: the sender may be slow, or have a slow way to the origin.
    fn help(&mut self, now: Time, able: &[(usize, usize)]) -> Vec<ChunkRequest> {
        let long = self.began.is_some_and(|began| now.since(began) >= LONG);
        let helps = |source: &Source| source.standing == SourceState::Done || long && source.whole;
        let done = able.iter().find(|(_, index)| helps(&self.sources[*index]));
        let busy = (0..self.sources.len())
            .filter(|index| self.sources[*index].standing == SourceState::Asked)
            .max_by_key(|index| self.sources[*index].share.len());
        let (Some((_, helper)), Some(busy)) = (done, busy) else { return Vec::new() };
        if self.sources[busy].share.len() < SPLIT_MIN {
            return Vec::new();
        }
        let mut halves = self.sources[busy].share.split(2).into_iter();
        let (first, second) = (halves.next().unwrap_or_default(), halves.next().unwrap_or_default());
        vec![self.ask(busy, first, now), self.ask(*helper, second, now)]
    }

    fn ask(&mut self, index: usize, share: ChunkSet, now: Time) -> ChunkRequest {
        let source = &mut self.sources[index];
        (source.standing, source.heard) = (SourceState::Asked, now);
        source.share.clone_from(&share);
        (source.link, share)
    }

    /// Those that sent nothing for so long are to stop, if there is anybody else to ask. When all
    /// were asked in vain, they are asked again.
    pub(super) fn time_out_sources(
        &mut self,
        now: Time,
        timeout: impl Fn(LinkId) -> Duration,
    ) -> Vec<ChunkRequest> {
        let mut cancellations = Vec::new();
        for source in self.sources.iter_mut().filter(|source| source.standing == SourceState::Asked) {
            if now.since(source.heard) >= timeout(source.link) {
                (source.standing, source.share) = (SourceState::TimedOut, ChunkSet::default());
                cancellations.push((source.link, ChunkSet::default()));
            }
        }
        let idle = |source: &Source| match source.standing {
            SourceState::TimedOut => true,
            SourceState::Deferred => now.since(source.heard) >= timeout(source.link) * 3,
            _ => false,
        };
        if self.sources.iter().all(idle) {
            for source in &mut self.sources {
                source.standing = SourceState::Known;
            }
        }
        cancellations
    }
}

/// A large message as a neighbor told of it.
#[derive(Debug)]
pub(crate) struct ManifestHeader {
    pub(super) hops: u32,
    pub(super) route: Route,
    pub(super) manifest: Arc<Manifest>,
}

/// All reassemblies in progress.
#[derive(Debug, Default)]
pub(crate) struct Reassemblies {
    table: BTreeMap<MessageId, Reassembly>,
    // Invariant: the sizes of all.
    bytes: usize,
}

impl Reassemblies {
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    pub(super) fn get(&self, key: &MessageId) -> Option<&Reassembly> {
        self.table.get(key)
    }

    pub(super) fn get_mut(&mut self, key: &MessageId) -> Option<&mut Reassembly> {
        self.table.get_mut(key)
    }

    /// Those of a range of messages.
    pub(super) fn within(&self, range: &StreamRange) -> Vec<MessageId> {
        let key = |sequence| (range.stream().clone(), sequence);
        self.table.range(key(range.first())..=key(range.last())).map(|(key, _)| key.clone()).collect()
    }

    pub(super) fn keys(&self) -> Vec<MessageId> {
        self.table.keys().cloned().collect()
    }

    pub(super) fn insert(&mut self, key: MessageId, reassembly: Reassembly) {
        self.bytes += reassembly.cost();
        if let Some(old) = self.table.insert(key, reassembly) {
            self.bytes -= old.cost();
        }
    }

    pub(super) fn remove(&mut self, key: &MessageId) -> Option<Reassembly> {
        let reassembly = self.table.remove(key)?;
        self.bytes -= reassembly.cost();
        Some(reassembly)
    }

    /// The message that stands still for longest, if it has to make room for one of this size.
    pub(super) fn eviction_candidate(&self, now: Time, size: usize, limit: usize) -> Option<MessageId> {
        let crowded = self.bytes + size > limit;
        let still = self.table.iter().filter(|(_, reassembly)| now.since(reassembly.progress) >= STALLED);
        still
            .min_by_key(|(_, reassembly)| reassembly.progress)
            .map(|(key, _)| key.clone())
            .filter(|_| crowded)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use peerchannel_wire::limits::CHUNK_BYTES;
    use peerchannel_wire::{Sequence, StreamId, UnsignedBatch};

    use super::*;

    fn at(ms: u64) -> Time {
        Time::ZERO + Duration::from_millis(ms)
    }

    fn reassembly(chunks: usize) -> (Reassembly, Bytes) {
        let body = Bytes::from(vec![9; chunks * CHUNK_BYTES]);
        let batch = UnsignedBatch::new(Sequence::new(1).unwrap(), 0, vec![body.clone()]).unwrap().sign(None);
        let manifest: Arc<Manifest> = batch.manifest().unwrap().clone();
        (Reassembly::new(ManifestHeader { hops: 1, route: Route::OwnTree, manifest }, at(0)), body)
    }

    fn take(reassembly: &mut Reassembly, body: &Bytes, from: u64, index: usize, ms: u64) -> Vec<u64> {
        let data = body.slice(index * CHUNK_BYTES..(index + 1) * CHUNK_BYTES);
        let (put, cancellations) = reassembly.put(LinkId(from), index, &data, at(ms));
        assert_eq!(put, Put::New);
        assert!(cancellations.iter().all(|(_, chunks)| chunks.is_empty()));
        cancellations.iter().map(|(link, _)| link.0).collect()
    }

    const NEAREST: [LinkId; 4] = [LinkId(3), LinkId(1), LinkId(2), LinkId(4)];

    fn sizes(asks: &[ChunkRequest]) -> Vec<(u64, usize)> {
        asks.iter().map(|(link, chunks)| (link.0, chunks.len())).collect()
    }

    #[test]
    fn one_is_asked_and_whoever_sends_first_is_kept() {
        let (mut reassembly, body) = reassembly(8);
        reassembly.note(LinkId(1), Supply::Later, at(0));
        assert_eq!(reassembly.next(at(0), &NEAREST), [], "nobody else has it");
        reassembly.note(LinkId(2), Supply::Asked, at(0));
        reassembly.note(LinkId(3), Supply::Asked, at(0));
        assert_eq!(sizes(&reassembly.next(at(0), &NEAREST)), [(3, 8)], "the nearest");
        assert_eq!(reassembly.next(at(1), &NEAREST), []);
        reassembly.postpone(LinkId(3));
        assert_eq!(sizes(&reassembly.next(at(1), &NEAREST)), [(2, 8)]);
        assert_eq!(take(&mut reassembly, &body, 1, 0, 5), [2, 3], "others would send the same");
        assert_eq!(take(&mut reassembly, &body, 1, 1, 6), []);
        assert_eq!(reassembly.next(at(7), &NEAREST), []);
    }

    #[test]
    fn when_the_sender_is_lost_several_send_the_rest_and_help_each_other() {
        let (mut reassembly, body) = reassembly(40);
        for link in 1..=3 {
            reassembly.note(LinkId(link), Supply::Asked, at(0));
        }
        reassembly.note(LinkId(4), Supply::Follows, at(0));
        for index in 0..10 {
            assert_eq!(take(&mut reassembly, &body, 4, index, 5), []);
        }
        reassembly.forget(LinkId(4));
        assert_eq!(sizes(&reassembly.next(at(9), &NEAREST)), [(3, 10), (1, 10), (2, 10)]);
        for index in 10..20 {
            assert_eq!(take(&mut reassembly, &body, 3, index, 10), []);
        }
        let asks = reassembly.next(at(11), &NEAREST);
        assert_eq!(asks.len(), 2);
        assert!(asks.iter().all(|(_, chunks)| chunks.len() == 5));
        assert_eq!(asks[1].0, LinkId(3), "it is done, and takes half of another's");
    }

    #[test]
    fn who_sends_nothing_is_replaced_and_asked_again_at_last() {
        let (mut reassembly, _) = reassembly(8);
        reassembly.note(LinkId(1), Supply::Follows, at(0));
        reassembly.note(LinkId(2), Supply::Asked, at(0));
        let timeout = |_| Duration::from_millis(100);
        assert_eq!(reassembly.time_out_sources(at(99), timeout), []);
        assert_eq!(sizes(&reassembly.time_out_sources(at(100), timeout)), [(1, 0)]);
        assert_eq!(sizes(&reassembly.next(at(100), &NEAREST)), [(2, 8)]);
        assert_eq!(sizes(&reassembly.time_out_sources(at(200), timeout)), [(2, 0)]);
        assert_eq!(sizes(&reassembly.next(at(200), &NEAREST)), [(1, 8)]);
    }

    #[test]
    fn only_what_stands_still_makes_room() {
        let mut reassemblies = Reassemblies::default();
        let key = |n: u64| {
            let (origin, epoch) =
                (peerchannel_wire::NodeId::from_bytes([1; 32]), peerchannel_wire::Epoch::new(1).unwrap());
            let channel = peerchannel_wire::ChannelName::new("c").unwrap();
            (StreamId { origin, epoch, channel }, Sequence::new(n).unwrap())
        };
        for n in 1..=2 {
            let (mut reassembly, _) = reassembly(4);
            reassembly.progress = at(100 * n);
            reassemblies.insert(key(n), reassembly);
        }
        let size = 4 * CHUNK_BYTES;
        assert_eq!(reassemblies.eviction_candidate(at(2050), size, 3 * size), None, "there is room");
        assert_eq!(reassemblies.eviction_candidate(at(2050), size, 2 * size), None, "both come");
        assert_eq!(reassemblies.eviction_candidate(at(2500), size, 2 * size), Some(key(1)));
        reassemblies.remove(&key(1));
        assert_eq!(reassemblies.bytes(), size);
    }
}
