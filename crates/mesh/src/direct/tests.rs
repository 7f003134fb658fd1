//! Unit tests of the direct messaging component, which run without a `Node`.

use std::num::NonZeroU32;

use peerchannel_wire::NodeId;

use super::*;
use crate::output::{DirectError, Event, Output};
use crate::time::Time;

/// The components on which `Direct` depends, set up for its tests.
struct Lower {
    cx: Context,
    links: Links,
    membership: Membership,
    policy: Policy,
    overlay: Overlay,
}

fn lower() -> Lower {
    let mut cx = Context::for_tests();
    Lower {
        links: Links::default(),
        membership: Membership::new(&cx, NonZeroU32::MIN),
        policy: Policy::new(Time::ZERO),
        overlay: Overlay::new(&mut cx),
        cx,
    }
}

#[test]
fn direct_message_is_unaffected_by_ack_or_close_of_another_link() {
    let mut lower = lower();
    let [carrier, other] = [1, 2].map(|n| lower.links.add_neighbor(&mut lower.cx, n));
    let (mut direct, env) = (Direct::default(), &mut direct_env!(lower));
    let token = direct.send_direct(env, Time::ZERO, NodeId::from_bytes([1; 32]), "x".into()).unwrap();
    env.cx.outputs.by_ref().for_each(drop);
    direct.on_direct_ack(env, Time::ZERO, other, token);
    direct.forget_link(env, Time::ZERO, other);
    assert!(env.cx.outputs.is_empty());
    direct.forget_link(env, Time::ZERO, carrier);
    let lost = Event::DirectDone { token, result: Err(DirectError::Lost) };
    assert!(matches!(env.cx.outputs.next(), Some(Output::Event(event)) if event == lost));
}
