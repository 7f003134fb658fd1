//! Tests of one member's task assignment.

use super::*;
use crate::frames::RestFrame;

const NOW: Time = Time::from_secs(100);

fn node(number: u8) -> NodeId {
    NodeId::from_bytes([number; 32])
}

fn id(number: u8) -> TaskId {
    TaskId::new([number; 16])
}

fn epoch(number: u64) -> Epoch {
    Epoch::new(number).unwrap()
}

fn task(number: u8) -> News {
    News::Task(TaskFrame { id: id(number).to_bytes(), payload: Bytes::from_static(b"do"), again: false })
}

fn claim(number: u8, attempt: u32) -> News {
    News::Claim(ClaimFrame { id: id(number).to_bytes(), attempt })
}

/// Returns the ledger of member 1, which has one slot and knows worker 2.
fn worker() -> Ledger {
    let mut ledger = Ledger::new(node(1));
    ledger.serve(NOW, 1);
    ledger.heard(NOW, node(2), epoch(1), News::Ready(ReadyFrame { answer: true }));
    ledger.orders.clear();
    ledger
}

/// Returns the number of a task for which node `first` (1 or 2) ranks first.
fn task_of(first: u8) -> u8 {
    let own = |number: &u8| weight(id(*number), node(first)) < weight(id(*number), node(3 - first));
    (0..).find(own).unwrap()
}

/// Drains the actions and returns the attempt numbers of the tasks that were started.
fn begun(ledger: &mut Ledger) -> Vec<u32> {
    let orders = std::mem::take(&mut ledger.orders);
    orders.into_iter().filter_map(|o| if let Order::Run(t) = o { Some(t.attempt) } else { None }).collect()
}

#[test]
fn who_comes_first_begins_at_once_and_the_next_after_a_step() {
    let mut ledger = worker();
    ledger.heard(NOW, node(9), epoch(1), task(task_of(1)));
    assert_eq!(begun(&mut ledger), [1]);
    let mut ledger = worker();
    ledger.heard(NOW, node(9), epoch(1), task(task_of(2)));
    assert_eq!((begun(&mut ledger), ledger.next_timeout()), (vec![], Some(NOW + STEP)));
    ledger.timeout(NOW + STEP);
    assert_eq!(begun(&mut ledger), [1], "the first is busy, or gone");
}

#[test]
fn what_another_has_is_taken_over_when_it_is_gone_or_its_lease_is_over() {
    let theirs = task_of(2);
    let taken = || {
        let mut ledger = worker();
        ledger.heard(NOW, node(9), epoch(1), task(theirs));
        ledger.heard(NOW, node(2), epoch(1), claim(theirs, 1));
        ledger.timeout(NOW + STEP);
        assert_eq!(begun(&mut ledger), [0_u32; 0]);
        ledger
    };
    let mut ledger = taken();
    ledger.gone(NOW + STEP, node(2), None);
    assert_eq!(begun(&mut ledger), [2]);
    let mut ledger = taken();
    ledger.gone(NOW + STEP, node(2), Some(epoch(1)));
    assert_eq!(begun(&mut ledger), [0_u32; 0], "the join that is known already");
    let renew = renewal(&[id(theirs)]);
    ledger.heard(NOW + LEASE / 2, node(2), epoch(1), renew);
    ledger.timeout(NOW + LEASE);
    assert_eq!(begun(&mut ledger), [0_u32; 0], "it was renewed");
    ledger.timeout(NOW + LEASE * 2);
    ledger.timeout(NOW + LEASE * 2 + STEP);
    assert_eq!(begun(&mut ledger), [2]);
}

#[test]
fn of_two_that_began_one_stops() {
    let check = |number: u8, attempt: u32, stops: bool| {
        let mut ledger = worker();
        ledger.heard(NOW, node(9), epoch(1), task(number));
        ledger.timeout(NOW + STEP);
        assert_eq!(begun(&mut ledger), [1]);
        ledger.heard(NOW + STEP, node(2), epoch(1), claim(number, attempt));
        assert_eq!(ledger.orders.contains(&Order::Stop(id(number))), stops, "{number} {attempt}");
    };
    check(task_of(1), 1, false);
    check(task_of(2), 1, true);
    check(task_of(1), 2, true);
}

