//! A load test in which ten processes publish continuously while three of them are killed in turn.
//!
//! Every surviving node must receive every message of the other survivors, once and in order. Restarted nodes
//! recover these messages from history. A subscriber is killed too, and resumes from its cursor.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::ops::RangeInclusive;
use std::process::{ChildStdin, ChildStdout, Command};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{JoinHandle, spawn};
use std::time::{Duration, Instant};

use crate::common::{ONLINE, Place, Proc, peerchannel, timing};
use serde::Deserialize;
use serde_json::json;

const STAYING: usize = 7;
const KILLED: usize = 3;

/// Default number of 200-byte messages that each of the ten nodes publishes. `PEERCHANNEL_MESSAGES` overrides
/// it.
const MESSAGES: u64 = 1_000;

/// Time limit for the run, per thousand messages that each node publishes. Debug builds on two cores were
/// measured to need a third of this time.
const PER_THOUSAND: Duration = Duration::from_secs(30);

/// Subscription limits large enough for all messages of a full-size run. `subscribe --history` uses similar
/// limits.
const HISTORY_TUNING: [&str; 2] =
    ["--tuning=subscription_bytes=268435456", "--tuning=subscription_items=1048576"];

/// The fields that the test reads from a JSON event. Two million complete events would take gigabytes.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Line {
    event: String,
    node: String,
    addr: String,
    from: String,
    epoch: u64,
    seq: u64,
    first: u64,
    last: u64,
    missed: u64,
    reason: String,
    payload: String,
}

/// A stream: its origin's node id and epoch.
type Stream = (String, u64);

/// The range of sequence numbers that a process reported for one stream, and the number of messages that it
/// missed in that range.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Received {
    first: u64,
    last: u64,
    missed: u64,
}

/// The links and streams that a process has reported.
#[derive(Debug, Default)]
struct Account {
    links: usize,
    streams: BTreeMap<Stream, Received>,
}

#[derive(Default)]
struct Ledger {
    reported: Mutex<Account>,
    more: Condvar,
}

impl Ledger {
    /// Records an event. Panics on reordering, a duplicate or an unreported gap.
    fn note(&self, line: Line) {
        let mut reported = self.reported.lock().unwrap();
        let (first, last, missed) = match line.event.as_str() {
            "message" => {
                let number = line.payload.split(' ').next().unwrap().parse();
                assert_eq!(number, Ok(line.seq), "a message under another's number");
                (line.seq, line.seq, 0)
            }
            "gap" => {
                println!("a gap of {} to {} of {:.8}: {}", line.first, line.last, line.from, line.reason);
                (line.first, line.last, line.last + 1 - line.first)
            }
            "lagged" => panic!("{} dropped though they were read at once", line.missed),
            // The reply to `subscribe`: the channel restarts with its history.
            "ok" => return reported.streams.clear(),
            "neighbor_up" => {
                reported.links += 1;
                return self.more.notify_all();
            }
            _ => return,
        };
        let stream = reported.streams.entry((line.from, line.epoch)).or_insert(Received {
            first,
            last: first - 1,
            missed: 0,
        });
        assert_eq!(first, stream.last + 1, "twice, out of order, or after a loss without a word");
        stream.last = last;
        stream.missed += missed;
        self.more.notify_all();
    }

    /// Waits until `enough` returns `Some`. A failed check in the reader thread also fails the wait.
    fn wait<T>(
        &self,
        what: &str,
        deadline: Instant,
        enough: impl Fn(usize, &BTreeMap<Stream, Received>) -> Option<T>,
    ) -> T {
        let mut reported = self.reported.lock().unwrap();
        loop {
            if let Some(found) = enough(reported.links, &reported.streams) {
                return found;
            }
            let now = Instant::now();
            assert!(now < deadline, "waited in vain for {what}; {reported:?}");
            reported = self.more.wait_timeout(reported, deadline - now).unwrap().0;
        }
    }

    /// Waits until `stream` has been reported up to sequence number `last`.
    fn wait_for(&self, stream: &Stream, last: u64, deadline: Instant) -> Received {
        let enough = |reported: &Received| reported.last >= last;
        let what = format!("message {last} of {stream:?}");
        self.wait(&what, deadline, |_, streams| streams.get(stream).copied().filter(enough))
    }
}

struct Member {
    process: Proc,
    stream: Stream,
    addr: String,
    ledger: Arc<Ledger>,
    reader: JoinHandle<()>,
}

