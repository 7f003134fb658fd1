//! Stores, batches and readers for the tests.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use bytes::Bytes;
use peerchannel_store::{Answer, Changes, Limits, Rules, SimulatedDisk, Store};
use peerchannel_wire::{
    ChannelName, Channels, Epoch, Listed, LoggedBatch, MeshId, NodeId, ReplayQuery, ReplayReply, Sequence,
    StreamId, StreamRange, UnsignedBatch,
};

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

/// A batch of texts. `key=value` has a key.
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

/// Every stored message, in the order of a replay.
pub(crate) fn history(store: &Store) -> Vec<String> {
    let range = |listed: Listed| StreamRange::new(listed.stream.clone(), seq(1), listed.end());
    let ranges = list(store, ReplayQuery::new(Channels::All)).into_iter().filter_map(range);
    texts(store, Answer::read(ranges.collect()))
}

pub(crate) fn values(store: &Store) -> Vec<String> {
    texts(store, Answer::values(ReplayQuery::new(Channels::All)))
}
