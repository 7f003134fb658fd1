//! Tests of the store under power failures, killed processes, full disks and unusable folders.

use std::fs;
use std::time::Duration;

use chacha20::ChaCha8Rng;
use peerchannel_store::{ClockReading, Disk as _, Limits, Log as _, SimulatedDisk, Store, StoreError};
use peerchannel_wire::{Channels, MeshId, ReplayQuery, Scan};
use rand::{RngExt as _, SeedableRng as _};

use crate::common::{
    MESH, batch, changes, contents, copy_of, entry, everything, files, history, keep, on, open, scrub,
    stream, values,
};

#[test]
#[ignore = "slow"]
fn power_failures_lose_nothing_that_was_committed() {
    check_power_failures(40);
}

mod full {
    #[test]
    #[ignore = "large"]
    fn two_hundred_power_failures_lose_nothing_that_was_committed() {
        super::check_power_failures(200);
    }
}

fn check_power_failures(rounds: u32) {
    let mut rng = ChaCha8Rng::seed_from_u64(29);
    let (mut disk, ann) = (SimulatedDisk::default(), stream(1, "a"));
    let text = |n: u64| format!("{n:0>width$}", width = (n % 7 * 900) as usize);
    let (mut acknowledged, mut rolled_back) = (0, 0);
    for round in 0..rounds {
        let store = on(&disk, everything());
        let found = history(&store);
        let mut next = found.len() as u64 + 1;
        assert!(next > acknowledged, "round {round}: {} of {acknowledged} are left", found.len());
        assert!(found.iter().cloned().eq((1..next).map(text)), "round {round}");
        assert_eq!(values(&store).last(), found.last(), "a commit is atomic");
        rolled_back += u32::from(round > 0 && next == acknowledged + 1);

        disk.fail_after(rng.random_range(0..60));
        while store.commit(&changes([batch(&ann, next, next, &[&format!("k={}", text(next))])]), next).is_ok()
        {
            (acknowledged, next) = (next, next + 1);
        }
        // Every other failure tears the unsynced writes instead of discarding them all.
        disk = disk.crash(|| round % 2 == 1 && rng.random());
    }
    assert!(
        acknowledged > u64::from(rounds / 2) && rolled_back > rounds / 2,
        "{acknowledged} commits, {rolled_back} rollbacks"
    );
}

#[test]
fn full_disk_returns_error_and_store_recovers() {
    let (disk, ann) = (SimulatedDisk::default(), stream(1, "a"));
    let store = on(&disk, everything());
    store.commit(&changes([batch(&ann, 1, 1, &["before"])]), 1).unwrap();
    disk.set_full(true);
    let later = changes([batch(&ann, 2, 2, &["after"])]);
    assert!(matches!(store.commit(&later, 2), Err(StoreError::Full { .. })));
    assert!(matches!(store.reopen(), Err(StoreError::Full { .. })));
    disk.set_full(false);
    store.reopen().unwrap();
    assert_eq!(history(&store), ["before"]);
    store.commit(&later, 3).unwrap();
    assert_eq!(history(&store), ["before", "after"]);
}

#[test]
fn store_stays_consistent_after_a_power_failure_during_compaction() {
    let (mut rng, mut disk) = (ChaCha8Rng::seed_from_u64(7), SimulatedDisk::default());
    let rules = keep("bulk", Limits::default().bytes(300_000)).keep_all(Limits::default());
    let (kept, bulk, filler) = (stream(1, "kept"), stream(1, "bulk"), "x".repeat(100_000));
    let mut acknowledged = 0;
    for round in 0..30 {
        let store = on(&disk, rules.clone());
        let last = store.stream(&kept).unwrap().end().get();
        let (fillers, numbers): (Vec<_>, Vec<_>) =
            history(&store).into_iter().partition(|text| *text == filler);
        assert!(
            last >= acknowledged && numbers.into_iter().eq((1..=last).map(|n| n.to_string())),
            "round {round}"
        );
        assert_eq!(fillers.len() as u64, last.min(2), "round {round}");
        assert!(
            store.outbox(0).unwrap().iter().map(|(id, _)| *id).eq((last > 0).then_some(last)),
            "round {round}"
        );
        assert_eq!(
            (scrub(&store, 6000 * last), store.health().has_unidentified_loss),
            (vec![], false),
            "round {round}"
        );

        disk.fail_after(rng.random_range(0..200));
        for next in last + 1.. {
            let mut changes = changes([
                batch(&kept, next, next, &[&format!("k={next}")]),
                batch(&bulk, next, next, &[&filler]),
            ]);
            changes.remove_outbox(next - 1);
            changes.put_outbox(next, entry("unsent"));
            if store.commit(&changes, 6000 * next).is_err() {
                break;
            }
            acknowledged = next;
            let _ = store.maintain(ClockReading::trusted(6000 * next));
        }
        disk = disk.crash(|| round % 2 == 1 && rng.random());
    }
    assert!(acknowledged > 60 && disk.size().unwrap() < 4 << 20, "{acknowledged} commits");
}