impl Member {
    fn start(place: &Place, name: &str, known: &[String], more: &[&str]) -> Self {
        // The first node has no seed, so it gets the discard port (9).
        let resolver = if known.is_empty() { "127.0.0.1:9".to_owned() } else { known.join(",") };
        let mut command = peerchannel(["node", "m", "--json", "--name", name]);
        command.args(["--listen", &place.reserve_address()]);
        command.args(["--resolver", &format!("static:{resolver}")]).args(more);
        command.arg(place.credential());
        command.arg("--identity").arg(place.path(&format!("{name}.key")));
        let mut process = Proc::start_unread(name, command);
        let mut lines = BufReader::new(process.take_stdout());
        let mut first = String::new();
        lines.read_line(&mut first).unwrap();
        let first: Line = serde_json::from_str(&first).unwrap();
        assert_eq!(first.event, "listening");
        let ledger = Arc::<Ledger>::default();
        let reader = spawn({
            let ledger = ledger.clone();
            move || read(lines, &ledger)
        });
        Self { process, stream: (first.node, first.epoch), addr: first.addr, ledger, reader }
    }

    /// Kills the process and returns its stream. Panics if any of its events failed a check.
    fn crash(self) -> Stream {
        self.process.crash();
        self.reader.join().unwrap();
        self.stream
    }
}

/// Builds a `subscribe` command that saves its cursor in a file.
fn listen(place: &Place, known: &[String]) -> Command {
    let mut command = peerchannel(["subscribe", "m", "--channel", "c", "--json", "--listen", "127.0.0.1:0"]);
    command.args(["--resolver", &format!("static:{}", known.join(","))]);
    command.arg("--cursor").arg(place.path("listener.cursor"));
    command.arg(place.credential());
    command
}

/// Runs the subscriber until each of `streams` reaches `last`, then kills it and returns what it reported.
fn run_subscriber(listen: Command, streams: &[Stream], last: u64, deadline: Instant) -> Account {
    let mut process = Proc::start_unread("listener", listen);
    let (lines, ledger) = (BufReader::new(process.take_stdout()), Arc::<Ledger>::default());
    let reader = spawn({
        let ledger = ledger.clone();
        move || read(lines, &ledger)
    });
    for stream in streams {
        ledger.wait_for(stream, last, deadline);
    }
    process.crash();
    reader.join().unwrap();
    std::mem::take(&mut *ledger.reported.lock().unwrap())
}

fn read(lines: BufReader<ChildStdout>, ledger: &Ledger) {
    for line in lines.lines() {
        // The last line of a killed process may be truncated.
        let Ok(line) = line else { return };
        let Ok(line) = serde_json::from_str(&line) else { continue };
        ledger.note(line);
    }
}

/// Publishes one message for each of `numbers`, as fast as the node process reads its stdin. Stops early if
/// the process is killed.
fn write(stdin: &mut ChildStdin, numbers: RangeInclusive<u64>) {
    for number in numbers {
        let line = format!("{{\"cmd\":\"publish\",\"channel\":\"c\",\"payload\":\"{number:<200}\"}}\n");
        if stdin.write_all(line.as_bytes()).is_err() {
            return;
        }
    }
}

/// Publishes `count` messages in `KILLED + 1` parts. Before it publishes part N, counting from 0, it waits
/// until the shared counter in `turns` has reached N.
fn write_in_turns(stdin: &mut ChildStdin, count: u64, turns: &(Mutex<u64>, Condvar)) {
    let part = count / (KILLED as u64 + 1);
    for turn in 0..=KILLED as u64 {
        drop(turns.1.wait_while(turns.0.lock().unwrap(), |turns| *turns < turn).unwrap());
        let last = if turn == KILLED as u64 { count } else { (turn + 1) * part };
        write(stdin, turn * part + 1..=last);
    }
}

mod full {
    use super::*;

