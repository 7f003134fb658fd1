//! A consumer group of real processes under kills and a partition.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use super::recorded;
use crate::common::relay::Relay;
use crate::common::{ONLINE, Place, Proc, eventually, peerchannel};
use crate::node::{ask, done};

const JOBS: u32 = 1000;

/// The number of jobs that are published before each fault.
const BATCH: u32 = 125;

/// Time within which the group is expected to recover from one fault and finish a batch.
const RECOVERED: Duration = Duration::from_secs(40);

/// Fails for the payload `poison`, and records any other. The delay makes faults hit running jobs.
const SCRIPT: &str = r#"job=$(cat); [ "$job" = poison ] && exit 3; sleep 0.1; echo "$job" >> done"#;

const ARCHIVES: [usize; 2] = [0, 1];
const WORKERS: [usize; 3] = [2, 3, 4];
const PRODUCER: usize = 5;

/// The side of the partition that each process is on: one archive and one worker are cut off.
const SIDES: [usize; 6] = [0, 1, 0, 0, 1, 0];

struct Shop {
    // `None` while the process is killed.
    processes: [Option<Proc>; SIDES.len()],
    addresses: [String; SIDES.len()],
    relay: Relay,
    place: Place,
    published: u32,
}

impl Shop {
    fn new() -> Self {
        let place = Place::open();
        let addresses = SIDES.map(|_| place.reserve_address());
        let processes = SIDES.map(|_| None);
        let mut shop = Self { processes, addresses, relay: Relay::new(&SIDES), place, published: 0 };
        (0..SIDES.len()).for_each(|index| shop.start(index));
        shop
    }

    /// Starts a process with a new identity.
    fn start(&mut self, index: usize) {
        let name = format!("p{index}");
        let mut command = match index {
            PRODUCER => peerchannel(["node", "m", "--transient"]),
            _ if ARCHIVES.contains(&index) => peerchannel(["node", "m", "--store", &name]),
            _ => peerchannel(["consume", "m", "--channel", "c", "--group", "g", "--command", SCRIPT]),
        };
        let seeds = format!("static:{}", ARCHIVES.map(|archive| self.relay.address(archive)).join(","));
        command.args(["--name", &name, "--resolver", &seeds, "--listen", &self.addresses[index]]);
        command.args(["--advertise", &self.relay.address(index)]).arg(self.place.credential());
        command.current_dir(self.place.path(""));
        self.relay.attach(index, &self.addresses[index]);
        self.processes[index] = Some(Proc::start(&name, command));
    }

    fn process(&mut self, index: usize) -> &mut Proc {
        self.processes[index].as_mut().unwrap()
    }

    /// Kills processes with SIGKILL, and starts them again.
    fn restart(&mut self, indices: &[usize]) {
        indices.iter().for_each(|index| self.processes[*index].take().unwrap().crash());
        indices.iter().for_each(|index| self.start(*index));
    }

    /// Publishes messages, and waits until `copies` archives have the last.
    fn publish(&mut self, payloads: impl IntoIterator<Item = String>, copies: usize) {
        let producer = self.process(PRODUCER);
        let mut last = String::new();
        for payload in payloads {
            let within = (RECOVERED * 5).as_secs() * 1000;
            producer.send(&json!({
                "cmd": "publish", "channel": "c", "payload": payload, "stored": copies, "timeout_ms": within,
                "ref": payload,
            }));
            last = payload;
        }
        producer.wait_from(0, "stored", RECOVERED, |stored| stored["ref"] == last);
    }

    /// Publishes the next batch, and returns once the group is working on it.
    fn begin_batch(&mut self, copies: usize) {
        let before = self.published;
        self.published += BATCH;
        self.publish((before + 1..=self.published).map(|number| number.to_string()), copies);
        self.wait_done(before + 10);
    }

    fn wait_done(&self, jobs: u32) {
        let is_done = || BTreeSet::from_iter(recorded(&self.place)).len() >= jobs as usize;
        eventually(&format!("{jobs} jobs are done"), RECOVERED, is_done);
    }

    /// Waits until an archive sees the group with no backlog and this many workers, and returns the group.
    fn wait_idle(&mut self, archive: usize, workers: usize) -> Value {
        let mut group = Value::Null;
        eventually(&format!("archive {archive} sees {workers} idle workers"), RECOVERED, || {
            group = ask(self.process(archive), json!({ "cmd": "groups" }), "groups")["groups"][0].take();
            group["backlog"] == 0 && group["workers"].as_array().is_some_and(|all| all.len() == workers)
        });
        group
    }
}

#[test]
fn every_job_is_done_despite_kills_and_a_partition() {
    let mut shop = Shop::new();
    shop.publish(["poison".to_owned()], 2);
    // A kill could hit one of its attempts, which would then have a number without counting as a failure.
    eventually("the failing job is a dead letter", RECOVERED, || {
        let answer = ask(shop.process(ARCHIVES[0]), json!({ "cmd": "groups" }), "groups");
        answer["groups"][0]["dead_letters"] == 1
    });
    for victim in WORKERS.into_iter().chain(ARCHIVES) {
        shop.begin_batch(2);
        shop.restart(&[victim]);
        shop.wait_done(shop.published);
    }

    shop.wait_idle(ARCHIVES[0], 3);
    shop.begin_batch(2);
    shop.relay.cut(true);
    shop.wait_idle(ARCHIVES[0], 2);
    shop.wait_idle(ARCHIVES[1], 1);
    shop.begin_batch(1);
    shop.relay.cut(false);
    shop.wait_idle(ARCHIVES[1], 3);

    shop.begin_batch(2);
    shop.restart(&[0, 1, 2, 3, 4, PRODUCER]);
    shop.wait_done(JOBS);
    let group = shop.wait_idle(ARCHIVES[0], 3);
    let runs = recorded(&shop.place);
    eprintln!("{} runs for {JOBS} jobs: {group}", runs.len());
    assert_eq!(BTreeSet::from_iter(runs), (1..=JOBS).collect());
    assert_eq!([&group["dead_letters"], &group["lost"]], [1, 0]);

    let reader = shop.process(PRODUCER);
    done(reader, json!({ "cmd": "subscribe", "channel": "$dead/g", "history": 10 }));
    let letter = reader.wait_from(0, "message", ONLINE, |message| message["channel"] == "$dead/g").event;
    assert_eq!([&letter["payload"], &letter["headers"]["dead-letter-attempts"]], ["poison", "5"]);
}
