//! The random steps of the differential test. They depend only on the seed.

use chacha20::ChaCha8Rng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

/// The number of clients. Those with an odd index use MQTT 5, and the others 3.1.1.
pub(super) const CLIENTS: usize = 4;

/// The users are named after the clients' indices. Users 2 and 3 have limited rights, and 4 and 5
/// are the witnesses of a cluster.
pub(super) const ACL: &str = "\
pattern readwrite sync/%c
user 0
topic readwrite t/#
user 1
topic readwrite t/#
user 2
topic deny t/b/2
topic readwrite t/#
user 3
topic write t/a
topic write t/b/+
topic write t/will/3
topic read t/a
topic read t/b/1
topic read t/c/d/#
topic read t/will/+
user 4
topic readwrite #
user 5
topic readwrite #
";

const TOPICS: [&str; 6] = ["t/a", "t/b/1", "t/b/2", "t/c", "t/c/d/e", "t/c/"];

/// Difference: these do not overlap, because Mosquitto may send a message once for each subscription.
const FILTERS: [&str; 4] = ["t/a", "t/b/+", "t/c/#", "t/will/+"];

/// The topic of the messages between quick reconnects. Only client 0 reads it, so their publisher gets no packet that it
/// would have to acknowledge.
pub(super) const READINGS: &str = "t/readings";
const RECONNECTS: usize = 30;

const STEPS: usize = 150;

/// A burst exceeds a listener's Receive Maximum.
const BURST: usize = 300;

const SCAN: usize = 100;

#[derive(Debug)]
pub(super) enum Step {
    Act(usize, Action),
    /// SIGTERM, after which Mosquitto has saved its state.
    Restart,
}

#[derive(Debug)]
pub(super) enum Action {
    Connect {
        is_clean: bool,
        is_persistent: bool,
        will: Option<Message>,
    },
    Disconnect,
    /// Disconnects with a Session Expiry Interval of 1 s.
    Expire,
    /// Sends a malformed packet, which publishes the will.
    Fail,
    /// `options` is the byte of MQTT 5, whose lowest bits are the QoS.
    Subscribe {
        filter: &'static str,
        options: u8,
    },
    Unsubscribe(&'static str),
    Publish(Message),
    /// Publishes with QoS 0, disconnects and connects again, this many times, waiting only for each CONNACK.
    Reconnect {
        count: usize,
        is_persistent: bool,
    },
    /// Connects again without ending the current connection, which stays half-open.
    TakeOver {
        is_persistent: bool,
    },
    Burst {
        topic: &'static str,
        count: usize,
    },
}

#[derive(Debug)]
pub(super) struct Message {
    pub(super) topic: String,
    pub(super) payload: String,
    pub(super) qos: u8,
    pub(super) retain: bool,
    pub(super) expiry_s: Option<u32>,
}

/// What a step leaves open in a cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct Choice {
    /// The listener at which a client connects, or that restarts first.
    pub(super) listener: usize,
    /// Whether the listeners restart one after the other.
    pub(super) is_rolling: bool,
}

impl Step {
    /// Returns whether something expires a second after this.
    pub(super) const fn expires(&self) -> bool {
        matches!(self, Self::Act(_, Action::Expire | Action::Publish(Message { expiry_s: Some(1), .. })))
    }
}

impl Action {
    pub(super) const CONNECT_CLEAN: Self = Self::Connect { is_clean: true, is_persistent: false, will: None };
    pub(super) const RESUME: Self = Self::Connect { is_clean: false, is_persistent: true, will: None };
}

impl Message {
    /// Returns a message with QoS 1.
    pub(super) fn plain(topic: &str, payload: String) -> Self {
        Self { topic: topic.to_owned(), payload, qos: 1, retain: false, expiry_s: None }
    }
}

pub(super) const fn uses_version_5(client: usize) -> bool {
    client % 2 == 1
}

pub(super) fn generate(seed: u64) -> Vec<Step> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    // For each connected client, whether its session is persistent.
    let mut connections = [None; CLIENTS];
    let mut steps = Vec::new();
    for number in 0..STEPS {
        if rng.random_ratio(1, 40) {
            connections = [None; CLIENTS];
            steps.push(Step::Restart);
            continue;
        }
        let client = rng.random_range(0..CLIENTS);
        let action = match connections[client] {
            Some(is_persistent) => act(&mut rng, client, is_persistent, number),
            None => connect(&mut rng, client, number),
        };
        match action {
            Action::Connect { is_persistent, .. } => connections[client] = Some(is_persistent),
            Action::Disconnect | Action::Expire | Action::Fail => connections[client] = None,
            _ => {}
        }
        steps.push(Step::Act(client, action));
    }
    steps
}

