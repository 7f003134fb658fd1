//! A benchmark that compares the message store with the fjall storage engine. The workload is that of the
//! message store: synced appends, then a scan.
//!
//! fjall gets the bare batches, without the indexes and limits that the message store also maintains.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use fjall::{Database, Keyspace, KeyspaceCreateOptions, KvSeparationOptions, PersistMode};
use peerchannel_store::{Changes, Limits, Log as _, Rules, Store};
use peerchannel_wire::{ChannelName, Epoch, LoggedBatch, MeshId, NodeId, Sequence, StreamId, UnsignedBatch};

use crate::process::{figures, peak_mib, written_bytes};
use crate::{PAYLOAD, Result, median};

const ENGINES: [&str; 3] = ["ours", "fjall", "fjall-separated"];

/// The workloads, each as (name, commits, batches per commit, messages per batch).
const SHAPES: [(&str, usize, usize, usize); 2] = [("single", 3000, 1, 1), ("bulk", 500, 16, 256)];

pub(crate) fn run(target: &Path, runs: usize) -> Result {
    println!(
        "| Load | Engine | Appended messages/s | Read messages/s | Disk per payload byte | Written per payload byte | Peak memory, MiB |"
    );
    println!("|---|---|---:|---:|---:|---:|---:|");
    for (shape, ..) in SHAPES {
        for engine in ENGINES {
            let run = |_| {
                figures::<5>(&[
                    "engine",
                    engine,
                    shape,
                    &tempfile::tempdir_in(target)?.path().to_string_lossy(),
                ])
            };
            let runs = (0..runs).map(run).collect::<Result<Vec<_>>>()?;
            let [append, read, disk, written, memory] =
                [0, 1, 2, 3, 4].map(|index| median(runs.iter().map(|run| run[index])));
            println!(
                "| {shape} | {engine} | {:.1} k | {:.0} k | {disk:.2} | {written:.2} | {memory:.0} |",
                append / 1e3,
                read / 1e3
            );
        }
    }
    Ok(())
}

enum Engine {
    Ours(Box<Store>),
    Fjall(Database, Keyspace),
}

impl Engine {
    fn open(name: &str, folder: &Path) -> Result<Self> {
        if name == "ours" {
            let rules = Rules::default().keep_all(Limits::default());
            return Ok(Self::Ours(Box::new(Store::open(folder, MeshId::from_bytes([1; 32]), rules)?)));
        }
        let separation = (name == "fjall-separated").then(KvSeparationOptions::default);
        let database = Database::builder(folder).open()?;
        let batches = database
            .keyspace("batches", || KeyspaceCreateOptions::default().with_kv_separation(separation))?;
        Ok(Self::Fjall(database, batches))
    }

    fn commit(&self, batches: Vec<LoggedBatch>) -> Result {
        match self {
            Self::Ours(store) => {
                let mut changes = Changes::default();
                batches.into_iter().for_each(|batch| changes.append(batch));
                store.commit(&changes, 1)?;
            }
            Self::Fjall(database, keyspace) => {
                let mut write = database.batch().durability(Some(PersistMode::SyncData));
                for LoggedBatch { batch, .. } in batches {
                    write.insert(keyspace, batch.first().get().to_be_bytes(), &batch.encoded()[..]);
                }
                write.commit()?;
            }
        }
        Ok(())
    }

    /// Reads a whole stream, and returns its number of batches.
    fn scan(&self, stream: &StreamId) -> Result<usize> {
        let (mut count, mut next) = (0, Sequence::ZERO.next());
        match self {
            Self::Ours(store) => {
                while let Some(found) = store.batch(stream, next)? {
                    (count, next) = (count + 1, found.batch.last().next());
                }
            }
            Self::Fjall(_, keyspace) => {
                for entry in keyspace.iter() {
                    peerchannel_wire::Batch::from_bytes(Bytes::copy_from_slice(&entry.value()?))?;
                    count += 1;
                }
            }
        }
        Ok(count)
    }
}

/// Benchmarks one engine. Prints the messages per second for appending and for scanning, the bytes stored and
/// written per payload byte, and the peak memory.
pub(crate) fn measure(engine: &str, shape: &str, folder: &Path) -> Result {
    let (_, commits, batches, messages) =
        SHAPES.into_iter().find(|known| known.0 == shape).ok_or("no such load")?;
    let (origin, epoch) = (NodeId::from_bytes([2; 32]), Epoch::new(1).ok_or("an epoch")?);
    let stream = StreamId { origin, epoch, channel: ChannelName::new("c")? };
    let payloads: Vec<Bytes> = (0..messages).map(|_| rand::random_iter().take(PAYLOAD).collect()).collect();
    let (engine, total) = (Engine::open(engine, folder)?, (commits * batches * messages) as f64);

    let (began, mut first) = (Instant::now(), Sequence::ZERO.next());
    for _ in 0..commits {
        let batch = |_| {
            let batch = UnsignedBatch::new(first, 1, payloads.clone())?.sign(None);
            first = batch.last().next();
            Some(LoggedBatch { stream: stream.clone(), batch: Arc::new(batch), stored_ms: 0 })
        };
        engine.commit((0..batches).map(batch).collect::<Option<_>>().ok_or("a batch")?)?;
    }
    let (appended, began) = (total / began.elapsed().as_secs_f64(), Instant::now());
    if engine.scan(&stream)? != commits * batches {
        return Err("batches are missing".into());
    }
    let read = total / began.elapsed().as_secs_f64();
    drop(engine);
    let disk = allocated(folder)? as f64 / (total * PAYLOAD as f64);
    let written = written_bytes()? / (total * PAYLOAD as f64);
    println!("{appended} {read} {disk} {written} {}", peak_mib(std::process::id())?);
    Ok(())
}

/// Returns the bytes allocated on disk for a folder. File lengths would mislead: both engines use sparse
/// files.
fn allocated(path: &Path) -> Result<u64> {
    if path.is_dir() {
        return path.read_dir()?.map(|entry| allocated(&entry?.path())).sum();
    }
    Ok(512 * std::os::unix::fs::MetadataExt::blocks(&path.metadata()?))
}
