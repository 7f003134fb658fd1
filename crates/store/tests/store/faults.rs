//! Power failures, full disks, damaged files and misused folders.

use std::fs;

use peerchannel_store::{SimulatedDisk, Store, StoreError};
use peerchannel_wire::MeshId;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use crate::common::{MESH, batch, changes, everything, history, on, stream, values};

#[test]
fn power_failures_lose_nothing_that_was_committed() {
    check_power_failures(40);
}

mod full {
    #[test]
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
fn a_full_disk_is_named_and_the_store_recovers() {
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
fn a_damaged_file_is_an_error_or_harmless_and_never_other_content() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("messages.redb");
    let open = || Store::open(folder.path(), MESH, everything());
    let texts: Vec<String> = (1..=20).map(|n| n.to_string().repeat(700)).collect();
    let store = open().unwrap();
    for (first, text) in (1..).zip(&texts) {
        store.commit(&changes([batch(&stream(1, "a"), first, first, &[text])]), first).unwrap();
    }
    let crashed = fs::read(&file).unwrap();
    drop(store);
    for intact in [fs::read(&file).unwrap(), crashed] {
        let used = (0..intact.len()).step_by(4096).filter(|page| intact[*page] != 0);
        let flipped = used.flat_map(|page| [page, page + 13]).chain((1..320).step_by(7)).map(|at| {
            let mut damaged = intact.clone();
            damaged[at] ^= 0x10;
            damaged
        });
        let truncated = [0, 100, 4096, intact.len() / 2].map(|length| intact[..length].to_vec());
        let mut errors = 0;
        for (case, damaged) in flipped.chain(truncated).enumerate() {
            fs::write(&file, damaged).unwrap();
            match open() {
                Ok(store) => assert!(history(&store) == texts, "case {case}"),
                Err(StoreError::Corrupt { .. }) => errors += 1,
                Err(other) => panic!("case {case}: {other}"),
            }
        }
        assert!(errors > 20, "{errors} errors");
    }
}

#[test]
fn a_folder_that_cannot_be_used_says_why() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("new/store");
    let error = |mesh| Store::open(&path, mesh, everything()).unwrap_err();
    let first = Store::open(&path, MESH, everything()).unwrap();
    assert_eq!(error(MESH), StoreError::InUse { path: path.clone() });
    first.close();
    assert_eq!(error(MeshId::from_bytes([2; 32])), StoreError::OtherMesh { path: path.clone() });

    let before = fs::read(path.join("messages.redb")).unwrap();
    fs::write(path.join("format"), "peerchannel message store 2\n").unwrap();
    assert_eq!(error(MESH), StoreError::NewerFormat { path: path.clone(), found: 2 });
    assert!(fs::read(path.join("messages.redb")).unwrap() == before, "a newer store is not touched");

    fs::write(path.join("format"), "peerchannel message store 1\r\n").unwrap();
    fs::remove_file(path.join("messages.redb")).unwrap();
    assert!(error(MESH).to_string().contains("messages.redb is missing"));
    let file = Store::open(path.join("format"), MESH, everything()).unwrap_err();
    assert!(file.to_string().ends_with("it must be a folder"), "{file}");
}

#[test]
fn a_crash_while_the_store_is_created_is_harmless() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("format"), "").unwrap();
    fs::write(folder.path().join("messages.redb.new"), "half of a header").unwrap();
    assert_eq!(history(&Store::open(folder.path(), MESH, everything()).unwrap()), [""; 0]);
}
