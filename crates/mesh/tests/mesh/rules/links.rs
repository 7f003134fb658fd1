//! Tests of how one node opens, deduplicates and closes links (docs/protocol.md sections 3.1 to 3.3).

use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{CloseCause, Config, Event, Input, Lane, LinkLoss, Time};
use peerchannel_wire::{ControlFrame, DisconnectReason, Epoch, LinkPurpose, RefuseReason};

use crate::stage::{DialResponse, GREATER, ME, SECOND, Stage, disconnect};

fn at(duration: Duration) -> Time {
    Time::ZERO + duration
}

/// Section 3.1: `Connect` and `Welcome` must arrive within 10 s.
#[test]
fn link_without_handshake_closes_after_ten_seconds() {
    let mut stage = Stage::new(&Config::default());
    stage.answers.insert(2, DialResponse::Silent);
    stage.peer_admitted(1);
    stage.resolve([2]);
    stage.run_for(10 * SECOND - SECOND / 100);
    assert!(stage.closes().is_empty(), "both have their time");
    stage.run_for(SECOND);
    let closes = stage.closes();
    assert!(closes.contains(&(at(10 * SECOND), 1, CloseCause::TooLate)), "no Connect: {closes:?}");
    // The other link was opened a round trip later.
    let late = at(10 * SECOND + SECOND / 100);
    assert!(closes.contains(&(late, 2, CloseCause::TooLate)), "no Welcome: {closes:?}");
}

/// Section 3.1: the peer of a direct link does not count as a neighbor. Section 7: a node accepts up to 32
/// direct links.
#[test]
fn direct_links_have_their_own_limit_of_32() {
    let mut stage = Stage::new(&Config::default());
    for n in 1..=34 {
        stage.peer_connects(n, |connect| connect.purpose = LinkPurpose::Direct);
    }
    assert_eq!(stage.refusals(), [(33, RefuseReason::NodeBusy), (34, RefuseReason::NodeBusy)]);
    assert_eq!(stage.neighbors(), [] as [u16; 0]);
    stage.connect_near(40..52);
    assert_eq!(stage.neighbors().len(), 12, "they take no neighbor's place");
}

/// Section 3.1: a link for direct messages is closed when idle.
#[test]
fn direct_link_is_closed_only_when_idle() {
    let mut stage = Stage::new(&Config::default());
    let link = stage.peer_connects(1, |connect| connect.purpose = LinkPurpose::Direct);
    for nonce in 0..4 {
        stage.run_for(20 * SECOND);
        stage.control(link, ControlFrame::Direct { nonce, payload: Bytes::from_static(b"x") });
        assert_eq!(stage.drops(), [], "it is used");
    }
    stage.run_for(300 * SECOND);
    assert_eq!(stage.drops(), [(at(110 * SECOND), 1, DisconnectReason::Idle)]);
}

/// Section 3.1: a direct link carries only direct messages.
#[test]
fn flood_on_direct_link_is_a_violation() {
    let mut stage = Stage::new(&Config::default());
    stage.connect_near([1]);
    let link = stage.peer_connects(2, |connect| connect.purpose = LinkPurpose::Direct);
    let flood = stage.flood(1, 1);
    stage.input(Input::Data { link, frame: flood });
    assert_eq!(stage.drops(), [(Time::ZERO, 2, DisconnectReason::ProtocolViolation)]);
}

/// Section 3.1: the member record in a link's handshake must match the peer's id and the epoch that the peer
/// states.
#[test]
fn record_with_wrong_id_or_epoch_is_a_violation() {
    let mut stage = Stage::new(&Config::default());
    let (other, later) = (stage.record(3, 1), stage.record(2, 2));
    stage.peer_connects(1, |connect| connect.member = other);
    stage.peer_connects(2, |connect| connect.member = later);
    let closes: Vec<_> = stage.closes().into_iter().map(|(_, n, cause)| (n, cause)).collect();
    assert_eq!(closes, [(1, CloseCause::Violation), (2, CloseCause::Violation)]);
}

