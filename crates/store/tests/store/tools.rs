//! Tests of the operator tools, on both a running and a stopped store.
#![allow(clippy::unwrap_used)]

use std::ops::ControlFlow;
use std::path::Path;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use peerchannel_store::{ClockReading, Limits, Store, StoreFolder};
use peerchannel_wire::{Channels, LoggedBatch};

use crate::common::{batch, changes, entry, everything, history, holds, keep, open, stream, values};

fn filled(folder: impl AsRef<Path>) -> Store {
    let store = open(folder, everything());
    let mut first = changes([
        batch(&stream(1, "a"), 1, 1, &["k=secret", "second"]),
        batch(&stream(1, "b"), 1, 2, &["other"]),
    ]);
    first.put_outbox(0, entry("unsent"));
    store.commit(&first, 1000).unwrap();
    store.commit(&changes([batch(&stream(1, "a"), 3, 3, &["later"])]), 3000).unwrap();
    store
}

fn export(folder: &StoreFolder, channels: &Channels) -> Vec<String> {
    let mut texts = Vec::new();
    let tally = folder.export(channels, |message, _| {
        texts.push(String::from_utf8_lossy(&message.payload).into_owned());
        ControlFlow::Continue(())
    });
    assert_eq!(tally.unwrap().losses, []);
    texts
}

#[test]
fn a_running_store_is_described_exported_and_backed_up() {
    let [path, target] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    assert!(StoreFolder::open(&path).unwrap_err().to_string().contains("no store"));
    let (store, folder) = (filled(&path), StoreFolder::open(&path).unwrap());
    let contents = folder.contents().unwrap();
    let usage = contents.channels[&stream(1, "a").channel];
    assert_eq!(
        (usage.messages, usage.values, usage.oldest_ms, usage.newest_ms),
        (3, 1, Some(1000), Some(3000))
    );
    assert!(contents.id == Some(store.id()) && contents.health.rules[0].bytes > 0);
    assert_eq!(export(&folder, &Channels::All), ["secret", "second", "other", "later"]);

    std::fs::create_dir(path.path().join("keys")).unwrap();
    std::fs::write(path.path().join("keys/first"), "entries").unwrap();
    let tally = folder.back_up(&target, |_| ()).unwrap();
    assert_eq!((tally.messages, tally.values, tally.omitted_outbox_messages), (4, 1, 1));
    assert_eq!(std::fs::read(target.path().join("keys/first")).unwrap(), b"entries");
    assert!(folder.back_up(&target, |_| ()).unwrap_err().to_string().contains("new or empty"));
    let inside = path.path().join("index/backups/1");
    assert!(folder.back_up(&inside, |_| ()).unwrap_err().to_string().contains("inside the store"));
    assert!(!inside.exists());
    let restored = open(&target, everything());
    assert_eq!((history(&restored), values(&restored)), (history(&store), values(&store)));
    assert!(restored.id() != store.id() && restored.outbox(0).unwrap().is_empty());
}

#[test]
fn purged_data_is_erased_and_not_accepted_again() {
    for is_running in [false, true] {
        let path = tempfile::tempdir().unwrap();
        let store = filled(&path);
        let (running, folder) = (is_running.then_some(store), StoreFolder::open(&path).unwrap());
        let before = Some(UNIX_EPOCH + Duration::from_secs(2));
        let purge =
            thread::spawn(move || folder.purge(&Channels::One(stream(1, "a").channel), before, |_| ()));
        while let Some(store) = running.as_ref().filter(|_| !purge.is_finished()) {
            store.maintain(ClockReading::trusted(4000)).unwrap();
        }
        let tally = purge.join().unwrap().unwrap();
        assert_eq!((tally.messages, tally.values, holds(&path, "secret")), (2, 1, false));

        let store = running.unwrap_or_else(|| open(&path, everything()));
        let unseen = LoggedBatch { stored_ms: 900, ..batch(&stream(2, "a"), 1, 1, &["unseen=secret"]) };
        store
            .commit(&changes([batch(&stream(1, "a"), 1, 1, &["k=secret", "second"]), unseen]), 5000)
            .unwrap();
        assert_eq!(
            (history(&store), values(&store).len()),
            (vec!["other".to_owned(), "later".to_owned()], 0)
        );
        store.commit(&changes([batch(&stream(1, "a"), 4, 4, &["k=new"])]), 5000).unwrap();
        assert_eq!(values(&store), ["new"]);
    }
}

#[test]
#[ignore = "slow"]
fn tools_see_no_damage_during_concurrent_compaction() {
    let path = tempfile::tempdir().unwrap();
    let store = open(&path, keep("bulk", Limits::default().bytes(1 << 20)).keep_all(Limits::default()));
    let (folder, kept) = (StoreFolder::open(&path).unwrap(), stream(1, "kept"));
    let commit = |n: u64| {
        let bulk = batch(&stream(1, "bulk"), n, n, &[&"x".repeat(60_000)]);
        store.commit(&changes([batch(&kept, n, n, &[&format!("k={n}")]), bulk]), 1000 * n).unwrap();
        store.maintain(ClockReading::trusted(1000 * n)).unwrap();
    };
    (1..30).for_each(commit);
    thread::scope(|scope| {
        let writer = scope.spawn(|| (30..300).for_each(commit));
        while !writer.is_finished() {
            let (target, before) = (tempfile::tempdir().unwrap(), store.stream(&kept).unwrap().end().get());
            assert_eq!(folder.back_up(&target, |_| ()).unwrap().losses, []);
            for folder in [&folder, &StoreFolder::open(&target).unwrap()] {
                let verification = folder.verify(|_| ()).unwrap();
                assert!(verification.is_intact(), "{verification:?}");
                let texts = export(folder, &Channels::One(kept.channel.clone()));
                assert!(
                    texts.len() as u64 >= before && (1..).zip(&texts).all(|(n, text)| n.to_string() == *text)
                );
            }
        }
    });
}
