//! Tests of a store whose files have flipped bytes, are truncated or are missing.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::fs;
use std::num::NonZeroU64;
use std::time::{Duration, UNIX_EPOCH};

use chacha20::ChaCha8Rng;
use peerchannel_store::{Answer, Changes, Limits, Log as _, Loss, Store, StoreFolder};
use peerchannel_wire::{
    Channels, DamagedBatch, DamagedValue, LoggedBatch, ReplayQuery, ReplayReply, Scan, StreamRange,
};
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;

use crate::common::{
    batch, changes, copy_of, entry, everything, files, find, flip, frames, history, holds, keep, open, scrub,
    seq, stream, values,
};

const COUNT: u64 = 60;

/// Returns the payload of the test message with this number. Most payloads are small, so that random damage
/// often hits a frame header. A few are large, so that the log spans two segments.
fn text(number: u64) -> String {
    format!("<{number}>{}</{number}>", "x".repeat(if number.is_multiple_of(20) { 280_000 } else { 40 }))
}

fn message(number: u64) -> LoggedBatch {
    batch(&stream(1, "a"), number, number, &[&text(number)])
}

/// Returns the folders of two filled stores. The first store was closed cleanly. The second is in the state
/// that killing its process would leave, with half of its messages written after its last checkpoint.
fn stores() -> [TempDir; 2] {
    let folder = tempfile::tempdir().unwrap();
    let fill = |numbers: std::ops::RangeInclusive<u64>| {
        let store = open(&folder, everything());
        numbers.for_each(|number| _ = store.commit(&changes([message(number)]), number).unwrap());
        copy_of(&folder)
    };
    let [_, killed] = [1..=COUNT / 2, COUNT / 2 + 1..=COUNT].map(fill);
    [folder, killed]
}

fn is_truncated(store: &Store) -> bool {
    store.scan(&Scan::new(ReplayQuery::new(Channels::All), None), 0).unwrap().unwrap().1.is_truncated
}

#[test]
fn small_commits_fill_preallocated_space_without_damage() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder, everything());
    let commit = |number| store.commit(&changes([batch(&stream(1, "a"), number, number, &["text"])]), number);
    (1..=20).for_each(|number| _ = commit(number).unwrap());
    let (segment, _) = find(&folder, "text").unwrap();
    let length = segment.metadata().unwrap().len();
    (21..=40).for_each(|number| _ = commit(number).unwrap());
    assert_eq!(segment.metadata().unwrap().len(), length);

    let killed = copy_of(&folder);
    flip((killed.path().join(segment.file_name().unwrap()), length as usize - 1));
    assert!(StoreFolder::open(&killed).unwrap().verify(|_| ()).unwrap().is_intact());
    assert_eq!(history(&open(&killed, everything())).len(), 40);

    drop(store);
    assert!(segment.metadata().unwrap().len() < length / 2, "a closed store has no preallocated space");
}

#[test]
#[ignore = "slow"]
fn random_damage_is_reported_and_intact_data_served() {
    check_random_damage(0..60);
}

mod full {
    #[test]
    #[ignore = "large"]
    fn store_survives_further_rounds_of_random_damage() {
        super::check_random_damage(60..400);
    }
}

/// Damages a random file. Returns the numbers of the messages whose frames may be affected.
fn damage(folder: &TempDir, places: &[(std::path::PathBuf, usize)], rng: &mut ChaCha8Rng) -> Vec<u64> {
    let (mut files, wants_segment) = (files(folder), rng.random_bool(0.5));
    files.retain(|file| file.metadata().unwrap().len() > 0);
    let segments = files.iter().filter(|file| file.extension().is_some()).count();
    let file =
        files.swap_remove(rng.random_range(0..if wants_segment { segments.max(1) } else { files.len() }));
    let length = file.metadata().unwrap().len() as usize;
    let at = rng.random_range(0..length.min(5000));
    let at = if rng.random_bool(0.7) { at } else { length - 1 - at / 20 };
    let hit = match rng.random_range(0..8) {
        0 => fs::remove_file(&file).map(|()| 0..length).unwrap(),
        1 | 2 => fs::File::options()
            .write(true)
            .open(&file)
            .unwrap()
            .set_len(at as u64)
            .map(|()| at..length)
            .unwrap(),
        _ => {
            flip((file.clone(), at));
            at..at + 1
        }
    };
    let is_hit = |number: &u64| {
        let (holder, start) = &places[*number as usize - 1];
        holder.file_name() == file.file_name()
            && hit.start < start + text(*number).len()
            && start - 150 < hit.end
    };
    (1..=COUNT).filter(is_hit).collect()
}

