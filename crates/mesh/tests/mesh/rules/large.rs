//! Tests of how one node receives and serves the chunks of large messages (docs/protocol.md section 4.14).

use bytes::Bytes;
use peerchannel_mesh::{Config, Event, Input};
use peerchannel_wire::limits::CHUNK_BYTES;
use peerchannel_wire::{
    Batch, ChannelName, Chunk, ChunkPull, ChunkSet, ControlFrame, DataFrame, DisconnectReason, Epoch,
    Features, Large, Route, Sequence, Signature, StreamId, StreamRange, Supply, UnsignedBatch,
};

use crate::stage::{Action, SECOND, Stage, id};

const ORIGIN: u16 = 0x7000;

fn stream() -> StreamId {
    let (origin, epoch) = (id(ORIGIN), Epoch::new(1).unwrap());
    StreamId { origin, epoch, channel: ChannelName::new("c").unwrap() }
}

fn seq(n: u64) -> Sequence {
    Sequence::new(n).unwrap()
}

fn batch(sequence: u64, chunks: usize, fill: u8) -> Batch {
    let body = Bytes::from(vec![fill; chunks * CHUNK_BYTES]);
    let batch = UnsignedBatch::new(seq(sequence), 1000, vec![body]).unwrap();
    batch.sign(Some(Signature::from_bytes([7; 64])))
}

fn manifest(batch: &Batch, supply: Supply) -> DataFrame {
    let manifest = batch.manifest().unwrap().clone();
    DataFrame::Large(Large { stream: stream(), hops: 1, route: Route::AllLinks, supply, manifest })
}

fn chunk(sequence: u64, index: u32, fill: u8) -> DataFrame {
    let data = Bytes::from(vec![fill; CHUNK_BYTES]);
    DataFrame::Chunk(Chunk { stream: stream(), sequence: seq(sequence), index, data })
}

/// Returns a node with neighbors 1 to `count` whose baseline is established.
fn stage(count: u16, config: &Config) -> Stage {
    let mut stage = Stage::new(config);
    stage.connect_near(1..=count);
    stage.run_for(10 * SECOND);
    stage.log.clear();
    stage
}

fn data(stage: &mut Stage, by: u16, frame: DataFrame) {
    let link = stage.link(by);
    stage.input(Input::Data { link, frame });
}

/// Returns the recipient and chunk count of each `ChunkPull`, in order.
fn pulls(stage: &Stage) -> Vec<(u16, usize)> {
    let pull = |(_, to, action): &(_, u16, Action)| match action {
        Action::Send(ControlFrame::ChunkPull(pull)) => Some((*to, pull.chunks.len())),
        _ => None,
    };
    stage.log.iter().filter_map(pull).collect()
}

fn dropped(stage: &Stage) -> Vec<u16> {
    let violations =
        stage.drops().into_iter().filter(|(.., why)| *why == DisconnectReason::ProtocolViolation);
    violations.map(|(_, peer, _)| peer).collect()
}

#[test]
fn chunks_are_pulled_once_and_forwarded_on_arrival() {
    let mut stage = stage(3, &Config::default());
    let large = batch(1, 4, 9);
    data(&mut stage, 1, manifest(&large, Supply::Asked));
    data(&mut stage, 2, manifest(&large, Supply::Asked));
    assert_eq!(pulls(&stage), [(1, 4)], "the second has it too, and is not asked");
    // Neighbor 3 received the manifest, and pulls the chunks.
    let manifest_recipient =
        |(to, frame): &(u16, DataFrame)| matches!(frame, DataFrame::Large(_)).then_some(*to);
    assert!(stage.large.iter().filter_map(manifest_recipient).any(|to| to == 3));
    let three = stage.link(3);
    let (stream, sequence, chunks) = (stream(), seq(1), ChunkSet::first_of(4));
    stage.control(three, ControlFrame::ChunkPull(ChunkPull { stream, sequence, chunks }));
    stage.large.clear();
    for index in [2, 0] {
        data(&mut stage, 1, chunk(1, index, 9));
        let passed = |(to, frame): &(u16, DataFrame)| match frame {
            DataFrame::Chunk(chunk) => Some((*to, chunk.index)),
            _ => None,
        };
        assert_eq!(stage.large.iter().filter_map(passed).collect::<Vec<_>>(), [(3, index)]);
        stage.large.clear();
    }
    assert_eq!(stage.node.stats().delivered, 0);
    for index in [1, 3] {
        data(&mut stage, 1, chunk(1, index, 9));
    }
    assert_eq!(stage.node.stats().delivered, 1);
}

#[test]
fn node_pulls_missing_chunks_from_other_neighbors_after_losing_the_sender() {
    let mut stage = stage(3, &Config::default());
    let large = batch(1, 10, 9);
    data(&mut stage, 1, manifest(&large, Supply::Follows));
    for by in [2, 3] {
        data(&mut stage, by, manifest(&large, Supply::Asked));
    }
    for index in 0..4 {
        data(&mut stage, 1, chunk(1, index, 9));
    }
    assert_eq!(pulls(&stage), []);
    stage.lose_link(1);
    assert_eq!(pulls(&stage), [(2, 3), (3, 3)]);
}

#[test]
fn neighbor_is_dropped_if_its_chunk_contradicts_the_manifest_that_it_sent() {
    let mut stage = stage(3, &Config::default());
    let (large, other) = (batch(1, 4, 9), batch(1, 4, 8));
    data(&mut stage, 1, manifest(&large, Supply::Follows));
    // The origin signed a conflicting manifest, which is not the fault of neighbor 2.
    data(&mut stage, 2, manifest(&other, Supply::Follows));
    data(&mut stage, 2, chunk(1, 0, 8));
    assert_eq!(dropped(&stage), []);
    data(&mut stage, 1, chunk(1, 0, 8));
    assert_eq!(dropped(&stage), [1]);
}

