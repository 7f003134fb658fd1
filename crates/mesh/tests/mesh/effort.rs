//! Tests of the CPU time that the core spends on a hostile neighbor's frames.
//!
//! The reference load is 1,000 ordinary messages per second. Under that load, a process spends about twenty
//! times as much CPU time on networking as in the core. The tests therefore allow an attack to cost the core
//! twenty times as much as the reference load does. An attack at that limit doubles the CPU time of the whole
//! process.
#![cfg(unix)]

use std::sync::Arc;
use std::time::Duration;

use crate::stage::{SECOND, Stage, id};
use crate::world::{World, channel};
use bytes::Bytes;
use peerchannel_mesh::{Config, Input};
use peerchannel_wire::{
    ChannelName, ControlFrame, DataFrame, DigestContent, DigestRange, Epoch, Fingerprint, Flood, HistoryAsk,
    HistoryPart, MemberContent, MemberDigest, MemberRange, MemberSum, Position, RollCall, Route, Sequence,
    StreamId, StreamRange, Tree, UnsignedBatch,
};

const ATTACKER: u16 = 1;

/// A well-behaved neighbor that forwards messages.
const HONEST: u16 = 2;

/// Indices of the members that have published a message before the simulated attack begins.
const ORIGINS: std::ops::Range<u16> = 1000..9000;

/// Number of frames per second that the hostile neighbor sends. The rate is lower if the frames would exceed
/// [`BYTES`] per second.
const FRAMES: usize = 1000;

/// Maximum bytes per second that the attacker sends.
const BYTES: usize = 1 << 20;

/// Duration of a hostile neighbor's attack, in seconds.
const SECONDS: usize = 10;

/// Maximum CPU time of an attack, as a multiple of the CPU time for a thousand messages per second.
const LIMIT: f64 = 20.0;

/// Returns this thread's CPU time, which is unaffected by other load on the machine.
fn cpu_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().unwrap()
}

fn stream(origin: u16) -> StreamId {
    StreamId { origin: id(origin), epoch: Epoch::new(1).unwrap(), channel: ChannelName::new("c").unwrap() }
}

fn sequence(n: u64) -> Sequence {
    Sequence::new(n).unwrap()
}

fn receive_message(stage: &mut Stage, origin: u16, number: u64) {
    let payloads = vec![Bytes::from(vec![7; 200])];
    let batch = Arc::new(UnsignedBatch::new(sequence(number), 0, payloads).unwrap().sign(None));
    let flood = Flood { stream: stream(origin), hops: 1, route: Route::default(), batch };
    let link = stage.link(HONEST);
    stage.input(Input::Data { link, frame: DataFrame::Flood(flood) });
}

/// Returns a node that knows a thousand members and tracks one stream for each of `ORIGINS`.
fn busy_node() -> Stage {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = Stage::without_audits(config);
    stage.connect_near(1..=6);
    stage.run_for(10 * SECOND);
    for first in ORIGINS.take(1000).step_by(100) {
        stage.report_alive(HONEST, first..first + 100);
    }
    ORIGINS.for_each(|origin| receive_message(&mut stage, origin, 1));
    stage.run_for(SECOND);
    stage
}

/// Sends frames from `make` until the attack ends or the attacker is dropped. Returns the core's CPU time and
/// the number of frames.
fn measure_attack(make: &dyn Fn(u64) -> ControlFrame) -> (Duration, u64) {
    let mut stage = busy_node();
    let (mut took, mut sent) = (Duration::ZERO, 0);
    for _ in 0..SECONDS {
        let count = FRAMES.min(BYTES / make(sent).encode().len());
        for _ in 0..count {
            if !stage.is_neighbor(ATTACKER) {
                return (took, sent);
            }
            let (frame, link) = (make(sent), stage.link(ATTACKER));
            let began = cpu_time();
            stage.input(Input::Control { link, frame });
            took += cpu_time() - began;
            sent += 1;
        }
        stage.run_for(SECOND);
    }
    (took, sent)
}

