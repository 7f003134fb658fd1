//! Clients that are spread over two listeners of one mesh, compared with the same clients on one Mosquitto.
//!
//! Each listener also has a *witness*, a client that reads all topics. A step is complete when the other listener's
//! witness has got as many messages as that of the acting client's listener.

use std::ops::Range;

use super::brokers::{Broker, Kind, find_mosquitto, spawn_listener};
use super::client::{Client, Observation};
use super::script::{self, Action, CLIENTS, Choice, Step};
use super::{Trace, assert_same, collect, seeds};
use crate::common::{Place, Proc};

/// The topic by which one witness tells the other that a step is over.
const BARRIER: &str = "sync/barrier";

#[test]
fn clients_of_two_listeners_observe_the_same_as_with_mosquitto() {
    // Nothing expires with this seed, so no step has to wait.
    check(7..8, 100);
}

#[test]
fn client_of_another_listener_observes_the_same_order_as_with_mosquitto() {
    let Some(mosquitto) = find_mosquitto() else { return };
    let [theirs, ours] = [Kind::Mosquitto(mosquitto), Kind::Listener].map(|kind| {
        let cluster = Cluster::start(kind);
        let (mut subscriber, mut publisher) = (Client::new(0), Client::new(1));
        subscriber.act(cluster.address(1), &Action::CONNECT_CLEAN);
        subscriber.act(cluster.address(1), &Action::Subscribe { filter: "t/#", options: 1 });
        publisher.act(cluster.address(0), &Action::CONNECT_CLEAN);
        let mut observed = Vec::new();
        for scan in script::scans(0) {
            publisher.pipeline(&scan);
            observed.extend(subscriber.next_messages(scan.len()));
        }
        observed
    });
    assert_eq!(theirs, ours, "Mosquitto is left");
}

mod full {
    use super::*;

    #[test]
    fn clients_of_two_listeners_observe_the_same_as_with_mosquitto_in_whole_scripts() {
        check(0..3, usize::MAX);
    }
}

fn check(default_seeds: Range<u64>, steps_max: usize) {
    let Some(mosquitto) = find_mosquitto() else { return };
    for seed in seeds(default_seeds) {
        let mut steps = script::generate_for_cluster(seed);
        steps.truncate(steps_max);
        let (theirs, mut ours) = std::thread::scope(|scope| {
            let theirs = scope.spawn(|| observe(Kind::Mosquitto(mosquitto), &steps));
            let ours = observe(Kind::Listener, &steps);
            (theirs.join().unwrap(), ours)
        });
        remove_early_messages(&steps, &theirs, &mut ours);
        assert_same(seed, &steps, &theirs, &ours);
    }
}

/// Runs the steps. The witnesses follow the script's clients in the trace.
fn observe(kind: Kind, steps: &[(Step, Choice)]) -> Trace {
    let mut cluster = Cluster::start(kind);
    let mut clients: Vec<_> = (0..CLIENTS + 2).map(Client::new).collect();
    connect_witnesses(&cluster, &mut clients);
    clients.iter_mut().for_each(|client| drop(client.take_observations()));
    let mut listeners = [0; CLIENTS];
    let mut trace = Trace::new();
    for (step, choice) in steps {
        match step {
            Step::Act(index, action) => {
                // Difference: a half-open connection at another listener causes no will, and can cause duplicates.
                if matches!(action, Action::Connect { .. }) {
                    listeners[*index] = choice.listener;
                }
                clients[*index].act(cluster.address(listeners[*index]), action);
                if !step.expires() {
                    await_other_listener(&mut clients, listeners[*index]);
                }
            }
            Step::Restart => {
                cluster.restart(*choice);
                clients.iter_mut().for_each(Client::forget_connection);
                connect_witnesses(&cluster, &mut clients);
            }
        }
        trace.push(collect(step, &mut clients));
    }
    trace
}

