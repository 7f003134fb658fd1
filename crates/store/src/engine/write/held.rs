//! The batches that eviction passes over because of [`Holds`].
//!
//! Held batches stay in their eviction queue, so only their total is recorded on disk. Each pool remembers how far its queue
//! has been scanned and what the held part costs. A new scan finds the batches whose holds have ended.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use peerchannel_wire::Headers;

use super::transaction::Transaction;
use crate::engine::Storage;
use crate::engine::index::View;
use crate::engine::index::schema::{BatchRow, Cost, PoolRow};
use crate::engine::record::{self, Property};
use crate::error::Fault;
use crate::holds::{HeldUsage, Holds};

/// How long holds last unless they are renewed. It is also the time that their owner has to set them after a restart.
const LEASE_MS: u64 = 10 * 60 * 1000;

/// The most time between two commits that counts against a lease. Its owner cannot renew it while the machine sleeps.
const STEP_MAX_MS: u64 = 5000;

/// Held batches that may be scanned again per ms on average, which takes about a twentieth of the writer's time.
const RESCANS_PER_MS: u64 = 20;

#[derive(Debug, Default)]
pub(super) struct Held {
    lease: Option<Lease>,
    /// The time of the last commit by the steady clock.
    steady_ms: u64,
    /// Whether the holds have changed since the current scan began.
    is_outdated: bool,
    scan: Scan,
    /// The result of the last scan that was complete.
    usage: HeldUsage,
}

#[derive(Debug)]
struct Lease {
    /// `None` from the opening of the store until the owner has set them.
    holds: Option<Arc<dyn Holds>>,
    /// No batch that was stored from this time is evicted, because it may yet get a hold.
    known_until_ms: u64,
    left_ms: u64,
}

#[derive(Debug, Default)]
struct Scan {
    began_ms: u64,
    batches: u64,
    pools: BTreeMap<u64, Passed>,
    /// The hold of each stream with a held batch. Its later batches stay too, because a stream loses only its oldest.
    streams: HashMap<u64, u64>,
    /// The bytes of each hold, and when its oldest batch was stored.
    by_hold: BTreeMap<u64, (u64, u64)>,
}

/// The stored form of a [`HeldUsage`]. It lets the owner of the holds enforce its limit from the start.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct UsageEntry {
    #[prost(uint64, tag = "1")]
    bytes: u64,
    #[prost(fixed64, optional, tag = "2")]
    largest: Option<u64>,
    #[prost(uint64, tag = "3")]
    oldest_ms: u64,
}

/// The part of a pool's queue that the scan has passed.
#[derive(Debug, Default)]
struct Passed {
    cost: Cost,
    end: Vec<u8>,
    is_paused: bool,
}

/// What eviction does with a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Evict,
    Pass,
    /// It is not known yet whether this and later batches are held.
    Pause,
}

impl Held {
    /// If the store had holds when it was closed, no message is evicted until they are set again or have lapsed.
    pub(super) fn restore(view: View<'_>) -> Result<Self, Fault> {
        let Some(entry) = view.property::<UsageEntry>(Property::Holds, [])? else {
            return Ok(Self::default());
        };
        Ok(Self {
            lease: Some(Lease { holds: None, known_until_ms: 0, left_ms: LEASE_MS }),
            usage: HeldUsage { bytes: entry.bytes, largest: entry.largest.map(|id| (id, entry.oldest_ms)) },
            ..Self::default()
        })
    }

    pub(super) fn renew(&mut self, holds: &Arc<dyn Holds>, known_until_ms: u64) {
        let previous = self.lease.take().and_then(|lease| lease.holds);
        self.is_outdated |= previous.is_none_or(|previous| !Arc::ptr_eq(&previous, holds));
        self.lease = Some(Lease { holds: Some(holds.clone()), known_until_ms, left_ms: LEASE_MS });
    }

    /// Ends a lease that has lapsed, and begins a new scan if one is due.
    pub(super) fn advance(&mut self, steady_ms: u64) {
        let step_ms =
            steady_ms.saturating_sub(std::mem::replace(&mut self.steady_ms, steady_ms)).min(STEP_MAX_MS);
        if let Some(lease) = &mut self.lease {
            lease.left_ms = lease.left_ms.saturating_sub(step_ms);
            if lease.left_ms == 0 {
                *self = Self::default();
            }
        }
        // Purges and copies of old batches change the passed part too.
        let interval_ms = if self.is_outdated { self.scan.batches / RESCANS_PER_MS } else { LEASE_MS };
        if steady_ms >= self.scan.began_ms + interval_ms {
            self.restart(steady_ms);
        }
    }