/// Section 3.2: while the node tests whether an old link is alive, the same peer opens two more. The node
/// keeps the first of these and refuses the second.
#[test]
fn node_refuses_a_third_link_from_a_peer_while_it_checks_whether_the_oldest_is_alive() {
    let mut stage = Stage::new(&Config::default());
    stage.mute.insert(1);
    let old = stage.peer_connects(1, |_| ());
    stage.run_for(10 * SECOND);
    stage.peer_connects(1, |_| ());
    stage.run_for(SECOND / 100);
    stage.peer_connects(1, |_| ());
    assert_eq!((stage.neighbors(), stage.drops()), (vec![1], vec![]), "the older is tested");
    stage.run_for(SECOND);
    assert_eq!(stage.neighbors(), [1]);
    assert_ne!(stage.link(1), old);
    assert_eq!(stage.refusals(), [(1, RefuseReason::DuplicateNeighbor)], "the one that came last");
    assert_eq!(stage.drops().len(), 1, "the one that was silent");
}

/// Section 3.2: while the node tests whether an old link is alive, both nodes open another link. Of these
/// two, the link dialed by the node with the larger id is closed.
#[test]
fn node_ids_decide_between_two_new_links_while_an_old_one_is_tested() {
    for (me, own_stays) in [(ME, true), (GREATER, false)] {
        let mut stage = Stage::of(me, &Config::default(), 1);
        stage.mute.insert(1);
        stage.answers.insert(1, DialResponse::Welcome);
        // The node's own dial is slow, and completes while the older link is being tested.
        stage.rtt.insert(1, 10 * SECOND);
        stage.resolve([1]);
        stage.rtt.insert(1, SECOND / 100);
        stage.peer_connects(1, |_| ());
        stage.run_for(10 * SECOND - SECOND / 100);
        let newer = stage.peer_connects(1, |_| ());
        stage.run_for(SECOND);
        assert_eq!(stage.neighbors(), [1]);
        assert_eq!(stage.node.neighbors().all(|link| link.opened_by_us), own_stays);
        let refused = if own_stays { vec![(1, RefuseReason::DuplicateNeighbor)] } else { vec![] };
        assert_eq!((stage.refusals(), stage.link(1) == newer), (refused, !own_stays));
    }
}

/// Section 3.2: the larger id closes the link that it dialed, however late `Welcome` arrives. The smaller id
/// must therefore not accept that link, however late `Connect` arrives.
#[test]
fn late_connect_of_a_simultaneous_dial_is_refused() {
    let mut stage = Stage::new(&Config::default());
    stage.mute.insert(1);
    stage.answers.insert(1, DialResponse::Welcome);
    stage.resolve([1]);
    let late = stage.peer_admitted(1);
    stage.run_for(6 * SECOND);
    stage.control(late, ControlFrame::Connect(stage.connect(1)));
    stage.run_for(SECOND);
    assert_eq!((stage.refusals(), stage.drops()), (vec![(1, RefuseReason::DuplicateNeighbor)], vec![]));
    assert_eq!(stage.neighbors(), [1]);
}

/// Section 3.2: a peer that has sent nothing since its `Connect` may not have processed `Welcome` yet, and
/// would take a second link for a simultaneous dial.
#[test]
fn late_dial_is_abandoned_while_the_accepted_link_is_silent() {
    for (silent, connects) in [(true, 0), (false, 1)] {
        let mut stage = Stage::of(GREATER, &Config::default(), 1);
        stage.mute.insert(1);
        stage.answers.insert(1, DialResponse::Silent);
        stage.rtt.insert(1, 6 * SECOND);
        stage.resolve([1]);
        stage.peer_connects(1, |_| ());
        stage.run_for(SECOND);
        if !silent {
            stage.ping(1);
        }
        stage.run_for(6 * SECOND);
        assert_eq!((stage.connects().len(), stage.neighbors()), (connects, vec![1]), "silent: {silent}");
    }
}

