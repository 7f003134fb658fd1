//! Tests of the publish window (the limit on unacknowledged messages), of bursts, and of fairness between
//! channels. See docs/protocol.md section 4.6.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{Batched, Config, Event, Input, JobId, Lane, Output, Priority, PublishError};
use peerchannel_wire::{
    ChannelName, ControlFrame, DataFrame, Epoch, Position, Sequence, Signature, StreamId,
};

use crate::stage::{ME, Stage};

const SIZE: usize = 64 << 10;

fn channel(name: &str) -> ChannelName {
    ChannelName::new(name).unwrap()
}

/// Publishes until the window is full. Returns the number of accepted messages.
fn fill(stage: &mut Stage, name: &str) -> u64 {
    for count in 0..1000 {
        match stage.node.publish(stage.now, &channel(name), Bytes::from(vec![0; SIZE])) {
            Ok(_) => stage.drain(),
            Err(PublishError::Busy) => return count,
            Err(error) => unreachable!("{error}"),
        }
    }
    unreachable!("nothing limits it");
}

fn acknowledge(stage: &mut Stage, by: u16, name: &str, through: u64) {
    let stream = StreamId { origin: ME, epoch: Epoch::new(1).unwrap(), channel: channel(name) };
    let position = Position { stream, contiguous: Sequence::new(through).unwrap() };
    let link = stage.link(by);
    stage.control(link, ControlFrame::Ack(vec![position]));
}

fn take_publish_ready(stage: &mut Stage) -> bool {
    std::mem::take(&mut stage.events).contains(&Event::PublishReady)
}

/// Background channels may fill half of the publish window. Other channels may fill all of it.
#[test]
fn background_channel_uses_half_of_the_publish_window() {
    let config = Config::default();
    let window = (config.publish_window_bytes / SIZE) as u64;
    let mut stage = Stage::new(&config);
    stage.connect_near([1]);
    stage.node.set_priority(&channel("logs"), Priority::Background);
    assert_eq!(fill(&mut stage, "logs"), window / 2);
    assert_eq!(fill(&mut stage, "chat"), window / 2, "the other half is free");

    take_publish_ready(&mut stage);
    acknowledge(&mut stage, 1, "logs", window / 2);
    assert!(take_publish_ready(&mut stage));
    assert_eq!(fill(&mut stage, "chat"), window / 2, "all of it, if nobody else wants any");
    assert_eq!(fill(&mut stage, "logs"), 0);
}

/// Until its first neighbor connects, a node buffers the messages that it publishes. Background channels may
/// fill only half of that buffer, and the resulting error states the halved limit.
#[test]
fn background_channel_uses_half_of_offline_buffer() {
    let config = Config::default();
    let limit = config.held_alone_bytes;
    let mut stage = Stage::new(&config);
    stage.node.set_priority(&channel("logs"), Priority::Background);
    let mut publish = |name: &str, size: usize| {
        let published = stage.node.publish(stage.now, &channel(name), Bytes::from(vec![0; size]));
        stage.drain();
        published.map(|_| ())
    };
    for _ in 0..limit / 2 / SIZE {
        assert_eq!(publish("logs", SIZE), Ok(()));
    }
    let half = limit / 2;
    assert_eq!(publish("logs", SIZE), Err(PublishError::HeldFull { held: half, limit: half }));
    assert_eq!(publish("chat", SIZE), Ok(()));
}

/// Drains the node's outputs, and returns the payload bytes that it sends over all links.
fn drain_sent_bytes(stage: &mut Stage) -> usize {
    let outputs = std::iter::from_fn(|| stage.node.poll_output());
    let of = |output| match output {
        Output::Data { frame: DataFrame::Flood(flood), .. } => flood.batch.payload_bytes(),
        _ => 0,
    };
    outputs.map(of).sum()
}

/// Drains the node's outputs, completing signature jobs one by one until something is sent. Returns the
/// payload bytes sent.
fn execute_outputs(stage: &mut Stage, jobs: &mut Vec<JobId>) -> usize {
    let mut drain = |stage: &mut Stage| -> usize {
        let outputs = std::iter::from_fn(|| stage.node.poll_output());
        outputs
            .map(|output| match output {
                Output::Data { frame: DataFrame::Flood(flood), .. } => flood.batch.payload_bytes(),
                Output::Sign { job, .. } => {
                    jobs.push(job);
                    0
                }
                _ => 0,
            })
            .sum()
    };
    let sent = drain(stage);
    if sent > 0 || jobs.is_empty() {
        return sent;
    }
    let signed = Input::Signed { job: jobs.remove(0), signature: Signature::from_bytes([7; 64]) };
    stage.node.handle(stage.now, signed);
    execute_outputs(stage, jobs)
}

