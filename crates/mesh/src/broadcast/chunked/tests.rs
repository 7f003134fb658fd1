//! Tests of [`ChunkTransfers`] with a stream table, in isolation from the rest of broadcast.

use std::time::Duration;

use peerchannel_wire::limits::CHUNK_BYTES;
use peerchannel_wire::{Chunk, Flood, Large, Route, Supply};

use super::*;
use crate::broadcast::env::tests::{Lower, flood};
use crate::broadcast::stream::{Sources, StreamTable};
use crate::context::MessageId;

/// Starts the reassembly of a four-chunk message whose manifest arrived on link 1 and was verified.
fn begin(lower: &mut Lower) -> (ChunkTransfers, MessageId, Large) {
    let Flood { stream, hops, route, batch } = flood(&lower.stream(1), 1, 4 * CHUNK_BYTES, Route::AllLinks);
    let key = (stream.clone(), batch.first());
    let large =
        Large { stream, hops, route, supply: Supply::Follows, manifest: batch.manifest().unwrap().clone() };
    let mut chunks = ChunkTransfers::default();
    chunks.begin_live(&mut lower.env(), Time::ZERO, LinkId(1), large.clone(), &Sources::default());
    chunks.mark_verified(&key).unwrap();
    (chunks, key, large)
}

#[test]
fn last_chunk_completes_and_removes_the_reassembly() {
    let mut lower = Lower::new();
    let mut streams = StreamTable::new(&lower.cx.config, lower.cx.me.node);
    let (mut chunks, key, large) = begin(&mut lower);
    assert_eq!(
        chunks.match_manifest(Time::ZERO, LinkId(2), &key, &Large { supply: Supply::Asked, ..large }),
        ManifestMatch::Duplicate
    );
    for index in 0..4 {
        assert!(chunks.take_complete(&mut lower.cx, &mut streams, &key).is_none());
        assert_eq!(chunks.reserved_bytes(), 4 * CHUNK_BYTES);
        let chunk =
            Chunk { stream: key.0.clone(), sequence: key.1, index, data: vec![7; CHUNK_BYTES].into() };
        assert!(
            chunks
                .on_chunk(&mut lower.env(), &mut streams, Time::ZERO, LinkId(1), chunk, |_, _| false)
                .is_some()
        );
    }
    let complete = chunks.take_complete(&mut lower.cx, &mut streams, &key).unwrap();
    assert_eq!(complete.flood.batch.payload_bytes(), 4 * CHUNK_BYTES);
    assert_eq!((complete.sources, chunks.reserved_bytes()), (vec![LinkId(1), LinkId(2)], 0));
}

#[test]
fn stalled_reassembly_times_out_after_the_configured_limit() {
    let mut lower = Lower::new();
    let (mut chunks, key, _) = begin(&mut lower);
    let limit = lower.cx.config.repair_limit;
    assert!(!chunks.poll_reassembly(
        &mut lower.env(),
        Time::ZERO + (limit - Duration::from_millis(1)),
        &key,
        Time::ZERO
    ));
    assert!(chunks.poll_reassembly(&mut lower.env(), Time::ZERO + limit, &key, Time::ZERO));
}

#[test]
fn refusal_by_the_last_source_drops_the_reassembly() {
    let mut lower = Lower::new();
    let mut streams = StreamTable::new(&lower.cx.config, lower.cx.me.node);
    let (mut chunks, key, _) = begin(&mut lower);
    assert!(!chunks.on_chunks_refused(&mut lower.env(), &mut streams, Time::ZERO, LinkId(2), &key));
    assert!(chunks.on_chunks_refused(&mut lower.env(), &mut streams, Time::ZERO, LinkId(1), &key));
    assert_eq!((chunks.in_progress(), chunks.reserved_bytes()), (vec![], 0));
}
