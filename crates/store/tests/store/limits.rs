//! Limits by bytes and age.

use std::time::Duration;

use peerchannel_store::{Changes, Disk as _, Limits, Log as _, Rules, SimulatedDisk};
use peerchannel_wire::{Channels, LoggedBatch};

use crate::common::{batch, changes, everything, history, on, seq, stream, values};

fn keep(pattern: &str, limits: Limits) -> Rules {
    Rules::default().keep(pattern.parse().expect("a pattern"), limits)
}

#[test]
fn each_pattern_has_its_own_budget_and_the_file_stops_growing() {
    let disk = SimulatedDisk::default();
    let store = on(&disk, keep("logs/#", Limits::default().bytes(1 << 20)).keep_all(Limits::default()));
    let (logs, large) = (stream(1, "logs/a"), "x".repeat(66_000));
    store.commit(&changes([batch(&stream(1, "orders"), 1, 0, &["kept"])]), 1).unwrap();
    for first in 1..=300 {
        store.commit(&changes([batch(&logs, first, first, &[&large])]), first).unwrap();
    }
    let listed = store.stream(&logs).unwrap();
    assert_eq!((listed.expired, listed.held.to_bounds()), (seq(285), vec![286, 300]));
    assert_eq!(history(&store)[0], "kept");
    assert!(disk.size().unwrap() < 3 << 20, "{} bytes", disk.size().unwrap());
}

#[test]
fn messages_expire_by_age_and_their_values_and_position_stay() {
    let store = on(&SimulatedDisk::default(), keep("#", Limits::default().age(Duration::from_secs(1))));
    let ann = stream(1, "a");
    // The publisher's clock says 1970. Age counts from when the message was stored.
    let committed = store.commit(&changes([batch(&ann, 1, 0, &["k=v"])]), 5000).unwrap();
    assert_eq!((committed.expiry_ms, history(&store).len()), (Some(6000), 1));
    assert_eq!(store.commit(&Changes::default(), 6000).unwrap().expiry_ms, None);
    store.commit(&changes([batch(&ann, 1, 0, &["k=v"])]), 6001).unwrap();
    assert_eq!((history(&store).len(), values(&store)), (0, vec!["v".to_owned()]));
    assert_eq!(store.stream(&ann).unwrap().expired, seq(1));
    store.commit(&changes([batch(&ann, 2, 0, &["again"])]), 6002).unwrap();
    assert_eq!(history(&store), ["again"]);
}

#[test]
fn a_copy_from_another_archive_keeps_its_age_and_cannot_expire_what_precedes_it() {
    let store = on(&SimulatedDisk::default(), keep("#", Limits::default().age(Duration::from_secs(1))));
    let copied = |logged| LoggedBatch { stored_ms: 1, ..logged };
    let batches = [
        copied(batch(&stream(1, "a"), 1, 1, &["old"])),
        batch(&stream(2, "a"), 1, 1, &["new"]),
        copied(batch(&stream(2, "a"), 2, 1, &["backdated"])),
    ];
    store.commit(&changes(batches), 5000).unwrap();
    assert_eq!(history(&store), ["new", "backdated"]);
}

#[test]
fn other_rules_apply_to_what_is_stored_and_delete_nothing_that_they_do_not_match() {
    let disk = SimulatedDisk::default();
    let batches = [batch(&stream(1, "a"), 1, 1, &["k=a"]), batch(&stream(1, "b"), 1, 2, &["k=b"])];
    on(&disk, everything()).commit(&changes(batches), 1).unwrap();
    let run = |rules| {
        let store = on(&disk, rules);
        store.commit(&changes([batch(&stream(1, "b"), 2, 3, &["unmatched"])]), 2).unwrap();
        history(&store)
    };
    assert_eq!(run(Rules::default()), ["a", "b"]);
    assert_eq!(run(keep("a", Limits::default().bytes(0))), ["b"]);
    assert_eq!(run(keep("+", Limits::default().bytes(0))), [""; 0]);
    assert_eq!(values(&on(&disk, everything())), ["a", "b"]);
}

#[test]
fn evicted_values_are_reported_for_their_channel() {
    let store = on(&SimulatedDisk::default(), keep("#", Limits::default().bytes(0)));
    let value = "x".repeat(1 << 20);
    for n in 1..=9 {
        store.commit(&changes([batch(&stream(1, "a"), n, n, &[&format!("{n}={value}")])]), n).unwrap();
    }
    assert_eq!(store.usage().unwrap().values, 7);
    let truncated = |channel| store.describe(&Channels::One(stream(1, channel).channel)).unwrap().truncated;
    assert!(truncated("a") && !truncated("b"));
}
