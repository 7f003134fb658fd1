//! Tests of the store's retention limits on size and age.

use std::time::Duration;

use peerchannel_store::{
    Changes, ClockReading, Disk as _, Holds, Limits, Log as _, Rules, SimulatedDisk, Store,
};
use peerchannel_wire::{ChannelName, Channels, Headers, LoggedBatch};

use crate::common::{
    batch, changes, disk_bytes, everything, history, holds, keep, on, open, scrub, seq, stream, values,
};

#[test]
fn byte_limit_bounds_the_disk_usage_of_only_the_channels_that_match_its_pattern() {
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
fn age_limit_expires_messages_but_not_values() {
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
fn backdated_batch_does_not_cause_earlier_batches_of_its_stream_to_expire() {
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
fn changing_the_storage_rules_evicts_messages_only_from_matching_channels() {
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

#[test]
fn values_with_the_reserved_key_have_a_budget_of_their_own() {
    let (disk, rules) = (SimulatedDisk::default(), keep("#", Limits::default().bytes(0)));
    let store = on(&disk, rules.clone().reserve(b"state", 100 << 20));
    let value = "x".repeat(1 << 20);
    for n in 1..=9 {
        let texts = [format!("state={value}"), format!("other={value}")];
        let batch = batch(&stream(1, &n.to_string()), 1, n, &[&texts[0], &texts[1]]);
        store.commit(&changes([batch]), n).unwrap();
    }
    assert_eq!(store.usage().unwrap().values, 9 + 7);

    drop(store);
    let store = on(&disk, rules);
    store.commit(&Changes::default(), 10).unwrap();
    assert_eq!(store.usage().unwrap().values, 7);
}

#[test]
fn live_batch_that_is_committed_late_ages_from_its_arrival() {
    let store = on(&SimulatedDisk::default(), keep("#", Limits::default().age(Duration::from_secs(100))));
    store.commit(&Changes::default(), 1000).unwrap();
    let mut live = Changes::default();
    live.append_live(LoggedBatch { stored_ms: 5000, ..batch(&stream(1, "a"), 1, 5000, &["deferred"]) });
    assert_eq!(store.commit(&live, 35_000).unwrap().expiry_ms, Some(105_000));
}

#[test]
fn lowering_the_limits_shrinks_the_folder_and_erases_evicted_payloads() {
    let (folder, ann, filler) = (tempfile::tempdir().unwrap(), stream(1, "a"), "x".repeat(500_000));
    let store = open(&folder, everything());
    for n in 1..=40 {
        store
            .commit(
                &changes([
                    batch(&ann, 2 * n - 1, n, &[&filler]),
                    batch(&ann, 2 * n, n, &[&format!("<{n}>")]),
                ]),
                10_000 * n,
            )
            .unwrap();
    }
    drop(store);
    let store = open(&folder, keep("#", Limits::default().bytes(2 << 20).age(Duration::from_secs(100))));
    for (now_ms, oldest) in [(400_000, 36), (490_000, 40)] {
        store.commit(&Changes::default(), now_ms).unwrap();
        assert_eq!(scrub(&store, now_ms), []);
        assert!(disk_bytes(&folder) < 5 << 20, "{} bytes", disk_bytes(&folder));
        assert!(holds(&folder, &format!("<{oldest}>")) && !holds(&folder, &format!("<{}>", oldest - 1)));
    }
}

/// Writes more than the limit in small messages, spread over some channels. Returns the folder's peak size.
fn peak_bytes(limit: u64, channels: u64) -> u64 {
    let (folder, mut peak) = (tempfile::tempdir().expect("a folder"), 0);
    let store = open(&folder, keep("#", Limits::default().bytes(limit)));
    for n in 1..=limit / 400 / channels {
        let one = |channel| batch(&stream(1, &format!("sensors/{channel}")), n, n, &[&format!("t={n:160}")]);
        store.commit(&changes((0..channels).map(one)), 1000 * n).expect("a commit");
        peak = peak.max(disk_bytes(&folder));
    }
    assert!(store.usage().expect("usage").archive_bytes > limit / 2);
    peak
}

#[test]
fn byte_limit_includes_the_framing_and_index_overhead_of_small_messages() {
    let peak = peak_bytes(1 << 20, 200);
    assert!(peak < 5 << 20, "{peak} bytes");
}

mod full {
    #[test]
    #[ignore = "large"]
    fn two_thousand_channels_stay_within_disk_bound() {
        let peak = super::peak_bytes(20_000_000, 2000);
        assert!(peak <= 22_000_000 + (8 << 20), "{peak} bytes");
    }
}

const DAY_MS: u64 = 24 * 3600 * 1000;

fn monthly(disk: &SimulatedDisk) -> Store {
    on(disk, keep("#", Limits::default().age(Duration::from_millis(30 * DAY_MS))))
}

/// Commits a message from a new publisher, `uptime_ms` after a boot on wall clock day `day`. Returns the
/// number of stored messages.
fn stored_count_after(store: &Store, day: u64, uptime_ms: u64) -> usize {
    let origin = store.usage().expect("usage").streams as u8;
    let now = ClockReading::new(day * DAY_MS + uptime_ms, uptime_ms);
    store.commit_at(&changes([batch(&stream(origin, "a"), 1, 1, &["x"])]), now).expect("a commit");
    history(store).len()
}

#[test]
fn clock_step_neither_causes_nor_prevents_expiry() {
    for wrong_day in [140, 0] {
        let store = monthly(&SimulatedDisk::default());
        let steps = [(100, 0), (wrong_day, 1000), (100, 4000), (100, 29 * DAY_MS), (100, 31 * DAY_MS)];
        assert_eq!(steps.map(|(day, uptime_ms)| stored_count_after(&store, day, uptime_ms)), [1, 2, 3, 4, 2]);
    }
}

#[test]
fn long_downtime_expires_messages_only_once_clock_is_stable() {
    for (boot_day, later_day, left) in [(140, 140, 3), (140, 100, 4), (0, 100, 4)] {
        let disk = SimulatedDisk::default();
        stored_count_after(&monthly(&disk), 100, 0);
        assert_eq!(stored_count_after(&monthly(&disk), boot_day, 0), 2);
        let store = monthly(&disk);
        assert_eq!(stored_count_after(&store, boot_day, 1000), 3);
        assert_eq!(stored_count_after(&store, later_day, 3_600_000), left);
    }
}

#[test]
fn clock_correction_during_a_restart_does_not_cause_messages_to_expire() {
    let disk = SimulatedDisk::default();
    let store = monthly(&disk);
    assert_eq!([stored_count_after(&store, 100, 0), stored_count_after(&store, 60, 1000)], [1, 2]);
    drop(store);
    let store = monthly(&disk);
    assert_eq!([stored_count_after(&store, 100, 2000), stored_count_after(&store, 100, 3_600_000)], [3, 4]);
}

#[test]
fn superseded_value_is_erased_from_disk_when_its_message_expires() {
    let (folder, ann) = (tempfile::tempdir().unwrap(), stream(1, "a"));
    let store = open(&folder, keep("#", Limits::default().age(Duration::from_secs(100))));
    for (first, text, now_ms) in [(1, "k=former", 1000), (2, "k=current", 95_000), (3, "other", 101_000)] {
        store.commit(&changes([batch(&ann, first, first, &[text])]), now_ms).unwrap();
        scrub(&store, now_ms);
    }
    assert!(holds(&folder, "current") && !holds(&folder, "former"));
}

/// Holds the channel `held`.
#[derive(Debug)]
struct OneChannel;

impl Holds for OneChannel {
    fn find(&self, channel: &ChannelName, _: u64, _: &mut dyn FnMut() -> Vec<Headers>) -> Option<u64> {
        (channel.as_str() == "held").then_some(1)
    }
}

#[test]
fn held_messages_outlast_their_limit_a_restart_and_a_suspend_but_not_their_lease() {
    let (disk, rules) = (SimulatedDisk::default(), keep("#", Limits::default().age(Duration::from_secs(1))));
    let store = on(&disk, rules.clone());
    let mut first =
        changes([batch(&stream(1, "held"), 1, 0, &["held"]), batch(&stream(1, "other"), 1, 0, &["other"])]);
    first.hold(std::sync::Arc::new(OneChannel), u64::MAX);
    store.commit(&first, 1000).unwrap();
    store.commit(&Changes::default(), 3_600_000).unwrap();
    assert_eq!(history(&store), ["held"]);
    drop(store);
    let store = on(&disk, rules);
    for second in 3601..4300 {
        store.commit(&Changes::default(), 1000 * second).unwrap();
        assert!(second > 4100 || history(&store) == ["held"], "{second}");
    }
    assert!(history(&store).is_empty());
}
