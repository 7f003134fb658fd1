//! Runs a lifecycle scenario for several seeds, each in a child process, and sums up the verdicts.

use std::ops::Range;
use std::process::Stdio;

use super::calendar::Calendar;
use super::oracle::Verdict;
use crate::common::skip;
use crate::seeded::{block_on, child, child_seed, faketime, seeds};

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
        let seeds = seeds(default);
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
        let mut child = child(&format!("lifecycle::{}", self.test), seed);
        let folder = tempfile::tempdir().unwrap();
        if self.has_calendar {
            Calendar::prepare(&mut child, folder.path());
        }
        let output = child.stderr(Stdio::inherit()).output();
        let stdout = String::from_utf8(output.unwrap().stdout).unwrap();
        let Some((_, result)) = stdout.split_once(RESULT) else {
            println!("PEERCHANNEL_SEEDS={seed}..{} failed: {stdout}", seed + 1);
            return None;
        };
        let mut numbers = result.split_whitespace().map(|number| number.parse().unwrap());
        Some(Outcome { delivered: numbers.next()?, gaps: numbers.next()?, transcript: numbers.next()? })
    }

    fn run_if_child(&self) -> bool {
        let Some(seed) = child_seed() else { return false };
        let Verdict { delivered, gaps, transcript, violations } = block_on((self.run)(seed));
        assert!(violations.is_empty(), "seed {seed}: {violations:#?}");
        println!("{RESULT} {delivered} {gaps} {transcript}");
        true
    }
}
