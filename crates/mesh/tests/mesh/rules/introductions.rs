//! Tests of how one node handles introductions, which connect members that cannot be dialed (docs/protocol.md
//! section 5.11).

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_mesh::{Config, DialFailure, Input};
use peerchannel_wire::{
    ControlFrame, Features, Introduce, Introduced, Member, MemberFacts, MemberStatus, NodeAddress, NodeId,
    RefuseReason, RelayAddress, Signature,
};

use crate::stage::{Action, DialResponse, ME, SECOND, Stage, id};

/// Returns a node with four neighbors that knows further members.
fn stage() -> Stage {
    let mut stage = Stage::without_audits(Config::default());
    stage.connect_near(1..=4);
    stage.report_alive(1, 100..160);
    stage.run_for(10 * SECOND);
    stage.log.clear();
    stage
}

/// Returns an observed public address with the given port.
fn observed_address(port: u16) -> SocketAddr {
    ([203, 0, 113, 2], port).into()
}

fn introduce(nonce: u64, node: NodeId, caller: u16, port: u16) -> Introduce {
    Introduce { nonce, node, caller: id(caller), seen: Some(observed_address(port)), dialable: false }
}

fn send_introduce(stage: &mut Stage, by: u16, introduce: Introduce) {
    let link = stage.link(by);
    stage.control(link, ControlFrame::Introduce(introduce));
}

fn answer(stage: &mut Stage, by: u16, nonce: u64, node: u16, ports: &[u16]) {
    let node = NodeAddress::new(id(node), ports.iter().map(|port| observed_address(*port))).unwrap();
    let link = stage.link(by);
    stage.control(link, ControlFrame::Introduced(Introduced { nonce, node }));
}

/// Drains the log, and returns the recipient and the caller's observed address for each `Introduce` that the
/// node sent.
fn forwarded(stage: &mut Stage) -> Vec<(u16, SocketAddr)> {
    let log = std::mem::take(&mut stage.log);
    let questions = log.into_iter().filter_map(|(_, to, action)| match action {
        Action::Send(ControlFrame::Introduce(introduce)) => introduce.seen.map(|seen| (to, seen)),
        _ => None,
    });
    let mut forwarded: Vec<_> = questions.collect();
    forwarded.sort_unstable();
    forwarded
}

/// Drains the log, and returns the recipient and the target's addresses for each `Introduced` that the node
/// sent.
fn answered(stage: &mut Stage) -> Vec<(u16, Vec<SocketAddr>)> {
    let log = std::mem::take(&mut stage.log);
    let answers = log.into_iter().filter_map(|(_, to, action)| match action {
        Action::Send(ControlFrame::Introduced(answer)) => Some((to, answer.node.addresses().to_vec())),
        _ => None,
    });
    answers.collect()
}

#[test]
fn introduction_is_forwarded_with_the_observed_address_of_the_caller() {
    let mut stage = stage();
    let seen = stage.address(1);
    send_introduce(&mut stage, 1, introduce(7, id(100), 1, 1));
    assert_eq!(forwarded(&mut stage), [(2, seen), (3, seen), (4, seen)], "not where it says itself");
    send_introduce(&mut stage, 2, Introduce { seen: Some(seen), ..introduce(7, id(100), 1, 1) });
    assert_eq!(forwarded(&mut stage), [], "a copy");
    for port in [1, 2, 3] {
        send_introduce(&mut stage, 2, introduce(7, id(100), 1, port));
    }
    let others = [1, 3, 4].map(|to| [(to, observed_address(1)), (to, observed_address(2))]).concat();
    assert_eq!(forwarded(&mut stage), others, "others see it elsewhere, up to three places in all");
}

#[test]
fn introduction_is_forwarded_to_only_seven_neighbors() {
    let mut stage = Stage::without_audits(Config::default());
    stage.connect_near(1..=12);
    stage.run_for(10 * SECOND);
    stage.log.clear();
    send_introduce(&mut stage, 1, introduce(7, id(100), 100, 1));
    assert_eq!(forwarded(&mut stage).len(), 7);
}

