//! Unit tests of the membership component, which run without a `Node`.

use peerchannel_wire::{MemberFacts, MemberName, MemberStatus, Signature};

use super::*;

/// The components on which `Membership` depends, set up for its tests.
struct Lower {
    cx: Context,
    links: Links,
}

fn lower() -> Lower {
    let cx = Context::for_tests();
    Lower { links: Links::default(), cx }
}

impl Membership {
    /// Adds a dialable member. Every byte of its id is `n`.
    pub(crate) fn add_member(&mut self, env: &mut Env<'_>, n: u8) -> NodeId {
        let node = NodeId::from_bytes([n; 32]);
        let facts = MemberFacts::new(node, Epoch::new(1).unwrap(), 0, MemberName::default());
        let facts = MemberFacts { addresses: vec![([192, 0, 2, n], 1000).into()], dialable: true, ..facts };
        let record = facts.unsigned().sign(Signature::from_bytes([0; 64]));
        self.apply(env, Time::ZERO, None, &Member { status: MemberStatus::Alive, record });
        node
    }
}

#[test]
fn suspect_is_reported_as_failed_if_no_member_links_to_it() {
    let mut lower = lower();
    let mut membership = Membership::new(&lower.cx, NonZeroU32::MIN);
    let env = &mut membership_env!(lower);
    let node = membership.add_member(env, 1);
    assert!(matches!(membership.poll_event(), Some(MembershipEvent::Changed(_))));
    assert!(membership.suspect(env, Time::ZERO, node));
    membership.on_suspicion_deadline(env, env.cx.timers.next().unwrap(), node);
    assert!(matches!(membership.poll_event(), Some(MembershipEvent::Failed { alive: 0, .. })));
    assert!(!membership.members().is_alive(node));
}

/// Covers a member table that stores only a sample of the members. The suspected member is outside that
/// sample, and was stored only because it was a neighbor.
#[test]
fn member_outside_the_sample_is_removed_when_its_suspicion_ends() {
    let mut lower = lower();
    let mut membership = Membership::new(&lower.cx, NonZeroU32::MIN);
    let env = &mut membership_env!(lower);
    let nodes: Vec<NodeId> = (1..=40).map(|n| membership.add_member(env, n)).collect();
    let node = nodes.into_iter().find(|node| !membership.members.is_inside_at(*node, 8)).unwrap();
    membership.members.set_linked(node, true);
    assert!(membership.suspect(env, Time::ZERO, node));
    membership.clear_suspicion(env, node);
    membership.members.set_level(8);
    assert!(membership.members.get(node).is_none(), "it had no link any more");
}