/// A node sends a burst of messages in portions. Each portion is small enough to fit into a neighbor's send
/// queue that is already half full.
#[test]
fn burst_does_not_overflow_neighbor_queues() {
    const QUEUE: usize = 1 << 20;
    const BURST: usize = 2 * QUEUE;
    let lanes = [(4096, Lane::Data), (SIZE, Lane::Bulk)];
    for (origin_auth, (size, lane)) in
        [false, true].into_iter().flat_map(|signed| lanes.map(|lane| (signed, lane)))
    {
        let mut config = Config::default();
        config.origin_auth = origin_auth;
        let mut stage = Stage::new(&config);
        stage.connect_near([1]);
        stage.drain();
        let link = stage.link(1);
        for _ in 0..BURST / size {
            stage.node.publish(stage.now, &channel("c"), Bytes::from(vec![0; size])).unwrap();
        }
        let (mut jobs, mut queue, mut sent) = (Vec::new(), QUEUE / 2, 0);
        while sent < BURST {
            // The driver reports a high queue only after it has executed all pending outputs.
            let portion = execute_outputs(&mut stage, &mut jobs);
            assert!(portion > 0, "nothing comes after {sent}");
            (queue, sent) = (queue + portion, sent + portion);
            if queue <= QUEUE / 2 {
                stage.node.send_waiting(stage.now);
                continue;
            }
            stage.node.handle(stage.now, Input::QueueHigh { link, lane });
            while stage.node.send_waiting(stage.now) || !jobs.is_empty() {
                let more = execute_outputs(&mut stage, &mut jobs);
                (queue, sent) = (queue + more, sent + more);
            }
            assert!(queue <= QUEUE / 8 * 7, "{queue} bytes in a queue, after {sent}");
            queue = QUEUE / 4 - 1;
            // Give the remaining messages time to be batched.
            stage.now = stage.now + Duration::from_millis(50);
            stage.node.handle(stage.now, Input::QueueDrained { link, lane });
        }
        assert_eq!(sent, BURST);
    }
}

fn unsigned() -> Stage {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = Stage::new(&config);
    stage.connect_near([1, 2]);
    stage.drain();
    stage
}

#[test]
fn enqueued_burst_is_sent_as_one_batch() {
    let mut stage = unsigned();
    for _ in 0..100 {
        stage.node.enqueue(stage.now, &channel("c"), Bytes::new(), Bytes::from_static(b"x")).unwrap();
    }
    assert_eq!(drain_sent_bytes(&mut stage), 0);
    assert!(stage.node.send_waiting(stage.now));
    assert_eq!((drain_sent_bytes(&mut stage), stage.node.stats().batches_sent), (2 * 100, 1));
}

#[test]
fn take_batched_returns_a_whole_batch_as_one_item() {
    let mut stage = unsigned();
    stage.control(stage.link(1), ControlFrame::Baseline { positions: vec![], last: true });
    stage.run_for(Duration::from_secs(6));
    let (link, frame) = (stage.link(1), stage.flood(1, 3));
    stage.node.handle(stage.now, Input::Data { link, frame });
    let mut outputs = VecDeque::new();
    stage.node.take_batched(&mut outputs);
    let batches = outputs.into_iter().filter_map(|output| match output {
        Batched::Deliver(deliveries) => Some(deliveries.map(|delivery| delivery.sequence.get()).collect()),
        Batched::Output(_) => None,
    });
    assert_eq!(batches.collect::<Vec<Vec<u64>>>(), [[1, 2, 3]]);
    assert_eq!(stage.node.stats().delivered, 3);
}

/// One channel does not wait for the burst of another.
#[test]
fn burst_does_not_starve_another_channel() {
    let mut stage = unsigned();
    for _ in 0..100 {
        stage.node.publish(stage.now, &channel("a"), Bytes::from(vec![0; 4096])).unwrap();
    }
    stage.node.publish(stage.now, &channel("b"), Bytes::from_static(b"short")).unwrap();
    for portion in 1.. {
        let outputs: Vec<Output> = std::iter::from_fn(|| stage.node.poll_output()).collect();
        let of_b = |output: &Output| matches!(output, Output::Data { frame: DataFrame::Flood(flood), .. } if flood.stream.channel == channel("b"));
        if outputs.iter().any(of_b) {
            assert!(portion <= 2, "it came in portion {portion}");
            break;
        }
        assert!(stage.node.send_waiting(stage.now));
    }
}

#[test]
fn small_messages_do_not_wait_behind_large_ones() {
    let mut stage = unsigned();
    stage.node.enqueue(stage.now, &channel("large"), Bytes::new(), Bytes::from(vec![0; SIZE])).unwrap();
    stage.node.handle(stage.now, Input::QueueHigh { link: stage.link(1), lane: Lane::Bulk });
    stage.node.enqueue(stage.now, &channel("small"), Bytes::new(), Bytes::from_static(b"x")).unwrap();
    stage.node.send_waiting(stage.now);
    assert_eq!(drain_sent_bytes(&mut stage), 2, "one byte for each neighbor");
}

/// A burst waits at most 250 ms for a neighbor, and not at all while the node is leaving.
#[test]
fn slow_neighbor_delays_burst_at_most_250_ms() {
    for leaves in [false, true] {
        let mut stage = unsigned();
        let link = stage.link(1);
        for _ in 0..100 {
            stage.node.publish(stage.now, &channel("c"), Bytes::from(vec![0; 4096])).unwrap();
        }
        let mut sent = drain_sent_bytes(&mut stage);
        stage.node.handle(stage.now, Input::QueueHigh { link, lane: Lane::Data });
        assert!(!stage.node.send_waiting(stage.now) && sent < 100 * 4096);
        if leaves {
            stage.node.leave(stage.now);
        } else {
            stage.now = stage.now + Duration::from_millis(249);
            stage.node.handle(stage.now, Input::Timeout);
            assert_eq!(drain_sent_bytes(&mut stage), 0);
            stage.now = stage.now + Duration::from_millis(10);
            stage.node.handle(stage.now, Input::Timeout);
        }
        for _ in 0..10 {
            sent += drain_sent_bytes(&mut stage);
            stage.node.send_waiting(stage.now);
        }
        // Both neighbors get everything: the node's own messages are pushed even to a high queue.
        assert_eq!(sent, 2 * 100 * 4096, "leaves: {leaves}");
    }
}
