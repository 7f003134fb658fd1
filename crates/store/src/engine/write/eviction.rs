//! Selection of the data to evict under the store's size and age limits. A stream always loses its oldest
//! batches first.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::held::{Held, Verdict};
use super::transaction::Transaction;
use crate::engine::Storage;
use crate::engine::clock::Now;
use crate::engine::index::schema::{
    BATCHES, Cost, EVICTION, Meta, PoolRow, STREAMS, StreamRow, VALUES, ValueRow,
};
use crate::engine::index::{after, key, numbers, removed};
use crate::engine::record::{self, ExpiryRecord, PlaceholderKey, Record, Times, ValueState};
use crate::error::Fault;
use crate::rules::{Budget, Pool, Rules};

/// Maximum number of channel names in the store's list of channels that lost latest values to eviction (a
/// guess). Beyond this limit, the store reports the loss for all channels.
const LOST_VALUES_MAX: usize = 16;

/// Delay before eviction looks again at a pool whose holds are not known yet.
const PAUSE_MS: u64 = 1000;

/// The most entries that one round evicts from each pool, and the most held ones that it passes over.
#[derive(Clone, Copy)]
pub(super) struct Quota {
    pub(super) evictions: usize,
    pub(super) passes: usize,
}

/// The oldest entries of one pool, selected for eviction.
#[derive(Default)]
struct Victims {
    /// The streams that lose batches, by stream number. Each entry is (key, row, last message to evict).
    streams: BTreeMap<u64, (Vec<u8>, StreamRow, u64)>,
    /// The unverified placeholders to remove, each as (stream key, last sequence).
    placeholders: Vec<(Vec<u8>, u64)>,
    values: Vec<ValueRow>,
    /// The eviction queue key of the oldest entry that is not evicted.
    floor: Option<Vec<u8>>,
}

/// Enforces the limits. Returns the keys of the streams that lost batches.
pub(super) fn enforce(
    transaction: &mut Transaction<'_>,
    (storage, held): (&Storage, &mut Held),
    now: Now,
    quota: Quota,
) -> Result<Vec<Vec<u8>>, Fault> {
    let mut changed = Vec::new();
    for budget in storage.rules.budgets() {
        let Some(pool) = transaction.view().meta.pools.get(&budget.pool.number()) else { continue };
        let (cost, oldest) = held.rest(budget.pool.number(), pool);
        if wait_ms(&budget, cost, oldest, now) != Some(0) {
            continue;
        }
        let Victims { streams, placeholders, values, floor } =
            choose(transaction, (storage, held), (&budget, pool), (now, quota))?;
        for (name, row, through) in streams.into_values() {
            if budget.pool == Pool::Expired {
                transaction.add(Record::RemoveStream(name))?;
            } else {
                changed.push(name.clone());
                expire(transaction, (name, &row), through, now)?;
            }
        }
        placeholders.iter().try_for_each(|(name, last)| evict_placeholder(transaction, name, *last))?;
        values.into_iter().try_for_each(|row| evict_value(transaction, row))?;
        if let Some(floor) = floor {
            transaction.meta_mut().pools.entry(budget.pool.number()).or_default().floor = floor;
        }
    }
    Ok(changed)
}

/// Returns the time in ms until the next eviction is due.
pub(super) fn due_in_ms(meta: &Meta, (rules, held): (&Rules, &Held), now: Now) -> Option<u64> {
    let wait = |budget: Budget| {
        let number = budget.pool.number();
        let (cost, oldest) = held.rest(number, meta.pools.get(&number)?);
        let pause_ms = if held.is_paused(number) { PAUSE_MS } else { 0 };
        wait_ms(&budget, cost, oldest, now).map(|wait_ms| wait_ms.max(pause_ms))
    };
    rules.budgets().filter_map(wait).min()
}

/// Expires a stream's messages up to and including `through`.
pub(super) fn expire(
    transaction: &mut Transaction<'_>,
    (name, row): (Vec<u8>, &StreamRow),
    through: u64,
    now: Now,
) -> Result<(), Fault> {
    let mut arrival = None;
    for entry in transaction.view().arrivals_from(row, 0) {
        match entry?.1 {
            expired if expired.end <= through => arrival = Some(expired),
            _ => break,
        }
    }
    let times = Times { stored_ms: now.wall_ms, steady_ms: now.steady_ms, ..row.times };
    let revision = transaction.revision();
    transaction.add(Record::Expiry(ExpiryRecord {
        stream: name,
        number: row.number,
        revision,
        through,
        times,
        arrival,
    }))
}

/// Removes a placeholder that came from another archive's damage report, when a retention limit or a purge
/// requires it. Readers that have not seen the placeholder yet are notified that their history is truncated.
pub(super) fn evict_placeholder(
    transaction: &mut Transaction<'_>,
    name: &[u8],
    last: u64,
) -> Result<(), Fault> {
    let Some(stream) = transaction.view().get(STREAMS, name)? else { return Ok(()) };
    let row = transaction.view().get(BATCHES, &key([stream.number, last]))?;
    // A placeholder that expires on arrival was never part of this store's history.
    if let Some(row) = row.filter(|row| transaction.is_committed(row.location) || row.offsets().count() > 1) {
        removed::note(transaction.summary_mut(), &record::split_key(name)?.0, row.offset);
    }
    remove_placeholder(transaction, name, last)
}

