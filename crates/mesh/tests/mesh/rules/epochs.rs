//! Tests of how a node handles claims that its identity has been used with another epoch (docs/protocol.md
//! section 3.12).

use peerchannel_mesh::{Config, Event, Input, Output};
use peerchannel_wire::limits::SEQUENCE_MAX;
use peerchannel_wire::{
    ChannelName, ControlFrame, Epoch, EpochNotice, Extension, JoinState, MemberFacts, MemberName, NodeId,
    Signature,
};

use crate::stage::{ME, SECOND, Stage, id};

fn linked() -> Stage {
    let mut stage = Stage::new(&Config::default());
    stage.connect_near([1, 2]);
    stage
}

fn claim(node: NodeId, epoch: u64) -> ControlFrame {
    Extension::EpochNotice(EpochNotice::unsigned(node, Epoch::new(epoch).unwrap())).to_frame()
}

fn raises(stage: &Stage) -> usize {
    stage.events.iter().filter(|event| matches!(event, Event::EpochStale { .. })).count()
}

#[test]
fn node_trusts_only_plausible_unsigned_epoch_claims_soon_after_joining() {
    for (uptime, epoch, expected) in [(0, 5, 1), (31, 5, 0), (0, (1 << 48) + 1, 0), (0, SEQUENCE_MAX, 0)] {
        let mut stage = linked();
        stage.run_for(uptime * SECOND);
        stage.control(stage.link(1), claim(ME, epoch));
        assert_eq!(raises(&stage), expected, "epoch {epoch} after {uptime} s");
    }
}

#[test]
fn repeated_unsigned_epoch_claims_are_limited() {
    let mut stage = linked();
    for round in 1..10 {
        stage.control(stage.link(1), claim(ME, 10 * round));
        assert!(stage.node.rejoin(stage.now, Epoch::new(10 * round + 1).unwrap(), None));
        stage.drain();
        stage.connect_near([1]);
    }
    assert_eq!(raises(&stage), 4);
}

#[test]
fn forged_epoch_notice_has_no_effect() {
    for state in [JoinState::Ended, JoinState::Listed, JoinState::Running] {
        let mut stage = linked();
        stage.events.clear();
        let facts = MemberFacts::new(ME, Epoch::new(5).unwrap(), 0, MemberName::default());
        let record = facts.unsigned().sign(Signature::from_bytes([0; 64]));
        let frame = Extension::EpochNotice(EpochNotice::signed(record, state)).to_frame();
        stage.node.handle(stage.now, Input::Control { link: stage.link(1), frame });
        let Some(Output::Verify { job, signer: ME, .. }) = stage.node.poll_output() else {
            panic!("not verified")
        };
        stage.input(Input::Verified { job, valid: false });
        assert_eq!(stage.events, []);
    }
}

#[test]
fn epoch_notices_are_forwarded_once_and_limited_per_link() {
    let mut stage = linked();
    stage.log.clear();
    for n in 0..1000 {
        stage.control(stage.link(1), claim(id(9), n / 2));
    }
    assert_eq!(stage.sent(2, |frame| matches!(frame, ControlFrame::Direct { .. })).len(), 16);
}

#[test]
fn publishing_resumes_if_the_driver_does_not_rejoin() {
    let mut stage = linked();
    stage.control(stage.link(1), claim(ME, 5));
    stage.node.publish(stage.now, &ChannelName::new("c").unwrap(), "x".into()).unwrap();
    stage.run_for(9 * SECOND);
    assert!(stage.pushed.is_empty());
    stage.run_for(2 * SECOND);
    assert!(!stage.pushed.is_empty());
}