#[test]
fn introductions_are_rate_limited_per_neighbor() {
    let mut stage = stage();
    let mut forwarded_for = |caller: u16, nonces: std::ops::Range<u64>| {
        let asked = nonces.filter(|nonce| {
            send_introduce(&mut stage, 3, introduce(*nonce, id(100), caller, 1));
            !forwarded(&mut stage).is_empty()
        });
        asked.count()
    };
    assert_eq!((forwarded_for(3, 0..300), forwarded_for(101, 1000..1500)), (64, 256), "its own, and others'");
}

#[test]
fn neighbor_of_target_replies_with_current_address() {
    let mut stage = stage();
    send_introduce(&mut stage, 1, introduce(7, id(3), 1, 1));
    let log = stage.log.len();
    let asked = forwarded(&mut stage);
    assert!(log == 2 && asked.len() == 1 && asked[0].0 == 3, "it is told, and nobody else: {asked:?}");
    // The QUIC connection migrates to another address.
    let link = stage.link(3);
    stage.input(Input::Moved { link, address: observed_address(9) });
    send_introduce(&mut stage, 1, introduce(8, id(3), 1, 1));
    assert_eq!(answered(&mut stage), [(1, vec![observed_address(9)])]);
}

#[test]
fn node_routes_at_most_two_introduction_replies_per_neighbor_back_to_the_caller() {
    let mut stage = stage();
    send_introduce(&mut stage, 1, introduce(7, id(100), 1, 1));
    stage.log.clear();
    for port in [1, 1, 2, 3, 4] {
        answer(&mut stage, 2, 7, 100, &[port]);
    }
    assert_eq!(
        answered(&mut stage),
        [(1, vec![observed_address(1)]), (1, vec![observed_address(2)])],
        "two of one neighbor"
    );
    answer(&mut stage, 3, 7, 100, &[2]);
    answer(&mut stage, 3, 8, 100, &[5]);
    answer(&mut stage, 3, 7, 101, &[5]);
    assert_eq!(answered(&mut stage), [], "known, to no question, and of somebody else");
    answer(&mut stage, 3, 7, 100, &[5]);
    assert_eq!(answered(&mut stage), [(1, vec![observed_address(5)])]);
    stage.run_for(10 * SECOND);
    stage.log.clear();
    answer(&mut stage, 4, 7, 100, &[6]);
    assert_eq!(answered(&mut stage), [], "too late");
}

/// Hole punching must not amplify traffic. If an attacker spoofs a victim's address, the attacker must have
/// to send more than the victim receives.
#[test]
fn target_punches_holes_only_for_known_members() {
    let mut stage = stage();
    send_introduce(&mut stage, 1, introduce(7, ME, 999, 1));
    assert_eq!(stage.hole_punches, [], "nobody knows it");
    for port in [1, 2, 2, 3, 4] {
        send_introduce(&mut stage, 1, introduce(8, ME, 100, port));
    }
    assert_eq!(stage.hole_punches, [observed_address(1), observed_address(2), observed_address(3)]);
    assert_eq!(stage.dials(), [], "the caller dials");
}

#[test]
fn target_dials_dialable_callers_with_rate_limit() {
    let mut stage = stage();
    let ask_as = |stage: &mut Stage, caller: u16| {
        let nonce = stage.log.len() as u64 + 1000 * u64::from(caller);
        send_introduce(
            stage,
            1 + caller % 4,
            Introduce { dialable: true, ..introduce(nonce, ME, caller, 1) },
        );
    };
    for _ in 0..5 {
        ask_as(&mut stage, 100);
        stage.run_for(SECOND);
    }
    assert_eq!(stage.dials_of(100).len(), 1);
    for caller in 101..160 {
        ask_as(&mut stage, caller);
    }
    assert!(stage.dials().len() <= 36, "32 in a minute, and what has come back: {}", stage.dials().len());
    assert!(stage.dials().len() >= 32);
    stage.run_for(10 * SECOND);
    ask_as(&mut stage, 100);
    assert_eq!(stage.dials_of(100).len(), 2);
}