/// Returns the CPU time of a publisher and its neighbor for 10,000 messages, sent round-robin on `channels`
/// channels. Retention is full, so each message evicts another.
fn publish_cpu_time(channels: usize) -> Duration {
    let mut config = Config::default().within(16 << 20);
    config.origin_auth = false;
    let mut world = World::full(2, &config);
    world.run_for(3 * SECOND);
    let names: Vec<ChannelName> = (0..channels).map(|number| channel(&format!("c{number}"))).collect();
    let mut round = || {
        let began = cpu_time();
        for (number, name) in names.iter().cycle().take(10_000).enumerate() {
            world.with(0, |node, now| _ = node.publish(now, name, Bytes::from(vec![0; 500])).unwrap());
            if number % 10 == 0 {
                world.run_for(SECOND / 500);
            }
        }
        cpu_time() - began
    };
    round();
    round()
}

mod full {
    use super::*;

    #[test]
    #[ignore = "large"]
    fn hostile_frames_have_bounded_cpu_cost() {
        let ms = |took: Duration| took.as_secs_f64() * 1000.0;
        let mut stage = busy_node();
        let began = cpu_time();
        let messages = (FRAMES * SECONDS) as u64;
        (0..messages).for_each(|number| receive_message(&mut stage, ORIGINS.start, 2 + number));
        let usual = ms(cpu_time() - began);
        println!("{messages:>6} {:<30}{usual:>8.1} ms", "messages");

        let agree = DigestContent::Fingerprint(Fingerprint::of([]));
        let list = DigestContent::Positions { positions: Vec::new(), reply: true };
        let whole =
            |content: &DigestContent| DigestRange { from: None, until: None, content: content.clone() };
        let sum =
            || MemberRange { from: None, until: None, content: MemberContent::Sum(MemberSum::default()) };
        let some = || ORIGINS.take(256);
        let ranges = |last: u64| {
            let range = |origin| StreamRange::new(stream(origin), sequence(1), sequence(last)).unwrap();
            some().map(range).collect::<Vec<_>>()
        };
        let question = |nonce, part| HistoryAsk { nonce, channel: ChannelName::new("c").unwrap(), part };
        let call = |nonce| {
            let messages = ranges(1).remove(0);
            RollCall { nonce, messages, route: Route::AllLinks, count: true }
        };
        let position = |origin| Position { stream: stream(origin), contiguous: sequence(1) };
        type Make<'a> = &'a dyn Fn(u64) -> ControlFrame;
        let kinds: [(&str, Make<'_>); 14] = [
            ("digests that differ", &|_| ControlFrame::Digest(vec![whole(&agree)])),
            ("digests that overlap", &|_| ControlFrame::Digest(vec![whole(&agree); 64])),
            ("questions for all positions", &|_| ControlFrame::Digest(vec![whole(&list)])),
            ("sums of members", &|_| {
                let ranges = vec![sum(); 256];
                ControlFrame::MemberDigest(MemberDigest { level: 0, members: 3, ranges })
            }),
            ("announcements", &|_| ControlFrame::Announce(ranges(1))),
            ("messages that do not exist", &|number| ControlFrame::Announce(ranges(2 + number))),
            ("questions for messages", &|_| ControlFrame::Pull(ranges(1))),
            ("acknowledgements", &|_| ControlFrame::Ack(some().map(position).collect())),
            ("streams not wanted", &|_| ControlFrame::Unwanted(some().map(stream).collect())),
            ("questions for members", &|_| ControlFrame::MemberPull(some().map(id).collect())),
            ("questions for history", &|nonce| {
                ControlFrame::HistoryAsk(question(nonce, HistoryPart::Last(1000)))
            }),
            ("roll calls", &|nonce| ControlFrame::RollCall(call(nonce))),
            ("grafts and cuts", &|number| {
                let trees = (0..8).map(Tree::Shared).collect();
                if number % 2 == 0 { ControlFrame::Graft(trees) } else { ControlFrame::Cut(trees) }
            }),
            ("pings", &ControlFrame::Ping),
        ];
        for (what, make) in kinds {
            let (took, sent) = measure_attack(make);
            let share = ms(took) / usual;
            println!("{sent:>6} {what:<30}{:>8.1} ms: {share:.1} times that", ms(took));
            assert!(share <= LIMIT, "{what}: more than {LIMIT} times as long as {messages} messages");
        }
    }

    #[test]
    #[ignore = "large"]
    fn publish_cost_is_independent_of_channel_count() {
        let (few, many) = (publish_cpu_time(100), publish_cpu_time(10_000));
        println!("100 channels: {few:?}, 10,000 channels: {many:?}");
        assert!(many < 4 * few, "{many:?} for 10,000 channels, {few:?} for 100");
    }
}
