//! The writer: commits, maintenance between them, and handling of a full disk.
//!
//! `ingest`, `eviction`, `outbox` and `purge` decide which records a [`Transaction`] gets, and `compaction`
//! decides which segments are deleted. The [`Appender`] does the I/O.

mod appender;
mod transaction;

mod compaction;
mod eviction;
mod held;
mod ingest;
mod outbox;
mod purge;

mod import;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use peerchannel_wire::{Listed, MeshId};
use prost::Message;

use self::appender::Appender;
use self::eviction::Quota;
use self::held::Held;
pub(super) use self::import::Import;
use self::ingest::Ingest;
pub(super) use self::outbox::entry_record;
pub(super) use self::purge::Purge;
use self::transaction::Transaction;
use super::clock::{ClockState, Now, SteadyClock};
use super::damage::{DamageEntry, Inspection};
use super::folder::INDEX_FOLDER;
use super::index::schema::{BATCHES, STREAMS, VALUES};
use super::index::{Table, Update, after};
use super::record::{self, LossBound, Property, RuleList};
use super::recovery::{IndexState, NEW_LOSS, Recovered};
use super::reserve::Reserve;
use super::{Storage, lock, random_id};
use crate::changes::{Changes, ClockReading, Committed};
use crate::error::Fault;
use crate::health::{Damage, Health};
use crate::rules::Rules;

/// Maximum number of entries that a commit evicts from each eviction pool. A commit may evict one more entry
/// for each record that it adds. Without this cap, lowering a retention limit would cause one huge eviction
/// that stalls writers.
const EVICTIONS_MAX: usize = 4096;

/// Maximum number of entries in a forced eviction. The writer forces an eviction when the disk is too full
/// even for the log records that describe the eviction. The limit is high enough to empty a segment that
/// holds only the smallest messages.
const FORCED_EVICTIONS_MAX: usize = 1 << 18;

/// Interval at which the writer erases obsolete frames. During the wait, many segments become entirely
/// obsolete, and the writer can delete them instead of erasing each frame.
const ERASE_INTERVAL_MS: u64 = 5000;

/// Interval at which the writer erases the frames that a newer record has superseded. If a retention rule has
/// an age limit shorter than this interval, the writer uses that age limit instead.
const SWEEP_INTERVAL_MS: u64 = 10 * 60 * 1000;

/// Maximum rounds of compaction after one commit. Each copies about one segment.
const COMPACTION_ROUNDS_MAX: usize = 16;

/// Maximum number of log bytes since the last checkpoint for which an outbox skips writing a checkpoint when
/// it closes. The next start replays those bytes instead. Skipping the checkpoint keeps one-shot commands
/// fast.
const SHORT_REPLAY_BYTES: u64 = 256 << 10;

pub(super) struct Writer {
    storage: Arc<Storage>,
    appender: Appender,
    reserve: Reserve,
    held: Held,
    clock: SteadyClock,
    now: Now,
    era: u64,
    /// The time, by the steady clock, at which the writer last erased the frames of removed messages and
    /// values. `swept_ms` is the time at which it last also erased the frames that newer records have
    /// superseded.
    erased_ms: u64,
    swept_ms: u64,
    /// Segments with deliberately punched holes, which are not reported as damage.
    punched: BTreeSet<u64>,
    /// Whether the last commit found the disk full.
    is_full: bool,
    /// Whether a commit has found the disk full, and little space has been freed since.
    is_nearly_full: bool,
    /// Whether the last compaction failed. If so, it is not retried until the next periodic erasure.
    is_reclaim_paused: bool,
    index_state: IndexState,
    /// Damage recorded since the last [`take_damage`](Self::take_damage).
    damage: Vec<Damage>,
}