/// Returns the steps of [`generate`] for a cluster. Before some, a client leaves, and resumes its session after them.
pub(super) fn generate_for_cluster(seed: u64) -> Vec<(Step, Choice)> {
    let mut rng = ChaCha8Rng::seed_from_u64(!seed);
    // Whether each client is connected, with a persistent session.
    let mut can_resume = [false; CLIENTS];
    let mut steps = Vec::new();
    for step in generate(seed) {
        let Step::Act(actor, action) = &step else {
            can_resume = [false; CLIENTS];
            steps.push(step);
            continue;
        };
        match action {
            Action::Connect { is_persistent, .. } => can_resume[*actor] = *is_persistent,
            Action::Disconnect | Action::Expire | Action::Fail => can_resume[*actor] = false,
            _ => {}
        }
        let is_leaving = |client: &usize| client != actor && can_resume[*client] && rng.random_ratio(1, 4);
        let leaving: Vec<_> = (0..CLIENTS).filter(is_leaving).collect();
        steps.extend(leaving.iter().map(|client| Step::Act(*client, Action::Disconnect)));
        steps.push(step);
        steps.extend(leaving.iter().map(|client| Step::Act(*client, Action::RESUME)));
    }
    let choose = |step| (step, Choice { listener: rng.random_range(0..2), is_rolling: rng.random() });
    steps.into_iter().map(choose).collect()
}

/// Returns bursts of messages in random topics, each with one QoS. Mosquitto passes QoS 2 on only at its PUBREL.
pub(super) fn scans(seed: u64) -> Vec<Vec<Message>> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut message = |qos, number: usize| Message {
        topic: (*TOPICS.choose(&mut rng).unwrap()).to_owned(),
        payload: number.to_string(),
        qos,
        retain: rng.random_ratio(1, 3),
        expiry_s: None,
    };
    [0, 1, 0, 1].into_iter().map(|qos| (0..SCAN).map(|number| message(qos, number)).collect()).collect()
}

fn connect(rng: &mut ChaCha8Rng, client: usize, number: usize) -> Action {
    let is_clean = rng.random_ratio(1, 6);
    // Difference: Mosquitto 2.0.11 does not save a session that has begun with Clean Start.
    let is_persistent = !is_clean && (!uses_version_5(client) || rng.random_ratio(5, 6));
    let will = Message {
        topic: format!("t/will/{client}"),
        payload: number.to_string(),
        qos: rng.random_range(0..3),
        retain: rng.random(),
        expiry_s: None,
    };
    Action::Connect { is_clean, is_persistent, will: rng.random_bool(0.5).then_some(will) }
}

fn act(rng: &mut ChaCha8Rng, client: usize, is_persistent: bool, number: usize) -> Action {
    let filter = if client == 0 { "t/#" } else { FILTERS.choose(rng).unwrap() };
    let topic = TOPICS.choose(rng).unwrap();
    let qos = rng.random_range(0..3);
    match rng.random_range(0..100) {
        0..8 => Action::Disconnect,
        8..14 => Action::Fail,
        14 if uses_version_5(client) && is_persistent => Action::Expire,
        15..17 => Action::Burst { topic, count: BURST },
        90..95 if client == 1 || client == 2 => Action::Reconnect { count: RECONNECTS, is_persistent },
        95..100 => Action::TakeOver { is_persistent },
        17..22 => Action::Unsubscribe(filter),
        22..50 if uses_version_5(client) => {
            // Difference: No Local and Retain As Published are fixed, because Mosquitto keeps their first values.
            let flags = (FILTERS.iter().position(|other| *other == filter).unwrap() + client) % 4;
            let retain_handling = rng.random_range(0..3);
            Action::Subscribe { filter, options: qos | (flags as u8) << 2 | retain_handling << 4 }
        }
        22..50 => Action::Subscribe { filter, options: qos },
        _ => {
            let expiry_s = match rng.random_range(0..20) {
                0 => Some(1),
                1..5 => Some(3600),
                _ => None,
            };
            Action::Publish(Message {
                topic: (*topic).to_owned(),
                payload: if rng.random_ratio(1, 8) { String::new() } else { number.to_string() },
                qos,
                retain: rng.random_ratio(1, 3),
                expiry_s: if uses_version_5(client) { expiry_s } else { None },
            })
        }
    }
}
