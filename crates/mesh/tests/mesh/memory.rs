//! A test that compares the reported size of a node's message retention buffer with the growth of the
//! process's resident memory.

#![cfg(target_os = "linux")]

use crate::stage::{SECOND, Stage, id};
use bytes::Bytes;
use peerchannel_mesh::{Config, Input};
use peerchannel_wire::{
    ChannelName, ControlFrame, DataFrame, FrameDecoder, LaneDecoder, LaneEncoder, MemberStatus, limits,
};

const RETENTION: usize = 16 << 20;

const STREAMS: usize = 20_000;

const IN_CHILD: &str = "PEERCHANNEL_MEMORY_CHILD";

fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() * 1024
}

/// Returns a node whose retention is filled with decoded batches of `count` messages of `size` bytes.
fn filled(size: usize, count: usize) -> Stage {
    let mut config = Config::default();
    (config.origin_auth, config.retention_bytes) = (false, 4 * RETENTION);
    let mut stage = Stage::new(&config);
    let link = stage.peer_connects(1, |_| ());
    stage.control(link, ControlFrame::Baseline { positions: Vec::new(), last: true });
    let (mut encoder, mut decoder) = (LaneEncoder::new(), LaneDecoder::new());
    let mut frames = FrameDecoder::new(limits::BULK_FRAME_MAX);
    for first in (1..RETENTION as u64).step_by(count) {
        let flood = stage.flood_of(first, vec![Bytes::from(vec![1; size]); count]);
        let encoded = encoder.encode(&flood).unwrap();
        frames.push(&encoded.head);
        frames.push(&encoded.body);
        let frame = decoder.decode(frames.next_frame().unwrap().unwrap()).unwrap();
        stage.input(Input::Data { link, frame });
        if stage.node.stats().retained_bytes >= RETENTION as u64 {
            break;
        }
    }
    stage
}

/// Returns a node that follows `streams` streams and retains one message of each.
fn following(streams: usize) -> Stage {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = Stage::new(&config);
    let link = stage.peer_connects(1, |_| ());
    stage.control(link, ControlFrame::Baseline { positions: Vec::new(), last: true });
    for number in 0..streams {
        let DataFrame::Flood(mut flood) = stage.flood(1, 1) else { unreachable!() };
        flood.stream.channel = ChannelName::new(&format!("device/{number:05}")).unwrap();
        stage.node.handle(stage.now, Input::Data { link, frame: DataFrame::Flood(flood) });
        while stage.node.poll_output().is_some() {}
    }
    assert_eq!(stage.node.stats().streams, streams as u64);
    stage
}

/// Returns a node that remembers `runs` departed publishers and retains one message of each.
fn aged(runs: u16) -> Stage {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = Stage::new(&config);
    stage.connect_near([1]);
    let link = stage.link(1);
    stage.control(link, ControlFrame::Baseline { positions: Vec::new(), last: true });
    for number in 2..runs + 2 {
        let DataFrame::Flood(mut flood) = stage.flood(1, 1) else { unreachable!() };
        flood.stream.origin = id(number);
        stage.report(1, [number], MemberStatus::Left);
        stage.input(Input::Data { link, frame: DataFrame::Flood(flood) });
        if number % 64 == 0 {
            stage.run_for(40 * SECOND);
            stage.log.clear();
            stage.events.clear();
        }
    }
    assert!(stage.node.stats().streams < 1000);
    stage
}

#[test]
#[ignore = "slow"]
fn retention_accounts_for_the_memory_it_uses() {
    // Concurrent tests would distort the measurement, so it runs in a child process.
    if std::env::var_os(IN_CHILD).is_none() {
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "memory::retention_accounts_for_the_memory_it_uses"]).env(IN_CHILD, "1");
        command.arg("--include-ignored");
        let output = command.output().unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        return assert!(report.contains("ok. 1 passed"), "{report}");
    }
    // Every node stays alive, so that no case reuses the memory of an earlier one.
    let cases = [(8, 1), (8, 16), (8, 256), (0, 256), (256, 1), (1024, 16)].map(|(size, count)| {
        let before = resident_bytes();
        let stage = filled(size, count);
        let used = resident_bytes().saturating_sub(before);
        let ratio = used as f64 / stage.node.stats().retained_bytes as f64;
        println!("{count:4} messages of {size:4} bytes per batch: resident / accounted = {ratio:.2}");
        (ratio, stage)
    });
    assert!(cases.iter().all(|(ratio, _)| *ratio < 1.3));

    let before = resident_bytes();
    let stage = following(STREAMS);
    let used = resident_bytes().saturating_sub(before) - stage.node.stats().retained_bytes as usize;
    println!("{} bytes per stream", used / STREAMS);
    assert!(used / STREAMS < 1536);

    let before = resident_bytes();
    let stage = aged(8000);
    let ratio = resident_bytes().saturating_sub(before) as f64 / stage.node.stats().retained_bytes as f64;
    println!("ended runs: resident / accounted = {ratio:.2}");
    assert!(ratio < 1.3);
}
