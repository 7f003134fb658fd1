//! Tests of a driver that writes and reads links in its own task.

use std::time::Duration;

use peerchannel_transport::{Lane, LinkEvent, LinkLost};
use peerchannel_wire::{ControlFrame, Disconnect, DisconnectReason};
use tokio::time::sleep;

use crate::support::*;

#[tokio::test]
async fn flush_writes_without_a_task_switch() {
    let pair = pair().await;
    let ((link, _own), (_other, mut reader)) = link(&pair.at_a, &pair.at_b).await;
    link.queue(Lane::Interactive, numbered(0, 100)).unwrap();
    link.flush();
    assert_eq!(frames(&mut reader, Lane::Interactive, 1).await.len(), 1, "the task writes the first frame");

    let writes = link.stats().writes;
    (1..4).for_each(|index| _ = link.queue(Lane::Interactive, numbered(index, 100)).unwrap());
    link.flush();
    assert_eq!((link.queued_bytes(Lane::Interactive), link.stats().writes), (0, writes + 1));
    assert!(frames(&mut reader, Lane::Interactive, 3).await.iter().map(number_of).eq(1..4));
}

#[tokio::test(flavor = "multi_thread")]
async fn frames_that_a_flush_cannot_write_stay_in_order_and_precede_the_end_of_the_lane() {
    let pair = pair().await;
    let ((link, _own), (_other, mut reader)) = link(&pair.at_a, &pair.at_b).await;
    link.push(Lane::Bulk, numbered(0, 100)).unwrap();
    frames(&mut reader, Lane::Bulk, 1).await;
    // More than the stream's window, so that one write ends inside a frame.
    for index in 1..=60 {
        link.queue(Lane::Bulk, numbered(index, 49_999)).unwrap();
        link.flush();
    }
    assert!(link.queued_bytes(Lane::Bulk) > 0);
    let disconnect = Disconnect { reason: DisconnectReason::LeavingMesh, referrals: Vec::new() };
    link.finish(ControlFrame::Disconnect(disconnect).encode().into()).unwrap();
    let mut received = Vec::new();
    let lost = loop {
        link.flush();
        match next(&mut reader).await {
            LinkEvent::Frames { lane: Lane::Bulk, frames, .. } => received.extend(frames),
            LinkEvent::Closed(lost) => break lost,
            _ => {}
        }
    };
    assert!(received.iter().map(number_of).eq(1..=60));
    assert!(received.iter().all(|body| body.len() == 49_999));
    assert_eq!(lost, LinkLost::FinishedByPeer);
}

#[tokio::test]
async fn lane_that_is_always_readable_does_not_starve_lower_ones() {
    let pair = pair().await;
    let ((link, _own), (_other, mut reader)) = link(&pair.at_a, &pair.at_b).await;
    let mut waiting = vec![Lane::Interactive, Lane::Bulk];
    for lane in &waiting {
        link.push(*lane, numbered(0, 100)).unwrap();
        frames(&mut reader, *lane, 1).await;
    }
    waiting.iter().for_each(|lane| _ = link.push(*lane, numbered(1, 100)).unwrap());
    for index in 0..64 {
        link.push(Lane::Control, numbered(index, 100)).unwrap();
        sleep(Duration::from_millis(2)).await;
        if let LinkEvent::Frames { lane, .. } = next(&mut reader).await {
            waiting.retain(|other| *other != lane);
        }
    }
    assert_eq!(waiting, []);
}