impl Writer {
    /// Starts a writer on a recovered log. `mesh` is `None` for an operator tool, in which case the store's
    /// identity is neither checked nor created.
    pub(super) fn start(recovered: Recovered, reserve: Reserve, mesh: Option<MeshId>) -> Result<Self, Fault> {
        let storage = Arc::new(recovered.storage);
        let summary = storage.index.read(|view| view.meta.summary.clone());
        if mesh.is_some_and(|mesh| !summary.mesh.is_empty() && summary.mesh != mesh.as_bytes()) {
            return Err(Fault::OtherMesh);
        }
        let mut writer = Self {
            appender: Appender::new(storage.clone(), recovered.dead)?,
            held: storage.index.read(Held::restore)?,
            storage,
            reserve,
            clock: SteadyClock::new(summary.clock),
            now: Now::default(),
            era: random_id(),
            erased_ms: 0,
            swept_ms: 0,
            punched: BTreeSet::new(),
            is_full: false,
            is_nearly_full: false,
            is_reclaim_paused: false,
            index_state: recovered.index_state,
            damage: Vec::new(),
        };
        if let Some(mesh) = mesh.filter(|_| summary.id == 0 || summary.era == 0) {
            writer.appender.transact(|transaction| {
                let summary = transaction.summary_mut();
                (summary.mesh, summary.era) = (mesh.as_bytes().into(), writer.era);
                summary.id = if summary.id == 0 { random_id() } else { summary.id };
                Ok(())
            })?;
        }
        writer.apply_rules()?;
        Ok(writer)
    }

    pub(super) fn commit(&mut self, changes: &Changes, reading: ClockReading) -> Result<Committed, Fault> {
        self.now = self.clock.read(reading);
        if let Some((holds, known_until_ms)) = &changes.holds {
            self.held.renew(holds, *known_until_ms);
        }
        self.held.advance(self.now.steady_ms);
        let syncs = self.appender.syncs();
        let result = match self.write(changes) {
            Err(fault) if fault.is_full() => self.free_space(changes).and_then(|()| self.write(changes)),
            result => result,
        };
        let streams = result.inspect_err(|fault| self.is_full = fault.is_full())?;
        let is_synced = self.appender.syncs() > syncs;
        if !self.is_reclaim_paused {
            // The commit is durable. `maintain` tries this again, and reports the error.
            self.is_reclaim_paused = self.reclaim_if_due().is_err();
        }
        let wait_ms = self.eviction_due_in_ms();
        if wait_ms != Some(0) {
            self.held.note_complete();
        }
        // A successful empty commit does not prove that there is free space again.
        self.is_nearly_full = (self.is_full || self.is_nearly_full) && !self.reserve.has_free_space();
        self.is_full = self.is_full && changes.is_empty() && self.is_nearly_full;
        if self.is_full && wait_ms != Some(0) {
            return Err(Fault::Io(io::ErrorKind::StorageFull.into()));
        }
        Ok(Committed {
            streams,
            expiry_ms: wait_ms.map(|wait_ms| self.now.wall_ms.saturating_add(wait_ms)),
            is_synced,
            has_more_to_evict: wait_ms == Some(0),
            is_nearly_full: self.is_nearly_full,
        })
    }

    /// Erases dead frames, and salvages damaged segments.
    pub(super) fn maintain(&mut self, reading: ClockReading) -> Result<(), Fault> {
        self.now = self.clock.read(reading);
        if self.index_state == IndexState::Damaged {
            let entry = DamageEntry::new(INDEX_FOLDER, self.now.wall_ms);
            self.appender.transact(|transaction| transaction.add_damage(&entry))?;
            self.damage.push(entry.into_damage());
            self.index_state = IndexState::Trusted;
        }
        let now_ms = self.now.steady_ms;
        if now_ms.abs_diff(self.erased_ms) >= ERASE_INTERVAL_MS
            && (self.appender.has_dead_frames() || self.is_reclaim_paused)
        {
            let ages = self.storage.rules.budgets().filter_map(|budget| budget.age_ms);
            let sweeps = now_ms.abs_diff(self.swept_ms) >= ages.fold(SWEEP_INTERVAL_MS, u64::min);
            (self.erased_ms, self.is_reclaim_paused) = (now_ms, true);
            self.reclaim(if sweeps { Appender::erase } else { Appender::erase_urgent })?;
            (self.swept_ms, self.is_reclaim_paused) = (if sweeps { now_ms } else { self.swept_ms }, false);
        }
        self.salvage()
    }

    /// Checks the suspect segments, and replaces the damaged ones.
    pub(super) fn salvage(&mut self) -> Result<(), Fault> {
        let suspects = lock(&self.storage.suspects).clone();
        for segment in suspects {
            // After an error, the next read or scrub of it tries again.
            lock(&self.storage.suspects).remove(&segment);
            if !Inspection::read(&self.storage, segment)?.is_intact(&self.storage)? {
                self.with_reserve(|writer| writer.evacuate(segment))?;
                self.with_reserve(|writer| writer.appender.delete(&[segment]))?;
            }
        }
        Ok(())
    }

