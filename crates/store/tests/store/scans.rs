//! Tests of scans, which list the streams that got new messages since a watermark.
#![allow(clippy::panic)]

use std::time::Duration;

use peerchannel_store::{Answer, Changes, ClockReading, Limits, Rules, SimulatedDisk, Store};
use peerchannel_wire::{
    Channels, Epoch, LoggedBatch, Position, ReplayQuery, ReplayReply, Scan, ScanEnd, Scanned, Sequence,
    StreamId, UnsignedBatch, Watermark, Window,
};

use crate::common::{batch, changes, everything, frames, on, stream};

fn scan(store: &Store, window: Window, after: Option<Watermark>) -> (Vec<Scanned>, ScanEnd) {
    let scan = Scan::new(ReplayQuery { window, ..ReplayQuery::new(Channels::All) }, after);
    let mut streams = Vec::new();
    for frame in frames(store, Answer::scan(scan, 0)) {
        match frame {
            ReplayReply::Scanned(scanned) => streams.push(scanned),
            ReplayReply::ScanEnd(end) => return (streams, end),
            other => panic!("{other:?}"),
        }
    }
    panic!("no end")
}

/// Scans from the watermark `after`. Returns each stream that grew as (channel, last sequence at the
/// watermark, last sequence now).
fn grown(store: &Store, after: Watermark) -> Vec<(String, u64, u64)> {
    let row = |Scanned { listed, growth, .. }| {
        (listed.stream.channel.to_string(), growth.before.get(), growth.through.get())
    };
    scan(store, Window::Since(0), Some(after)).0.into_iter().map(row).collect()
}

fn head(store: &Store) -> Watermark {
    scan(store, Window::Last(0), None).1.watermark
}

#[test]
fn scan_includes_a_stream_that_grew_even_if_its_new_messages_have_expired() {
    let store = on(
        &SimulatedDisk::default(),
        Rules::default().keep_all(Limits::default().age(Duration::from_secs(1))),
    );
    store
        .commit(&changes([batch(&stream(1, "a"), 1, 1, &["x"]), batch(&stream(1, "b"), 1, 1, &["x"])]), 0)
        .unwrap();
    let watermark = head(&store);
    assert_eq!(grown(&store, watermark), []);
    store.commit(&changes([batch(&stream(1, "a"), 2, 2, &["y", "z"])]), 500).unwrap();
    store.commit(&Changes::default(), 1200).unwrap();
    assert_eq!(grown(&store, watermark), [("a".to_owned(), 1, 3)]);
    store.commit(&Changes::default(), 9000).unwrap();
    assert!(matches!(&grown(&store, watermark)[..], [(channel, _, 3)] if channel == "a"));
}

#[test]
fn watermark_survives_restart_but_not_restore_of_older_backup() {
    let disk = SimulatedDisk::default();
    let store = on(&disk, everything());
    store.commit(&changes([batch(&stream(1, "a"), 1, 1, &["x"])]), 0).unwrap();
    let (early, [backup, disk]) = (head(&store), [(); 2].map(|()| disk.crash(|| false)));
    let [restored, restarted] = [(backup, "other"), (disk, "b")].map(|(disk, channel)| {
        let store = on(&disk, everything());
        store.commit(&changes([batch(&stream(1, channel), 1, 1, &["x"])]), 0).unwrap();
        store
    });
    assert_eq!(grown(&restarted, early), [("b".to_owned(), 0, 1)]);
    assert_eq!(head(&restored).offset, head(&restarted).offset);
    assert!(!scan(&restored, Window::Since(0), Some(head(&restarted))).1.is_resumed);
}

