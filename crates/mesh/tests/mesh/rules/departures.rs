//! Tests of the rate limit on a neighbor that reports the departures of invented members.

use peerchannel_mesh::Config;
use peerchannel_wire::{ControlFrame, MemberContent, MemberDigest, MemberRange, MemberStatus, MemberSum};

use crate::stage::{SECOND, Stage, id};

const NEIGHBOR: u16 = 1;

/// Has the neighbor report 5,000 departures at once, and returns how many of them the node stores.
fn stored_departures(starts_comparison: bool) -> usize {
    let mut stage = Stage::without_audits(Config::default());
    stage.connect_near([NEIGHBOR]);
    let is_digest = |frame: &ControlFrame| matches!(frame, ControlFrame::MemberDigest(_));
    stage.run_until(120 * SECOND, "no comparison is in progress", |stage| {
        stage.sent(NEIGHBOR, is_digest).last().is_some_and(|at| stage.now.since(*at) > 5 * SECOND)
    });
    if starts_comparison {
        let range =
            MemberRange { from: None, until: None, content: MemberContent::Sum(MemberSum::default()) };
        let digest = MemberDigest { level: 0, members: 2, ranges: vec![range] };
        stage.control(stage.link(NEIGHBOR), ControlFrame::MemberDigest(digest));
    }
    let invented = 1000..6000;
    for first in invented.clone().step_by(50) {
        stage.report(NEIGHBOR, first..first + 50, MemberStatus::Left);
    }
    invented.filter(|n| stage.node.member(id(*n)).is_some()).count()
}

#[test]
fn gossiped_departures_of_unknown_members_are_rate_limited() {
    let stored = stored_departures(false);
    assert!((64..200).contains(&stored), "{stored}");
}

#[test]
fn comparison_admits_more_departures_but_cannot_evict_the_tombstones() {
    let stored = stored_departures(true);
    assert!((1024..Config::default().members_max / 3).contains(&stored), "{stored}");
}