fn check_random_damage(seeds: std::ops::Range<u64>) {
    let (originals, mut named) = (stores(), 0);
    let places: Vec<_> =
        (1..=COUNT).map(|number| find(&originals[0], &format!("<{number}>")).unwrap()).collect();
    for seed in seeds {
        println!("seed {seed}");
        let (mut rng, folder) = (ChaCha8Rng::seed_from_u64(seed), copy_of(&originals[seed as usize % 2]));
        let hit: BTreeSet<_> =
            (0..rng.random_range(1..=2)).flat_map(|_| damage(&folder, &places, &mut rng)).collect();
        let was_intact = StoreFolder::open(&folder).unwrap().verify(|_| ()).unwrap().is_intact();

        let store = open(&folder, everything());
        let served = history(&store);
        let (present, missing): (Vec<_>, Vec<_>) =
            (1..=COUNT).partition(|number| served.contains(&text(*number)));
        assert!(served.into_iter().eq(present.into_iter().map(text)), "nothing else is served");
        assert!(
            missing.iter().all(|number| hit.contains(number)),
            "{missing:?} are missing, {hit:?} were hit"
        );

        let (reports, damaged) = (scrub(&store, 100), store.damaged(&stream(1, "a")).unwrap());
        assert!(missing.is_empty() || (!reports.is_empty() && !was_intact), "{missing:?} were not reported");
        assert!(missing.iter().all(|number| damaged.contains(seq(*number))) || is_truncated(&store));
        named += usize::from(damaged.first().is_some());

        let mut repair = changes(missing.into_iter().map(message));
        repair.acknowledge_loss();
        store.commit(&repair, 100).unwrap();
        assert!(history(&store).into_iter().eq((1..=COUNT).map(text)));
        drop(store);
        let verification = StoreFolder::open(&folder).unwrap().verify(|_| ()).unwrap();
        assert!(verification.is_intact(), "{verification:?}");
    }
    assert!(named > 10, "{named}");
}

#[test]
fn damage_before_the_last_checkpoint_is_found_only_when_read() {
    let [folder, _] = stores();
    flip(find(&folder, "<7>").unwrap());
    let store = open(&folder, everything());
    let maintain = || store.maintain(peerchannel_store::ClockReading::trusted(100)).unwrap();
    assert_eq!(maintain(), []);
    let range = |first, last| StreamRange::new(stream(1, "a"), seq(first), seq(last)).unwrap();
    let answer = frames(&store, Answer::read(vec![range(6, 8)]));
    let mut damaged = DamagedBatch::new(range(7, 7));
    (damaged.stores, damaged.published_ms, damaged.stored_ms) = ([store.id()].into(), 7, 7);
    assert_eq!((answer.len(), &answer[1]), (4, &ReplayReply::Damaged(damaged)));
    assert_eq!((maintain()[0].messages, store.health().damaged_messages), (1, 1));
    assert_eq!(
        StoreFolder::open(&folder).unwrap().verify(|_| ()).unwrap().losses,
        [Loss::Messages(range(7, 7))]
    );
}

/// Commits damage reports, each given as (first, last, store id). Returns whether anything was written.
fn report(store: &Store, reports: &[(u64, u64, u64)]) -> bool {
    let mut changes = Changes::default();
    for (first, last, id) in reports {
        let mut damaged =
            DamagedBatch::new(StreamRange::new(stream(1, "a"), seq(*first), seq(*last)).unwrap());
        damaged.stores.extend(NonZeroU64::new(*id));
        changes.append_damaged(damaged);
    }
    store.commit(&changes, 1).unwrap().is_synced
}

