//! A seeded model of one subscription, with scripted sources and publishers in virtual time.
//!
//! The sources stall, fail in the middle of a reply, restart, lag behind each other and let messages expire. The
//! reader pauses, is partitioned, and stops and resumes from its cursor. Each message must arrive once and in order,
//! or be reported. `PEERCHANNEL_SEEDS=FIRST..END` selects the runs.

mod oracle;
mod publishers;
mod queue;
mod reader;
mod rng;
mod sources;
mod world;

use self::world::Scenario;

#[expect(clippy::disallowed_methods, reason = "the seeds select tests, and configure nothing")]
fn check(scenario: Scenario, default: std::ops::Range<u64>) {
    let seeds = std::env::var("PEERCHANNEL_SEEDS").map_or(default, |seeds| {
        let (first, end) = seeds.split_once("..").expect("PEERCHANNEL_SEEDS is FIRST..END");
        first.parse().expect("a number")..end.parse().expect("a number")
    });
    let mut yielded = 0;
    let mut failures = Vec::new();
    for seed in seeds {
        let oracle = world::run(scenario, seed);
        yielded += oracle.transcript().len();
        if let Some(violation) = oracle.violation() {
            failures.push(format!("PEERCHANNEL_SEEDS={seed}..{}: {violation}", seed + 1));
        }
    }
    assert!(
        failures.is_empty(),
        "{} seeds failed:\n{}",
        failures.len(),
        failures[..failures.len().min(5)].join("\n")
    );
    assert!(yielded > 0);
}

#[test]
#[ignore = "slow"]
fn every_archived_message_arrives_once_and_in_order() {
    check(Scenario::Archived, 0..300);
}

#[test]
#[ignore = "slow"]
fn cursor_that_starts_now_misses_no_later_message() {
    check(Scenario::FromNow, 300..500);
}

#[test]
#[ignore = "slow"]
fn expired_messages_are_reported_as_gaps() {
    check(Scenario::Expiring, 500..700);
}

#[test]
#[ignore = "slow"]
fn latest_values_start_complete_and_converge() {
    check(Scenario::Values, 700..1000);
}

#[test]
fn same_seed_yields_the_same_transcript() {
    for scenario in [Scenario::Archived, Scenario::Values] {
        assert_eq!(world::run(scenario, 1).transcript(), world::run(scenario, 1).transcript());
    }
}
