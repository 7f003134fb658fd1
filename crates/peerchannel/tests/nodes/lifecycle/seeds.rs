//! A test harness that runs each seed in a separate process, in which all randomness derives from that seed.
//!
//! The schedule, the network and the clocks are seeded directly. Keys, the cores' seeds, hash map order and
//! tokio's `select!` all use `getrandom`, which libfaketime replaces. Without that library they differ from
//! run to run.

use std::ops::Range;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use tokio::time::Instant;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use super::calendar::Calendar;
use super::oracle::Verdict;
use crate::common::skip;

/// Environment variable that passes the seed to a child process.
const CHILD: &str = "PEERCHANNEL_CHILD_SEED";

/// Prefix of the output line with the child's counts and transcript hash.
const RESULT: &str = "lifecycle result:";

pub(super) struct Runs<F> {
    /// The name of the test, as a path relative to this module's parent.
    test: &'static str,
    run: F,
    has_calendar: bool,
}

#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    delivered: u64,
    gaps: u64,
    transcript: u64,
}

impl<F: AsyncFn(u64) -> Verdict> Runs<F> {
    pub(super) const fn new(test: &'static str, run: F) -> Self {
        Self { test, run, has_calendar: false }
    }

    /// Lets each run open a [`Calendar`].
    pub(super) fn with_calendar(self) -> Self {
        Self { has_calendar: true, ..self }
    }

    pub(super) fn check(&self, default: Range<u64>) {
        if self.run_if_child() {
            return;
        }
        if self.has_calendar && faketime().is_none() {
            return skip(self.test, "libfaketime is not installed");
        }
        let seeds = std::env::var("PEERCHANNEL_SEEDS").map_or(default, |seeds| {
            let (first, end) = seeds.split_once("..").expect("PEERCHANNEL_SEEDS is FIRST..END");
            first.parse().unwrap()..end.parse().unwrap()
        });
        let (mut delivered, mut gaps, mut failed) = (0, 0, Vec::new());
        for seed in seeds.clone() {
            match self.spawn(seed) {
                Some(outcome) => (delivered, gaps) = (delivered + outcome.delivered, gaps + outcome.gaps),
                None => failed.push(seed),
            }
        }
        println!("seeds {seeds:?}: {delivered} due messages delivered, {gaps} covered by gaps");
        assert!(failed.is_empty(), "seeds {failed:?} failed");
        assert!(delivered > gaps * 10, "gaps are the exception");
    }

    pub(super) fn check_replay(&self, seed: u64) {
        if self.run_if_child() {
            return;
        }
        if faketime().is_none() {
            return skip(self.test, "libfaketime is not installed");
        }
        assert_eq!(self.spawn(seed).unwrap(), self.spawn(seed).unwrap());
    }

    /// Runs one seed in a child process. Returns `None` if the run failed.
    fn spawn(&self, seed: u64) -> Option<Outcome> {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args([&format!("lifecycle::{}", self.test), "--exact", "--include-ignored", "--nocapture"]);
        child.env(CHILD, seed.to_string()).env("FAKERANDOM_SEED", weyl_constant(seed).to_string());
        let folder = tempfile::tempdir().unwrap();
        if self.has_calendar {
            Calendar::prepare(&mut child, folder.path());
        }
        let output =
            child.envs(faketime().map(|path| ("LD_PRELOAD", path))).stderr(Stdio::inherit()).output();
        let stdout = String::from_utf8(output.unwrap().stdout).unwrap();
        let Some((_, result)) = stdout.split_once(RESULT) else {
            println!("PEERCHANNEL_SEEDS={seed}..{} failed: {stdout}", seed + 1);
            return None;
        };
        let mut numbers = result.split_whitespace().map(|number| number.parse().unwrap());
        Some(Outcome { delivered: numbers.next()?, gaps: numbers.next()?, transcript: numbers.next()? })
    }

    fn run_if_child(&self) -> bool {
        let Ok(seed) = std::env::var(CHILD) else { return false };
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        let Verdict { delivered, gaps, transcript, violations } = runtime.block_on(async {
            let log = tracing_subscriber::fmt().with_env_filter(EnvFilter::new(
                std::env::var("RUST_LOG").unwrap_or_else(|_| "off".to_owned()),
            ));
            log.with_timer(VirtualTime(Instant::now())).with_ansi(false).with_writer(std::io::stderr).init();
            (self.run)(seed.parse().unwrap()).await
        });
        assert!(violations.is_empty(), "seed {seed}: {violations:#?}");
        println!("{RESULT} {delivered} {gaps} {transcript}");
        true
    }
}

/// Timestamps log lines with virtual time.
struct VirtualTime(Instant);

impl FormatTime for VirtualTime {
    fn format_time(&self, line: &mut Writer<'_>) -> std::fmt::Result {
        write!(line, "{:8.3}", self.0.elapsed().as_secs_f64())
    }
}

/// Maps a test seed to a large odd number of at most 63 bits, for seeding libfaketime. That library uses its
/// seed as the increment of a Weyl sequence, so a small seed would make it return only zeros.
const fn weyl_constant(seed: u64) -> u64 {
    (2 * seed + 1).wrapping_mul(0x5851_f42d_4c95_7f2d) & (u64::MAX >> 1)
}

/// Returns the path of libfaketime, if it is installed in Debian's or Fedora's location.
fn faketime() -> Option<PathBuf> {
    let folders = [format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH), "/usr/lib64".to_owned()];
    let mut paths = folders.iter().map(|folder| PathBuf::from(folder).join("faketime/libfaketime.so.1"));
    paths.find(|path| path.exists())
}
