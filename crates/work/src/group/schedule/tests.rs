//! Unit tests of the `Schedule`, which assigns a group's messages to its workers.

use bytes::Bytes;
use peerchannel::channel::{DUE_HEADER, MESSAGE_ID_WINDOW};

use super::*;
use crate::group::checkpoint::FinishedId;
use crate::group::frames::{Header, Verdict};

const NOW: Time = Time::from_secs(100);
const SECOND: Duration = Duration::from_secs(1);

fn node(number: u8) -> NodeId {
    NodeId::from_bytes([number; 32])
}

fn at(sequence: u64) -> Position {
    Position { stream: (1, 1), sequence }
}

fn message(sequence: u64, key: &'static str) -> Loaded {
    let job = JobFrame { position: at(sequence).into(), key: Bytes::from(key), ..JobFrame::default() };
    Loaded { index: sequence - 1, job: Box::new(job) }
}

fn with_id(sequence: u64, published_ms: u64) -> Loaded {
    let mut message = message(sequence, "");
    message.job.id_record = Some(FinishedId { hash: 7, published_ms });
    message
}

/// Returns a schedule with three attempts per message, a worker for each of `slots`, and a message for each
/// of `keys`. Workers and messages are numbered from 1.
fn schedule(slots: &[usize], keys: &[&'static str]) -> Schedule {
    let mut schedule = Schedule::new(RetryPolicy { attempts: 3, backoff: SECOND });
    (1..).zip(slots).for_each(|(worker, slots)| schedule.set_slots(node(worker), *slots));
    (1..).zip(keys).for_each(|(sequence, key)| schedule.add_message(message(sequence, key)));
    schedule
}

/// Returns the new assignments as (worker, sequence, attempt).
fn assign(schedule: &mut Schedule, now: Time) -> Vec<(u8, u64, u32)> {
    let mut sent = Vec::new();
    let mut send = |worker: NodeId, job: Box<JobFrame>| {
        sent.push((worker.as_bytes()[0], Position::from(job.position).sequence, job.attempt));
    };
    schedule.assign(now, |worker, job, _| send(worker, job));
    schedule.assign_suspects(send);
    sent
}

fn report(schedule: &mut Schedule, (worker, sequence, attempt): (u8, u64, u32), outcome: Outcome) {
    schedule.on_report(NOW, node(worker), &Report::new(at(sequence), attempt, outcome, "broken"));
}

#[test]
fn each_message_goes_to_one_free_worker() {
    let mut schedule = schedule(&[1, 2], &["", "", "", ""]);
    assert_eq!(assign(&mut schedule, NOW), [(1, 1, 1), (2, 2, 1), (2, 3, 1)]);
    report(&mut schedule, (2, 3, 1), Outcome::Acknowledged);
    assert_eq!(assign(&mut schedule, NOW), [(2, 4, 1)]);
    assert_eq!(schedule.oldest_unfinished(), Some(0));
}

#[test]
fn failed_message_backs_off_and_then_becomes_a_dead_letter() {
    let mut schedule = schedule(&[1], &[""]);
    assert_eq!(assign(&mut schedule, NOW), [(1, 1, 1)]);
    for (attempt, delay) in [(1, SECOND), (2, 2 * SECOND)] {
        report(&mut schedule, (1, 1, attempt), Outcome::Failed);
        assert_eq!((assign(&mut schedule, NOW), schedule.next_retry()), (vec![], Some(NOW + delay)));
        assert_eq!(assign(&mut schedule, NOW + delay), [(1, 1, attempt + 1)]);
    }
    report(&mut schedule, (1, 1, 3), Outcome::Failed);
    assert_eq!(assign(&mut schedule, NOW), []);
    let letter = schedule.poll_dead_letter().unwrap();
    assert_eq!((letter.job.attempt, letter.reason.as_str()), (3, "broken"));
    assert_eq!(schedule.oldest_unfinished(), Some(0), "the dead letter is not stored yet");
    schedule.on_dead_letter_stored(at(1));
    assert_eq!(schedule.oldest_unfinished(), None);
}

#[test]
fn retry_holds_back_only_later_messages_with_its_key() {
    let mut schedule = schedule(&[9], &["a", "a", "b"]);
    assert_eq!(assign(&mut schedule, NOW), [(1, 1, 1), (1, 3, 1)]);
    report(&mut schedule, (1, 1, 1), Outcome::Failed);
    assert_eq!(assign(&mut schedule, NOW + SECOND), [(1, 1, 2)]);
    report(&mut schedule, (1, 1, 2), Outcome::Acknowledged);
    assert_eq!(assign(&mut schedule, NOW + SECOND), [(1, 2, 1)]);
}

#[test]
fn released_job_does_not_use_an_attempt() {
    let mut schedule = schedule(&[1, 1], &[""]);
    assert_eq!(assign(&mut schedule, NOW), [(1, 1, 1)]);
    schedule.set_slots(node(1), 0);
    report(&mut schedule, (1, 1, 1), Outcome::Released);
    assert_eq!(assign(&mut schedule, NOW), [(2, 1, 1)]);
}

#[test]
fn late_failure_from_a_removed_worker_does_not_affect_the_retry() {
    let mut schedule = schedule(&[1, 1], &[""]);
    assign(&mut schedule, NOW);
    schedule.remove_worker(NOW, node(1));
    assert_eq!(assign(&mut schedule, NOW + SECOND), [(2, 1, 2)]);
    report(&mut schedule, (1, 1, 1), Outcome::Failed);
    assert!(schedule.has_jobs_on(node(2)) && schedule.next_retry().is_none());
}

#[test]
fn successor_skips_what_the_checkpoint_and_the_workers_report() {
    let mut first = schedule(&[4], &["", "", "k", "", "k"]);
    assign(&mut first, NOW);
    report(&mut first, (1, 2, 1), Outcome::Acknowledged);

    let mut second = schedule(&[4], &[]);
    second.merge(NOW, 0, &first.snapshot(NOW, 0, 0).0, true);
    report(&mut second, (1, 4, 1), Outcome::Acknowledged);
    report(&mut second, (1, 3, 1), Outcome::Running);
    (1..).zip(["", "", "k", "", "k"]).for_each(|(sequence, key)| second.add_message(message(sequence, key)));
    assert_eq!(assign(&mut second, NOW), [(1, 1, 2)]);
    report(&mut second, (1, 3, 1), Outcome::Acknowledged);
    assert_eq!(assign(&mut second, NOW), [(1, 5, 1)]);
}

#[test]
fn rewind_keeps_running_jobs_and_finished_messages() {
    let mut schedule = schedule(&[2], &["", "", ""]);
    assign(&mut schedule, NOW);
    report(&mut schedule, (1, 2, 1), Outcome::Acknowledged);
    schedule.rewind(0);
    (1..=3).for_each(|sequence| schedule.add_message(message(sequence, "")));
    assert_eq!(assign(&mut schedule, NOW), [(1, 3, 1)]);
}

#[test]
fn other_copy_of_a_finished_id_is_skipped_within_the_window() {
    let mut first = schedule(&[1], &[]);
    first.add_message(with_id(1, 0));
    assign(&mut first, NOW);
    report(&mut first, (1, 1, 1), Outcome::Acknowledged);

    let mut second = schedule(&[9], &[]);
    second.merge(NOW, 0, &first.snapshot(NOW, 0, 0).0, true);
    second.add_message(with_id(2, 1000));
    second.add_message(with_id(3, u64::try_from(MESSAGE_ID_WINDOW.as_millis()).unwrap() + 1));
    assert_eq!(assign(&mut second, NOW), [(1, 3, 1)]);
}

#[test]
#[ignore = "slow"]
fn reading_stops_at_the_limits() {
    let fill = |key| {
        let mut schedule = schedule(&[], &[]);
        let read = (1..200_000).take_while(|sequence| {
            schedule.add_message(message(*sequence, key));
            schedule.wants_message()
        });
        read.count() + 1
    };
    assert_eq!((fill(""), fill("one key")), (512, HELD_MAX));
}

#[test]
#[ignore = "slow"]
fn reports_of_unknown_jobs_are_bounded() {
    let mut schedule = schedule(&[1], &[]);
    (0..PEER_RECORDS_MAX as u64 - 9)
        .for_each(|number| schedule.finished.insert(at(2 * number + 99), 2 * number + 99, None));
    for sequence in 0..20 {
        report(&mut schedule, (1, 2 * sequence, 0), Outcome::Acknowledged);
    }
    assert_eq!(schedule.finished.len(), PEER_RECORDS_MAX);
}

#[test]
fn inherited_job_holds_back_messages_with_its_key_or_id() {
    let mut schedule = schedule(&[9], &[]);
    let running = |sequence| Report::new(at(sequence), 1, Outcome::Running, "");
    schedule.on_report(NOW, node(1), &Report { key: "k".into(), ..running(8) });
    schedule.on_report(NOW, node(1), &Report { id: with_id(9, 0).job.id_record, ..running(9) });
    for message in [message(1, "k"), with_id(2, 0), message(3, "other")] {
        schedule.add_message(message);
    }
    assert_eq!(assign(&mut schedule, NOW), [(1, 3, 1)]);

    report(&mut schedule, (1, 8, 1), Outcome::Acknowledged);
    let acknowledged = Report::new(at(9), 1, Outcome::Acknowledged, "");
    schedule.on_report(NOW, node(1), &Report { id: with_id(9, 0).job.id_record, ..acknowledged });
    assert_eq!(assign(&mut schedule, NOW + SECOND), [(1, 1, 1)], "the other copy of the id does not run");
}

#[test]
fn running_job_keeps_its_key_across_a_rewind() {
    let mut schedule = schedule(&[9], &["k"]);
    assign(&mut schedule, NOW);
    schedule.rewind(0);
    schedule.add_message(message(2, "k"));
    assert_eq!(assign(&mut schedule, NOW), []);
}

#[test]
fn hundred_thousand_waiting_jobs_do_not_stop_another() {
    let mut schedule = schedule(&[1], &[]);
    for sequence in 1..=100_000 {
        let mut message = message(sequence, "");
        if sequence % 2 == 0 {
            message.job.headers.push(Header { name: DUE_HEADER.to_owned(), value: "5000".to_owned() });
        }
        assert!(schedule.wants_message());
        schedule.add_message(message);
        for attempt in assign(&mut schedule, NOW) {
            report(&mut schedule, attempt, Outcome::Failed);
        }
    }
    schedule.add_message(message(100_001, ""));
    assert_eq!(assign(&mut schedule, NOW), [(1, 100_001, 1)]);
    report(&mut schedule, (1, 100_001, 1), Outcome::Acknowledged);
    schedule.set_wall_clock(4999);
    assert_eq!(assign(&mut schedule, NOW), []);
    schedule.set_wall_clock(5000);
    assert_eq!(assign(&mut schedule, NOW), [(1, 2, 1)]);
}

#[test]
fn purge_drops_the_jobs_that_are_not_running() {
    let mut schedule = schedule(&[1], &["k", "k", "", "k"]);
    assign(&mut schedule, NOW);
    assert_eq!(schedule.drop_purged(|job| Position::from(job.position).sequence <= 3), 2);
    report(&mut schedule, (1, 1, 1), Outcome::Acknowledged);
    assert_eq!(assign(&mut schedule, NOW), [(1, 4, 1)]);
}

#[test]
fn results_that_arrive_out_of_key_order_repeat_nothing() {
    let mut schedule = schedule(&[9, 9], &["k", "k", "k", "k"]);
    for (worker, sequence) in [(1, 3), (1, 2), (2, 1)] {
        report(&mut schedule, (worker, sequence, 1), Outcome::Acknowledged);
    }
    assert_eq!(assign(&mut schedule, NOW), [(1, 4, 1)]);
    assert_eq!(schedule.oldest_unfinished(), Some(3));
}

#[test]
fn finished_message_repeats_after_an_earlier_one_of_its_publisher_and_key() {
    let mut schedule = schedule(&[9], &["k"]);
    for sequence in 2..=4 {
        report(&mut schedule, (1, sequence, 1), Outcome::Acknowledged);
    }
    let outdated = schedule.snapshot(NOW, 0, 0).0;
    let mut of_another_publisher = message(4, "k");
    of_another_publisher.job.from = "other".into();
    for message in [message(2, "k"), message(3, "other"), of_another_publisher] {
        schedule.add_message(message);
    }
    assert_eq!(assign(&mut schedule, NOW), [(1, 1, 1)]);

    schedule.merge(NOW, 0, &outdated, false);
    report(&mut schedule, (1, 2, 1), Outcome::Acknowledged);
    report(&mut schedule, (1, 1, 1), Outcome::Acknowledged);
    assert_eq!(assign(&mut schedule, NOW), [(1, 2, 1)]);
    report(&mut schedule, (1, 2, 1), Outcome::Acknowledged);
    assert_eq!(schedule.oldest_unfinished(), None);
}

#[test]
fn jobs_that_lose_their_worker_twice_run_alone_while_other_workers_continue() {
    let mut schedule = schedule(&[], &["", ""]);
    for attempt in 1..=2 {
        schedule.set_slots(node(1), 4);
        assert_eq!(assign(&mut schedule, NOW), [(1, 1, attempt), (1, 2, attempt)]);
        schedule.remove_worker(NOW, node(1));
    }
    schedule.set_slots(node(1), 4);
    assert_eq!(assign(&mut schedule, NOW), [(1, 1, 3)]);
    schedule.add_message(message(3, ""));
    assert_eq!(assign(&mut schedule, NOW), []);
    schedule.set_slots(node(2), 4);
    assert_eq!(assign(&mut schedule, NOW), [(2, 2, 3)]);
    report(&mut schedule, (2, 2, 3), Outcome::Acknowledged);
    assert_eq!(assign(&mut schedule, NOW), [(2, 3, 1)]);

    schedule.remove_worker(NOW, node(1));
    assert_eq!(assign(&mut schedule, NOW + SECOND), [], "the suspect waits until the worker is idle");
    report(&mut schedule, (2, 3, 1), Outcome::Acknowledged);
    assert_eq!(assign(&mut schedule, NOW + SECOND), [(2, 1, 4)]);
}

#[test]
fn successor_keeps_a_chosen_delay_and_never_extends_it() {
    let mut first = schedule(&[1], &[""]);
    assign(&mut first, NOW);
    first.on_report(NOW, node(1), &Report::result(at(1), 1, Verdict::RetryAfter(60 * SECOND, "")));
    let jobs = first.snapshot(NOW, 1_000_000, 0).0;
    for (wall_ms, due) in [(1_020_000, Some(40 * SECOND)), (0, Some(60 * SECOND)), (2_000_000, None)] {
        let mut second = schedule(&[1], &[""]);
        second.merge(Time::ZERO, wall_ms, &jobs, true);
        assert_eq!(second.next_retry(), due);
    }
}

#[test]
fn rejected_message_gets_no_retry_even_from_a_successor() {
    let mut first = schedule(&[1], &[""]);
    assign(&mut first, NOW);
    first.on_report(NOW, node(1), &Report::result(at(1), 1, Verdict::Reject("invalid")));
    let mut second = schedule(&[1], &[""]);
    second.merge(NOW, 0, &first.snapshot(NOW, 0, 0).0, true);
    for (mut schedule, reason) in [(first, "invalid"), (second, "the handler rejected the job")] {
        assert_eq!(assign(&mut schedule, NOW), []);
        let letter = schedule.poll_dead_letter().unwrap();
        assert_eq!((letter.job.attempt, letter.reason.as_str()), (1, reason));
    }
}

#[test]
fn finished_message_repeats_even_if_it_is_read_after_the_earlier_one_has_run() {
    let mut schedule = schedule(&[9], &["k"]);
    report(&mut schedule, (1, 2, 1), Outcome::Acknowledged);
    assert_eq!(assign(&mut schedule, NOW), [(1, 1, 1)]);
    report(&mut schedule, (1, 1, 1), Outcome::Acknowledged);
    schedule.add_message(message(2, "k"));
    assert_eq!(assign(&mut schedule, NOW), [(1, 2, 1)]);
}

#[test]
fn finished_message_repeats_after_an_inherited_run_of_an_earlier_one() {
    let reports = [(1, Outcome::Running), (2, Outcome::Acknowledged)];
    for order in [[0, 1], [1, 0]] {
        let mut schedule = schedule(&[9], &["k", "k"]);
        for (sequence, outcome) in order.map(|index| reports[index]) {
            report(&mut schedule, (1, sequence, 1), outcome);
        }
        report(&mut schedule, (1, 1, 1), Outcome::Acknowledged);
        assert_eq!(assign(&mut schedule, NOW), [(1, 2, 1)]);
    }
}

/// Returns a schedule with one attempt per message, one worker, and `messages` messages.
fn with_one_attempt(slots: usize, messages: u64) -> Schedule {
    let mut schedule = Schedule::new(RetryPolicy { attempts: 1, backoff: SECOND });
    schedule.set_slots(node(1), slots);
    (1..=messages).for_each(|sequence| schedule.add_message(message(sequence, "")));
    schedule
}

fn dispatches(schedule: &mut Schedule) -> Vec<Dispatch> {
    let mut dispatches = Vec::new();
    schedule.assign(NOW, |_, _, dispatch| dispatches.push(dispatch));
    dispatches
}

#[test]
fn attempt_that_ends_with_its_worker_counts_only_if_it_ran_alone() {
    for (slots, messages, repeats) in [(1, 1, 0), (4, 1, 0), (4, 2, 2)] {
        let mut first = with_one_attempt(slots, messages);
        assign(&mut first, NOW);
        let mut successor = with_one_attempt(slots, messages);
        successor.merge(NOW, 0, &first.snapshot(NOW, 0, 0).0, true);
        first.remove_worker(NOW, node(1));
        first.set_slots(node(2), slots);
        for mut schedule in [first, successor] {
            assert_eq!(assign(&mut schedule, NOW).len(), repeats, "{messages} messages, {slots} slots");
            assert_eq!(schedule.poll_dead_letter().is_some(), repeats == 0);
        }
    }
}

#[test]
fn last_attempt_that_runs_alone_and_the_next_job_of_its_worker_wait_for_a_checkpoint() {
    use Dispatch::{AfterCheckpoint, AtOnce};

    assert_eq!(dispatches(&mut with_one_attempt(3, 3)), [AfterCheckpoint, AfterCheckpoint, AtOnce]);

    let mut schedule = schedule(&[1], &["k", "k", "k"]);
    for (attempt, dispatch) in [(1, AtOnce), (2, AtOnce), (3, AfterCheckpoint)] {
        assert_eq!(dispatches(&mut schedule), [dispatch]);
        if attempt < 3 {
            let retry = Report::result(at(1), attempt, Verdict::RetryAfter(Duration::ZERO, ""));
            schedule.on_report(NOW, node(1), &retry);
        }
    }
    for (finished, dispatch) in [((1, 1, 3), AfterCheckpoint), ((1, 2, 1), AtOnce)] {
        report(&mut schedule, finished, Outcome::Acknowledged);
        assert_eq!(dispatches(&mut schedule), [dispatch]);
    }
}
