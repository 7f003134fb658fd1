//! Unit tests of the `epochs` component, which run without a `Node`.

use peerchannel_wire::{Epoch, EpochNotice};

use super::*;
use crate::output::{Event, Output};
use crate::time::Time;

/// The dependencies of the component under test.
struct Lower {
    cx: Context,
    links: Links,
    store: Store,
    membership: Membership,
    broadcast: Broadcast,
}

fn lower() -> Lower {
    let cx = Context::for_tests();
    Lower {
        links: Links::default(),
        store: Store::new(1 << 20),
        membership: Membership::new(&cx, NonZeroU32::MIN),
        broadcast: Broadcast::new(&cx),
        cx,
    }
}

#[test]
fn node_buffers_its_own_messages_while_it_waits_for_a_higher_epoch() {
    let mut lower = lower();
    let mut epochs = Epochs::new(NonZeroU32::MIN);
    let env = &mut epochs_env!(lower);
    let known = Epoch::new(7).unwrap();
    epochs.on_other_join(env, Time::ZERO, &EpochNotice::unsigned(env.cx.me.node, known));
    assert_eq!(epochs.poll_event(), Some(EpochsEvent::Overtaking));
    assert!(epochs.drain_epoch(env, Time::ZERO, false) && epochs.recovery().holds_messages());
    assert!(
        matches!(env.cx.outputs.by_ref().last(), Some(Output::Event(event)) if event == Event::EpochStale { known })
    );
}
