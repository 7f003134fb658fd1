//! Inspection of a store snapshot: summarizing its contents and verifying its checksums.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use peerchannel_wire::{ChannelName, StreamRange};

use super::Progress;
use super::snapshot::{ATTEMPTS, Snapshot};
use crate::engine::control::{Request, SUSPECTS_MAX};
use crate::engine::damage::{DamageEntry, Inspection, loss_of};
use crate::engine::folder::INDEX_FOLDER;
use crate::engine::index::schema::{DAMAGED_VALUES, OUTBOX, SEGMENTS, STREAMS, VALUES};
use crate::engine::index::{View, key};
use crate::engine::record::{self, Property, Record, ValueState};
use crate::engine::recovery::IndexState;
use crate::engine::reserve::Reserve;
use crate::engine::{Storage, read};
use crate::error::Fault;
use crate::health::{Damage, Health, Loss};

/// A description of a store's contents.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Contents {
    /// The store's id; `None` in a backup, which gets one when it is first opened.
    pub id: Option<NonZeroU64>,
    /// The store's totals, and the rules that it last ran with.
    pub health: Health,
    /// The channels that have messages or values, intact or damaged.
    pub channels: BTreeMap<ChannelName, ChannelUsage>,
    /// The last 64 damage reports, oldest first.
    pub damage: Vec<Damage>,
}

/// The stored contents of one channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ChannelUsage {
    /// Intact messages.
    pub messages: u64,
    /// Messages that were lost to damage.
    pub damaged_messages: u64,
    /// Keys that have a value.
    pub values: u64,
    /// The bytes of the channel's batches and values, plus 256 for each.
    pub bytes: u64,
    /// When the oldest message was stored, in ms since 1970.
    pub oldest_ms: Option<u64>,
    /// When the newest message was stored, in ms since 1970.
    pub newest_ms: Option<u64>,
}

/// The result of verifying a whole store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Verification {
    /// The bytes that were checked.
    pub bytes: u64,
    /// The files that are damaged now.
    pub damage: Vec<Damage>,
    /// The data that the store has lost, whether to damage found by this verification or to earlier damage.
    pub losses: Vec<Loss>,
    /// See [`Health::has_unidentified_loss`].
    pub has_unidentified_loss: bool,
}

impl Verification {
    /// Returns whether nothing is damaged or lost.
    #[must_use]
    pub const fn is_intact(&self) -> bool {
        self.damage.is_empty() && self.losses.is_empty() && !self.has_unidentified_loss
    }
}

pub(super) fn contents(storage: &Storage, reserve: &Reserve) -> Result<Contents, Fault> {
    let health = storage.health(reserve, crate::holds::HeldUsage::default());
    storage.index.read(|view| {
        let entries = view.properties::<DamageEntry>(Property::Damage);
        let mut damage =
            entries.map(|entry| Ok(entry?.1.into_damage())).collect::<Result<Vec<_>, Fault>>()?;
        damage.sort_by_key(|damage| damage.found_ms);
        Ok(Contents { id: NonZeroU64::new(view.meta.summary.id), health, channels: channels(view)?, damage })
    })
}

fn channels(view: View<'_>) -> Result<BTreeMap<ChannelName, ChannelUsage>, Fault> {
    let mut channels = BTreeMap::<_, ChannelUsage>::new();
    for entry in view.range(STREAMS, ..) {
        let (name, row) = entry?;
        let Some((_, oldest)) = view.batch_from(&row, row.expired + 1)? else { continue };
        let usage = channels.entry(record::split_key(&name)?.0).or_default();
        usage.messages += row.messages - row.damaged_messages;
        usage.damaged_messages += row.damaged_messages;
        usage.bytes += row.bytes;
        usage.oldest_ms = usage.oldest_ms.into_iter().chain([oldest.times.stored_ms]).min();
        usage.newest_ms = usage.newest_ms.max(Some(row.times.stored_ms));
    }
    for entry in view.range(VALUES, ..) {
        let (name, row) = entry?;
        if row.record.state() == ValueState::Set {
            let usage = channels.entry(record::split_key(&name)?.0).or_default();
            usage.values += 1;
            usage.bytes += row.cost().nominal;
        } else if row.record.state() == ValueState::Damaged {
            channels.entry(record::split_key(&name)?.0).or_default();
        }
    }
    Ok(channels)
}

/// Verifies a snapshot. Returns the findings, and a request that asks the store to repair the damage.
pub(super) fn verify(
    snapshot: &mut Snapshot,
    now_ms: u64,
    progress: &mut dyn FnMut(Progress),
) -> Result<(Verification, Request), Fault> {
    let (mut found, mut request) = (Verification::default(), Request::default());
    snapshot.with(|storage| storage.index.verify())?;
    let (total, segments) = snapshot.read(|view| Ok((view.meta.log.bytes, view.segments()?)))?;
    for (segment, row) in segments {
        let mut result = snapshot.with(|storage| verify_segment(storage, segment, now_ms));
        for _ in 0..ATTEMPTS {
            if !matches!(result, Ok(None)) && snapshot.is_stale() {
                snapshot.reload()?;
                result = snapshot.with(|storage| verify_segment(storage, segment, now_ms));
            }
        }
        if let Some((damage, losses)) = result? {
            found.damage.push(damage);
            found.losses.extend(losses);
            // The store's own scrub finds any segments beyond this limit.
            request.suspects.extend((request.suspects.len() < SUSPECTS_MAX).then_some(segment));
        }
        found.bytes += row.bytes;
        progress(Progress { done: found.bytes, total });
    }
    found.losses.extend(snapshot.read(known_losses)?);
    found.has_unidentified_loss = snapshot.read(|view| Ok(view.meta.summary.unidentified_loss.is_some()))?;
    request.suspects_index = snapshot.index_state() == IndexState::Damaged;
    found.damage.extend(request.suspects_index.then(|| DamageEntry::new(INDEX_FOLDER, now_ms).into_damage()));
    Ok((found, request))
}

fn verify_segment(
    storage: &Storage,
    segment: u64,
    now_ms: u64,
) -> Result<Option<(Damage, Vec<Loss>)>, Fault> {
    let inspection = Inspection::read(storage, segment)?;
    if storage.index.read(|view| view.get(SEGMENTS, &key([segment])))?.is_none()
        || inspection.is_intact(storage)?
    {
        return Ok(None);
    }
    let salvage = storage.index.read(|view| inspection.salvage(view))?;
    Ok(salvage.damage(&storage.segments, segment, now_ms).map(|entry| (entry.into_damage(), salvage.losses)))
}

fn known_losses(view: View<'_>) -> Result<Vec<Loss>, Fault> {
    let mut losses = Vec::new();
    for entry in view.range(STREAMS, ..).take_while(|_| view.meta.damaged_messages > 0) {
        let (name, row) = entry?;
        for (first, last) in read::damaged(view, &row)?.ranges() {
            losses.extend(StreamRange::new(record::stream_of(&name)?, first, last).map(Loss::Messages));
        }
    }
    for entry in view.range(DAMAGED_VALUES, ..) {
        losses.extend(loss_of(&Record::Value(view.require(VALUES, &entry?.0)?.record))?);
    }
    for entry in view.range(OUTBOX, ..) {
        losses.extend(loss_of(&Record::Outbox(entry?.1.record))?);
    }
    Ok(losses)
}
