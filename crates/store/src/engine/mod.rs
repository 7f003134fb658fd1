//! The storage engine: an append-only log, and an index that can be rebuilt from it.
//!
//! ```text
//!  Changes ─► write: decide ─► records ─► log: append, sync ─► index ◄─ read, scan
//!                ▲                          │                    ▲
//!                └─ compaction, salvage ◄───┴───── recovery ─────┘
//! ```
//!
//! # Invariants
//! * Readers see only what the log has synced.
//! * A frame is erased, or its segment deleted, after the record that replaces it is synced. Only eviction on
//!   a full disk reverses this order.
//! * A segment is deleted only after all dead frames in the others are erased, so its tombstones are not
//!   needed.

mod clock;
mod log;
mod record;

mod index;

mod damage;
mod recovery;
mod write;

mod outbox;
mod read;
mod scan;

mod control;
mod folder;
mod medium;
mod migrate;
mod reserve;
mod store;
mod tools;

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use peerchannel_wire::Channels;

use self::index::schema::BatchRow;
use self::index::{Index, View};
use self::log::{Location, Segments};
use self::record::LackingStores;
use self::reserve::Reserve;
pub use self::store::Store;
pub use self::tools::{ChannelUsage, Contents, Progress, StoreFolder, StoredMessage, Tally, Verification};
use crate::error::Fault;
use crate::health::{Health, RuleUsage};
use crate::holds::HeldUsage;
use crate::rules::{Limits, Pool, Rules, built_in};

/// State shared by the readers and the writer.
struct Storage {
    segments: Segments,
    index: Index,
    rules: Rules,
    /// Segments suspected of damage, which the writer will check.
    suspects: Mutex<BTreeSet<u64>>,
}

impl Storage {
    /// Reads the body of a live frame. If it is damaged, marks the segment as suspect and returns `None`.
    fn body(&self, location: Location) -> Result<Option<Bytes>, Fault> {
        let frame = self.segments.read(location)?;
        if frame.is_none() {
            lock(&self.suspects).insert(location.segment);
        }
        Ok(frame.map(|(_, body)| body))
    }

    /// Returns the ids of the other stores that are known to lack a damaged batch. The ids come from the
    /// batch's placeholder record, and are lost if that record is damaged too.
    fn lacking_stores(&self, row: &BatchRow) -> Result<BTreeSet<NonZeroU64>, Fault> {
        let body = if row.is_damaged { self.body(row.location)? } else { None };
        let LackingStores { ids } = record::decode(&body.unwrap_or_default())?;
        Ok(ids.into_iter().filter_map(NonZeroU64::new).collect())
    }

    fn health(&self, reserve: &Reserve, held: HeldUsage) -> Health {
        let (other_bytes, free_bytes) = (self.index.bytes() + reserve.bytes(), reserve.free_bytes());
        self.index.read(|View { meta, .. }| {
            let rule = |(index, (channels, limits)): (usize, &(Channels, Limits))| {
                let cost =
                    meta.pools.get(&Pool::Messages(Some(index)).number()).map_or_default(|pool| pool.cost);
                let bytes = cost.nominal.max(cost.disk.saturating_sub(self.rules.overhead_bytes()));
                RuleUsage { channels: channels.clone(), bytes, bytes_max: limits.bytes, age_max: limits.age }
            };
            let built_in = built_in();
            let (built_in, own): (Vec<_>, Vec<_>) =
                self.rules.list.iter().enumerate().partition(|(_, rule)| built_in.contains(rule));
            let in_use = built_in.into_iter().map(rule).filter(|usage| usage.bytes > 0);
            Health {
                rules: own.into_iter().map(rule).chain(in_use).collect(),
                disk_bytes: meta.log.bytes + other_bytes,
                free_bytes,
                messages: meta.messages - meta.damaged_messages,
                values: meta.values,
                outbox_messages: meta.outbox_messages,
                outbox_bytes: meta.outbox_bytes,
                damage_count: meta.summary.damage_count,
                damaged_messages: meta.damaged_messages,
                damaged_values: meta.damaged_values,
                has_unidentified_loss: meta.summary.unidentified_loss.is_some(),
                held,
            }
        })
    }
}

/// Converts a panic into an index error. The databases can panic on a damaged file, which must not crash the
/// node.
fn guard<T>(call: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|_| Err(Fault::Index("a page is invalid".to_owned())))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn random_id() -> u64 {
    rand::random::<u64>().max(1)
}