#[test]
fn damage_reports_are_merged_and_survive_an_index_rebuild() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder, everything());
    store.commit(&changes([message(3)]), 1).unwrap();
    assert!(report(&store, &[(1, 2, 7), (1, 2, 8)]) && report(&store, &[(1, 2, 8)]));
    assert!(!report(&store, &[(1, 2, 7), (1, 2, store.id().get())]), "nothing is new");
    assert_eq!(scrub(&store, 1), []);
    drop(store);
    fs::remove_dir_all(folder.path().join("index")).unwrap();
    let store = open(&folder, everything());
    let stores = store.damaged_batch(&stream(1, "a"), seq(2)).unwrap().unwrap().stores;
    assert_eq!(BTreeSet::from_iter(stores.into_iter().map(NonZeroU64::get)), [7, 8, store.id().get()].into());
    assert_eq!((store.health().damaged_messages, store.health().damage_count), (2, 0));
}

#[test]
fn false_damage_report_neither_replaces_nor_blocks_batch() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder, everything());
    store.commit(&changes([message(1), message(9)]), 1).unwrap();
    assert!(!report(&store, &[(1, 1, 7), (1, 5, 7), (8, 9, 7)]));
    assert!(report(&store, &[(2, 2, 7), (3, 8, 7)]));
    store.commit(&changes([batch(&stream(1, "a"), 2, 2, &["2", "3"])]), 2).unwrap();
    let killed = copy_of(&folder);
    for store in [store, open(&killed, everything())] {
        assert_eq!(history(&store), [&text(1), "2", "3", &text(9)]);
        let listed = store.stream(&stream(1, "a")).unwrap();
        assert_eq!((listed.certain().to_bounds(), store.health().damaged_messages), (vec![1, 3, 9, 9], 0));
    }
}

#[test]
fn real_batches_survive_the_expiry_of_a_false_damage_report() {
    let (folder, rules) =
        (tempfile::tempdir().unwrap(), || keep("a", Limits::default().age(Duration::from_secs(10))));
    let store = open(&folder, rules());
    assert!(report(&store, &[(500, 900, 7)]));
    store.commit(&changes([message(1)]), 9000).unwrap();
    store.commit(&Changes::default(), 11_000).unwrap();
    let killed = copy_of(&folder);
    for store in [store, open(&killed, rules())] {
        assert_eq!(
            (store.stream(&stream(1, "a")).unwrap().end(), store.health().damaged_messages),
            (seq(1), 0)
        );
        store.commit(&changes([message(2)]), 12_000).unwrap();
        assert_eq!(history(&store), [text(1), text(2)]);
    }
}

#[test]
#[ignore = "slow"]
fn expired_damage_reports_leave_no_ranges_behind() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder, keep("a", Limits::default().age(Duration::from_secs(10))));
    assert!(report(&store, &Vec::from_iter((1..1100).map(|n| (2 * n, 2 * n, 7)))));
    store.commit(&changes([message(1)]), 9000).unwrap();
    store.commit(&Changes::default(), 11_000).unwrap();
    let scan = |after| store.scan(&Scan::new(ReplayQuery::new(Channels::All), after), 0).unwrap().unwrap();
    let (streams, end) = scan(None);
    assert_eq!((streams[0].listed.held.to_bounds(), streams[0].listed.last_ms), (vec![1, 1], 1));
    store.commit(&changes([message(2)]), 12_000).unwrap();
    assert_eq!(scan(Some(end.watermark)).0[0].growth.before, seq(1), "a cursor has not read message 2");
}

