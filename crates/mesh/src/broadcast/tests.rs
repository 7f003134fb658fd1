//! Tests of the component without a `Node`.

use std::num::NonZeroU32;
use std::sync::Arc;

use peerchannel_wire::{Route, Sequence, UnsignedBatch};

use super::*;
use crate::output::Output;

/// The components that the one under test works with.
struct Lower {
    cx: Context,
    links: Links,
    store: Store,
    membership: Membership,
    policy: Policy,
}

fn lower() -> Lower {
    let cx = Context::for_tests();
    Lower {
        links: Links::default(),
        store: Store::new(1 << 20),
        membership: Membership::new(&cx, NonZeroU32::MIN),
        policy: Policy::new(Time::ZERO),
        cx,
    }
}

#[test]
fn batches_are_delivered_in_order_and_reported_once_the_hole_is_filled() {
    let mut lower = lower();
    let link = lower.links.add_neighbor(&mut lower.cx, 1);
    Arc::make_mut(&mut lower.cx.config).origin_auth = false;
    let mut broadcast = Broadcast::new(&lower.cx);
    let env = &mut broadcast_env!(lower);
    assert!(broadcast.fix_baseline(env.cx));
    let stream = StreamId {
        origin: NodeId::from_bytes([1; 32]),
        ..env.cx.own_stream(&ChannelName::new("c").unwrap())
    };
    let mut receive = |sequence| {
        let batch =
            UnsignedBatch::new(Sequence::new(sequence).unwrap(), 0, vec!["x".into()]).unwrap().sign(None);
        broadcast.on_flood(
            env,
            Time::ZERO,
            link,
            Flood { stream: stream.clone(), hops: 0, route: Route::AllLinks, batch: Arc::new(batch) },
        );
        let delivered = env.cx.outputs.by_ref().filter_map(|output| match output {
            Output::Deliver(delivery) => Some(delivery.sequence.get()),
            _ => None,
        });
        (delivered.collect::<Vec<_>>(), matches!(broadcast.poll_event(), Some(BroadcastEvent::Advanced(_))))
    };
    assert_eq!(receive(2), (vec![], false));
    assert_eq!(receive(1), (vec![1, 2], true));
    assert_eq!(receive(2), (vec![], false));
}
