//! Tests of the receive path for broadcast batches, run without a `Node`.

use peerchannel_wire::Route;

use super::*;
use crate::broadcast::env::tests::{Lower, flood};
use crate::input::LinkId;
use crate::time::Time;

#[test]
fn batches_are_delivered_once_the_hole_is_filled() {
    let mut lower = Lower::new();
    let mut broadcast = Broadcast::new(&lower.cx);
    assert!(broadcast.fix_baseline(&mut lower.cx));
    let stream = lower.stream(1);
    let mut receive = |sequence| {
        broadcast.on_flood(
            &mut lower.env(),
            Time::ZERO,
            LinkId(1),
            flood(&stream, sequence, 1, Route::AllLinks),
        );
        (lower.delivered(), matches!(broadcast.poll_event(), Some(BroadcastEvent::Advanced(_))))
    };
    assert_eq!(receive(2), (vec![], false));
    assert_eq!(receive(1), (vec![1, 2], true));
    assert_eq!(receive(2), (vec![], false));
}

#[test]
fn batches_are_held_back_until_the_baseline_is_known() {
    let mut lower = Lower::new();
    let mut broadcast = Broadcast::new(&lower.cx);
    let batch = flood(&lower.stream(1), 1, 1, Route::AllLinks);
    broadcast.on_flood(&mut lower.env(), Time::ZERO, LinkId(1), batch);
    assert_eq!(lower.delivered(), []);
    broadcast.fix_baseline(&mut lower.cx);
    broadcast.release_held(&mut lower.env(), Time::ZERO);
    assert_eq!(lower.delivered(), [1]);
}