    /// Commits the next part of a purge. Once the last part is committed, the purged bytes have been erased
    /// from disk.
    pub(super) fn purge(&mut self, purge: &Purge, reading: ClockReading) -> Result<Purge, Fault> {
        let now = self.clock.read(reading);
        let step = |transaction: &mut Transaction<'_>| purge.clone().step(transaction, now);
        let rest = match self.with_reserve(|writer| writer.appender.transact(step)) {
            Err(fault) if fault.is_full() => self.force(step),
            result => result,
        }?;
        if rest.is_done() { self.erase() } else { self.reclaim_if_due() }.map(|()| rest)
    }

    pub(super) fn repair(&mut self) -> Result<(), Fault> {
        self.appender.repair()
    }

    /// Erases all obsolete payloads and checkpoints the index. The checkpoint is skipped if the next start
    /// has little to replay.
    pub(super) fn close(&mut self) -> Result<(), Fault> {
        self.erase()?;
        let (clock, is_archive) = (self.clock.state(), !self.storage.rules.is_empty());
        // Otherwise the time since the last commit would count as downtime.
        Fault::unless_full(self.appender.transact(|transaction| {
            if is_archive && clock.outdates(&transaction.view().meta.summary.clock) {
                transaction.summary_mut().clock = clock;
            }
            Ok(())
        }))?;
        Fault::unless_full(self.appender.trim())?;
        let tolerated = if is_archive { 0 } else { SHORT_REPLAY_BYTES };
        if self.appender.replay_bytes() > tolerated { self.appender.checkpoint() } else { Ok(()) }
    }

    pub(super) fn take_damage(&mut self) -> Vec<Damage> {
        std::mem::take(&mut self.damage)
    }

    pub(super) const fn storage(&self) -> &Arc<Storage> {
        &self.storage
    }

    pub(super) fn health(&self) -> Health {
        self.storage.health(&self.reserve, self.held.usage())
    }

    /// Commits the changes and the due evictions. Returns the streams that changed.
    fn write(&mut self, changes: &Changes) -> Result<Vec<Listed>, Fault> {
        if changes.adds_messages() {
            self.reserve.fill(self.appender.segment_bytes());
        }
        let (storage, rules, era, now) = (&*self.storage, &self.storage.rules, self.era, self.now);
        let result = self.appender.transact(|transaction| {
            write_loss(transaction, changes, (era, now))?;
            let mut changed = BTreeSet::from_iter(Ingest::new(transaction, changes, era, now).run(storage)?);
            let count = EVICTIONS_MAX + transaction.record_count();
            let quota = Quota { evictions: count, passes: count };
            changed.extend(eviction::enforce(transaction, (storage, &mut self.held), now, quota)?);
            self.held.save(transaction)?;
            outbox::write(transaction, changes)?;
            write_revocations(transaction, changes, now)?;
            write_retention(transaction, rules, self.clock.state())?;
            let listed = |name: &Vec<u8>| {
                transaction
                    .view()
                    .get(STREAMS, name)?
                    .map(|row| row.listed(record::stream_of(name)?))
                    .transpose()
            };
            changed.iter().filter_map(|name| listed(name).transpose()).collect()
        });
        if result.is_err() {
            // The scan has passed batches that were not evicted after all.
            self.held.restart(now.steady_ms);
        }
        result
    }

