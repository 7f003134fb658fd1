//! Tests of working links: ordering, queues, priorities, graceful close and datagrams.

use std::time::Duration;

use bytes::Bytes;
use peerchannel_transport::{
    CloseReason, ConnectionLost, DatagramError, EstablishError, Lane, LinkEvent, LinkLost, PushError,
    QueueLevel,
};
use peerchannel_wire::{ControlFrame, Disconnect, DisconnectReason};

use crate::support::*;

/// An encoded `Welcome` frame with an empty body. That is enough for these tests, because the transport
/// inspects only the frame type.
const WELCOME: [u8; 2] = [2 << 3 | 2, 0];

fn disconnect() -> Bytes {
    let reason = DisconnectReason::LeavingMesh;
    ControlFrame::Disconnect(Disconnect { reason, referrals: Vec::new() }).encode()
}

#[tokio::test(flavor = "multi_thread")]
async fn many_frames_arrive_in_order_on_each_lane() {
    const COUNT: u64 = 5000;
    let pair = pair().await;
    let ((link, mut own), (_other, mut reader)) = link(&pair.at_a, &pair.at_b).await;
    let sending = tokio::spawn(async move {
        for index in 0..COUNT {
            for (lane, length) in [(Lane::Control, 20), (Lane::Interactive, 300), (Lane::Bulk, 3000)] {
                while link.room(lane) < length + 4 {
                    // A push that fails arms the notice.
                    let full = link.push(lane, numbered(index, length));
                    assert!(matches!(full, Err(PushError::Full(_))));
                    while !matches!(within("notice", own.recv()).await, LinkEvent::Drained(on) if on == lane)
                    {
                    }
                }
                link.push(lane, numbered(index, length)).unwrap();
            }
        }
        (link, own)
    });
    let mut next_of = [0u64; 3];
    while next_of != [COUNT; 3] {
        let LinkEvent::Frames { lane, frames, .. } = next(&mut reader).await else { panic!("only frames") };
        let position = Lane::ALL.iter().position(|each| *each == lane).unwrap();
        for body in frames {
            assert_eq!(number_of(&body), next_of[position], "{lane:?}");
            next_of[position] += 1;
        }
    }
    let (link, _own) = within("sender", sending).await.unwrap();
    let sent = link.stats();
    assert_eq!(sent.frames_sent, 3 * COUNT);
    assert!(sent.writes < sent.frames_sent / 2, "frames gather while a lane is busy: {sent:?}");
    assert_eq!(pair.b.stats().traffic.frames_received, 3 * COUNT);
}