fn connect_witnesses(cluster: &Cluster, clients: &mut [Client]) {
    for (listener, witness) in clients[CLIENTS..].iter_mut().enumerate() {
        let address = cluster.address(listener);
        witness.act(address, &Action::CONNECT_CLEAN);
        witness.act(address, &Action::Subscribe { filter: "t/#", options: 1 });
        witness.act(address, &Action::Subscribe { filter: BARRIER, options: 1 });
    }
}

/// Waits until the other listener has routed all that `listener` has.
fn await_other_listener(clients: &mut [Client], listener: usize) {
    let witness = &mut clients[CLIENTS + listener];
    witness.pipeline(&[script::Message::plain(BARRIER, String::new())]);
    witness.catch_up();
    let count = witness.message_count();
    clients[CLIENTS + 1 - listener].await_messages(count);
}

/// Difference: a resumed session may begin with messages that were published at another listener shortly before one of
/// its subscriptions. This removes them, unless the client has acknowledged them before.
fn remove_early_messages(steps: &[(Step, Choice)], theirs: &Trace, ours: &mut Trace) {
    for client in 0..CLIENTS {
        // The messages that the client has not acknowledged, and how many of them precede its last subscription.
        let (mut missed, mut early_count) = (Vec::new(), 0);
        for (((step, _), theirs), ours) in steps.iter().zip(theirs).zip(&mut *ours) {
            match step {
                Step::Act(index, Action::Subscribe { .. }) if *index == client => early_count = missed.len(),
                Step::Act(index, Action::Connect { .. }) if *index == client => {
                    let mut expected = theirs[client].iter().rev().peekable();
                    ours[client].reverse();
                    ours[client].retain(|observation| {
                        expected.next_if_eq(&observation).is_some()
                            || observation.content().is_none_or(|it| !missed[..early_count].contains(&it))
                    });
                    ours[client].reverse();
                }
                _ => {}
            }
            let acknowledged =
                theirs[client].iter().filter(|it| !matches!(it, Observation::Message { qos: 0, .. }));
            let acknowledged: Vec<_> = acknowledged.filter_map(Observation::content).collect();
            let published = theirs[CLIENTS].iter().filter_map(Observation::content);
            missed.extend(published.filter(|content| !acknowledged.contains(content)));
        }
    }
}

/// Two listeners, or one Mosquitto that stands for both.
struct Cluster {
    brokers: Vec<Broker>,
    kind: Kind,
    /// The listeners' addresses in the mesh.
    nodes: [String; 2],
    place: Place,
}

impl Cluster {
    fn start(kind: Kind) -> Self {
        let place = Place::open();
        let nodes = [place.reserve_address(), place.reserve_address()];
        let mut cluster = Self { brokers: Vec::new(), kind, nodes, place };
        cluster.start_all();
        cluster
    }

    fn restart(&mut self, choice: Choice) {
        if choice.is_rolling && matches!(self.kind, Kind::Listener) {
            for listener in [choice.listener, 1 - choice.listener] {
                self.brokers[listener].terminate();
                self.brokers[listener].wait_end();
                self.brokers[listener] = Broker::of_listener(self.spawn(listener));
            }
        } else {
            self.brokers.iter().for_each(Broker::terminate);
            self.brokers.iter_mut().for_each(Broker::wait_end);
            self.start_all();
        }
    }

    fn start_all(&mut self) {
        self.brokers = match self.kind {
            Kind::Mosquitto(_) => vec![Broker::start(&self.place, self.kind)],
            Kind::Listener => [self.spawn(0), self.spawn(1)].map(Broker::of_listener).into(),
        };
    }

    /// Starts a listener, which accepts clients only once it has met the other.
    fn spawn(&self, listener: usize) -> Proc {
        let resolver = format!("--resolver=static:{}", self.nodes[1 - listener]);
        let args = [&resolver, "--listen", &self.nodes[listener], "--mqtt-neighbor-timeout=40s"];
        spawn_listener(&self.place, &format!("listener{listener}"), &args)
    }

    fn address(&self, listener: usize) -> &str {
        &self.brokers[listener % self.brokers.len()].address
    }
}
