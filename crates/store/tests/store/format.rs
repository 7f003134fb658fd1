//! Tests of format compatibility. Every release must be able to read the complete contents of the stores in
//! `golden`.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use chacha20::ChaCha8Rng;
use peerchannel_store::{
    Changes, Disk as _, Limits, Log as _, OutboxEntry, Rules, SimulatedDisk, Store, StoreError,
};
use peerchannel_wire::{
    Channels, GrantId, MemberFacts, MemberName, PublisherRecord, ReplayQuery, Revocation, Scan, Signature,
};
use rand::{RngExt as _, SeedableRng as _};

use crate::common::{
    MESH, batch, changes, contents, copy_of, find, flip, history, on, open, seq, stream, values,
};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/format-1");
const REVOKED: Revocation = Revocation { grant: GrantId::from_bytes([4; 16]), expires_ms: 9000 };

fn rules() -> Rules {
    let brief = Limits::default().age(Duration::from_secs(1));
    Rules::default().keep("brief/#".parse().expect("a pattern"), brief).keep_all(Limits::default())
}

fn publisher() -> PublisherRecord {
    let ann = stream(1, "a");
    let facts = MemberFacts::new(ann.origin, ann.epoch, 0, MemberName::new("ann").expect("a name"));
    PublisherRecord { record: facts.unsigned().sign(Signature::from_bytes([3; 64])), seen_ms: 11 }
}

fn outbox() -> Vec<(u64, OutboxEntry)> {
    let ann = stream(1, "a");
    let entry =
        OutboxEntry { channel: ann.channel, key: "k".into(), payload: "unsent".into(), sent_as: None };
    vec![(1, OutboxEntry { sent_as: Some((ann.origin, ann.epoch, seq(6))), ..entry.clone() }), (2, entry)]
}

fn fill(store: &Store) {
    let mut first = changes([
        batch(&stream(1, "a"), 1, 10, &["one", "k=two"]),
        batch(&stream(1, "a"), 5, 30, &[&"x".repeat(9000)]),
        batch(&stream(2, "brief/old"), 1, 20, &["gone="]),
    ]);
    first.describe(publisher());
    first.revoke(REVOKED);
    outbox().into_iter().for_each(|(id, entry)| first.put_outbox(id, entry));
    store.commit(&first, 1000).expect("a commit");
    store.commit(&changes([batch(&stream(2, "brief/new"), 1, 40, &["recent"])]), 2000).expect("a commit");
}

fn check(store: &Store) -> Result<(), Box<dyn std::error::Error>> {
    assert_eq!(history(store), ["one", "two", &"x".repeat(9000), "recent"]);
    assert_eq!(values(store), ["two", ""]);
    assert_eq!(store.stream(&stream(1, "a"))?.held.to_bounds(), [1, 2, 5, 5]);
    assert_eq!(store.stream(&stream(2, "brief/old"))?.expired, seq(1));
    assert_eq!(store.publisher(&stream(1, "a"))?, Some(publisher()));
    assert_eq!((store.revocations()?, store.outbox(0)?), (vec![REVOKED], outbox()));
    let usage = store.usage()?;
    assert_eq!((usage.outbox_next, usage.outbox_bytes), (3, 2 * outbox()[0].1.cost()));
    store.commit(&Changes::default(), 3000)?;
    assert_eq!(history(store).len(), 3, "the order of eviction is intact");
    let scan = Scan::new(ReplayQuery::new(Channels::All), None);
    let (streams, end) = store.scan(&scan, 3000)?.ok_or("no arrival log")?;
    assert_eq!(
        (
            streams.iter().map(|scanned| scanned.growth.through.get()).collect::<Vec<_>>(),
            end.watermark.offset
        ),
        (vec![5, 1, 1], 3)
    );
    Ok(())
}

#[test]
fn golden_format_1_store_migrates_completely() {
    let folder = copy_of(GOLDEN);
    drop(open(&folder, rules()));
    assert!(!folder.path().join("messages.redb").exists());
    check(&open(&folder, rules())).unwrap();
}

#[test]
fn golden_format_2_store_reads_completely() {
    let folder = copy_of(Path::new(GOLDEN).with_file_name("format-2"));
    check(&open(folder.path(), rules())).unwrap();
}

#[test]
fn newly_written_store_returns_the_same_data_as_the_golden_stores() {
    let folder = tempfile::tempdir().unwrap();
    fill(&open(&folder, rules()));
    check(&open(&folder, rules())).unwrap();
}

#[test]
fn interrupted_folder_migration_resumes_from_any_step() {
    let migrated = copy_of(GOLDEN);
    drop(open(&migrated, rules()));
    for restored in [&["format", "messages.redb"][..], &["messages.redb"], &[]] {
        let folder = copy_of(&migrated);
        fs::write(folder.path().join("incomplete"), "").unwrap();
        if restored.contains(&"format") {
            fs::write(find(&folder, "recent").unwrap().0, "half of a segment").unwrap();
        }
        for file in restored {
            fs::copy(Path::new(GOLDEN).join(file), folder.path().join(file)).unwrap();
        }
        check(&open(&folder, rules())).unwrap();
        assert!(["incomplete", "messages.redb"].iter().all(|file| !folder.path().join(file).exists()));
    }
}

#[test]
#[ignore = "slow"]
fn a_migration_survives_a_power_failure_at_every_write() {
    let (database, mut rng) =
        (fs::read(Path::new(GOLDEN).join("messages.redb")).unwrap(), ChaCha8Rng::seed_from_u64(1));
    for operations in 0.. {
        let disk = SimulatedDisk::default();
        disk.resize(database.len() as u64)
            .and_then(|()| disk.write(0, &database))
            .and_then(|()| disk.sync())
            .unwrap();
        disk.fail_after(operations);
        let is_done = Store::on_disk(Arc::new(disk.clone()), MESH, rules()).is_ok();
        check(&on(&disk.crash(|| rng.random()), rules())).unwrap();
        if is_done {
            return assert!(operations > 20);
        }
    }
}

#[test]
fn refused_migration_leaves_the_folder_unchanged() {
    let folder = copy_of(GOLDEN);
    let error = |mesh| {
        let (before, error) = (contents(&folder), Store::open(&folder, mesh, rules()).unwrap_err());
        assert!(contents(&folder) == before);
        error
    };
    assert!(matches!(error(peerchannel_wire::MeshId::from_bytes([9; 32])), StoreError::OtherMesh { .. }));
    flip(find(&folder, "recent").unwrap());
    assert!(matches!(error(MESH), StoreError::Corrupt { .. }));
}
