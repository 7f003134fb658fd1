//! The rules of docs/protocol.md section 5.6: a direct message outlives a link that ends in good order.

use bytes::Bytes;
use peerchannel_mesh::{Config, DirectError, Event, LinkId};
use peerchannel_wire::{ControlFrame, DisconnectReason};

use crate::stage::{Answer, GREATER, SECOND, Stage, goodbye, id};

/// The node dialed peer 1 and sent it a message, which is not acknowledged yet.
fn with_message_in_flight() -> (Stage, LinkId, u64) {
    let mut stage = Stage::of(GREATER, &Config::default(), 1);
    stage.answers.insert(1, Answer::Welcome);
    stage.addressed.insert(1);
    stage.name([1]);
    stage.run_until(SECOND, "the link is up", |stage| stage.is_neighbor(1));
    let nonce = stage.node.send_direct(stage.now, id(1), Bytes::from_static(b"hello")).unwrap();
    stage.drain();
    let link = stage.link(1);
    (stage, link, nonce)
}

fn copies_sent(stage: &Stage) -> usize {
    let is_message =
        |frame: &ControlFrame| matches!(frame, ControlFrame::Direct { payload, .. } if payload == "hello");
    stage.sent(1, is_message).len()
}

fn results(stage: &Stage) -> Vec<Result<(), DirectError>> {
    let result = |event: &Event| match event {
        Event::DirectDone { result, .. } => Some(*result),
        _ => None,
    };
    stage.events.iter().filter_map(result).collect()
}

#[test]
fn a_link_that_loses_the_tie_break_ends_after_its_acknowledgements() {
    let (mut stage, loser, nonce) = with_message_in_flight();
    stage.opens(1, |_| ());
    assert_ne!(stage.link(1), loser);
    assert_eq!(stage.drops(), []);

    // The peer waits for an acknowledgement on the same link.
    stage.control(loser, ControlFrame::Direct { nonce: 7, payload: Bytes::new() });
    assert_eq!(stage.sent(1, |frame| matches!(frame, ControlFrame::DirectAck { nonce: 7 })).len(), 1);

    stage.control(loser, ControlFrame::DirectAck { nonce });
    assert_eq!((results(&stage), copies_sent(&stage)), (vec![Ok(())], 1));
    assert_eq!(stage.drops(), [(stage.now, 1, DisconnectReason::DuplicateNeighbor)]);
}

#[test]
fn a_message_that_crosses_the_disconnect_of_a_duplicate_is_sent_on_the_link_that_stays() {
    for winner_is_up_first in [true, false] {
        let (mut stage, loser, nonce) = with_message_in_flight();
        let early = winner_is_up_first.then(|| stage.opens(1, |_| ()));
        stage.control(loser, goodbye(DisconnectReason::DuplicateNeighbor));
        let winner = early.unwrap_or_else(|| stage.opens(1, |_| ()));
        stage.control(winner, ControlFrame::DirectAck { nonce });
        assert_eq!((results(&stage), copies_sent(&stage)), (vec![Ok(())], 2));
    }
}

#[test]
fn a_message_that_crosses_the_disconnect_of_a_pruned_link_gets_a_link_of_its_own() {
    let (mut stage, ..) = with_message_in_flight();
    stage.leaves(1, DisconnectReason::NotUsefulNeighbor);
    stage.run_for(SECOND / 2);
    assert_eq!((results(&stage), copies_sent(&stage)), (vec![], 2));
}

#[test]
fn a_message_on_a_link_that_breaks_may_have_arrived_and_is_not_sent_again() {
    let (mut stage, ..) = with_message_in_flight();
    stage.lose(1);
    stage.opens(1, |_| ());
    assert_eq!((results(&stage), copies_sent(&stage)), (vec![Err(DirectError::Lost)], 1));
}