    /// Frees space on a full disk by evicting the data that exceeds the retention limits. The disk space that
    /// the store has reserved may be used only to evict, to drain the outbox and to acknowledge a data loss.
    fn free_space(&mut self, changes: &Changes) -> Result<(), Fault> {
        if changes.only_drains_outbox() || changes.acknowledges_loss {
            self.reserve.spend();
        }
        if self.eviction_due_in_ms() == Some(0) {
            let (storage, now) = (self.storage.clone(), self.now);
            let held = RefCell::new(std::mem::take(&mut self.held));
            let evict = |evictions| {
                let (storage, held) = (&*storage, &held);
                move |transaction: &mut Transaction<'_>| {
                    // Each attempt starts over, since the one before has failed.
                    let held = &mut *held.borrow_mut();
                    held.restart(now.steady_ms);
                    eviction::enforce(
                        transaction,
                        (storage, held),
                        now,
                        Quota { evictions, passes: usize::MAX },
                    )
                    .map(drop)
                }
            };
            let result = match self.with_reserve(|writer| writer.appender.transact(evict(EVICTIONS_MAX))) {
                Err(fault) if fault.is_full() => self.force(evict(FORCED_EVICTIONS_MAX)),
                result => result,
            };
            self.held = held.into_inner();
            result.inspect_err(|_| self.held.restart(now.steady_ms))?;
            Fault::unless_full(self.erase())?;
        }
        Ok(())
    }

    /// Commits a removal on a disk that is too full to hold even the records that describe the removal.
    fn force<T>(&mut self, build: impl Fn(&mut Transaction<'_>) -> Result<T, Fault>) -> Result<T, Fault> {
        self.punched.extend(self.appender.punch_before_commit(&build)?);
        let result = self.appender.transact(build)?;
        while let Some(segment) = self.punched.first().copied() {
            self.evacuate(segment)?;
            self.appender.delete(&[segment])?;
        }
        Ok(result)
    }

    fn erase(&mut self) -> Result<(), Fault> {
        self.reclaim(Appender::erase)
    }

    fn reclaim(&mut self, erase: fn(&mut Appender) -> Result<(), Fault>) -> Result<(), Fault> {
        let compacted = match self.compact() {
            Err(fault) if fault.is_full() => self.force(|_| Ok(())),
            result => result.map(drop),
        };
        let erased = self.with_reserve(|writer| erase(&mut writer.appender));
        let result = erased.and(compacted).and_then(|()| self.reclaim_if_due());
        // Refills the reserve before another program takes the freed space.
        self.reserve.restore(self.appender.segment_bytes());
        result
    }

    fn reclaim_if_due(&mut self) -> Result<(), Fault> {
        for _ in 0..COMPACTION_ROUNDS_MAX {
            let is_due = self.storage.index.read(|view| compaction::is_due(view.meta.log));
            if !is_due || self.compact()? == 0 {
                break;
            }
        }
        if self.appender.wants_checkpoint() { self.appender.checkpoint() } else { Ok(()) }
    }

    /// Runs one round of compaction. Returns the number of deleted segments.
    fn compact(&mut self) -> Result<usize, Fault> {
        let (log, segments) =
            self.storage.index.read(|view| view.segments().map(|segments| (view.meta.log, segments)))?;
        let chosen =
            compaction::choose(log, segments, self.appender.end().segment, self.appender.segment_bytes());
        chosen.iter().for_each(|(segment, _)| self.appender.seal(*segment));
        // Segments emptied before a failure are still deleted, which may free space for the others.
        let mut emptied = Vec::new();
        let result = chosen.into_iter().try_for_each(|(segment, row)| {
            if row.live_bytes > 0 {
                self.with_reserve(|writer| writer.evacuate(segment))?;
            }
            emptied.push(segment);
            Ok(())
        });
        self.with_reserve(|writer| writer.appender.delete(&emptied))?;
        self.reserve.shrink(self.appender.segment_bytes());
        result.map(|()| emptied.len())
    }

    /// Moves a segment's live records to the end of the log, and records any damage.
    fn evacuate(&mut self, segment: u64) -> Result<(), Fault> {
        self.appender.seal(segment);
        let inspection = Inspection::read(&self.storage, segment)?;
        let damage = self.appender.transact(|transaction| {
            let salvage = inspection.salvage(transaction.view())?;
            let damage = salvage.damage(&self.storage.segments, segment, self.now.wall_ms);
            let damage = damage.filter(|_| !self.punched.contains(&segment) || !salvage.losses.is_empty());
            salvage
                .records
                .into_iter()
                .try_for_each(|(record, body)| transaction.add_with_body(record, body))?;
            damage.iter().try_for_each(|damage| transaction.add_damage(damage)).map(|()| damage)
        })?;
        self.punched.remove(&segment);
        self.damage.extend(damage.map(DamageEntry::into_damage));
        Ok(())
    }

    /// Runs `call`. If the disk is full, releases the reserve and retries.
    fn with_reserve<T>(&mut self, call: impl Fn(&mut Self) -> Result<T, Fault>) -> Result<T, Fault> {
        match call(self) {
            Err(fault) if fault.is_full() && self.reserve.spend() => call(self),
            result => result,
        }
    }

    fn eviction_due_in_ms(&self) -> Option<u64> {
        self.storage
            .index
            .read(|view| eviction::due_in_ms(view.meta, (&self.storage.rules, &self.held), self.now))
    }

    /// Reassigns every entry to the eviction pool of the retention rule that now matches its channel. Does
    /// nothing unless the rules' channel patterns have changed.
    fn apply_rules(&mut self) -> Result<(), Fault> {
        let fingerprint = self.storage.rules.fingerprint();
        if self.storage.rules.is_empty()
            || self.storage.index.read(|view| view.meta.fingerprint == fingerprint)
        {
            return Ok(());
        }
        self.update_rows(STREAMS, |update, name, row| update.reassign_stream(name, row))?;
        self.update_rows(BATCHES, |update, row_key, row| update.reassign_batch(row_key, row))?;
        self.update_rows(VALUES, |update, _, row| update.reassign_value(row))?;
        self.storage.index.update(&self.storage.rules, |update| {
            update.meta_mut().fingerprint = fingerprint;
            Ok(())
        })?;
        Fault::unless_full(self.appender.checkpoint())
    }

    fn update_rows<V: Message + Default>(
        &mut self,
        table: &Table<V>,
        change: fn(&mut Update<'_>, &[u8], V) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let (mut start, Storage { index, rules, .. }) = (Vec::new(), &*self.storage);
        loop {
            let rows = index.read(|view| view.range(table, start..).page(EVICTIONS_MAX))?;
            let Some((last, _)) = rows.last() else { return Ok(()) };
            start = after(last);
            index.update(rules, |update| {
                rows.into_iter().try_for_each(|(key, row)| change(update, &key, row))
            })?;
            if !self.is_reclaim_paused && self.appender.wants_checkpoint() {
                self.is_reclaim_paused = self.appender.checkpoint().is_err();
            }
        }
    }
}

/// Records that damage destroyed records that the store cannot identify, or clears that state if `changes`
/// acknowledges the loss.
///
/// A new loss gets its own offset in the arrival log. If a reader's watermark is past that offset, the reader
/// has already been notified of the loss.
fn write_loss(
    transaction: &mut Transaction<'_>,
    changes: &Changes,
    (era, now): (u64, Now),
) -> Result<(), Fault> {
    let loss = transaction.view().meta.summary.unidentified_loss;
    match loss.or(changes.inherits_loss.then_some(NEW_LOSS)) {
        Some(_) if changes.acknowledges_loss => transaction.summary_mut().unidentified_loss = None,
        Some(NEW_LOSS) => {
            transaction.enter_era(era)?;
            let summary = transaction.summary_mut();
            summary.offset += 1;
            summary.unidentified_loss = Some(LossBound { offset: summary.offset, time_ms: now.wall_ms });
        }
        _ => {}
    }
    Ok(())
}

fn write_revocations(transaction: &mut Transaction<'_>, changes: &Changes, now: Now) -> Result<(), Fault> {
    if changes.revocations.is_empty() {
        return Ok(());
    }
    for revocation in &changes.revocations {
        transaction.add(Property::Revocation.record(revocation.grant.as_bytes(), &revocation.expires_ms))?;
    }
    let stored: Vec<_> =
        transaction.view().properties::<u64>(Property::Revocation).collect::<Result<_, _>>()?;
    let mut ended =
        stored.into_iter().filter(|(_, expires_ms)| *expires_ms <= now.wall_ms.min(now.expiry_ms));
    ended.try_for_each(|(grant, _)| transaction.remove(Property::Revocation, grant))
}

/// Stores an archive's rules and clock if they have changed. An idle store writes nothing.
fn write_retention(transaction: &mut Transaction<'_>, rules: &Rules, clock: ClockState) -> Result<(), Fault> {
    if rules.is_empty() {
        return Ok(());
    }
    let (list, stored) = (RuleList::new(rules), transaction.view().meta.summary.clock);
    if transaction.view().property(Property::Rules, [])?.as_ref() != Some(&list) {
        transaction.add(Property::Rules.record([], &list))?;
    }
    if clock.has_stepped(&stored) || (transaction.record_count() > 0 && clock.outdates(&stored)) {
        transaction.summary_mut().clock = clock;
    }
    Ok(())
}
