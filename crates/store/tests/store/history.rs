//! Tests of appending batches to a store, listing its streams and reading the batches back.

use std::sync::Arc;

use peerchannel_store::{Answer, Changes, Log as _, SimulatedDisk};
use peerchannel_wire::{Channels, Epoch, LoggedBatch, Lookup, ReplayQuery, StreamId, Window};

use crate::common::{batch, changes, everything, history, list, on, seq, stream, texts, values};

#[test]
fn replay_is_sorted_by_time_but_preserves_the_order_of_each_publisher() {
    let store = on(&SimulatedDisk::default(), everything());
    let (ann, bob) = (stream(1, "a"), stream(2, "a"));
    let restarted = StreamId { epoch: Epoch::new(2).unwrap(), ..ann.clone() };
    let batches = [
        batch(&ann, 3, 30, &["a3"]),
        batch(&bob, 1, 20, &["b1"]),
        batch(&restarted, 1, 5, &["slow clock"]),
        batch(&ann, 1, 10, &["a1", "a2"]),
        batch(&ann, 1, 10, &["a1", "a2"]),
        batch(&ann, 2, 10, &["overlaps"]),
        batch(&bob, 2, 40, &["b2"]),
    ];
    store.commit(&changes(batches), 100).unwrap();
    assert_eq!(history(&store), ["a1", "a2", "b1", "a3", "slow clock", "b2"]);
}

#[test]
fn batches_of_any_size_come_back_verbatim() {
    let store = on(&SimulatedDisk::default(), everything());
    for (first, size) in (1..).zip([0, 4000, 4032, 4033, 65_536, (1 << 20) + 1, 3 << 20]) {
        let text: String = ('a'..='w').collect::<String>().repeat(size / 23 + 1)[..size].to_owned();
        let logged = batch(&stream(1, "a"), first, 1, &[&text]);
        store.commit(&changes([logged.clone()]), 7).unwrap();
        assert_eq!(
            store.batch(&logged.stream, seq(first)).unwrap(),
            Some(LoggedBatch { stored_ms: 7, ..logged })
        );
    }
}

#[test]
fn listing_starts_each_stream_at_the_requested_history_range() {
    let store = on(&SimulatedDisk::default(), everything());
    // Ann has a hole from 21 to 30. Message n is published at 10 n, rounded down to its batch.
    let ann = (0..25)
        .filter(|n| !(10..15).contains(n))
        .map(|n| batch(&stream(1, "a"), 2 * n + 1, 20 * n, &["", ""]));
    store.commit(&changes(ann.chain([batch(&stream(2, "a"), 1, 470, &[""])])), 1).unwrap();
    let starts = |window| {
        let listed = list(&store, ReplayQuery { window, ..ReplayQuery::new(Channels::All) });
        listed.iter().map(|listed| listed.start.map(|(first, _)| first.get())).collect::<Vec<_>>()
    };
    for ms in 0..500 {
        let expected = (0..25).find(|n| !(10..15).contains(n) && 20 * n >= ms).map(|n| 2 * n + 1);
        assert_eq!(starts(Window::Since(ms))[0], expected, "since {ms}");
    }
    assert_eq!(starts(Window::Last(0)), [None, None]);
    assert_eq!(starts(Window::Last(1)), [Some(50), None]);
    assert_eq!(starts(Window::Last(4)), [Some(48), Some(1)]);
    assert_eq!(starts(Window::Last(22)), [Some(20), Some(1)]);
    assert_eq!(starts(Window::Last(u32::MAX)), [Some(1), Some(1)]);
}

#[test]
fn paginated_listing_returns_exactly_the_streams_that_match_the_query() {
    let store = on(&SimulatedDisk::default(), everything());
    let names = (0..2500).map(|n| format!("s/{n}")).chain(["s", "sx", "t/1"].map(String::from));
    store.commit(&changes(names.map(|name| batch(&stream(1, &name), 1, 1, &["x"]))), 1).unwrap();
    let count = |channels| list(&store, ReplayQuery::new(channels)).len();
    assert_eq!(count(Channels::Matching("s/#".parse().unwrap())), 2501);
    assert_eq!(count(Channels::Matching("+/1".parse().unwrap())), 2);
    assert_eq!(count(Channels::One(stream(1, "s").channel)), 1);

    let changed_after = store.describe(&Channels::All).unwrap().revision;
    store
        .commit(&changes([batch(&stream(1, "t/1"), 2, 1, &["y"]), batch(&stream(1, "s"), 1, 1, &["x"])]), 2)
        .unwrap();
    let changed = list(&store, ReplayQuery { changed_after, ..ReplayQuery::new(Channels::All) });
    assert_eq!(changed.iter().map(|listed| listed.stream.channel.as_str()).collect::<Vec<_>>(), ["t/1"]);
}

#[test]
fn batch_with_withheld_body_is_incomplete_until_replaced() {
    let store = on(&SimulatedDisk::default(), everything());
    let whole = batch(&stream(1, "a"), 1, 1, &["x", "y"]);
    let part =
        LoggedBatch { batch: Arc::new(whole.batch.withhold(|at| at == seq(1)).unwrap()), ..whole.clone() };
    store.commit(&changes([part.clone()]), 1).unwrap();
    assert_eq!(store.stream(&whole.stream).unwrap().certain().to_bounds(), [2, 2]);
    store.commit(&changes([whole.clone(), part]), 2).unwrap();
    assert_eq!(store.stream(&whole.stream).unwrap().certain().to_bounds(), [1, 2]);
    assert_eq!(history(&store), ["x", "y"]);
}

#[test]
fn values_and_deletions_converge_in_any_order() {
    let (ann, bob) = (stream(1, "a"), stream(2, "a"));
    let batches = [
        batch(&ann, 1, 10, &["k=old", "gone=here", "k=ann"]),
        batch(&bob, 1, 20, &["k=bob", "own=1"]),
        batch(&bob, 3, 5, &["own=2"]),
        batch(&ann, 4, 30, &["gone="]),
    ];
    for order in [[0, 1, 2, 3], [3, 2, 1, 0], [2, 0, 3, 1]] {
        let store = on(&SimulatedDisk::default(), everything());
        for index in order {
            let mut changes = Changes::default();
            changes.append_values(batches[index].clone());
            store.commit(&changes, 1).unwrap();
        }
        assert_eq!(values(&store), ["", "bob", "2"]);
        assert_eq!(history(&store), [""; 0]);
    }
}

#[test]
fn lookup_yields_the_named_values_from_their_times_on() {
    let store = on(&SimulatedDisk::default(), everything());
    let (a, b) = (stream(1, "a"), stream(1, "b"));
    let batches = [batch(&a, 1, 10, &["x=1", "y=2", "z=3"]), batch(&b, 1, 20, &["x=4", "y=5"])];
    store.commit(&changes(batches), 30).unwrap();
    let mut lookup = Lookup::default();
    for (stream, key, since_ms) in [(&a, "w", 0), (&a, "y", 10), (&a, "z", 11), (&b, "x", 11)] {
        lookup.keys.insert((stream.channel.clone(), key.into()), since_ms);
    }
    assert_eq!(texts(&store, Answer::lookup(lookup)), ["2", "4"]);
}