    pub(super) fn restart(&mut self, steady_ms: u64) {
        self.scan = Scan { began_ms: steady_ms, ..Scan::default() };
        self.is_outdated = false;
    }

    /// Stores whether there are holds and what they keep, if that has changed.
    pub(super) fn save(&self, transaction: &mut Transaction<'_>) -> Result<(), Fault> {
        let (largest, oldest_ms) = self.usage.largest.unzip();
        let entry = UsageEntry { bytes: self.usage.bytes, largest, oldest_ms: oldest_ms.unwrap_or(0) };
        match (transaction.view().property::<UsageEntry>(Property::Holds, [])?, &self.lease) {
            (stored, Some(_)) if stored != Some(entry) => transaction.add(Property::Holds.record([], &entry)),
            (Some(_), None) => transaction.remove(Property::Holds, []),
            _ => Ok(()),
        }
    }

    /// Returns the cost of a pool without its held batches, and the queue key from which eviction continues.
    pub(super) fn rest<'a>(&'a self, number: u64, pool: &'a PoolRow) -> (Cost, &'a [u8]) {
        let Some(passed) = self.scan.pools.get(&number) else { return (pool.cost, &pool.floor) };
        let mut cost = pool.cost;
        cost.subtract(passed.cost);
        (cost, pool.floor.as_slice().max(&passed.end))
    }

    /// Decides on the oldest batch of a pool that the scan has not passed.
    pub(super) fn judge(
        &mut self,
        (transaction, storage): (&Transaction<'_>, &Storage),
        pool: u64,
        (stream, batch): (u64, &BatchRow),
    ) -> Result<Verdict, Fault> {
        let Some(lease) = &self.lease else { return Ok(Verdict::Evict) };
        let Some(holds) = lease.holds.as_ref().filter(|_| batch.times.stored_ms < lease.known_until_ms)
        else {
            return Ok(Verdict::Pause);
        };
        let hold = match self.scan.streams.get(&stream) {
            Some(hold) => Some(*hold),
            // The batch cannot be read before the commit.
            None if !transaction.is_committed(batch.location) => return Ok(Verdict::Pause),
            None => {
                let (channel, _) = record::split_key(&transaction.view().stream(stream)?.0)?;
                holds.find(&channel, batch.times.stored_ms, &mut || {
                    headers(storage, batch).unwrap_or_default()
                })
            }
        };
        let Some(hold) = hold else { return Ok(Verdict::Evict) };
        let cost = batch.cost();
        let passed = &mut self.scan.pools.entry(pool).or_default().cost;
        passed.nominal += cost.nominal;
        passed.disk += cost.disk;
        self.scan.batches += 1;
        self.scan.streams.insert(stream, hold);
        let (bytes, _) = self.scan.by_hold.entry(hold).or_insert((0, batch.times.stored_ms));
        *bytes += cost.nominal.max(cost.disk);
        Ok(Verdict::Pass)
    }

    /// Records where the scan of a pool has stopped, and whether it is waiting there although the pool is too large.
    pub(super) fn note_stop(&mut self, pool: u64, end: &[u8], is_paused: bool) {
        let passed = self.scan.pools.entry(pool).or_default();
        passed.is_paused = is_paused;
        if passed.cost.nominal > 0 {
            passed.end = end.to_vec();
        }
    }

    pub(super) fn has_passed(&self, pool: u64) -> bool {
        self.scan.pools.get(&pool).is_some_and(|passed| passed.cost.nominal > 0)
    }

    pub(super) fn is_paused(&self, pool: u64) -> bool {
        self.scan.pools.get(&pool).is_some_and(|passed| passed.is_paused)
    }

    /// Publishes the result of the scan, which has nothing left to do.
    pub(super) fn note_complete(&mut self) {
        if self.lease.as_ref().is_some_and(|lease| lease.holds.is_none()) {
            return;
        }
        let holds = &self.scan.by_hold;
        let largest =
            holds.iter().max_by_key(|(_, (bytes, _))| *bytes).map(|(id, (_, oldest_ms))| (*id, *oldest_ms));
        self.usage = HeldUsage { bytes: holds.values().map(|(bytes, _)| bytes).sum(), largest };
    }

    pub(super) const fn usage(&self) -> HeldUsage {
        self.usage
    }
}

fn headers(storage: &Storage, row: &BatchRow) -> Option<Vec<Headers>> {
    if row.is_damaged {
        return None;
    }
    let batch = record::parse_batch(storage.body(row.location).ok()??).ok()?;
    Some(batch.messages().map(|(sequence, _)| batch.attributes(sequence).headers).collect())
}