    /// Set `PEERCHANNEL_MESSAGES=20000` to run this test with twenty times the default load
    /// (docs/internals/testing.md).
    #[test]
    fn survivors_lose_nothing_when_3_of_10_nodes_are_killed() {
        let count = std::env::var("PEERCHANNEL_MESSAGES").map_or(MESSAGES, |text| text.parse().unwrap());
        let promised = PER_THOUSAND * u32::try_from(count.div_ceil(1000)).unwrap();
        let place = Place::open();
        let (mut staying, mut known) = (Vec::<Member>::new(), Vec::new());
        for index in 0..STAYING {
            let member = Member::start(&place, &format!("staying-{index}"), &known, &[]);
            known.push(member.addr.clone());
            staying.push(member);
        }
        for member in &staying {
            // Messages published before a node joins would be history to that node.
            let all = |links, _: &_| (links >= STAYING - 1).then_some(());
            member.ledger.wait("links to all", Instant::now() + ONLINE * 5, all);
        }

        let started = Instant::now();
        let deadline = started + promised * 5;
        // An eleventh process only subscribes. It is killed halfway, stays away for the third quarter, and
        // resumes from its cursor.
        let listening = spawn({
            let (before, after) = (listen(&place, &known), listen(&place, &known));
            let streams: Vec<Stream> = staying.iter().map(|member| member.stream.clone()).collect();
            let witness = staying[0].ledger.clone();
            move || {
                let before = run_subscriber(before, &streams, count / 2, deadline);
                witness.wait_for(&streams[1], count / 4 * 3, deadline);
                (before, run_subscriber(after, &streams, count, deadline))
            }
        });
        let linked = |links, _: &_| (links >= STAYING).then_some(());
        staying[0].ledger.wait("the listener", deadline, linked);

        // The surviving nodes publish before, between and after the crashes.
        let turns: Arc<(Mutex<u64>, Condvar)> = Arc::default();
        let writers: Vec<_> = staying
            .iter_mut()
            .map(|member| (member.process.take_stdin(), turns.clone()))
            .map(|(mut stdin, turns)| {
                spawn(move || {
                    write_in_turns(&mut stdin, count, &turns);
                    stdin
                })
            })
            .collect();
        let (mut crashed, mut returned) = (Vec::new(), Vec::new());
        for (index, witness) in staying.iter().take(KILLED).enumerate() {
            for comes_back in [false, true] {
                let mut member = Member::start(&place, &format!("killed-{index}"), &known, &HISTORY_TUNING);
                if comes_back {
                    let everything =
                        json!({ "cmd": "subscribe", "channel": "c", "history": u32::MAX, "ref": 0 });
                    member.process.send(&everything);
                }
                let mut stdin = member.process.take_stdin();
                let writer = spawn(move || {
                    write(&mut stdin, 1..=count);
                    stdin
                });
                if comes_back {
                    // Messages published before the node has joined are history to it.
                    member
                        .ledger
                        .wait("a link", Instant::now() + ONLINE * 5, |links, _| (links > 0).then_some(()));
                    returned.push((member, writer));
                } else {
                    witness.ledger.wait_for(&member.stream, count / 4, deadline);
                    crashed.push(member.crash());
                    writer.join().unwrap();
                }
            }
            *turns.0.lock().unwrap() += 1;
            turns.1.notify_all();
        }

        let complete: Vec<Stream> = staying
            .iter()
            .chain(returned.iter().map(|(member, _)| member))
            .map(|m| m.stream.clone())
            .collect();
        for member in &staying {
            for stream in complete.iter().filter(|stream| **stream != member.stream) {
                let reported = member.ledger.wait_for(stream, count, deadline);
                assert_eq!(reported, Received { first: 1, last: count, missed: 0 }, "{stream:?}");
            }
        }
        timing("ten nodes have all messages while three are killed", promised, started.elapsed());
        for stream in &crashed {
            // If one survivor has a message of a crashed node, all survivors get it.
            let had = staying
                .iter()
                .filter_map(|member| member.ledger.reported.lock().unwrap().streams.get(stream).copied());
            let last = had.map(|reported| reported.last).max().unwrap();
            for member in &staying {
                assert_eq!(
                    member.ledger.wait_for(stream, last, deadline),
                    Received { first: 1, last, missed: 0 }
                );
            }
        }
        for (member, _) in &returned {
            for other in &staying {
                let reported = member.ledger.wait_for(&other.stream, count, deadline);
                assert_eq!(
                    reported,
                    Received { first: 1, last: count, missed: 0 },
                    "recovered of {:?}",
                    other.stream
                );
            }
        }
        let (before, after) = listening.join().unwrap();
        for member in &staying {
            let (before, then) = (before.streams[&member.stream], after.streams[&member.stream]);
            // Messages printed just before the kill may be repeated.
            assert!(then.first <= before.last + 1, "lost without a word between {before:?} and {then:?}");
            assert_eq!((before.missed, then.missed), (0, 0), "members retain all of it");
        }
        let inputs: Vec<ChildStdin> = writers.into_iter().map(|writer| writer.join().unwrap()).collect();
        for member in staying.into_iter().chain(returned.into_iter().map(|(member, _)| member)) {
            member.crash();
        }
        drop(inputs);
    }
}
