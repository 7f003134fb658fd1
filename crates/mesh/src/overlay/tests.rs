//! Unit tests of the overlay component, which run without a `Node`.

use std::num::NonZeroU32;

use peerchannel_wire::LinkKind;

use super::*;
use crate::context::{DialPurpose, Timer};
use crate::membership::membership_env;
use crate::output::Output;
use crate::time::Time;

/// The other components that `Overlay` borrows in these tests.
struct Lower {
    cx: Context,
    links: Links,
    membership: Membership,
    policy: Policy,
}

fn lower() -> Lower {
    let cx = Context::for_tests();
    Lower {
        links: Links::default(),
        membership: Membership::new(&cx, NonZeroU32::MIN),
        policy: Policy::new(Time::ZERO),
        cx,
    }
}

fn knowing(members: u8) -> (Overlay, Lower) {
    let mut lower = lower();
    for n in 1..=members {
        lower.membership.add_member(&mut membership_env!(lower), n);
    }
    lower.cx.outputs.by_ref().for_each(drop);
    (Overlay::new(&mut lower.cx), lower)
}

#[test]
fn node_with_too_few_neighbors_keeps_the_link_opened_for_a_liveness_check() {
    let (mut overlay, mut lower) = knowing(1);
    let env = &mut overlay_env!(lower);
    overlay.probe_liveness(env, Time::ZERO);
    let Some(Output::Dial { candidate, .. }) = env.cx.outputs.next() else { unreachable!("no dial") };
    assert!(overlay.lacks(env, candidate.node.unwrap()));
}

#[test]
fn liveness_dial_does_not_count_as_a_far_link() {
    let (mut overlay, mut lower) = knowing(20);
    let env = &mut overlay_env!(lower);
    let now = Time::ZERO + Duration::from_secs(600);
    for _ in 0..8 {
        overlay.probe_liveness(env, now);
    }
    assert!(env.cx.dials.values().filter(|dial| dial.purpose == DialPurpose::Liveness).count() >= 4);
    assert_eq!(overlay.kind_wanted(env, now), LinkKind::Far);
}

#[test]
fn pruning_the_only_surplus_link_does_not_schedule_more_pruning() {
    let (mut overlay, mut lower) = knowing(20);
    for n in 0..=lower.cx.config.neighbors_target {
        lower.links.add_neighbor(&mut lower.cx, 1 + u8::try_from(n).unwrap());
    }
    let config = std::sync::Arc::make_mut(&mut lower.cx.config);
    (config.neighbors_high, config.dialable_high) = (config.neighbors_target, config.neighbors_target);
    overlay.prune(&mut overlay_env!(lower), Time::ZERO + Duration::from_secs(60));
    assert!(matches!(overlay.poll_event(), Some(OverlayEvent::Disconnect(_))));
    assert!(!lower.cx.timers.is_set(&Timer::Prune));
}