#[test]
fn scan_is_truncated_if_it_missed_a_damage_report_that_expired() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder, keep("a", Limits::default().age(Duration::from_secs(10))));
    store.commit(&changes([batch(&stream(2, "a"), 1, 1, &["other"])]), 1).unwrap();
    let scan = |store: &Store, after| {
        store.scan(&Scan::new(ReplayQuery::new(Channels::All), after), 0).unwrap().unwrap().1
    };
    let before = scan(&store, None).watermark;
    assert!(report(&store, &[(1, 1, 7)]));
    let after = scan(&store, None).watermark;
    store.commit(&Changes::default(), 11_000).unwrap();
    let killed = copy_of(&folder);
    for store in [store, open(&killed, everything())] {
        assert_eq!(
            [before, after].map(|watermark| scan(&store, Some(watermark)).is_truncated),
            [true, false]
        );
    }
}

#[test]
fn repeated_damage_report_does_not_count_as_new_messages() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder, everything());
    let scan = |after| store.scan(&Scan::new(ReplayQuery::new(Channels::All), after), 0).unwrap().unwrap();
    assert!(report(&store, &[(1, 1, 7), (2, 9, 7)]));
    let watermark = scan(None).1.watermark;
    assert!(report(&store, &[(1, 1, 8), (2, 9, 8)]));
    assert_eq!(scan(Some(watermark)).0[0].growth.before, seq(9));
    store.commit(&changes([message(1), message(2)]), 2).unwrap();
    let growth = scan(Some(watermark)).0[0].growth;
    assert_eq!((growth.before, growth.through), (seq(1), seq(2)), "the second report had false bounds");
}

#[test]
fn already_expired_damage_report_does_not_mark_scans_as_truncated() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder, keep("a", Limits::default().age(Duration::from_secs(10))));
    store.commit(&changes([batch(&stream(2, "a"), 1, 50_000, &["new"])]), 50_000).unwrap();
    let scan = |after| store.scan(&Scan::new(ReplayQuery::new(Channels::All), after), 0).unwrap().unwrap().1;
    let (watermark, mut old) = (scan(None).watermark, Changes::default());
    let mut damaged = DamagedBatch::new(StreamRange::new(stream(1, "a"), seq(1), seq(1)).unwrap());
    damaged.stored_ms = 1;
    old.append_damaged(damaged);
    store.commit(&old, 50_000).unwrap();
    assert!(store.health().damaged_messages == 0 && !scan(Some(watermark)).is_truncated);
}

#[test]
fn damage_report_with_a_false_sequence_does_not_block_a_newer_value() {
    let (folder, mut reports) = (tempfile::tempdir().unwrap(), Changes::default());
    let store = open(&folder, everything());
    reports.append_damaged_value(DamagedValue::new(stream(1, "a"), seq(1 << 40), "k".into(), 5000));
    store.commit(&reports, 5000).unwrap();
    store.commit(&changes([batch(&stream(1, "a"), 1, 6000, &["k=v"])]), 6000).unwrap();
    store.commit(&reports, 7000).unwrap();
    assert_eq!(values(&store), ["v"]);
}

#[test]
fn storing_a_live_batch_removes_unverified_placeholders_for_later_messages() {
    let folder = tempfile::tempdir().unwrap();
    let (store, mut live) = (open(&folder, everything()), Changes::default());
    assert!(report(&store, &[(1, 1, 7), (5, 9, 7), (500, 900, 7)]));
    live.append_live(message(2));
    store.commit(&live, 2).unwrap();
    assert_eq!(store.stream(&stream(1, "a")).unwrap().held.to_bounds(), [1, 2]);
}

#[test]
fn purge_removes_stream_with_only_placeholders() {
    let folder = tempfile::tempdir().unwrap();
    assert!(report(&open(&folder, everything()), &[(1, 900, 7)]));
    let tools = StoreFolder::open(&folder).unwrap();
    assert!(!tools.verify(|_| ()).unwrap().is_intact());
    tools.purge(&Channels::All, None, |_| ()).unwrap();
    assert!(tools.verify(|_| ()).unwrap().is_intact());
    assert_eq!(open(&folder, everything()).usage().unwrap().streams, 0);
}

