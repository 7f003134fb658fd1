//! Seeded differential tests: the same random clients use Mosquitto and listeners, and must observe the same.
//!
//! The known differences are listed in `docs/reference/mosquitto.md`. The code that allows for one says "Difference".

mod brokers;
mod client;
mod script;

mod bridges;
mod cluster;

use std::fmt::Debug;
use std::ops::Range;
use std::thread::sleep;
use std::time::Duration;

use self::brokers::{Broker, Kind, find_mosquitto};
use self::client::{Client, Observation};
use self::script::{Action, CLIENTS, Message, Step};
use crate::common::Place;

/// It exceeds an expiry interval of 1 s on a broker that counts in whole seconds.
const EXPIRY_WAIT: Duration = Duration::from_millis(3100);

/// What each client has observed at each step.
type Trace = Vec<Vec<Vec<Observation>>>;

#[test]
fn clients_observe_the_same_as_with_mosquitto() {
    let Some(mosquitto) = find_mosquitto() else { return };
    for seed in seeds(0..2) {
        let steps = script::generate(seed);
        let (theirs, ours) = std::thread::scope(|scope| {
            let theirs = scope.spawn(|| observe(Kind::Mosquitto(mosquitto), &steps));
            let ours = observe(Kind::Listener, &steps);
            (theirs.join().unwrap(), ours)
        });
        assert_same(seed, &steps, &theirs, &ours);
    }
}

#[test]
fn directives_about_queues_have_the_same_effect_as_in_mosquitto() {
    let Some(mosquitto) = find_mosquitto() else { return };
    for (directive, qos, filters, count) in [
        ("max_queued_messages 5", 1, &["t/a"][..], 5),
        ("max_queued_bytes 13", 2, &["t/a"], 12),
        ("queue_qos0_messages true", 0, &["t/a"], 15),
        ("allow_duplicate_messages true", 1, &["t/a", "t/+", "t/#"], 45),
    ] {
        let [theirs, ours] = [Kind::Mosquitto(mosquitto), Kind::Listener].map(|kind| {
            let place = Place::open();
            let broker = Broker::configured(&place, kind, &format!("{directive}\n"));
            let (mut reader, mut publisher) = (Client::new(0), Client::new(1));
            reader.act(&broker.address, &Action::RESUME);
            for filter in filters {
                reader.act(&broker.address, &Action::Subscribe { filter, options: 2 });
            }
            reader.act(&broker.address, &Action::Disconnect);
            publisher.act(&broker.address, &Action::CONNECT_CLEAN);
            for number in 0..15 {
                let message = Message { qos, ..Message::plain("t/a", number.to_string()) };
                publisher.act(&broker.address, &Action::Publish(message));
            }
            reader.act(&broker.address, &Action::RESUME);
            assert_eq!(reader.message_count(), count, "{kind:?}: {directive}");
            reader.take_observations()
        });
        assert_eq!(theirs, ours, "{directive}: Mosquitto is left");
    }
}

/// Returns the seeds of `PEERCHANNEL_SEEDS`, or else `default`.
fn seeds(default: Range<u64>) -> Range<u64> {
    std::env::var("PEERCHANNEL_SEEDS").map_or(default, |seeds| {
        let (first, end) = seeds.split_once("..").expect("PEERCHANNEL_SEEDS is FIRST..END");
        first.parse().unwrap()..end.parse().unwrap()
    })
}

/// Fails at the first difference, and prints the steps up to it.
fn assert_same(seed: u64, steps: &[impl Debug], theirs: &Trace, ours: &Trace) {
    for (index, (theirs, ours)) in theirs.iter().zip(ours).enumerate() {
        let Some(client) = (0..theirs.len()).find(|client| theirs[*client] != ours[*client]) else {
            continue;
        };
        for (number, step) in steps[..=index].iter().enumerate() {
            println!("{number}: {step:?}");
        }
        let (theirs, ours) = (&theirs[client], &ours[client]);
        let equal = theirs.iter().zip(ours).take_while(|(theirs, ours)| theirs == ours).count();
        assert_eq!(
            theirs[equal..],
            ours[equal..],
            "PEERCHANNEL_SEEDS={seed}..{}, step {index}, client {client}: Mosquitto is left",
            seed + 1
        );
    }
    assert!(ours.iter().flatten().flatten().count() > steps.len(), "the clients observed too little");
}

/// Runs the steps against one broker.
fn observe(kind: Kind, steps: &[Step]) -> Trace {
    let place = Place::open();
    let mut broker = Broker::start(&place, kind);
    let mut clients: Vec<_> = (0..CLIENTS).map(Client::new).collect();
    let mut trace = Trace::new();
    for step in steps {
        match step {
            Step::Act(index, action) => clients[*index].act(&broker.address, action),
            Step::Restart => {
                broker.terminate();
                broker.wait_end();
                clients.iter_mut().for_each(Client::forget_connection);
                broker = Broker::start(&place, kind);
            }
        }
        trace.push(collect(step, &mut clients));
    }
    trace
}

/// Returns what each client has observed of a step.
fn collect(step: &Step, clients: &mut [Client]) -> Vec<Vec<Observation>> {
    if step.expires() {
        sleep(EXPIRY_WAIT);
    }
    clients.iter_mut().for_each(Client::catch_up);
    let mut observations: Vec<_> = clients.iter_mut().map(Client::take_observations).collect();
    if step.expires() {
        // On a slow machine, the message can expire before a connected client gets it.
        observations.iter_mut().for_each(Vec::clear);
    }
    observations
}
