//! Tests of direct messages on a link that is closed gracefully. Such messages must not be lost
//! (docs/protocol.md section 5.6).

use bytes::Bytes;
use peerchannel_mesh::{Config, DirectError, Event, Input, Lane, LinkId};
use peerchannel_wire::{ControlFrame, DisconnectReason};

use crate::stage::{DialResponse, GREATER, SECOND, Stage, disconnect, id};

/// Returns a node that dialed peer 1 and sent it a direct message, which is not acknowledged yet. Also
/// returns the link and the message's nonce.
fn with_message_in_flight() -> (Stage, LinkId, u64) {
    let mut stage = Stage::of(GREATER, &Config::default(), 1);
    stage.answers.insert(1, DialResponse::Welcome);
    stage.dialable_peers.insert(1);
    stage.resolve([1]);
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
fn duplicate_link_is_closed_only_after_its_direct_messages_are_acknowledged() {
    let (mut stage, loser, nonce) = with_message_in_flight();
    stage.peer_connects(1, |_| ());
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
fn message_on_closed_duplicate_link_is_resent() {
    for winner_is_up_first in [true, false] {
        let (mut stage, loser, nonce) = with_message_in_flight();
        let early = winner_is_up_first.then(|| stage.peer_connects(1, |_| ()));
        stage.control(loser, disconnect(DisconnectReason::DuplicateNeighbor));
        let winner = early.unwrap_or_else(|| stage.peer_connects(1, |_| ()));
        stage.control(winner, ControlFrame::DirectAck { nonce });
        assert_eq!((results(&stage), copies_sent(&stage)), (vec![Ok(())], 2));
    }
}

#[test]
fn message_on_pruned_link_is_resent_on_new_link() {
    let (mut stage, ..) = with_message_in_flight();
    stage.peer_disconnects(1, DisconnectReason::NotUsefulNeighbor);
    stage.run_for(SECOND / 2);
    assert_eq!((results(&stage), copies_sent(&stage)), (vec![], 2));
}

#[test]
fn message_on_broken_link_is_not_resent() {
    let (mut stage, ..) = with_message_in_flight();
    stage.lose_link(1);
    stage.peer_connects(1, |_| ());
    assert_eq!((results(&stage), copies_sent(&stage)), (vec![Err(DirectError::Lost)], 1));
}

#[test]
fn node_ignores_a_direct_message_on_a_link_that_it_has_disconnected() {
    let (mut stage, loser, nonce) = with_message_in_flight();
    stage.peer_connects(1, |_| ());
    stage.control(loser, ControlFrame::DirectAck { nonce });
    stage.control(loser, ControlFrame::Direct { nonce: 7, payload: Bytes::new() });
    assert_eq!(stage.sent(1, |frame| matches!(frame, ControlFrame::DirectAck { .. })), []);
    assert!(!stage.events.iter().any(|event| matches!(event, Event::Direct { .. })));
}

#[test]
fn message_is_not_resent_after_error_disconnect() {
    let (mut stage, ..) = with_message_in_flight();
    stage.peer_disconnects(1, DisconnectReason::NodeTooSlow);
    stage.run_for(SECOND * 3);
    assert_eq!((results(&stage), copies_sent(&stage)), (vec![Err(DirectError::Lost)], 1));
}

#[test]
fn link_with_a_full_control_queue_is_closed_without_waiting_for_direct_message_acks() {
    let (mut stage, loser, _) = with_message_in_flight();
    stage.peer_connects(1, |_| ());
    stage.input(Input::QueueFull { link: loser, lane: Lane::Control });
    assert_eq!(stage.drops(), [(stage.now, 1, DisconnectReason::NodeTooSlow)]);
}

#[test]
fn disconnect_waits_for_direct_acks_only_until_a_timeout() {
    let (mut stage, ..) = with_message_in_flight();
    stage.peer_connects(1, |_| ());
    let due = stage.now + SECOND * 4;
    stage.run_for(SECOND * 5);
    assert_eq!(stage.drops(), [(due, 1, DisconnectReason::DuplicateNeighbor)]);
    assert_eq!(results(&stage), [Err(DirectError::Lost)]);
}

#[test]
fn messages_stay_in_order_across_link_replacement() {
    let (mut stage, loser, nonce) = with_message_in_flight();
    stage.peer_connects(1, |_| ());
    stage.node.send_direct(stage.now, id(1), Bytes::from_static(b"hello")).unwrap();
    stage.drain();
    assert_eq!(copies_sent(&stage), 1);
    stage.control(loser, ControlFrame::DirectAck { nonce });
    assert_eq!(copies_sent(&stage), 2);
}

#[test]
fn direct_burst_is_paced_by_acknowledgements() {
    let (mut stage, link, _) = with_message_in_flight();
    let large = Bytes::from(vec![1; 32 * 1024]);
    let nonces = [(); 10].map(|()| stage.node.send_direct(stage.now, id(1), large.clone()).unwrap());
    stage.drain();
    let is_large = |frame: &_| matches!(frame, ControlFrame::Direct { payload, .. } if *payload == large);
    for (acknowledged, nonce) in nonces.into_iter().enumerate() {
        assert_eq!(stage.sent(1, is_large).len(), (acknowledged + 3).min(10));
        stage.control(link, ControlFrame::DirectAck { nonce });
    }
    assert_eq!(results(&stage), [Ok(()); 10]);
}

#[test]
fn direct_message_is_sent_at_most_three_times() {
    let (mut stage, ..) = with_message_in_flight();
    for _ in 0..4 {
        stage.peer_disconnects(1, DisconnectReason::Idle);
        stage.peer_connects(1, |_| ());
    }
    assert_eq!((results(&stage), copies_sent(&stage)), (vec![Err(DirectError::Unreachable)], 3));
    assert_eq!(stage.dials_of(1).len(), 2, "the first link, and one dial for all attempts");
}

#[test]
fn timed_out_direct_messages_do_not_free_the_send_window() {
    let (mut stage, ..) = with_message_in_flight();
    let large = Bytes::from(vec![1; 32 * 1024]);
    for _ in 0..10 {
        stage.node.send_direct(stage.now, id(1), large.clone()).unwrap();
    }
    stage.drain();
    stage.run_for(SECOND * 11);
    let is_large = |frame: &_| matches!(frame, ControlFrame::Direct { payload, .. } if *payload == large);
    assert_eq!(stage.sent(1, is_large).len(), 3);
    assert_eq!(results(&stage)[4..], [Err(DirectError::Unreachable); 7]);
}