#[test]
fn target_dials_a_caller_that_has_only_relays() {
    let mut stage = stage();
    let facts = MemberFacts { incarnation: 1, ..stage.record(100, 1).facts().clone() };
    let facts = MemberFacts { addresses: vec![RelayAddress::UNKNOWN.to_entry()], ..facts };
    let record = facts.unsigned().sign(Signature::from_bytes([7; 64]));
    stage.answers.insert(100, DialResponse::Fail(DialFailure::Unreachable(String::new())));
    stage.control(stage.link(1), ControlFrame::Members(vec![Member { status: MemberStatus::Alive, record }]));
    stage.log.clear();
    send_introduce(&mut stage, 1, introduce(1, ME, 100, 1));
    assert_eq!(stage.dials_of(100).len(), 1);
}

#[test]
fn target_ignores_introduction_if_inactive_or_caller_is_banned_or_linked() {
    type Change<'a> = &'a dyn Fn(&mut Stage);
    let cases: [(&str, Change<'_>); 4] = [
        ("rests", &|stage| stage.node.suspend(stage.now)),
        ("leaves", &|stage| stage.node.leave(stage.now)),
        ("has banned it", &|stage| stage.node.ban(stage.now, id(100), 60 * SECOND).unwrap()),
        ("has a link to it", &|stage| stage.connect_near([100])),
    ];
    for (what, change) in cases {
        let mut stage = stage();
        let link = stage.link(1);
        change(&mut stage);
        let asked = Introduce { dialable: true, ..introduce(7, ME, 100, 1) };
        stage.input(Input::Control { link, frame: ControlFrame::Introduce(asked) });
        assert!(stage.hole_punches.is_empty() && stage.dials_of(100).is_empty(), "who {what}");
    }
}

#[test]
fn introduction_on_legacy_link_is_a_violation() {
    let node = NodeAddress::new(id(100), [observed_address(1)]).unwrap();
    let frames = [
        ControlFrame::Introduce(introduce(7, id(100), 1, 1)),
        ControlFrame::Introduced(Introduced { nonce: 7, node }),
    ];
    for frame in frames {
        let mut stage = Stage::without_audits(Config::default());
        stage.features = Features::from_bits(Features::SUPPORTED.bits() & !Features::INTRODUCTIONS.bits());
        stage.connect_near([1, 2]);
        let link = stage.link(1);
        stage.control(link, frame);
        assert!(!stage.is_neighbor(1) && stage.is_neighbor(2));
    }
}

/// Returns the nonces of the `Introduce` frames sent to neighbor 2.
fn own_introduce_nonces(stage: &Stage) -> Vec<u64> {
    let questions = stage.log.iter().filter_map(|(_, to, action)| match action {
        Action::Send(ControlFrame::Introduce(introduce)) if *to == 2 => Some(introduce.nonce),
        _ => None,
    });
    questions.collect()
}

#[test]
fn caller_requests_introduction_and_dials_the_result() {
    let mut stage = stage();
    let wanted = 100; // its record has no address
    stage.node.send_direct(stage.now, id(wanted), "psst".into()).unwrap();
    stage.drain();
    let asked = |to| stage.sent(to, |frame| matches!(frame, ControlFrame::Introduce(_))).len();
    assert_eq!([1, 2, 3, 4].map(asked), [1; 4], "all neighbors are asked");
    assert_eq!(stage.dials(), []);
    let nonce = own_introduce_nonces(&stage)[0];
    stage.answers.insert(wanted, DialResponse::Hang);
    answer(&mut stage, 2, nonce, wanted, &[1, 2, 3]);
    answer(&mut stage, 3, nonce, wanted, &[1]);
    assert_eq!(stage.dials().into_iter().map(|(_, n)| n).collect::<Vec<_>>(), [wanted], "once");
}

#[test]
fn target_banned_during_introduction_is_not_dialed() {
    let mut stage = stage();
    stage.node.send_direct(stage.now, id(100), "psst".into()).unwrap();
    stage.drain();
    let nonce = own_introduce_nonces(&stage)[0];
    stage.node.ban(stage.now, id(100), 60 * SECOND).unwrap();
    answer(&mut stage, 2, nonce, 100, &[1]);
    assert_eq!(stage.dials(), []);
}

/// The first introduction may fail because the target had no neighbor that could answer on its behalf.
#[test]
fn introduction_is_retried_while_messages_are_pending() {
    let mut stage = stage();
    stage.node.send_direct(stage.now, id(100), "psst".into()).unwrap();
    stage.run_for(7 * SECOND);
    stage.node.send_direct(stage.now, id(100), "again".into()).unwrap();
    stage.run_for(30 * SECOND);
    let asked = own_introduce_nonces(&stage).len();
    assert!((5..=7).contains(&asked), "every three seconds for seventeen, not {asked} times");
}

/// When the application opens a byte stream to a member, the core has no pending dial whose failure would
/// trigger a retry. The core must therefore retry the introduction by itself.
#[test]
fn introduction_is_retried_for_a_byte_stream() {
    let mut stage = stage();
    stage.node.approach(stage.now, id(100)).unwrap();
    stage.run_for(9 * SECOND);
    assert!((3..=4).contains(&own_introduce_nonces(&stage).len()), "{:?}", own_introduce_nonces(&stage));
}

/// The node requests an introduction after one second, even though its dial is still pending.
#[test]
fn hanging_dial_triggers_introduction_after_a_second() {
    let mut stage = stage();
    stage.answers.insert(50, DialResponse::Hang);
    stage.dialable_peers.insert(50);
    stage.report_alive(1, [50]);
    stage.node.send_direct(stage.now, id(50), "psst".into()).unwrap();
    stage.drain();
    stage.run_for(SECOND / 2);
    stage.node.send_direct(stage.now, id(50), "again".into()).unwrap();
    stage.drain();
    let asked = (own_introduce_nonces(&stage).len(), stage.dials_of(50).len());
    assert_eq!(asked, (0, 1), "it has its time, and one dial is enough");
    stage.run_for(SECOND);
    assert_eq!(own_introduce_nonces(&stage).len(), 1);
}

/// A member with enough neighbors may still accept a direct link.
#[test]
fn busy_member_is_redialed_for_direct_message() {
    let mut stage = Stage::without_audits(Config::default());
    stage.connect_near([1]);
    stage.dialable_peers.insert(50);
    stage.answers.insert(50, DialResponse::Refuse(RefuseReason::NodeBusy));
    stage.report_alive(1, [50]);
    // The node needs neighbors, and dials the member as one.
    stage.run_until(30 * SECOND, "a dial", |stage| !stage.dials_of(50).is_empty());
    stage.node.send_direct(stage.now, id(50), "psst".into()).unwrap();
    stage.drain();
    assert_eq!(stage.dials_of(50).len(), 1);
    stage.run_for(Duration::from_millis(100));
    assert_eq!(stage.dials_of(50).len(), 2);
}

#[test]
fn direct_send_fails_if_target_has_no_address_and_cannot_be_introduced() {
    let mut stage = Stage::without_audits(Config::default());
    stage.features = Features::from_bits(Features::SUPPORTED.bits() & !Features::INTRODUCTIONS.bits());
    stage.connect_near([1]);
    stage.report_alive(1, [100]);
    assert!(stage.node.send_direct(stage.now, id(100), "psst".into()).is_err());
}