#[test]
#[ignore = "slow"]
fn recovery_from_a_checkpoint_matches_a_full_index_rebuild() {
    let (mut rng, mut folder) = (ChaCha8Rng::seed_from_u64(3), tempfile::tempdir().unwrap());
    let rules =
        keep("0", Limits::default().bytes(400_000)).keep_all(Limits::default().age(Duration::from_secs(60)));
    let state = |store: &Store| {
        let scan = store.scan(&Scan::new(ReplayQuery::new(Channels::All), None), 0).unwrap();
        (history(store), values(store), store.outbox(0).unwrap(), store.usage().unwrap(), scan)
    };
    for round in 0..8 {
        let store = open(&folder, rules.clone());
        for now in 40 * round..40 * (round + 1) {
            let stream = stream(rng.random_range(0..9), ["0", "1"][rng.random_range(0..2)]);
            let text = format!("{}={}", rng.random_range(0..5), "x".repeat(rng.random_range(0..40_000)));
            let mut changes =
                changes([batch(&stream, store.stream(&stream).unwrap().end().get() + 1, now, &[&text])]);
            changes.put_outbox(now, entry("unsent"));
            changes.remove_outbox(now.saturating_sub(rng.random_range(1..4)));
            store.commit(&changes, 1000 * now).unwrap();
            assert_eq!(store.maintain(ClockReading::trusted(1000 * now)).unwrap(), []);
        }
        let [resumed, rebuilt, next] = [(); 3].map(|()| copy_of(&folder));
        let _ = fs::remove_dir_all(rebuilt.path().join("index"));
        for copy in [resumed, rebuilt] {
            let copy = open(&copy, rules.clone());
            assert!(state(&copy) == state(&store), "round {round}");
            assert_eq!((scrub(&copy, 0), copy.health().has_unidentified_loss), (vec![], false));
        }
        drop(store);
        folder = next;
    }
}

#[test]
fn unusable_folder_returns_its_specific_error() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("new/store");
    let error = |mesh| Store::open(&path, mesh, everything()).unwrap_err();
    let first = Store::open(&path, MESH, everything()).unwrap();
    assert_eq!(error(MESH), StoreError::InUse { path: path.clone() });
    first.close();
    assert_eq!(error(MeshId::from_bytes([2; 32])), StoreError::OtherMesh { path: path.clone() });

    fs::write(path.join("format"), "peerchannel message store 3\n").unwrap();
    let before = contents(&path);
    assert_eq!(error(MESH), StoreError::NewerFormat { path: path.clone(), found: 3 });
    assert!(contents(&path) == before, "a newer store is not touched");

    files(&path).iter().for_each(|file| fs::remove_file(file).unwrap());
    fs::write(path.join("format"), "peerchannel message store 1\r\n").unwrap();
    assert!(error(MESH).to_string().contains("messages.redb is missing"));
    let file = Store::open(path.join("format"), MESH, everything()).unwrap_err();
    assert!(file.to_string().ends_with("it must be a folder"), "{file}");
}

#[cfg(unix)]
#[test]
fn store_whose_folder_was_deleted_confirms_no_commit() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path(), everything());
    let commit = |sequence| store.commit(&changes([batch(&stream(1, "c"), sequence, 0, &["tea"])]), 0);
    commit(1).unwrap();
    fs::remove_dir_all(folder.path()).unwrap();
    assert!(commit(2).is_err());
    let _ = store.reopen();
    assert!(commit(2).is_err());
}

#[test]
fn a_crash_while_the_store_is_created_is_harmless() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("format"), "").unwrap();
    fs::write(folder.path().join("messages.redb.new"), "half of a header").unwrap();
    fs::write(folder.path().join("head-1"), "").unwrap();
    assert_eq!(history(&Store::open(folder.path(), MESH, everything()).unwrap()), [""; 0]);
}