/// Removes a placeholder that came from another archive's damage report, without marking its sequence numbers
/// as expired.
///
/// The report may be false. Marking the sequence numbers as expired would remove the stream's earlier
/// batches. It would also make the store reject the real batches when they arrive.
pub(super) fn remove_placeholder(
    transaction: &mut Transaction<'_>,
    name: &[u8],
    last: u64,
) -> Result<(), Fault> {
    transaction.add(Record::RemovePlaceholder(PlaceholderKey { stream: name.to_vec(), last }))?;
    // Without a batch or an expiry, no record would bring the stream back in a rebuild.
    match transaction.view().get(STREAMS, name)? {
        Some(row) if row.is_emptied() && row.expiry.is_none() => {
            transaction.add(Record::RemoveStream(name.to_vec()))
        }
        _ => Ok(()),
    }
}

/// Returns the time in ms until the `oldest` entry of a pool must be evicted, given the pool's limits and its
/// current size `cost`.
fn wait_ms(budget: &Budget, cost: Cost, oldest: &[u8], now: Now) -> Option<u64> {
    if cost.nominal == 0 {
        return None;
    }
    if cost.nominal > budget.nominal_bytes || cost.disk > budget.disk_bytes {
        return Some(0);
    }
    let [_, steady_ms] = numbers(oldest);
    budget.age_ms.map(|age_ms| steady_ms.saturating_add(age_ms).saturating_sub(now.expiry_ms))
}

/// Selects the entries of a pool to evict, and passes over the held ones.
fn choose(
    transaction: &Transaction<'_>,
    (storage, held): (&Storage, &mut Held),
    (budget, pool): (&Budget, &PoolRow),
    (now, mut quota): (Now, Quota),
) -> Result<Victims, Fault> {
    let view = transaction.view();
    let pool_number = budget.pool.number();
    let (mut cost, start) = held.rest(pool_number, pool);
    let mut end = start.to_vec();
    let mut victims = Victims::default();
    let start_is_floor = !held.has_passed(pool_number);
    // If the queue ends after a held batch, there is nothing more to evict.
    let mut is_paused = !start_is_floor;
    for entry in view.range(EVICTION, end.clone()..key([pool_number + 1])) {
        let (row_key, value_key) = entry?;
        let [_, _, number, last] = numbers(&row_key);
        let is_due =
            quota.evictions > 0 && quota.passes > 0 && wait_ms(budget, cost, &row_key, now) == Some(0);
        let is_batch = is_due && matches!(budget.pool, Pool::Messages(_)) && last > 0;
        let batch = is_batch.then(|| view.require(BATCHES, &key([number, last]))).transpose()?;
        let verdict = match &batch {
            Some(batch) => held.judge((transaction, storage), pool_number, (number, batch))?,
            None => Verdict::Evict,
        };
        if (!is_due || verdict != Verdict::Evict) && victims.floor.is_none() && start_is_floor {
            victims.floor = Some(row_key.clone());
        }
        if !is_due || verdict == Verdict::Pause {
            end = row_key;
            is_paused = is_due;
            break;
        }
        end = after(&row_key);
        if let (Verdict::Pass, Some(batch)) = (verdict, batch) {
            cost.subtract(batch.cost());
            quota.passes -= 1;
            is_paused = true;
            continue;
        }
        quota.evictions -= 1;
        if matches!(budget.pool, Pool::Values(_) | Pool::Reserved) {
            let row = view.require(VALUES, &value_key)?;
            cost.subtract(row.cost());
            victims.values.push(row);
            continue;
        }
        batch.inspect(|batch| cost.subtract(batch.cost()));
        if batch.is_some_and(|batch| batch.is_unverified) {
            victims.placeholders.push((view.stream(number)?.0, last));
            continue;
        }
        let (name, row, through) = match victims.streams.entry(number) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(view.stream(number).map(|(name, row)| (name, row, 0))?),
        };
        *through = last.max(*through);
        if last == 0 || last == row.end() {
            cost.subtract(Cost::of_stream(name, row));
        }
    }
    held.note_stop(pool_number, &end, is_paused);
    Ok(victims)
}

fn evict_value(transaction: &mut Transaction<'_>, ValueRow { record, .. }: ValueRow) -> Result<(), Fault> {
    let lost = &transaction.view().meta.summary.lost_values;
    let channel = if lost.len() < LOST_VALUES_MAX {
        record::split_key(&record.key)?.0.to_string()
    } else {
        String::new()
    };
    if matches!(record.state(), ValueState::Set | ValueState::Damaged) && !lost.contains(&channel) {
        transaction.summary_mut().lost_values.push(channel);
    }
    transaction.add(Record::RemoveValue(record.key))
}