/// Section 3.2: the peer remains a neighbor while the replacement of a duplicate link is in its handshake.
/// Further handshakes do not extend that time.
#[test]
fn replaced_link_waits_for_one_handshake_timeout() {
    let mut stage = Stage::new(&Config::default());
    let is_down = |stage: &Stage| stage.events.iter().any(|e| matches!(e, Event::NeighborDown { .. }));
    let link = stage.peer_connects(1, |_| ());
    stage.peer_admitted(1);
    stage.control(link, disconnect(DisconnectReason::DuplicateNeighbor));
    stage.input(Input::LaneFinished { link });
    stage.input(Input::LaneFinished { link });
    stage.input(Input::LinkClosed { link, loss: LinkLoss::ClosedLocally });
    assert!(!is_down(&stage), "the transport has closed the old link");
    stage.run_for(9 * SECOND);
    stage.peer_admitted(1);
    assert!(!is_down(&stage), "the handshake may still complete");
    stage.run_for(2 * SECOND);
    assert!(is_down(&stage));
}

/// Section 3.1: a node refuses a peer's `Connect` if it already knows a later epoch of that peer.
#[test]
fn connect_with_old_epoch_is_refused_as_stale() {
    let mut stage = Stage::new(&Config::default());
    let record = stage.record(1, 2);
    stage.peer_connects(1, |connect| (connect.epoch, connect.member) = (Epoch::new(2).unwrap(), record));
    stage.peer_connects(1, |_| ());
    assert_eq!(stage.refusals(), [(1, RefuseReason::StaleEpoch)]);
    assert_eq!(stage.neighbors(), [1]);
}

/// Section 3.3: a peer that does not read its control lane causes the node's send queue for that lane to
/// fill.
#[test]
fn peer_is_dropped_as_too_slow_only_if_its_control_queue_is_full() {
    for (lane, drops) in [(Lane::Data, vec![]), (Lane::Control, vec![DisconnectReason::NodeTooSlow])] {
        let mut stage = Stage::new(&Config::default());
        stage.connect_near([1, 2]);
        let link = stage.link(1);
        stage.input(Input::QueueFull { link, lane });
        let reasons: Vec<_> = stage.drops().into_iter().map(|(.., reason)| reason).collect();
        assert_eq!(reasons, drops, "{lane:?}");
        assert!(stage.is_neighbor(2));
    }
}

/// Section 7: a neighbor that violates the protocol is disconnected with a reason, and refused for a while.
#[test]
fn node_with_other_neighbors_refuses_a_protocol_violator_for_a_while() {
    let mut stage = Stage::new(&Config::default());
    stage.connect_near(1..=3);
    stage.peer_floods(1, 1, 1); // without a signature
    let dropped: Vec<_> = stage.drops().into_iter().map(|(_, n, reason)| (n, reason)).collect();
    assert_eq!(dropped, [(1, DisconnectReason::ProtocolViolation)]);
    stage.run_for(60 * SECOND);
    stage.peer_connects(1, |_| ());
    assert!(!stage.is_neighbor(1));
    stage.run_for(600 * SECOND);
    stage.peer_connects(1, |_| ());
    assert!(stage.is_neighbor(1), "ten minutes later");

    let mut alone = Stage::new(&Config::default());
    alone.connect_near([1]);
    alone.peer_floods(1, 1, 1);
    alone.run_for(SECOND);
    alone.peer_connects(1, |_| ());
    assert!(alone.is_neighbor(1));
}

#[test]
fn neighbor_that_has_dialed_is_an_anchor_before_its_record_is_verified() {
    let mut stage = Stage::new(&Config::default());
    let link = stage.peer_admitted(1);
    let frame = ControlFrame::Connect(stage.connect(1));
    // The stage would run the verification at once.
    stage.node.handle(stage.now, Input::Control { link, frame });
    let addresses: Vec<_> = stage.node.anchors().into_iter().map(|anchor| anchor.addresses).collect();
    assert_eq!(addresses, [[stage.address(1)]]);
}
