//! Tests of [`LossRecovery`] together with the subcomponents that it depends on.

use peerchannel_wire::ControlFrame;

use super::*;
use crate::broadcast::env::Env;
use crate::broadcast::env::tests::{Lower, seq};
use crate::broadcast::stream::Loss;
use crate::output::GapReason;

fn at(secs: u64) -> Time {
    Time::ZERO + Duration::from_secs(secs)
}

/// Runs `test` after link 1 has announced a missing message and this node has sent it a pull.
fn after_first_pull(test: impl FnOnce(&mut LossRecovery, &mut Env<'_>, &mut RecoveryParts<'_>, StreamRange)) {
    let mut lower = Lower::new();
    let parts = &mut RecoveryParts {
        streams: &mut StreamTable::new(&lower.cx.config, lower.cx.me.node),
        baseline: &mut JoinBaseline::new(at(0)),
        chunks: &mut ChunkTransfers::default(),
        tree: &mut Plumtree::default(),
        downloads: &Downloads::default(),
        seeding: &Seeding::default(),
        events: &mut VecDeque::new(),
    };
    parts.baseline.fix_baseline(&mut lower.cx);
    let mut recovery = LossRecovery::new(at(0));
    let range = StreamRange::new(lower.stream(9), seq(1), seq(1)).unwrap();
    recovery.on_ihave(&mut lower.env(), parts, at(0), LinkId(1), std::slice::from_ref(&range));
    let pull = (1, ControlFrame::Pull(vec![range.clone()]));
    assert!(!lower.control_frames().contains(&pull), "the message may still be pushed");
    assert_eq!(recovery.poll_repair(&mut lower.env(), parts, at(1), range.stream()), None);
    assert!(lower.control_frames().contains(&pull));
    test(&mut recovery, &mut lower.env(), parts, range);
}

#[test]
fn unanswered_pull_is_reported_as_loss_when_repair_times_out() {
    after_first_pull(|recovery, env, parts, range| {
        let limit = at(0) + env.cx.config.repair_limit;
        let loss = Loss { last: seq(1), reason: GapReason::TimedOut };
        assert_eq!(recovery.poll_repair(env, parts, limit, range.stream()), Some(loss));
    });
}

#[test]
fn refused_pull_is_reported_as_loss_after_the_grace_period() {
    after_first_pull(|recovery, env, parts, range| {
        recovery.on_refused_range(
            env,
            parts,
            at(1),
            LinkId(1),
            std::slice::from_ref(&range),
            GapReason::Gone,
        );
        assert_eq!(recovery.poll_repair(env, parts, at(1), range.stream()), None);
        let loss = Loss { last: seq(1), reason: GapReason::Gone };
        assert_eq!(recovery.poll_repair(env, parts, at(4), range.stream()), Some(loss));
    });
}
