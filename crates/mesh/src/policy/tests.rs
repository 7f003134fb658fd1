//! Unit tests of the policy component, which run without a `Node`.

use std::num::NonZeroU32;
use std::time::Duration;

use super::*;
use crate::context::Context;
use crate::membership::Membership;

/// The components on which `Policy` depends, set up for its tests.
struct Lower {
    cx: Context,
    links: Links,
    membership: Membership,
}

fn lower() -> Lower {
    let cx = Context::for_tests();
    Lower { links: Links::default(), membership: Membership::new(&cx, NonZeroU32::MIN), cx }
}

#[test]
fn unresponsive_neighbor_is_evicted_unless_it_is_the_last() {
    let evicts = |neighbors: u8| {
        let Lower { mut cx, mut links, membership } = lower();
        let mut policy = Policy::new(Time::ZERO);
        let ids: Vec<LinkId> = (1..=neighbors).map(|n| links.add_neighbor(&mut cx, n)).collect();
        let verdicts = [1, 2, 3, 4].map(|second| {
            policy
                .note_unanswered(&cx, &links, &membership, Time::ZERO + Duration::from_secs(second), ids[0])
                .evict
        });
        (verdicts, policy.avoids(links.get(ids[0]).unwrap().peer))
    };
    assert_eq!(evicts(2), ([false, false, false, true], true));
    assert_eq!(evicts(1), ([false; 4], false));
}