#[test]
fn damage_report_for_older_or_future_value_is_ignored() {
    let remaining = |published_ms| {
        let (folder, mut reports) = (tempfile::tempdir().unwrap(), Changes::default());
        let store = open(&folder, everything());
        store.commit(&changes([batch(&stream(1, "a"), 1, 5000, &["k=v"])]), 5000).unwrap();
        reports.append_damaged_value(DamagedValue::new(stream(2, "a"), seq(1), "k".into(), published_ms));
        store.commit(&reports, 7000).unwrap();
        values(&store).len()
    };
    assert_eq!([4000, 6000, 100_000].map(remaining), [1, 0, 1]);
}

#[test]
fn batch_that_replaces_a_placeholder_keeps_its_own_age() {
    let copy = |number| LoggedBatch { stored_ms: 1000 * number, ..message(number) };
    let purge = |folder: &TempDir| {
        let before = Some(UNIX_EPOCH + Duration::from_millis(1500));
        StoreFolder::open(folder).unwrap().purge(&Channels::All, before, |_| ()).unwrap();
    };
    for is_purged_first in [true, false] {
        let folder = tempfile::tempdir().unwrap();
        let commit = |number| _ = open(&folder, everything()).commit(&changes([copy(number)]), 2000).unwrap();
        commit(2);
        assert!(report(&open(&folder, everything()), &[(1, 1, 7)]));
        if is_purged_first {
            purge(&folder);
            commit(1);
        } else {
            commit(1);
            purge(&folder);
        }
        let store = open(&folder, everything());
        assert_eq!((history(&store), store.health().damaged_messages), (vec![text(2)], 0));
    }
}

#[test]
fn damaged_last_commit_is_not_treated_as_torn_write() {
    let [_, folder] = stores();
    flip(find(&folder, "<60>").map(|(file, at)| (file, at - 60)).unwrap());
    let store = open(&folder, everything());
    store.commit(&Changes::default(), 100).unwrap();
    assert_eq!((scrub(&store, 100).len(), history(&store).len()), (1, 59));
    drop(store);
    assert!(is_truncated(&open(&folder, everything())));
    StoreFolder::open(&folder).unwrap().acknowledge_loss().unwrap();
    assert!(!is_truncated(&open(&folder, everything())));
}

#[test]
fn damaged_value_is_not_replaced_by_older_one() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder, everything());
    let set = |number, text| {
        let mut changes = Changes::default();
        changes.append_values(batch(&stream(1, "a"), number, number, &[text]));
        store.commit(&changes, 1).unwrap();
        (values(&store), store.describe(&Channels::All).unwrap().truncated)
    };
    set(2, "k=current");
    flip(find(&folder, "current").unwrap());
    assert_eq!(set(1, "k=older"), (vec![], true));
    assert_eq!(set(1, "k=older"), (vec![], true));
    assert_eq!(set(2, "k=current"), (vec!["current".to_owned()], false));
}

#[test]
fn a_damaged_outbox_entry_is_reported_and_the_others_are_read() {
    let (folder, mut changes) = (tempfile::tempdir().unwrap(), Changes::default());
    let store = open(&folder, everything());
    (0..3).for_each(|id| changes.put_outbox(id, entry(&format!("<{id}>"))));
    store.commit(&changes, 1).unwrap();
    flip(find(&folder, "<1>").unwrap());
    assert_eq!(store.outbox(0).unwrap(), [(0, entry("<0>")), (2, entry("<2>"))]);
    assert_eq!((scrub(&store, 1)[0].outbox_messages, store.outbox_index(0..3).unwrap().len()), (1, 3));
    assert!(holds(&folder, "<2>"));
}

#[test]
fn store_opens_despite_flipped_bit_in_format_number() {
    let [folder, _] = stores();
    let file = folder.path().join("format");
    for digit in ["3", "0"] {
        fs::write(&file, fs::read_to_string(&file).unwrap().replace('2', digit)).unwrap();
        assert_eq!(history(&open(&folder, everything())).len() as u64, COUNT);
    }
}
