//! Introductions to members that cannot be dialed, as seen from one node: docs/protocol.md section 5.11.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_mesh::{Config, Input};
use peerchannel_wire::{ControlFrame, Features, Introduce, Introduced, NodeAddress, NodeId, RefuseReason};

use crate::stage::{Answer, Did, ME, SECOND, Stage, id};

/// Returns a node with four neighbors that knows further members.
fn stage() -> Stage {
    let mut stage = Stage::without_audits(Config::default());
    stage.near(1..=4);
    stage.teach(1, 100..160);
    stage.run_for(10 * SECOND);
    stage.log.clear();
    stage
}

/// Returns an observed public address with the given port.
fn place(port: u16) -> SocketAddr {
    ([203, 0, 113, 2], port).into()
}

fn question(nonce: u64, node: NodeId, caller: u16, port: u16) -> Introduce {
    Introduce { nonce, node, caller: id(caller), seen: Some(place(port)), dialable: false }
}

fn ask(stage: &mut Stage, by: u16, question: Introduce) {
    let link = stage.link(by);
    stage.control(link, ControlFrame::Introduce(question));
}

fn answer(stage: &mut Stage, by: u16, nonce: u64, node: u16, ports: &[u16]) {
    let node = NodeAddress::new(id(node), ports.iter().map(|port| place(*port))).unwrap();
    let link = stage.link(by);
    stage.control(link, ControlFrame::Introduced(Introduced { nonce, node }));
}

/// Clears the log, and returns the recipient and observed caller address of each `Introduce` in it.
fn passed(stage: &mut Stage) -> Vec<(u16, SocketAddr)> {
    let log = std::mem::take(&mut stage.log);
    let questions = log.into_iter().filter_map(|(_, to, did)| match did {
        Did::Send(ControlFrame::Introduce(question)) => question.seen.map(|seen| (to, seen)),
        _ => None,
    });
    let mut passed: Vec<_> = questions.collect();
    passed.sort_unstable();
    passed
}

/// Clears the log, and returns the recipient and target addresses of each `Introduced` in it.
fn answered(stage: &mut Stage) -> Vec<(u16, Vec<SocketAddr>)> {
    let log = std::mem::take(&mut stage.log);
    let answers = log.into_iter().filter_map(|(_, to, did)| match did {
        Did::Send(ControlFrame::Introduced(answer)) => Some((to, answer.node.addresses().to_vec())),
        _ => None,
    });
    answers.collect()
}

#[test]
fn a_question_goes_on_with_the_place_where_its_caller_is_seen() {
    let mut stage = stage();
    let seen = stage.address(1);
    ask(&mut stage, 1, question(7, id(100), 1, 1));
    assert_eq!(passed(&mut stage), [(2, seen), (3, seen), (4, seen)], "not where it says itself");
    ask(&mut stage, 2, Introduce { seen: Some(seen), ..question(7, id(100), 1, 1) });
    assert_eq!(passed(&mut stage), [], "a copy");
    for port in [1, 2, 3] {
        ask(&mut stage, 2, question(7, id(100), 1, port));
    }
    let others = [1, 3, 4].map(|to| [(to, place(1)), (to, place(2))]).concat();
    assert_eq!(passed(&mut stage), others, "others see it elsewhere, up to three places in all");
}

#[test]
fn a_question_of_others_goes_to_seven_neighbors() {
    let mut stage = Stage::without_audits(Config::default());
    stage.near(1..=12);
    stage.run_for(10 * SECOND);
    stage.log.clear();
    ask(&mut stage, 1, question(7, id(100), 100, 1));
    assert_eq!(passed(&mut stage).len(), 7);
}

#[test]
fn nobody_asks_more_than_a_number_of_questions_in_a_minute() {
    let mut stage = stage();
    let mut passed_of = |caller: u16, nonces: std::ops::Range<u64>| {
        let asked = nonces.filter(|nonce| {
            ask(&mut stage, 3, question(*nonce, id(100), caller, 1));
            !passed(&mut stage).is_empty()
        });
        asked.count()
    };
    assert_eq!((passed_of(3, 0..300), passed_of(101, 1000..1500)), (64, 256), "its own, and others'");
}

