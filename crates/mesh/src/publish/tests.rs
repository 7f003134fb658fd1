//! Unit tests of `Publisher`, run without a `Node`.

use std::num::NonZeroU32;
use std::sync::Arc;

use peerchannel_wire::{ChannelName, Position, Sequence};

use super::*;
use crate::output::{Event, Output};
use crate::time::Time;

/// The other components that `Publisher` borrows in these tests.
struct Lower {
    cx: Context,
    links: Links,
    store: Store,
    membership: Membership,
    policy: Policy,
    broadcast: Broadcast,
    epochs: Epochs,
    best_effort: BestEffort,
}

fn lower() -> Lower {
    let cx = Context::for_tests();
    Lower {
        links: Links::default(),
        store: Store::new(1 << 20),
        membership: Membership::new(&cx, NonZeroU32::MIN),
        policy: Policy::new(Time::ZERO),
        broadcast: Broadcast::new(&cx),
        epochs: Epochs::new(NonZeroU32::MIN),
        best_effort: BestEffort::default(),
        cx,
    }
}

#[test]
fn acknowledgement_cannot_commit_messages_that_were_not_sent() {
    let mut lower = lower();
    let link = lower.links.add_neighbor(&mut lower.cx, 1);
    Arc::make_mut(&mut lower.cx.config).origin_auth = false;
    let (mut publisher, env) = (Publisher::default(), &mut publish_env!(lower));
    let channel = ChannelName::new("c").unwrap();
    let sent = publisher.publish(env, Time::ZERO, &channel, "x".into()).unwrap();
    assert!(publisher.uncommitted_sent().next().is_some());
    publisher.on_ack(
        env,
        Time::ZERO,
        link,
        &[Position { stream: sent.stream, contiguous: Sequence::new(9).unwrap() }],
    );
    let committed = Event::Committed { channel, through: sent.sequence };
    assert!(env.cx.outputs.any(|output| matches!(output, Output::Event(event) if event == committed)));
    assert!(publisher.all_committed());
}
