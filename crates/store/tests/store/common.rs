//! Test helpers that create stores and batches, and read a store's contents.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use peerchannel_store::{
    Answer, Changes, ClockReading, Damage, Limits, OutboxEntry, Rules, SimulatedDisk, Store,
};
use peerchannel_wire::{
    ChannelName, Channels, Epoch, Listed, LoggedBatch, MeshId, NodeId, ReplayQuery, ReplayReply, Sequence,
    StreamId, StreamRange, UnsignedBatch,
};
use tempfile::TempDir;

pub(crate) const MESH: MeshId = MeshId::from_bytes([1; 32]);

pub(crate) fn everything() -> Rules {
    Rules::default().keep_all(Limits::default())
}

pub(crate) fn on(disk: &SimulatedDisk, rules: Rules) -> Store {
    Store::on_disk(Arc::new(disk.clone()), MESH, rules).unwrap()
}

pub(crate) fn seq(number: u64) -> Sequence {
    Sequence::new(number).unwrap()
}

pub(crate) fn stream(origin: u8, channel: &str) -> StreamId {
    let (origin, epoch) = (NodeId::from_bytes([origin; 32]), Epoch::new(1).unwrap());
    StreamId { origin, epoch, channel: ChannelName::new(channel).unwrap() }
}

/// Builds a batch from texts. A text of the form `key=value` becomes a keyed message.
pub(crate) fn batch(stream: &StreamId, first: u64, published_ms: u64, texts: &[&str]) -> LoggedBatch {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let bodies = texts.iter().map(|text| bytes(text.rsplit('=').next().unwrap())).collect();
    let keys = (0..).zip(texts).filter_map(|(index, text)| Some((index, bytes(text.split_once('=')?.0))));
    let batch = UnsignedBatch::new(seq(first), published_ms, bodies).unwrap().with_keys(keys.collect());
    LoggedBatch { stream: stream.clone(), batch: Arc::new(batch.sign(None)), stored_ms: 0 }
}

pub(crate) fn changes(batches: impl IntoIterator<Item = LoggedBatch>) -> Changes {
    let mut changes = Changes::default();
    batches.into_iter().for_each(|batch| changes.append(batch));
    changes
}

pub(crate) fn frames(store: &Store, mut answer: Answer) -> Vec<ReplayReply> {
    let mut frames = Vec::new();
    while !matches!(frames.last(), Some(ReplayReply::End(_))) {
        frames.extend(answer.page(store).unwrap());
    }
    frames
}

pub(crate) fn list(store: &Store, query: ReplayQuery) -> Vec<Listed> {
    let listed = |frame| if let ReplayReply::Listed(listed) = frame { Some(listed) } else { None };
    frames(store, Answer::list(query)).into_iter().filter_map(listed).collect()
}

pub(crate) fn texts(store: &Store, answer: Answer) -> Vec<String> {
    let mut texts = Vec::new();
    for frame in frames(store, answer) {
        let ReplayReply::Batch(LoggedBatch { batch, .. }) = frame else { continue };
        let payloads = batch.messages().filter_map(|(sequence, _)| batch.payload_of(sequence));
        texts.extend(payloads.map(|payload| String::from_utf8_lossy(payload).into_owned()));
    }
    texts
}

/// Returns every stored message, in replay order.
pub(crate) fn history(store: &Store) -> Vec<String> {
    let range = |listed: Listed| StreamRange::new(listed.stream.clone(), seq(1), listed.end());
    let ranges = list(store, ReplayQuery::new(Channels::All)).into_iter().filter_map(range);
    texts(store, Answer::read(ranges.collect()))
}

pub(crate) fn values(store: &Store) -> Vec<String> {
    texts(store, Answer::values(ReplayQuery::new(Channels::All)))
}

pub(crate) fn keep(pattern: &str, limits: Limits) -> Rules {
    Rules::default().keep(pattern.parse().unwrap(), limits)
}

pub(crate) fn open(folder: impl AsRef<Path>, rules: Rules) -> Store {
    Store::open(folder, MESH, rules).unwrap()
}

pub(crate) fn entry(payload: &str) -> OutboxEntry {
    OutboxEntry {
        channel: stream(1, "a").channel,
        key: Bytes::new(),
        payload: payload.to_owned().into(),
        sent_as: None,
    }
}

/// Verifies and maintains the whole store.
pub(crate) fn scrub(store: &Store, now_ms: u64) -> Vec<Damage> {
    while store.scrub().unwrap().is_some() {}
    store.maintain(ClockReading::trusted(now_ms)).unwrap()
}

/// Returns all files below a folder, sorted.
pub(crate) fn files(folder: impl AsRef<Path>) -> Vec<PathBuf> {
    let paths = folder.as_ref().read_dir().unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> =
        paths.flat_map(|path| if path.is_dir() { files(path) } else { vec![path] }).collect();
    files.sort();
    files
}

/// Returns the content and path of every file. Windows cannot read a locked file, which then counts as empty.
pub(crate) fn contents(folder: impl AsRef<Path>) -> Vec<(Vec<u8>, PathBuf)> {
    files(folder).into_iter().map(|file| (fs::read(&file).unwrap_or_default(), file)).collect()
}

/// Copies a store's folder in the state that killing its process would leave.
pub(crate) fn copy_of(folder: impl AsRef<Path>) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    for (content, file) in contents(&folder) {
        let target = copy.path().join(file.strip_prefix(&folder).unwrap());
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        fs::write(target, content).unwrap();
    }
    copy
}

pub(crate) fn disk_bytes(folder: impl AsRef<Path>) -> u64 {
    files(folder).iter().map(|file| file.metadata().unwrap().len()).sum()
}

/// Returns the first file that contains `text`, and the offset in it.
pub(crate) fn find(folder: impl AsRef<Path>, text: &str) -> Option<(PathBuf, usize)> {
    contents(folder)
        .into_iter()
        .find_map(|(content, file)| Some((file, memchr::memmem::find(&content, text.as_bytes())?)))
}

pub(crate) fn holds(folder: impl AsRef<Path>, text: &str) -> bool {
    find(folder, text).is_some()
}

pub(crate) fn flip((file, offset): (PathBuf, usize)) {
    let mut content = fs::read(&file).unwrap();
    content[offset] ^= 0x40;
    fs::write(file, content).unwrap();
}