#[test]
fn who_has_a_link_to_the_wanted_one_tells_it_and_says_where_it_is_now() {
    let mut stage = stage();
    ask(&mut stage, 1, question(7, id(3), 1, 1));
    let log = stage.log.len();
    let asked = passed(&mut stage);
    assert!(log == 2 && asked.len() == 1 && asked[0].0 == 3, "it is told, and nobody else: {asked:?}");
    // The QUIC connection migrates to another address.
    let link = stage.link(3);
    stage.input(Input::Moved { link, address: place(9) });
    ask(&mut stage, 1, question(8, id(3), 1, 1));
    assert_eq!(answered(&mut stage), [(1, vec![place(9)])]);
}

#[test]
fn answers_go_back_to_who_asked_for_ten_seconds_and_no_neighbor_silences_another() {
    let mut stage = stage();
    ask(&mut stage, 1, question(7, id(100), 1, 1));
    stage.log.clear();
    for port in [1, 1, 2, 3, 4] {
        answer(&mut stage, 2, 7, 100, &[port]);
    }
    assert_eq!(answered(&mut stage), [(1, vec![place(1)]), (1, vec![place(2)])], "two of one neighbor");
    answer(&mut stage, 3, 7, 100, &[2]);
    answer(&mut stage, 3, 8, 100, &[5]);
    answer(&mut stage, 3, 7, 101, &[5]);
    assert_eq!(answered(&mut stage), [], "known, to no question, and of somebody else");
    answer(&mut stage, 3, 7, 100, &[5]);
    assert_eq!(answered(&mut stage), [(1, vec![place(5)])]);
    stage.run_for(10 * SECOND);
    stage.log.clear();
    answer(&mut stage, 4, 7, 100, &[6]);
    assert_eq!(answered(&mut stage), [], "too late");
}

/// A hole punch costs the host at a spoofed address less than it cost the attacker.
#[test]
fn the_wanted_one_lets_members_in_where_they_are_seen() {
    let mut stage = stage();
    ask(&mut stage, 1, question(7, ME, 999, 1));
    assert_eq!(stage.knocks, [], "nobody knows it");
    for port in [1, 2, 2, 3, 4] {
        ask(&mut stage, 1, question(8, ME, 100, port));
    }
    assert_eq!(stage.knocks, [place(1), place(2), place(3)]);
    assert_eq!(stage.dials(), [], "the caller dials");
}