#[test]
fn legacy_neighbor_is_dropped_if_it_sends_a_manifest_or_a_chunk() {
    let frames = [manifest(&batch(1, 4, 9), Supply::Asked), chunk(1, 0, 9)];
    for frame in frames {
        let mut stage = Stage::new(&Config::default());
        stage.features = !Features::LARGE_MESSAGES;
        stage.connect_near([1, 2]);
        stage.run_for(10 * SECOND);
        data(&mut stage, 1, frame);
        assert_eq!(dropped(&stage), [1]);
    }
}

#[test]
fn reassembly_is_bounded_and_evicts_stalled_messages() {
    let mut config = Config::default();
    (config.max_message, config.hold_back_bytes) = (40 * CHUNK_BYTES, 40 * CHUNK_BYTES);
    let mut stage = stage(2, &config);
    data(&mut stage, 1, manifest(&batch(1, 30, 9), Supply::Asked));
    data(&mut stage, 1, manifest(&batch(2, 30, 9), Supply::Follows));
    assert_eq!(pulls(&stage), [(1, 30), (1, 0)], "there is no room for two");
    assert!(stage.events.iter().any(|event| matches!(event, Event::Overloaded(_))));
    // An origin that sends manifests but no chunks loses its buffer space.
    stage.run_for(3 * SECOND);
    stage.log.clear();
    let elsewhere = StreamId { origin: id(ORIGIN + 1), ..stream() };
    let DataFrame::Large(large) = manifest(&batch(1, 30, 9), Supply::Asked) else { unreachable!() };
    data(&mut stage, 2, DataFrame::Large(Large { stream: elsewhere, ..large }));
    assert!(pulls(&stage).contains(&(2, 30)), "{:?}", pulls(&stage));
}

#[test]
fn node_serves_chunks_to_at_most_three_neighbors_at_a_time() {
    let mut stage = stage(6, &Config::default());
    let large = batch(1, 20, 9);
    data(&mut stage, 1, manifest(&large, Supply::Follows));
    for index in 0..20 {
        data(&mut stage, 1, chunk(1, index, 9));
    }
    stage.large.clear();
    let pull = |stage: &mut Stage, by: u16, count: usize| {
        let link = stage.link(by);
        let (stream, sequence, chunks) = (stream(), seq(1), ChunkSet::first_of(count));
        stage.control(link, ControlFrame::ChunkPull(ChunkPull { stream, sequence, chunks }));
        stage.run_for(SECOND / 100);
    };
    let served = |stage: &Stage| {
        let to = |(to, frame): &(u16, DataFrame)| matches!(frame, DataFrame::Chunk(_)).then_some(*to);
        stage.large.iter().filter_map(to).collect::<std::collections::BTreeSet<_>>()
    };
    for by in 2..=6 {
        pull(&mut stage, by, 20);
    }
    assert_eq!(served(&stage), [2, 3, 4].into());
    let later = |(_, to, action): &(_, u16, Action)| {
        matches!(action, Action::Send(ControlFrame::ChunksLater(_))).then_some(*to)
    };
    assert_eq!(stage.log.iter().filter_map(later).collect::<Vec<_>>(), [5, 6]);
    let announced = |stage: &Stage| {
        let to = |(_, to, action): &(_, u16, Action)| {
            matches!(action, Action::Send(ControlFrame::Announce(_))).then_some(*to)
        };
        stage.log.iter().filter_map(to).filter(|to| *to > 4).collect::<Vec<_>>()
    };
    pull(&mut stage, 3, 0);
    assert_eq!(announced(&stage), [5], "it is told, and may have it from another by now");
    pull(&mut stage, 5, 20);
    assert_eq!(served(&stage), [2, 3, 4, 5].into());
    // Neighbors that never report completion do not block the others for long.
    stage.run_for(2 * SECOND);
    assert_eq!(announced(&stage), [5, 6]);
}

#[test]
fn pull_of_unretained_chunks_is_answered_with_gone() {
    let mut stage = stage(2, &Config::default());
    let link = stage.link(2);
    let (stream, sequence, chunks) = (stream(), seq(5), ChunkSet::first_of(3));
    stage.control(link, ControlFrame::ChunkPull(ChunkPull { stream: stream.clone(), sequence, chunks }));
    let range = StreamRange::new(stream, sequence, sequence).unwrap();
    let gone = |(_, to, action): &(_, u16, Action)| {
        *to == 2 && matches!(action, Action::Send(ControlFrame::Gone(ranges)) if *ranges == [range.clone()])
    };
    assert!(stage.log.iter().any(gone));
}

/// For each message above its size limit, a node buffers a gap marker until that message is next in sequence.
/// These markers count against the limit of the hold-back buffer.
#[test]
fn oversized_messages_are_bounded_by_hold_back_limit() {
    let mut config = Config::default();
    (config.max_message, config.hold_back_bytes) = (4 * CHUNK_BYTES, 4 * CHUNK_BYTES);
    let mut stage = stage(2, &config);
    for sequence in (2..=2000).chain([1]) {
        data(&mut stage, 1, manifest(&batch(sequence, 5, 9), Supply::Asked));
    }
    let waited = stage.node.stats().gaps;
    assert!((100..=512).contains(&waited), "{waited} of 128 bytes each");
}