#[test]
fn scan_returns_several_pages_only_if_many_streams_match() {
    let store = on(&SimulatedDisk::default(), everything());
    let one = |number: u64| {
        let logged = batch(&stream(1, &format!("{number:04}")), 1, number, &["x"]);
        LoggedBatch { stored_ms: number, ..logged }
    };
    store.commit(&changes((1..=1500).map(one)), 2000).unwrap();
    let (first, end) = scan(&store, Window::Since(0), None);
    assert_eq!((first.len(), end.more_since_ms, end.watermark.is_backfill), (1024, Some(0), true));
    let (second, end) = scan(&store, Window::Since(0), Some(end.watermark));
    assert_eq!((second.len(), end.more_since_ms, end.watermark), (476, None, head(&store)));
    for window in [Window::Last(3), Window::Since(1498)] {
        let (streams, end) = scan(&store, window, None);
        assert!(streams.iter().all(|scanned| scanned.listed.start.is_some()));
        assert_eq!((streams.len(), end.watermark), (3, head(&store)), "{window:?}");
    }
}

#[test]
fn last_messages_are_those_of_the_last_runs_although_the_shared_clock_has_gone_back() {
    const HOUR_MS: u64 = 3_600_000;
    // Few streams are listed whole, and many are preselected.
    for (runs, has_daemon) in [(12, false), (1200, false), (1200, true)] {
        let store = on(&SimulatedDisk::default(), everything());
        let mut previous: Option<Position> = None;
        for number in 0..runs {
            let monotonic_ms = 40_000 * number;
            let wall_ms = monotonic_ms + if number < runs - 7 { 10 * HOUR_MS } else { 9 * HOUR_MS };
            let beat = batch(&stream(2, "beats"), number + 1, 1, &["x"]);
            let stream = StreamId { epoch: Epoch::new(number + 1).unwrap(), ..stream(1, "c") };
            let first = Sequence::ZERO.next();
            let unsigned = UnsignedBatch::new(first, wall_ms, vec!["x".into()]).unwrap();
            let batch = unsigned.following(previous.as_ref()).sign(None).into();
            previous = Some(Position { stream: stream.clone(), contiguous: first });
            let mut live = Changes::default();
            live.append_live(LoggedBatch { stream, batch, stored_ms: wall_ms });
            if has_daemon {
                // The storage times of its stream stay at their value from before the step.
                live.append_live(LoggedBatch { stored_ms: wall_ms + 1, ..beat });
            }
            store.commit_at(&live, ClockReading::new(wall_ms + 1, monotonic_ms)).unwrap();
        }
        let channels = Channels::One(stream(1, "c").channel);
        let query = ReplayQuery { window: Window::Last(2), ..ReplayQuery::new(channels) };
        let selected = |frame| match frame {
            ReplayReply::Listed(listed) | ReplayReply::Scanned(Scanned { listed, .. }) => {
                listed.start.map(|_| listed.stream.epoch.get())
            }
            _ => None,
        };
        let answer = frames(&store, Answer::scan(Scan::new(query, None), 9 * HOUR_MS + 40_000 * runs));
        assert_eq!(Vec::from_iter(answer.into_iter().filter_map(selected)), [runs - 1, runs]);
    }
}

#[test]
fn scan_finds_recently_received_live_messages_despite_a_wall_clock_jump() {
    const HOUR_MS: u64 = 3_600_000;
    let store = on(&SimulatedDisk::default(), everything());
    for (number, monotonic_ms, step_ms) in [(1, 10_000, 0), (2, 20_000, 0), (3, 30_000, HOUR_MS)] {
        let mut live = Changes::default();
        live.append_live(batch(&stream(1, "a"), number, 1, &["x"]));
        store.commit_at(&live, ClockReading::new(HOUR_MS + monotonic_ms + step_ms, monotonic_ms)).unwrap();
    }
    let live_since = |age_ms| {
        let mut scan = Scan::new(ReplayQuery::new(Channels::All), None);
        scan.age_ms = Some(age_ms);
        frames(&store, Answer::scan(scan, 2 * HOUR_MS + 40_000)).into_iter().find_map(|frame| match frame {
            ReplayReply::Scanned(scanned) => scanned.growth.live_since.map(|first| first.get()),
            _ => None,
        })
    };
    assert_eq!([5000, 15_000, 25_000, 35_000].map(live_since), [None, Some(3), Some(2), Some(1)]);
}
