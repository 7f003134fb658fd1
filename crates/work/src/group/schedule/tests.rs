//! Unit tests of the `Schedule`, which assigns a group's messages to its workers.

use bytes::Bytes;

use super::*;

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
    Loaded { index: sequence - 1, id: None, job: Box::new(job) }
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
    schedule.assign(now, |worker, job| {
        sent.push((worker.as_bytes()[0], Position::from(job.position).sequence, job.attempt));
    });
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
    second.merge(&first.snapshot(0).0, true);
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
    let with_id = |sequence, published_ms| Loaded {
        id: Some(FinishedId { hash: 7, published_ms }),
        ..message(sequence, "")
    };
    let mut first = schedule(&[1], &[]);
    first.add_message(with_id(1, 0));
    assign(&mut first, NOW);
    report(&mut first, (1, 1, 1), Outcome::Acknowledged);

    let mut second = schedule(&[9], &[]);
    second.merge(&first.snapshot(0).0, true);
    second.add_message(with_id(2, 1000));
    second.add_message(with_id(3, u64::try_from(MESSAGE_ID_WINDOW.as_millis()).unwrap() + 1));
    assert_eq!(assign(&mut second, NOW), [(1, 3, 1)]);
}

#[test]
fn reading_stops_at_the_limits() {
    let fill = |key| {
        let mut schedule = schedule(&[], &[]);
        let read = (1..100_000).take_while(|sequence| {
            schedule.add_message(message(*sequence, key));
            schedule.wants_message()
        });
        read.count() + 1
    };
    assert_eq!((fill(""), fill("one key")), (READ_AHEAD, JOBS_MAX));
}

#[test]
fn reports_of_unknown_jobs_are_bounded() {
    let mut schedule = schedule(&[1], &[]);
    for sequence in 0..100_000 {
        report(&mut schedule, (1, 2 * sequence, 0), Outcome::Acknowledged);
    }
    assert_eq!(schedule.finished.len(), PEER_FACTOR * RANGES_MAX);
}
