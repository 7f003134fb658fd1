//! Tests of traffic amplification: the bytes that a node sends to its other neighbors per byte that it
//! receives from a hostile neighbor.
//!
//! Replies to the hostile neighbor are not counted, because that neighbor's read rate bounds them.

use bytes::Bytes;
use peerchannel_mesh::{Config, Input};
use peerchannel_wire::{
    ChannelName, ControlFrame, Epoch, GrantId, Introduce, Member, MemberMark, MemberStatus, NodeAddress,
    Revocation, RollCall, Route, Sequence, Shuffle, ShuffledNode, StreamId, StreamRange, Tree, TreeProbe,
};

use crate::stage::{Action, SECOND, Stage, id};

const ATTACKER: u16 = 1;

/// Per-packet overhead in bytes: IP, UDP and QUIC headers, and the AEAD tag.
const PACKET: usize = 55;

/// Maximum bytes that a node may send to its honest neighbors per byte received from a hostile neighbor.
const LIMIT: f64 = 8.0;

/// Returns the wire bytes of the control frames that the node sent to its honest neighbors.
fn bytes_to_others(stage: &Stage) -> usize {
    let to_others = stage.log.iter().filter(|(_, peer, _)| *peer != ATTACKER);
    to_others
        .map(|(.., action)| if let Action::Send(frame) = action { PACKET + frame.encode().len() } else { 0 })
        .sum()
}

/// Runs an attack for a minute. Returns the bytes that the attacker sent, and the bytes that the node sent in
/// addition to its normal traffic.
fn measure_traffic(frames_sent: u32, mut make: impl FnMut(u64) -> ControlFrame) -> (usize, usize) {
    let run = |frames: &mut dyn FnMut(u64) -> Option<ControlFrame>| {
        let mut stage = Stage::without_audits(Config::default());
        // Use the usual maximum of neighbors, each of which receives the forwarded frames.
        stage.connect_near(1..=12);
        stage.run_for(10 * SECOND);
        let (before, mut sent) = (bytes_to_others(&stage), 0);
        for number in 0..u64::from(frames_sent) {
            if let Some(frame) = frames(number).filter(|_| stage.is_neighbor(ATTACKER)) {
                sent += PACKET + frame.encode().len();
                let link = stage.link(ATTACKER);
                stage.input(Input::Control { link, frame });
            }
            stage.run_for(60 * SECOND / frames_sent);
        }
        stage.run_for(10 * SECOND);
        (sent, bytes_to_others(&stage) - before)
    };
    let (_, usual) = run(&mut |_| None);
    let (sent, all) = run(&mut |number| Some(make(number)));
    (sent, all.saturating_sub(usual))
}

/// Returns the bytes sent to other neighbors per byte from the attacker.
fn factor(frames: u32, what: &str, make: &mut dyn FnMut(u64) -> ControlFrame) -> f64 {
    let (sent, caused) = measure_traffic(frames, make);
    let factor = caused as f64 / sent as f64;
    println!("{what:<28}{sent:>9} bytes cause {caused:>9}: {factor:.2}");
    factor
}

#[test]
fn control_frame_amplification_is_at_most_eightfold() {
    let stage = Stage::new(&Config::default());
    let peer = |number: u64| 100 + u16::try_from(number % 20_000).unwrap();
    let mut worst = 0.0_f64;
    let mut check_at = |frames: u32, what: &str, make: &mut dyn FnMut(u64) -> ControlFrame| {
        worst = worst.max(factor(frames, what, make));
    };
    // Send introductions at the highest rate that is still forwarded.
    for (what, frames, caller) in [("introductions", 60, ATTACKER), ("introductions of others", 250, 99)] {
        check_at(frames, what, &mut |nonce| {
            let seen = Some(([192, 0, 2, 1], 4000).into());
            let (node, caller) = (id(peer(nonce)), id(caller));
            ControlFrame::Introduce(Introduce { nonce, node, caller, seen, dialable: true })
        });
    }
    let mut check = |what: &str, make: &mut dyn FnMut(u64) -> ControlFrame| check_at(3000, what, make);
    check("pings", &mut ControlFrame::Ping);
    check("questions about suspects", &mut |nonce| ControlFrame::Probe {
        node: id(peer(nonce)),
        nonce,
        spread: true,
    });
    check("new members", &mut |number| {
        ControlFrame::Members(vec![Member {
            status: MemberStatus::Alive,
            record: stage.record(peer(number), 1),
        }])
    });
    check("a member that joins again", &mut |number| {
        ControlFrame::Members(vec![Member {
            status: MemberStatus::Alive,
            record: stage.record(99, number + 1),
        }])
    });
    check("doubts", &mut |number| {
        let (node, epoch) = (id(2 + u16::try_from(number % 7).unwrap()), Epoch::new(1).unwrap());
        let incarnation = u32::try_from(number).unwrap();
        ControlFrame::MemberDoubt(vec![MemberMark { node, epoch, incarnation, status: MemberStatus::Failed }])
    });
    check("shuffles", &mut |number| {
        let address = NodeAddress::new(id(peer(number)), [([192, 0, 2, 1], 4000).into()]).unwrap();
        ControlFrame::Shuffle(Shuffle::new(8, vec![ShuffledNode { address, coordinate: None, age_s: 0 }]))
    });
    check("roots of trees", &mut |number| {
        let root = id(ATTACKER);
        let probe = TreeProbe { tree: Tree::Own(root), root, round: number, distance_us: 0, limb: 0 };
        ControlFrame::TreeProbes(vec![probe])
    });
    check("many of them at once", &mut |round| {
        let root = id(ATTACKER);
        let probe = |number| TreeProbe { tree: Tree::Shared(number), root, round, distance_us: 0, limb: 0 };
        ControlFrame::TreeProbes((0..8).map(probe).collect())
    });
    check("direct messages", &mut |nonce| ControlFrame::Direct { nonce, payload: Bytes::from_static(b"x") });
    assert!(worst <= LIMIT, "{worst:.2} bytes to others for each of the neighbor's");
}

/// A node forwards some kinds of control frames to every neighbor, as it does messages. Each neighbor must
/// get only one copy.
#[test]
fn broadcast_frames_are_forwarded_once_per_neighbor() {
    let revoked = factor(1000, "revoked tickets", &mut |number| {
        let mut grant = [7; 16];
        grant[..8].copy_from_slice(&number.to_be_bytes());
        let expires_ms = 60 * 60 * 1000;
        ControlFrame::Revocations(vec![Revocation { grant: GrantId::from_bytes(grant), expires_ms }])
    });
    let stream = StreamId {
        origin: id(ATTACKER),
        epoch: Epoch::new(1).unwrap(),
        channel: ChannelName::new("c").unwrap(),
    };
    let messages = StreamRange::new(stream, Sequence::new(1).unwrap(), Sequence::new(1).unwrap()).unwrap();
    let called = factor(3000, "questions who has a message", &mut |nonce| {
        ControlFrame::RollCall(RollCall {
            nonce,
            messages: messages.clone(),
            route: Route::AllLinks,
            count: true,
        })
    });
    for factor in [revoked, called] {
        assert!((10.9..=11.1).contains(&factor), "{factor:.2} for eleven others");
    }
}
