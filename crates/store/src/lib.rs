//! The message store: signed batches, latest values, ticket revocations and an outbox on disk.
//!
//! A [`Store`] is an append-only log of checksummed segments in a locked folder, with an index that can be
//! rebuilt. [`Changes`] are committed atomically, and are on disk when [`Store::commit`] returns. [`Rules`]
//! limit bytes and age per channel pattern. An [`Answer`] serves a replay request page by page from any
//! [`Log`], such as the store. [`StoreFolder`] inspects, verifies, exports, purges and backs up a store, even
//! while another process has it open.
//!
//! A store is synchronous and takes the time as an argument. It checks no signatures: batches are stored
//! verbatim, so that readers can verify them.
//!
//! ```
//! use peerchannel_store::{Changes, Limits, Log, Rules, Store};
//! use peerchannel_wire::{ChannelName, Epoch, LoggedBatch, MeshId, NodeId, Sequence, StreamId, UnsignedBatch};
//!
//! # let folder = tempfile::tempdir()?;
//! let rules = Rules::default().keep("sensors/#".parse()?, Limits::default().bytes(1 << 30));
//! let store = Store::open(folder.path(), MeshId::from_bytes([1; 32]), rules)?;
//!
//! let (origin, epoch) = (NodeId::from_bytes([2; 32]), Epoch::new(1).expect("in range"));
//! let stream = StreamId { origin, epoch, channel: ChannelName::new("sensors/attic")? };
//! let (first, now_ms) = (Sequence::ZERO.next(), 1_000);
//! let batch = UnsignedBatch::new(first, now_ms, vec!["21.5".into()]).expect("not empty").sign(None);
//!
//! let mut changes = Changes::default();
//! changes.append(LoggedBatch { stream: stream.clone(), batch: batch.into(), stored_ms: 0 });
//! store.commit(&changes, now_ms)?;
//! assert!(store.batch(&stream, first)?.is_some_and(|found| found.batch.count() == 1));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![cfg_attr(peerchannel_omit = "store", allow(dead_code, reason = "only the database uses some items"))]

mod error;
mod holds;
mod rules;

mod changes;
mod described;
mod health;
mod seal;
mod usage;

mod answer;
mod last;
mod log;
mod runs;
mod summary;

mod disk;
#[cfg_attr(peerchannel_omit = "store", path = "omitted.rs")]
mod engine;

pub use answer::Answer;
pub use changes::{Changes, ClockReading, Committed, OutboxEntry, OutboxMessage};
pub use disk::{Disk, SimulatedDisk};
pub use engine::Store;
#[cfg(not(peerchannel_omit = "store"))]
pub use engine::{ChannelUsage, Contents, Progress, StoreFolder, StoredMessage, Tally, Verification};
pub use error::StoreError;
pub use health::{Damage, Health, Loss, RuleUsage};
#[doc(hidden)]
pub use holds::{HeldUsage, Holds};
pub use log::{Head, Log, Page, ValueKey, ValueStamp};
pub use rules::{Limits, Rules};
pub use seal::SealedBatch;
pub use usage::Usage;