#[test]
fn the_wanted_one_dials_callers_that_can_be_dialed_and_each_of_them_seldom() {
    let mut stage = stage();
    let ask_as = |stage: &mut Stage, caller: u16| {
        let nonce = stage.log.len() as u64 + 1000 * u64::from(caller);
        ask(stage, 1 + caller % 4, Introduce { dialable: true, ..question(nonce, ME, caller, 1) });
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
fn whoever_leaves_or_rests_or_has_banned_the_caller_or_a_link_to_it_lets_nobody_in() {
    type Change<'a> = &'a dyn Fn(&mut Stage);
    let cases: [(&str, Change<'_>); 4] = [
        ("rests", &|stage| stage.node.suspend(stage.now)),
        ("leaves", &|stage| stage.node.leave(stage.now)),
        ("has banned it", &|stage| stage.node.ban(stage.now, id(100), 60 * SECOND).unwrap()),
        ("has a link to it", &|stage| stage.near([100])),
    ];
    for (what, change) in cases {
        let mut stage = stage();
        let link = stage.link(1);
        change(&mut stage);
        let asked = Introduce { dialable: true, ..question(7, ME, 100, 1) };
        stage.input(Input::Control { link, frame: ControlFrame::Introduce(asked) });
        assert!(stage.knocks.is_empty() && stage.dials_of(100).is_empty(), "who {what}");
    }
}

#[test]
fn without_the_feature_these_frames_are_a_violation() {
    let node = NodeAddress::new(id(100), [place(1)]).unwrap();
    let frames = [
        ControlFrame::Introduce(question(7, id(100), 1, 1)),
        ControlFrame::Introduced(Introduced { nonce: 7, node }),
    ];
    for frame in frames {
        let mut stage = Stage::without_audits(Config::default());
        stage.features = Features::from_bits(Features::SUPPORTED.bits() & !Features::INTRODUCTIONS.bits());
        stage.near([1, 2]);
        let link = stage.link(1);
        stage.control(link, frame);
        assert!(!stage.is_neighbor(1) && stage.is_neighbor(2));
    }
}

/// Returns the nonces of the `Introduce` frames sent to neighbor 2.
fn own_questions(stage: &Stage) -> Vec<u64> {
    let questions = stage.log.iter().filter_map(|(_, to, did)| match did {
        Did::Send(ControlFrame::Introduce(question)) if *to == 2 => Some(question.nonce),
        _ => None,
    });
    questions.collect()
}

#[test]
fn whoever_cannot_dial_a_member_asks_for_it_and_dials_where_it_is_said_to_be() {
    let mut stage = stage();
    let wanted = 100; // its record has no address
    stage.node.send_direct(stage.now, id(wanted), "psst".into()).unwrap();
    stage.drain();
    let asked = |to| stage.sent(to, |frame| matches!(frame, ControlFrame::Introduce(_))).len();
    assert_eq!([1, 2, 3, 4].map(asked), [1; 4], "all neighbors are asked");
    assert_eq!(stage.dials(), []);
    let nonce = own_questions(&stage)[0];
    stage.answers.insert(wanted, Answer::Hang);
    answer(&mut stage, 2, nonce, wanted, &[1, 2, 3]);
    answer(&mut stage, 3, nonce, wanted, &[1]);
    assert_eq!(stage.dials().into_iter().map(|(_, n)| n).collect::<Vec<_>>(), [wanted], "once");
}

#[test]
fn nobody_is_dialed_who_is_not_wanted_any_more() {
    let mut stage = stage();
    stage.node.send_direct(stage.now, id(100), "psst".into()).unwrap();
    stage.drain();
    let nonce = own_questions(&stage)[0];
    stage.node.ban(stage.now, id(100), 60 * SECOND).unwrap();
    answer(&mut stage, 2, nonce, 100, &[1]);
    assert_eq!(stage.dials(), []);
}

/// The target may have had no neighbor that could answer for it.
#[test]
fn a_member_that_is_not_found_is_asked_for_again_while_something_waits_for_it() {
    let mut stage = stage();
    stage.node.send_direct(stage.now, id(100), "psst".into()).unwrap();
    stage.run_for(7 * SECOND);
    stage.node.send_direct(stage.now, id(100), "again".into()).unwrap();
    stage.run_for(30 * SECOND);
    let asked = own_questions(&stage).len();
    assert!((5..=7).contains(&asked), "every three seconds for seventeen, not {asked} times");
}

/// For a byte stream the core has no pending dial whose failure could trigger a retry.
#[test]
fn a_member_that_is_wanted_for_a_stream_is_asked_for_again_too() {
    let mut stage = stage();
    stage.node.approach(stage.now, id(100)).unwrap();
    stage.run_for(9 * SECOND);
    assert!((3..=4).contains(&own_questions(&stage).len()), "{:?}", own_questions(&stage));
}

/// An introduction is requested after one second, regardless of the pending dial.
#[test]
fn a_message_to_a_member_that_is_just_being_dialed_does_not_depend_on_that() {
    let mut stage = stage();
    stage.answers.insert(50, Answer::Hang);
    stage.addressed.insert(50);
    stage.teach(1, [50]);
    stage.node.send_direct(stage.now, id(50), "psst".into()).unwrap();
    stage.drain();
    stage.run_for(SECOND / 2);
    stage.node.send_direct(stage.now, id(50), "again".into()).unwrap();
    stage.drain();
    let asked = (own_questions(&stage).len(), stage.dials_of(50).len());
    assert_eq!(asked, (0, 1), "it has its time, and one dial is enough");
    stage.run_for(SECOND);
    assert_eq!(own_questions(&stage).len(), 1);
}

/// A member with enough neighbors may still accept a direct link.
#[test]
fn a_member_that_refuses_to_be_a_neighbor_is_dialed_for_the_message() {
    let mut stage = Stage::without_audits(Config::default());
    stage.near([1]);
    stage.addressed.insert(50);
    stage.answers.insert(50, Answer::Refuse(RefuseReason::NodeBusy));
    stage.teach(1, [50]);
    // The node needs neighbors, and dials the member as one.
    stage.run_until(30 * SECOND, "a dial", |stage| !stage.dials_of(50).is_empty());
    stage.node.send_direct(stage.now, id(50), "psst".into()).unwrap();
    stage.drain();
    assert_eq!(stage.dials_of(50).len(), 1);
    stage.run_for(Duration::from_millis(100));
    assert_eq!(stage.dials_of(50).len(), 2);
}

#[test]
fn without_a_neighbor_that_could_pass_it_on_a_message_fails_at_once() {
    let mut stage = Stage::without_audits(Config::default());
    stage.features = Features::from_bits(Features::SUPPORTED.bits() & !Features::INTRODUCTIONS.bits());
    stage.near([1]);
    stage.teach(1, [100]);
    assert!(stage.node.send_direct(stage.now, id(100), "psst".into()).is_err());
}
