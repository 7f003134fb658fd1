//! Tests of how many bytes a store writes to its folder.
//!
//! A store has no threads of its own, so Linux's count for the calling thread includes all its writes.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used)]

use std::fs;
use std::ops::Range;
use std::time::Duration;

use chacha20::ChaCha8Rng;
use peerchannel_store::{Changes, ClockReading, Limits, Rules, Store};
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;

use crate::common::{batch, changes, files, keep, open, stream};

/// The multiple that `docs/operate/store.md` promises.
const WRITTEN_PER_STORED_MAX: u64 = 32;

/// What a record counts in addition to its payload.
const RECORD_BYTES: u64 = 500;

/// The longest age limit in these tests.
const AGE_MAX_SECONDS: u64 = 15;

#[test]
fn expiry_between_large_messages_leaves_later_commits_cheap() {
    let mut archive = Archive::new(keep("previews", age(AGE_MAX_SECONDS)).keep_all(Limits::default()));
    for _ in 0..25 {
        archive.publish("previews", 80_000);
        archive.publish("photos", 600_000);
    }
    let before = written_bytes();
    archive.settle();
    let written = written_bytes() - before;
    assert!(written < archive.stored_bytes, "wrote {written} bytes for {} stored", archive.stored_bytes);

    let before = written_bytes();
    for _ in 0..50 {
        archive.set("progress", 0, 2);
    }
    let each = (written_bytes() - before) / 50;
    assert!(each <= WRITTEN_PER_STORED_MAX * 2 * RECORD_BYTES, "wrote {each} bytes for each value");
    archive.settle();
    archive.check_idle();
}

#[test]
#[ignore = "slow"]
fn writes_are_proportional_to_what_is_stored_and_end_when_idle() {
    // Seed 10 leaves too much garbage between messages that each fill a segment.
    check_seeds(10..14);
}

mod full {
    #[test]
    #[ignore = "large"]
    fn writes_are_proportional_to_what_is_stored_for_many_seeds() {
        super::check_seeds(0..30);
    }
}

fn check_seeds(seeds: Range<u64>) {
    for seed in seeds {
        // The test harness shows this only after a failure.
        println!("seed {seed}");
        check_random_load(&mut ChaCha8Rng::seed_from_u64(seed));
    }
}

fn check_random_load(rng: &mut ChaCha8Rng) {
    // Garbage is hardest to reclaim between lasting messages that fill a segment.
    let mut channels = vec![("lasting", [300_000, 800_000, 1_100_000][rng.random_range(0..3)])];
    let mut rules = Rules::default();
    for name in ["a", "b", "c"] {
        let limits = match rng.random_range(0..3) {
            0 => Limits::default().bytes(rng.random_range(0..1 << 20)),
            1 => age(rng.random_range(1..=AGE_MAX_SECONDS)).bytes(rng.random_range(0..4 << 20)),
            _ => age(rng.random_range(1..=AGE_MAX_SECONDS)),
        };
        rules = rules.keep(name.parse().unwrap(), limits);
        channels.push((name, [20, 3000, 100_000, 200_000][rng.random_range(0..4)]));
    }
    let mut archive = Archive::new(rules.keep_all(Limits::default()));
    let before = written_bytes();
    for _ in 0..25 {
        for &(channel, size_max) in &channels {
            let size = rng.random_range(size_max / 2..=size_max);
            match rng.random_range(0..10) {
                0 => archive.wait(1),
                1..3 => archive.set(channel, rng.random_range(0..4), size),
                _ => archive.publish(channel, size),
            }
        }
    }
    archive.settle();
    let written = written_bytes() - before;
    let stored = archive.stored_bytes;
    assert!(written <= WRITTEN_PER_STORED_MAX * stored, "wrote {written} bytes for {stored} stored");
    archive.check_idle();
}

/// A store that is called as a node calls it: with an empty commit and maintenance at every tick.
struct Archive {
    store: Store,
    folder: TempDir,
    now_ms: u64,
    /// The bytes of all records so far, including those that have been evicted since.
    stored_bytes: u64,
}

impl Archive {
    fn new(rules: Rules) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut archive = Self { store: open(&folder, rules), folder, now_ms: 1_000_000, stored_bytes: 0 };
        // The first message creates the reserve, which is no cost of later ones.
        archive.publish("first", 1);
        archive
    }

    fn publish(&mut self, channel: &str, size: usize) {
        self.commit(channel, &"x".repeat(size));
        self.stored_bytes += size as u64 + RECORD_BYTES;
    }

    /// Publishes a keyed message, which is stored both as a message and as a latest value.
    fn set(&mut self, channel: &str, key: u8, size: usize) {
        self.commit(channel, &format!("{key}={}", "x".repeat(size)));
        self.stored_bytes += 2 * (size as u64 + RECORD_BYTES);
    }

    fn commit(&self, channel: &str, text: &str) {
        let stream = stream(1, channel);
        let next = self.store.stream(&stream).unwrap().end().get() + 1;
        self.store.commit_at(&changes([batch(&stream, next, self.now_ms, &[text])]), self.now()).unwrap();
    }

    fn wait(&mut self, seconds: u64) {
        (0..seconds).for_each(|_| self.tick(1000));
    }

    /// Waits until all that can expire has expired, and overwritten values are erased.
    fn settle(&mut self) {
        self.wait(AGE_MAX_SECONDS + 10);
        self.tick(10 * 60 * 1000);
    }

    fn tick(&mut self, elapsed_ms: u64) {
        self.now_ms += elapsed_ms;
        self.store.commit_at(&Changes::default(), self.now()).unwrap();
        assert_eq!(self.store.maintain(self.now()).unwrap(), []);
    }

    /// Checks that the store writes nothing more, and that the space of obsolete records has returned.
    fn check_idle(&mut self) {
        let before = written_bytes();
        while self.store.scrub().unwrap().is_some() {}
        self.settle();
        assert_eq!(written_bytes() - before, 0, "bytes written while idle");

        let mut segments = files(&self.folder);
        segments.retain(|file| file.extension().is_some_and(|extension| extension == "log"));
        let log_bytes: u64 = segments.iter().map(|file| file.metadata().unwrap().len()).sum();
        let live_bytes = self.store.usage().unwrap().archive_bytes;
        // Garbage may take a 25th and 1 MiB. The rest is for preallocated zeros and properties.
        let log_bytes_max = live_bytes + live_bytes / 25 + (1 << 20) + (80 << 10);
        assert!(log_bytes <= log_bytes_max, "the log has {log_bytes} bytes for {live_bytes} live ones");
    }

    fn now(&self) -> ClockReading {
        ClockReading::new(self.now_ms, self.now_ms)
    }
}

fn age(seconds: u64) -> Limits {
    Limits::default().age(Duration::from_secs(seconds))
}

fn written_bytes() -> u64 {
    let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
    counters.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
}
