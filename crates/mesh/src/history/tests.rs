//! Unit tests of the history component, which run without a `Node`.

use std::num::NonZeroU32;

use peerchannel_wire::{ChannelName, ControlFrame};

use super::*;
use crate::output::Output;
use crate::time::Time;

/// The other components that `Histories` borrows in these tests.
struct Lower {
    cx: Context,
    links: Links,
    store: Store,
    membership: Membership,
    policy: Policy,
    broadcast: Broadcast,
    publish: Publisher,
}

fn lower() -> Lower {
    let cx = Context::for_tests();
    Lower {
        links: Links::default(),
        store: Store::new(1 << 20),
        membership: Membership::new(&cx, NonZeroU32::MIN),
        policy: Policy::new(Time::ZERO),
        broadcast: Broadcast::new(&cx),
        publish: Publisher::default(),
        cx,
    }
}

#[test]
fn history_request_is_sent_to_neighbors_only_after_the_baseline_is_known() {
    let mut lower = lower();
    let links = [1, 2].map(|n| lower.links.add_neighbor(&mut lower.cx, n));
    let (mut histories, env) = (Histories::default(), &mut history_env!(lower));
    histories.request(env, Time::ZERO, &ChannelName::new("c").unwrap(), History::Last(3), 1 << 20);
    assert!(env.cx.outputs.is_empty());
    env.broadcast.fix_baseline(env.cx);
    histories.begin_histories(env, Time::ZERO);
    let asked = env.cx.outputs.by_ref().filter_map(|output| match output {
        Output::Control { link, frame: ControlFrame::HistoryAsk(_) } => Some(link),
        _ => None,
    });
    assert!(asked.eq(links));
}