#[test]
fn an_outcome_counts_once_and_ends_what_was_begun() {
    let outcome = |number: u8| {
        News::Outcome(OutcomeFrame { id: id(number).to_bytes(), result: "7".into(), failure: String::new() })
    };
    let mut ledger = worker();
    let mine = task_of(1);
    assert!(ledger.submit(NOW, id(mine), Bytes::new()));
    assert_eq!(begun(&mut ledger), [1]);
    ledger.heard(NOW, node(2), epoch(1), outcome(mine));
    assert_eq!(ledger.orders, [Order::Stop(id(mine)), Order::Tell(id(mine), Ok("7".into()))]);
    ledger.orders.clear();
    ledger.ended(NOW, id(mine), Ok("8".into()));
    ledger.heard(NOW, node(2), epoch(1), outcome(mine));
    // A task that arrives after its outcome.
    ledger.heard(NOW, node(2), epoch(1), outcome(77));
    ledger.heard(NOW, node(9), epoch(1), task(77));
    ledger.timeout(NOW + STEP);
    assert_eq!(ledger.orders, []);
}

#[test]
fn who_submits_repeats_what_nobody_has_any_more_and_what_a_newcomer_cannot_know() {
    let mut ledger = Ledger::new(node(1));
    ledger.submit(NOW, id(5), Bytes::from_static(b"do"));
    ledger.orders.clear();
    assert_eq!(ledger.next_timeout(), None, "nobody takes tasks: there is nothing to wait for");
    ledger.heard(NOW, node(2), epoch(1), News::Ready(ReadyFrame { answer: false }));
    assert_eq!(std::mem::take(&mut ledger.orders), [Order::Say(task(5))]);
    ledger.heard(NOW, node(2), epoch(1), claim(5, 1));
    ledger.timeout(NOW + LEASE);
    ledger.timeout(NOW + LEASE + REPEATED_AFTER);
    let [Order::Say(News::Task(frame))] = ledger.orders.make_contiguous() else { panic!() };
    assert!(frame.again);
}

#[test]
fn a_worker_that_comes_late_hears_of_every_task() {
    let mut ledger = Ledger::new(node(1));
    for number in 0..40 {
        ledger.submit(NOW, id(number), Bytes::new());
    }
    ledger.orders.clear();
    ledger.heard(NOW, node(2), epoch(1), News::Ready(ReadyFrame { answer: false }));
    ledger.timeout(NOW + REPEATED_AFTER);
    let said = |order: &Order| if let Order::Say(News::Task(t)) = order { Some(t.id.clone()) } else { None };
    let said: BTreeSet<Bytes> = ledger.orders.iter().filter_map(said).collect();
    assert_eq!(said.len(), 40);
}

#[test]
fn a_worker_that_comes_again_and_again_costs_no_more_than_one() {
    let mut ledger = Ledger::new(node(1));
    ledger.submit(NOW, id(1), Bytes::new());
    ledger.orders.clear();
    for _ in 0..100 {
        ledger.heard(NOW, node(2), epoch(1), News::Ready(ReadyFrame { answer: false }));
        ledger.heard(NOW, node(2), epoch(1), News::Rest(RestFrame {}));
    }
    assert_eq!(ledger.orders.len(), 1);
    assert_eq!(ledger.next_timeout(), Some(NOW + NEWCOMERS_EVERY));
}

#[test]
fn tasks_of_who_has_left_take_no_room() {
    let mut ledger = worker();
    for number in 0..9 {
        ledger.heard(NOW, node(9), epoch(1), task(number));
    }
    ledger.left(NOW, node(9));
    assert_eq!(ledger.tasks.len(), ledger.running.len());
}

#[test]
fn what_others_submit_is_bounded() {
    let mut ledger = Ledger::new(node(1));
    let large = Bytes::from(vec![0; BYTES_MAX / 4]);
    for number in 0..6 {
        let frame = TaskFrame { id: id(number).to_bytes(), payload: large.clone(), again: false };
        ledger.heard(NOW, node(9), epoch(1), News::Task(frame));
    }
    assert_eq!((ledger.tasks.len(), ledger.bytes), (4, BYTES_MAX));
    assert!(!ledger.submit(NOW, id(9), Bytes::from_static(b"one more")));
    for number in 0..u32::try_from(FINISHED_MAX).unwrap() + 9 {
        let mut bytes = [0; 16];
        bytes[..4].copy_from_slice(&number.to_be_bytes());
        ledger.settle(TaskId::new(bytes), Ok(Bytes::new()));
    }
    assert_eq!((ledger.finished.len(), ledger.finished_in_order.len()), (FINISHED_MAX, FINISHED_MAX));
}
