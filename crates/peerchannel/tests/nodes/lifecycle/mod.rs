//! Tests of full nodes under churn, on a simulated network in virtual time.
//!
//! `PEERCHANNEL_SEEDS=FIRST..END` selects the runs. See [`seeds`] for what a seed determines.

mod calendar;
mod consumers;
mod documents;
mod durable;
mod lines;
mod month;
#[path = "../../../../mqtt/tests/broker/client.rs"]
mod mqtt_client;
mod oracle;
mod outages;
mod outcomes;
mod permissions;
mod schedule;
mod seeds;
mod world;
mod years;

use self::seeds::Runs;

#[test]
fn successful_publishes_are_delivered_or_reported_as_gaps() {
    Runs::new("successful_publishes_are_delivered_or_reported_as_gaps", schedule::run).check(0..16);
}

#[test]
#[ignore = "slow"]
fn congested_channels_lose_nothing_on_unequal_lines() {
    Runs::new("congested_channels_lose_nothing_on_unequal_lines", lines::run).check(0..4);
}

#[test]
#[ignore = "slow"]
fn stored_messages_reach_every_reader_once_and_values_converge() {
    Runs::new("stored_messages_reach_every_reader_once_and_values_converge", durable::run).check(0..3);
}

#[test]
#[ignore = "slow"]
fn group_keeps_key_order_attempts_and_due_times_while_its_workers_are_killed() {
    Runs::new(
        "group_keeps_key_order_attempts_and_due_times_while_its_workers_are_killed",
        durable::run_group,
    )
    .check(0..3);
}

#[test]
#[ignore = "slow"]
fn expelled_members_stay_out_and_the_others_lose_nothing() {
    Runs::new("expelled_members_stay_out_and_the_others_lose_nothing", permissions::run).check(0..2);
}

#[test]
#[ignore = "slow"]
fn same_seed_produces_an_identical_run() {
    Runs::new("same_seed_produces_an_identical_run", durable::run).check_replay(1);
}

#[test]
#[ignore = "slow"]
fn month_loses_only_what_has_no_copy_and_reports_nothing_else() {
    Runs::new("month_loses_only_what_has_no_copy_and_reports_nothing_else", month::run).check(0..4);
}

#[test]
#[ignore = "slow"]
fn editors_converge_and_agree_on_a_leader() {
    Runs::new("editors_converge_and_agree_on_a_leader", documents::run).check(0..3);
}

mod full {
    #[test]
    #[ignore = "large"]
    fn same_seed_produces_an_identical_month() {
        super::Runs::new("full::same_seed_produces_an_identical_month", super::month::run).check_replay(1);
    }

    #[test]
    #[ignore = "large"]
    fn stored_messages_survive_more_schedules() {
        super::Runs::new("full::stored_messages_survive_more_schedules", super::durable::run).check(3..7);
    }

    #[test]
    #[ignore = "large"]
    fn stored_messages_survive_congested_lines() {
        super::Runs::new("full::stored_messages_survive_congested_lines", super::durable::run_congested)
            .check(0..2);
    }

    #[test]
    #[ignore = "large"]
    fn sealed_channels_keep_every_guarantee() {
        super::Runs::new("full::sealed_channels_keep_every_guarantee", super::durable::run_sealed)
            .check(1..2);
    }

    #[test]
    #[ignore = "large"]
    fn years_pass_without_an_expiry_or_a_gained_right() {
        super::Runs::new("full::years_pass_without_an_expiry_or_a_gained_right", super::years::run)
            .with_calendar()
            .check(1..2);
    }

    #[test]
    #[ignore = "large"]
    fn stored_messages_survive_with_twenty_archives() {
        super::Runs::new("full::stored_messages_survive_with_twenty_archives", super::durable::run)
            .check(7..8);
    }
}
