//! Tests of two values that [`StreamTable`] maintains: the count of held-back bytes, and the fingerprint of
//! the stream positions.

use peerchannel_wire::{Position, Route, Sequence, StreamId};

use super::*;
use crate::broadcast::env::tests::{Lower, flood, seq};
use crate::context::{Depth, Moment};
use crate::input::LinkId;
use crate::output::GapReason;
use crate::time::Time;

const NOW: Time = Time::ZERO;

/// Returns a table whose stream has delivered message 1, lacks message 2, and holds message 3.
fn table_with_hole(lower: &mut Lower) -> (StreamTable, StreamId) {
    let (mut streams, stream) = (StreamTable::new(&lower.cx.config, lower.cx.me.node), lower.stream(1));
    streams.follow(&stream, Sequence::ZERO, Evidence::Received, NOW).unwrap();
    insert(lower, &mut streams, &stream, 1);
    insert(lower, &mut streams, &stream, 3);
    (streams, stream)
}

fn insert(lower: &mut Lower, streams: &mut StreamTable, stream: &StreamId, sequence: u64) {
    let arrival = BatchArrival { hops: 1, sources: &[], is_history: false, is_deliverable: true };
    streams.insert_batch(
        &mut lower.env(),
        stream,
        &flood(stream, sequence, 10, Route::AllLinks).batch,
        arrival,
    );
}

#[test]
fn delivering_held_back_messages_frees_their_buffer_space() {
    let mut lower = Lower::new();
    let (mut streams, stream) = table_with_hole(&mut lower);
    assert!(streams.held_bytes() > 0 && !streams.deliver_ready(&mut lower.cx, &stream));
    insert(&mut lower, &mut streams, &stream, 2);
    assert!(streams.deliver_ready(&mut lower.cx, &stream));
    assert_eq!((lower.delivered(), streams.held_bytes()), (vec![2, 3], 0));
}

#[test]
fn skipping_messages_for_any_reason_frees_their_buffer_and_changes_the_fingerprint() {
    let skips: [fn(&mut Lower, &mut StreamTable, &StreamId); 5] = [
        |lower, streams, stream| {
            let loss = Loss { last: seq(3), reason: GapReason::Gone };
            assert_eq!(streams.skip_lost(&mut lower.cx, stream, loss, false), Some(true));
        },
        |_, streams, stream| streams.skip_history(stream, seq(3)),
        |_, streams, stream| assert!(streams.skip_suppressed(NOW, LinkId(1), stream, seq(3)).is_some()),
        |_, streams, stream| streams.skip_dated(NOW, LinkId(1), &position(stream, 3), seq(3), false),
        |_, streams, stream| {
            streams.start_after(NOW, LinkId(1), &position(stream, 3), Moment::at(NOW)).unwrap();
        },
    ];
    for (case, skip) in skips.into_iter().enumerate() {
        let mut lower = Lower::new();
        let (mut streams, stream) = table_with_hole(&mut lower);
        let before = fingerprint(&mut streams, &mut lower);
        skip(&mut lower, &mut streams, &stream);
        assert_eq!(streams.held_bytes(), 0, "case {case}");
        assert_ne!(fingerprint(&mut streams, &mut lower), before, "case {case}");
        streams.check(&lower.cx.config, &lower.links, Depth::Full);
    }
}

#[test]
fn publishing_a_message_changes_the_fingerprint_of_the_stream_positions() {
    let mut lower = Lower::new();
    let mut streams = StreamTable::new(&lower.cx.config, lower.cx.me.node);
    assert_eq!(fingerprint(&mut streams, &mut lower), None);
    streams.record_sent(&lower.stream(0).channel, seq(1));
    streams.advertise(&lower.stream(0).channel, seq(1));
    assert!(fingerprint(&mut streams, &mut lower).is_some());
}

fn position(stream: &StreamId, contiguous: u64) -> Position {
    Position { stream: stream.clone(), contiguous: seq(contiguous) }
}

fn fingerprint(streams: &mut StreamTable, lower: &mut Lower) -> Option<peerchannel_wire::Fingerprint> {
    let env = lower.env();
    streams.fingerprint_all(&env, NOW, env.links.flooding().next()?)
}
