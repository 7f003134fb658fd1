//! A fuzz target for replay sessions. It covers the frames of both directions, and how the store handles the
//! valid ones.
//!
//! The input is a series of frames. The target writes each batch to a store with a small size limit, and
//! answers each request from that store.

use std::sync::Arc;

use bytes::Bytes;
use peerchannel_store::{Answer, Changes, Limits, Rules, SimulatedDisk, Store};
use peerchannel_wire::limits::REPLAY_REQUEST_MAX;
use peerchannel_wire::{
    ChannelName, Channels, Epoch, FrameDecoder, LoggedBatch, MeshId, NodeId, ReplayQuery, ReplayReply,
    ReplayRequest, Sequence, StreamId, StreamRange, Tier, UnsignedBatch, Window,
};

/// Maximum number of pages of replies that the store may need to answer one replay request. A fuzz input has
/// only a few KiB, so every answer must end within this limit.
const PAGES_MAX: usize = 8;

pub(crate) fn run(input: &[u8]) {
    let (mut changes, mut requests) = (Changes::default(), Vec::new());
    for frame in frames(input) {
        if let Ok(request) = ReplayRequest::decode(frame.clone()) {
            assert_eq!(ReplayRequest::decode(frames(&request.encode()).remove(0)).as_ref(), Ok(&request));
            requests.push(request);
        }
        if let Ok(Some(reply)) = ReplayReply::decode(frame) {
            check_round_trip(&reply);
            match reply {
                ReplayReply::Batch(logged) => changes.append(logged),
                ReplayReply::Damaged(damaged) => changes.append_damaged(damaged),
                ReplayReply::DamagedValue(damaged) => changes.append_damaged_value(damaged),
                _ => {}
            }
        }
    }
    if changes.is_empty() || requests.is_empty() {
        return;
    }
    let rules = Rules::default().keep_all(Limits::default().bytes(1000));
    let store = Store::on_disk(Arc::new(SimulatedDisk::default()), MeshId::from_bytes([1; 32]), rules)
        .expect("a new store");
    store.commit(&changes, 1000).expect("a store takes any valid batch");
    for request in requests {
        let mut answer = match request {
            ReplayRequest::List(_, query) => Answer::list(query),
            ReplayRequest::Values(_, query) => Answer::values(query),
            ReplayRequest::ValuesAndDamage(query) => Answer::values_and_damage(query),
            ReplayRequest::Lookup(_, lookup) => Answer::lookup(lookup),
            ReplayRequest::Read(_, ranges) => Answer::read(ranges),
            ReplayRequest::Summary(_, query) => Answer::summary(query),
            _ => continue,
        };
        let mut replies = (0..PAGES_MAX)
            .flat_map(|_| answer.page(&store).expect("an intact store"))
            .inspect(check_round_trip);
        assert!(replies.any(|reply| matches!(reply, ReplayReply::End(_))), "no end");
    }
}

fn frames(bytes: &[u8]) -> Vec<Bytes> {
    let mut decoder = FrameDecoder::new(REPLAY_REQUEST_MAX);
    decoder.push(bytes);
    std::iter::from_fn(|| decoder.next_frame().ok()?).collect()
}

fn check_round_trip(reply: &ReplayReply) {
    let mut encoded = Vec::new();
    reply.encode_into(&mut encoded);
    assert_eq!(ReplayReply::decode(frames(&encoded).remove(0)), Ok(Some(reply.clone())));
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let (origin, epoch) = (NodeId::from_bytes([2; 32]), Epoch::new(1).expect("in range"));
    let stream = StreamId { origin, epoch, channel: ChannelName::new("a/b").expect("a name") };
    let mut batches = Vec::new();
    for first in [1, 3, 9, 5] {
        let batch = UnsignedBatch::new(Sequence::ZERO.plus(first), first, vec!["x".into(), "y".into()])
            .expect("a batch");
        let batch = Arc::new(batch.with_keys(vec![(1, "k".into())]).sign(None));
        ReplayReply::Batch(LoggedBatch { stream: stream.clone(), batch, stored_ms: first })
            .encode_into(&mut batches);
    }
    let query = ReplayQuery::new(Channels::Matching("a/#".parse().expect("a pattern")));
    let requests = [
        ReplayRequest::List(Tier::Archive, ReplayQuery { window: Window::Last(3), ..query.clone() }),
        ReplayRequest::List(Tier::Archive, ReplayQuery { window: Window::Since(4), ..query.clone() }),
        ReplayRequest::Values(Tier::Archive, query),
        ReplayRequest::Read(
            Tier::Archive,
            StreamRange::new(stream, Sequence::ZERO.next(), Sequence::ZERO.plus(20)).into_iter().collect(),
        ),
    ];
    requests.iter().map(|request| [&batches[..], &request.encode()].concat()).collect()
}