#[tokio::test(flavor = "multi_thread")]
async fn recv_is_cancel_safe() {
    const COUNT: u64 = 3000;
    let pair = pair().await;
    let ((link, mut own), (_other, mut reader)) = link(&pair.at_a, &pair.at_b).await;
    let sending = tokio::spawn(async move {
        for index in 0..COUNT {
            // Longer than a packet, so that frames are cut by reads.
            while let Err(error) = link.push(Lane::Interactive, numbered(index, 2000)) {
                assert!(matches!(error, PushError::Full(_)));
                within("notice", own.recv()).await;
            }
        }
        (link, own)
    });
    let mut expected = 0;
    while expected < COUNT {
        let event = tokio::select! {
            biased;
            event = reader.recv() => event,
            () = tokio::task::yield_now() => continue,
        };
        let LinkEvent::Frames { frames, .. } = event else { panic!("{event:?}") };
        for body in frames {
            assert_eq!(number_of(&body), expected);
            expected += 1;
        }
    }
    within("sender", sending).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn sender_is_notified_once_after_a_full_queue_drains() {
    let pair = pair().await;
    let ((link, mut own), (_other, mut reader)) = link(&pair.at_a, &pair.at_b).await;
    let (mut pushed, mut high) = (0, false);
    let given_back = loop {
        match link.push(Lane::Bulk, numbered(pushed, 100_000)) {
            Ok(level) => high |= level == QueueLevel::High,
            Err(PushError::Full(frame)) => break frame,
            Err(error) => panic!("{error}"),
        }
        pushed += 1;
    };
    assert!(high, "above half comes before full");
    assert_eq!(given_back, numbered(pushed, 100_000));
    assert_eq!(link.stats().pushes_refused, 1);
    let received = frames(&mut reader, Lane::Bulk, usize::try_from(pushed).unwrap()).await;
    assert_eq!(received.len() as u64, pushed);
    assert!(matches!(within("notice", own.recv()).await, LinkEvent::Drained(Lane::Bulk)));
    // No second notification follows: the next event is the close.
    link.close(CloseReason::Unused);
    assert!(matches!(within("end", own.recv()).await, LinkEvent::Closed(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_reader_blocks_neither_the_control_lane_nor_other_links() {
    let pair = pair().await;
    let ((slow, _own), (_other, mut reader)) = link(&pair.at_a, &pair.at_b).await;
    let ((brisk, _own2), (_other2, mut brisk_reader)) = link(&pair.at_a, &pair.at_b).await;
    for lane in [Lane::Interactive, Lane::Bulk] {
        while slow.push(lane, numbered(0, 50_000)).is_ok() {}
    }
    // Receive frames and hold their permits until the reader's budget is exhausted.
    let mut kept = Vec::new();
    let mut bytes = 0;
    while bytes < (2 << 20) - 100_000 {
        let LinkEvent::Frames { lane: _, frames, permit } = next(&mut reader).await else { panic!("frames") };
        bytes += frames.iter().map(Bytes::len).sum::<usize>();
        kept.push(permit);
    }
    slow.push(Lane::Control, frame(b"still here")).unwrap();
    loop {
        match next(&mut reader).await {
            LinkEvent::Frames { lane: Lane::Control, frames, .. } => {
                assert_eq!(frames[0], "still here");
                break;
            }
            LinkEvent::Frames { permit, .. } => kept.push(permit),
            event => panic!("unexpected {event:?}"),
        }
    }
    for index in 0..1000 {
        brisk.push(Lane::Interactive, numbered(index, 100)).unwrap();
    }
    let received = frames(&mut brisk_reader, Lane::Interactive, 1000).await;
    assert!(received.iter().map(number_of).eq(0..1000));
    assert!(slow.queued_bytes(Lane::Bulk) > 0, "the slow link is still blocked");
    kept.clear();
    assert!(matches!(next(&mut reader).await, LinkEvent::Frames { .. }), "and goes on when permits return");
}

#[tokio::test(flavor = "multi_thread")]
async fn disconnect_arrives_after_all_pushed_frames() {
    let pair = pair().await;
    let ((link, mut own), (_other, mut reader)) = link(&pair.at_a, &pair.at_b).await;
    for index in 0..200 {
        link.push(Lane::Interactive, numbered(index, 2000)).unwrap();
        link.push(Lane::Bulk, numbered(index, 10_000)).unwrap();
    }
    link.push(Lane::Control, frame(b"before")).unwrap();
    link.finish(disconnect().into()).unwrap();
    assert_eq!(link.push(Lane::Control, frame(b"after")), Err(PushError::Closed));
    assert_eq!(link.finish(disconnect().into()), Err(PushError::Closed));
    let mut counts = [0; 3];
    let mut ended = 0;
    let last = loop {
        match next(&mut reader).await {
            LinkEvent::Frames { lane, frames, .. } => {
                let position = Lane::ALL.iter().position(|each| *each == lane).unwrap();
                counts[position] += frames.len();
                if let Some(last) = frames.last().filter(|body| ControlFrame::is_disconnect(body)) {
                    break last.clone();
                }
            }
            LinkEvent::LaneFinished(_) => ended += 1,
            event => panic!("unexpected {event:?}"),
        }
    };
    assert_eq!((counts, ended), ([2, 200, 200], 2));
    assert_eq!(framed(&last), disconnect());
    assert!(matches!(next(&mut reader).await, LinkEvent::Closed(LinkLost::FinishedByPeer)));
    assert!(matches!(next(&mut own).await, LinkEvent::Closed(LinkLost::Finished)));
    assert!(matches!(next(&mut own).await, LinkEvent::Closed(LinkLost::Finished)), "again and again");
}

#[tokio::test]
async fn finishing_a_link_delivers_its_frames_even_after_its_handles_are_dropped() {
    let pair = pair().await;
    let ((link, own), (_other, mut reader)) = link(&pair.at_a, &pair.at_b).await;
    for index in 0..100 {
        link.push(Lane::Interactive, numbered(index, 5000)).unwrap();
    }
    link.finish(disconnect().into()).unwrap();
    drop((link, own, pair.at_a));
    // Lanes are independent, so an unused one may finish before the others arrive.
    let mut arrived = 0;
    let lost = loop {
        match next(&mut reader).await {
            LinkEvent::Closed(lost) => break lost,
            LinkEvent::Frames { lane: Lane::Interactive, frames, .. } => arrived += frames.len(),
            LinkEvent::LaneFinished(_) | LinkEvent::Frames { lane: Lane::Control, .. } => {}
            event => panic!("unexpected {event:?}"),
        }
    };
    assert_eq!(arrived, 100);
    assert_eq!(lost, LinkLost::FinishedByPeer);
    let lost = within("the connection goes with its last link", pair.at_b.closed()).await;
    assert_eq!(lost, ConnectionLost::ClosedByPeer(CloseReason::Unused));
}

#[tokio::test(flavor = "multi_thread")]
async fn link_closes_cleanly_if_both_ends_finish_it_simultaneously() {
    let pair = pair().await;
    let ((a, mut at_a), (b, mut at_b)) = link(&pair.at_a, &pair.at_b).await;
    a.push(Lane::Interactive, frame(b"from a")).unwrap();
    b.push(Lane::Interactive, frame(b"from b")).unwrap();
    a.finish(disconnect().into()).unwrap();
    b.finish(disconnect().into()).unwrap();
    for reader in [&mut at_a, &mut at_b] {
        let lost = loop {
            if let LinkEvent::Closed(lost) = next(reader).await {
                break lost;
            }
        };
        assert!(matches!(lost, LinkLost::Finished | LinkLost::FinishedByPeer), "{lost:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn finishing_a_link_times_out_if_the_peer_does_not_read() {
    let mut config = config();
    config.finish_timeout = Duration::from_millis(300);
    let pair = pair_with(config).await;
    let ((link, mut own), (_other, _unread)) = link(&pair.at_a, &pair.at_b).await;
    while link.push(Lane::Bulk, numbered(0, 100_000)).is_ok() {}
    link.finish(disconnect().into()).unwrap();
    assert!(matches!(next(&mut own).await, LinkEvent::Closed(LinkLost::FinishTimedOut)));
    assert_eq!(link.over().await, LinkLost::FinishTimedOut);
}

#[tokio::test(flavor = "multi_thread")]
async fn unestablished_link_can_send_refusal() {
    let pair = pair().await;
    let (a, b) = control(&pair.at_a, &pair.at_b).await;
    let (a, mut at_a) = a.into_link();
    let (b, _at_b) = b.into_link();
    assert_eq!(a.push(Lane::Interactive, frame(b"early")), Err(PushError::NotEstablished));
    b.finish(frame(b"refused")).unwrap();
    assert_eq!(frames(&mut at_a, Lane::Control, 1).await[0], "refused");
    assert!(matches!(next(&mut at_a).await, LinkEvent::Closed(LinkLost::FinishedByPeer)));
    assert_eq!(a.establish(a.number()), Err(EstablishError::Closed));
}

#[tokio::test(flavor = "multi_thread")]
async fn links_on_one_connection_close_independently() {
    let pair = pair().await;
    let ((a1, _r1), (_b1, mut first)) = link(&pair.at_a, &pair.at_b).await;
    // The other one is opened from the other side.
    let ((_b2, mut second_b), (a2, mut second)) = link(&pair.at_b, &pair.at_a).await;
    assert_ne!(a1.number(), a2.number());
    a1.push(Lane::Interactive, frame(b"first")).unwrap();
    a2.push(Lane::Interactive, frame(b"second")).unwrap();
    assert_eq!(frames(&mut first, Lane::Interactive, 1).await[0], "first");
    assert_eq!(frames(&mut second_b, Lane::Interactive, 1).await[0], "second");
    a1.close(CloseReason::TooSlow);
    assert!(matches!(
        next(&mut first).await,
        LinkEvent::Closed(LinkLost::ClosedByPeer(CloseReason::TooSlow))
    ));
    _b2.push(Lane::Bulk, frame(b"lives on")).unwrap();
    assert_eq!(frames(&mut second, Lane::Bulk, 1).await[0], "lives on");
    let number = a2.number();
    assert_eq!(a2.establish(number), Err(EstablishError::Established));
}

#[tokio::test(flavor = "multi_thread")]
async fn lanes_that_arrive_early_wait_until_link_is_established() {
    let pair = pair().await;
    let (a, b) = control(&pair.at_a, &pair.at_b).await;
    let number = a.number();
    let (a, _at_a) = a.into_link();
    a.establish(number).unwrap();
    a.push(Lane::Interactive, frame(b"early")).unwrap();
    a.push(Lane::Bulk, frame(b"early too")).unwrap();
    a.push(Lane::Control, frame(b"welcome")).unwrap();
    let (b, mut at_b) = b.into_link();
    assert_eq!(frames(&mut at_b, Lane::Control, 1).await[0], "welcome");
    b.establish(number).unwrap();
    let mut bodies = Vec::new();
    while bodies.len() < 2 {
        let LinkEvent::Frames { frames, .. } = next(&mut at_b).await else { panic!("frames") };
        bodies.extend(frames);
    }
    bodies.sort();
    assert_eq!(bodies, ["early", "early too"]);
}

/// Checks that frames sent between a `Welcome` and a `Disconnect` are delivered however late the receiver
/// establishes the link, even if the sender is gone by then.
#[tokio::test(flavor = "multi_thread")]
async fn frames_sent_between_the_welcome_and_an_immediate_disconnect_are_delivered() {
    let pair = pair().await;
    let (a, b) = control(&pair.at_a, &pair.at_b).await;
    let (b, mut at_b) = b.into_link();
    let (a, at_a) = a.into_link();
    a.establish(a.number()).unwrap();
    a.push(Lane::Control, frame(&WELCOME)).unwrap();
    a.push(Lane::Interactive, frame(b"said")).unwrap();
    a.finish(disconnect().into()).unwrap();
    drop((a, at_a, pair.at_a));
    assert_eq!(frames(&mut at_b, Lane::Control, 1).await[0], WELCOME[..]);
    let early = tokio::time::timeout(Duration::from_millis(100), at_b.recv()).await;
    assert!(early.is_err(), "{early:?} before the link was established");
    b.establish(b.number()).unwrap();
    let mut said = Vec::new();
    let lost = loop {
        match next(&mut at_b).await {
            LinkEvent::Frames { frames, .. } => said.extend(frames),
            LinkEvent::Closed(lost) => break lost,
            _ => {}
        }
    };
    assert_eq!(said.first().map(|body| &body[..]), Some(&b"said"[..]));
    assert_eq!(said.iter().filter(|body| ControlFrame::is_disconnect(body)).count(), 1);
    assert_eq!(lost, LinkLost::FinishedByPeer);
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_an_unestablished_link_wakes_its_waiting_reader() {
    let mut config = config();
    config.finish_timeout = Duration::from_secs(3600);
    let pair = pair_with(config).await;
    let (a, b) = control(&pair.at_a, &pair.at_b).await;
    let (b, mut at_b) = b.into_link();
    let (a, at_a) = a.into_link();
    a.establish(a.number()).unwrap();
    a.push(Lane::Control, frame(&WELCOME)).unwrap();
    assert_eq!(frames(&mut at_b, Lane::Control, 1).await[0], WELCOME[..]);
    a.finish(disconnect().into()).unwrap();
    drop((a, at_a, pair.at_a));
    within("the peer is gone", pair.at_b.closed()).await;
    b.close(CloseReason::ProtocolViolation);
    while !matches!(next(&mut at_b).await, LinkEvent::Closed(_)) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn datagrams_are_routed_by_link_number() {
    let pair = pair().await;
    let ((a, _at_a), (b, mut at_b)) = link(&pair.at_a, &pair.at_b).await;
    let number = u8::try_from(a.number().0).unwrap();
    assert!(number < 0x80);
    // Datagrams for an unknown link are dropped and counted.
    a.send_datagram(Bytes::from(vec![99, 1])).unwrap();
    a.send_datagram(Bytes::from(vec![number, 1, 2, 3])).unwrap();
    let event = next(&mut at_b).await;
    assert!(matches!(&event, LinkEvent::Datagram(body) if body[..] == [1, 2, 3]), "{event:?}");
    let limit = a.datagram_limit().unwrap();
    assert!(limit > 1000);
    let too_large = a.send_datagram(Bytes::from(vec![number; 65_000]));
    assert!(matches!(too_large, Err(DatagramError::TooLarge { limit: l }) if l >= limit));
    assert_eq!((a.stats().datagrams_sent, b.stats().datagrams_received), (2, 1));
    assert_eq!(pair.b.stats().traffic.datagrams_dropped, 1);
}

/// Checks that a burst of data frames cannot use up the flow control credit before the `Welcome` frame is
/// sent. The link would deadlock, because the dialer reads no data lane until it has the `Welcome`.
///
/// The test runs on one thread, so the data lane writers that `establish` spawns run before the control lane
/// writer.
#[tokio::test]
async fn initial_data_burst_does_not_block_the_welcome_frame() {
    let pair = pair().await;
    let (a, b) = control(&pair.at_a, &pair.at_b).await;
    let number = a.number();
    let ((dialer, mut at_dialer), (acceptor, _at_acceptor)) = (a.into_link(), b.into_link());
    tokio::task::yield_now().await;
    acceptor.establish(number).unwrap();
    acceptor.push(Lane::Control, frame(b"welcome")).unwrap();
    // Twice the window of a connection without links.
    for index in 0..16 {
        acceptor.push(Lane::Bulk, numbered(index, config().base_window as usize / 8)).unwrap();
    }
    assert_eq!(frames(&mut at_dialer, Lane::Control, 1).await[0], "welcome");
    dialer.establish(number).unwrap();
    assert!(frames(&mut at_dialer, Lane::Bulk, 16).await.iter().map(number_of).eq(0..16));
}

/// Ten such packets exceed what the kernel segments in one call.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn loopback_carries_jumbo_packets() {
    const JUMBO: u16 = 8952;
    let pair = pair().await;
    let ((link, _own), (_other, mut reader)) = link(&pair.at_a, &pair.at_b).await;
    within("MTU discovery", async {
        while pair.at_a.stats().path_mtu < JUMBO {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    for index in 0..20 {
        link.push(Lane::Bulk, numbered(index, 250_000)).unwrap();
        assert_eq!(number_of(&frames(&mut reader, Lane::Bulk, 1).await[0]), index);
    }
    assert_eq!(pair.at_a.stats().path_mtu, JUMBO);
}
