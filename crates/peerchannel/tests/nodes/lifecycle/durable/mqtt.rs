//! Two MQTT listeners and their clients in the randomized test, and the oracle for their messages.
//!
//! The listeners are killed and restarted with their disks, and both clients keep moving between them. The oracle
//! requires that:
//! * the subscriber's persistent session is present whenever a listener accepts it;
//! * it gets every acknowledged message at least once;
//! * each listener delivers the messages of one connection in order across topics, unless it reports a loss or a timeout;
//! * in the end, both listeners retain the same messages;
//! * a session that was imported from Mosquitto, and is absent until the end, gets its queue and all that was added;
//! * a bridge carries every acknowledged message to and from another broker at least once.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chacha20::ChaCha8Rng;
use mqtt_proto::QoS;
use mqtt_proto::v5::{ConnectReasonCode, Packet, Publish};
use peerchannel::{Limits, Mesh, SimulatedDisk, StoreOptions};
use peerchannel_mqtt::{Broker, BrokerOptions, MosquittoConf};
use peerchannel_simnet::{Conditions, Network};
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{READERS, Site, ms};
use crate::lifecycle::mqtt_client::{Client, clean, persistent, text};

const MACHINES: [u16; 2] = [3, READERS];

/// Its session `valve` has subscribed to `mqtt/valve/#`, and has these messages.
const DATABASE: &[u8] = include_bytes!("../../../../../mqtt/tests/mosquitto.db");
const IMPORTED: [&str; 5] = ["command 0", "command 1", "command 2", "command 3", "unreleased"];

const BRIDGE: &str = "connection far\naddress far\nrestart_timeout 1\nnotifications false\n\
                      topic mqtt/1 out 1\ntopic mqtt/far in 1";

struct Listener {
    broker: Broker,
    mesh: Mesh,
    disk: SimulatedDisk,
}

/// The actors' RNG and records. The RNG is separate, so that MQTT does not change the other actors' choices.
pub(super) struct Clients {
    rng: RefCell<ChaCha8Rng>,
    /// `None` while a listener is down.
    listeners: RefCell<[Option<Listener>; 2]>,
    /// The broker at the other end of the bridge, which never fails.
    far: Arc<Broker>,
    /// For each session, the acknowledged messages that it must get, and those that it has.
    expected: RefCell<BTreeSet<(&'static str, String)>>,
    received: RefCell<BTreeSet<(&'static str, String)>>,
    /// The first number of each of the publisher's connections.
    connections: RefCell<Vec<u32>>,
    violations: RefCell<Vec<String>>,
}

impl Clients {
    /// Starts the listeners, and creates the subscriber's session.
    pub(super) async fn start(site: &Site, seed: u64) -> Self {
        let far = Arc::new(start_far(site).await);
        Client::subscriber(&far, persistent("far"), "mqtt/1", QoS::Level1).await.disconnect().await;
        let start = |machine| start_listener(site, machine, SimulatedDisk::default(), &far);
        let (first, second) = tokio::join!(start(MACHINES[0]), start(MACHINES[1]));
        Client::subscriber(&first.broker, persistent("subscriber"), "mqtt/#", QoS::Level1)
            .await
            .disconnect()
            .await;
        sleep(ms(2000)).await;
        Self {
            rng: RefCell::new(ChaCha8Rng::seed_from_u64(seed.rotate_left(16) ^ 2)),
            listeners: RefCell::new([Some(first), Some(second)]),
            far,
            expected: RefCell::new(IMPORTED.map(|text| ("valve", text.to_owned())).into()),
            received: RefCell::default(),
            connections: RefCell::default(),
            violations: RefCell::default(),
        }
    }

    /// Runs until the faults end.
    pub(super) async fn run(&self, site: &Site) {
        let subscriber = async {
            while Instant::now() < site.end {
                self.read_for("subscriber", self.below(6000)).await;
                sleep(ms(self.below(3000))).await;
            }
        };
        let observers = async { tokio::join!(self.observe(0), self.observe(1)) };
        let observers = timeout_at(site.end, observers);
        let _ = tokio::join!(
            self.publish(site),
            self.publish_far(site),
            subscriber,
            observers,
            self.crash_listeners(site)
        );
    }

    /// Checks the order at one listener, in each of its runs.
    async fn observe(&self, index: usize) {
        loop {
            let client =
                self.listeners.borrow()[index].as_ref().map(|listener| Client::open(&listener.broker));
            if let Some(client) = client {
                self.check_order(index, client).await;
            }
            sleep(ms(500)).await;
        }
    }

    async fn check_order(&self, index: usize, mut client: Client) {
        client.send(clean("")).await;
        client.packet().await;
        client.subscribe("mqtt/#", mqtt_proto::v5::SubscriptionOptions::new(QoS::Level0)).await;
        let earlier_connections = self.connections.borrow().len();
        let mut delivered = BTreeMap::<usize, BTreeSet<u32>>::new();
        while let Some(publish) = client.peek().await {
            let Ok(number) = text(&publish).parse::<u32>() else { continue };
            let connection = self.connections.borrow().partition_point(|first| *first <= number);
            let numbers = delivered.entry(connection).or_default();
            let is_overtaken = numbers.insert(number) && numbers.last() != Some(&number);
            let stats = self.listeners.borrow()[index].as_ref().map(|listener| listener.broker.stats());
            let is_unreported = stats.is_some_and(|stats| stats.order_timeouts + stats.lost == 0);
            if connection > earlier_connections && is_overtaken && is_unreported {
                self.violations
                    .borrow_mut()
                    .push(format!("MQTT message {number} is the last of {numbers:?}"));
            }
        }
    }

    async fn crash_listeners(&self, site: &Site) {
        while Instant::now() + ms(15_000) < site.end {
            sleep(ms(self.below(20_000))).await;
            let index = usize::from(self.below(2) == 0);
            let Listener { broker, mesh, disk } = self.listeners.borrow_mut()[index].take().unwrap();
            tracing::info!(index, "killing an MQTT listener");
            let disk = disk.crash(|| false);
            site.world.kill(mesh);
            drop(broker);
            sleep(ms(self.below(8000))).await;
            let restarted = start_listener(site, MACHINES[index], disk, &self.far).await;
            self.listeners.borrow_mut()[index] = Some(restarted);
        }
    }

    async fn publish(&self, site: &Site) {
        let mut number = 0;
        while Instant::now() < site.end {
            let mut client = self.open();
            client.send(clean("publisher")).await;
            client.packet().await;
            self.connections.borrow_mut().push(number + 1);
            for _ in 0..self.below(8) {
                number += 1;
                // Each retained topic is written only a few times, so that no later write hides a disagreement.
                let retain = number % 3 == 0;
                let (topic, also_for) = match number % 3 {
                    0 => (format!("mqtt/0/{:02}", number / 9), None),
                    1 => ("mqtt/1".to_owned(), Some("far")),
                    _ => ("mqtt/valve/2".to_owned(), Some("valve")),
                };
                let publish = client.message(&topic, number.to_string(), QoS::Level1);
                if client.try_publish(Publish { retain, ..publish }).await == Some(0) {
                    tracing::info!(number, "an MQTT message was acknowledged");
                    let sessions = also_for.into_iter().chain(["subscriber"]);
                    self.expected.borrow_mut().extend(sessions.map(|session| (session, number.to_string())));
                }
                sleep(ms(self.below(600))).await;
            }
            sleep(ms(100)).await;
        }
    }

    async fn publish_far(&self, site: &Site) {
        let mut client = Client::connect(&self.far, clean("publisher")).await;
        let mut number = 0;
        while Instant::now() < site.end {
            number += 1;
            client.publish("mqtt/far", format!("far {number}"), QoS::Level1).await;
            self.expected.borrow_mut().insert(("subscriber", format!("far {number}")));
            sleep(ms(self.below(2000))).await;
        }
    }

    /// Connects a session to any listener, or to the other broker, for some time.
    async fn read_for(&self, session: &'static str, time_ms: u64) {
        let mut client = if session == "far" { Client::open(&self.far) } else { self.open() };
        client.send(persistent(session)).await;
        if let Some(Packet::Connack(connack)) = client.packet().await
            && !connack.session_present
        {
            if connack.reason_code == ConnectReasonCode::ServerUnavailable {
                return sleep(ms(time_ms)).await;
            }
            self.violations.borrow_mut().push(format!("the MQTT session {session} was lost"));
        }
        let read = async {
            while let Some(publish) = client.peek().await {
                tracing::info!(session, number = text(&publish), "an MQTT message was received");
                self.received.borrow_mut().insert((session, text(&publish)));
                client.acknowledge(&publish).await;
            }
        };
        let _ = timeout(ms(time_ms), read).await;
    }

    /// Lets the sessions read until they have everything, or for `seconds`, and returns the violations.
    pub(super) async fn settle(&self, seconds: u64) -> Vec<String> {
        let missing =
            || self.expected.borrow().difference(&self.received.borrow()).cloned().collect::<Vec<_>>();
        let (deadline, mut retained) =
            (Instant::now() + ms(1000 * seconds), [Vec::new(), vec![String::new()]]);
        while Instant::now() < deadline && (!missing().is_empty() || retained[0] != retained[1]) {
            tokio::join!(
                self.read_for("subscriber", 4000),
                self.read_for("valve", 4000),
                self.read_for("far", 4000)
            );
            let (first, second) = tokio::join!(self.retained(0), self.retained(1));
            retained = [first, second];
            tracing::info!(missing = ?missing(), ?retained, "MQTT clients have read");
        }
        let mut violations = self.violations.take();
        if !self.expected.borrow().iter().any(|(_, text)| text.parse::<u32>().is_ok())
            || !missing().is_empty()
        {
            violations
                .push(format!("no MQTT message was acknowledged, or these are missing: {:?}", missing()));
        }
        if retained[0] != retained[1] {
            violations.push(format!("the MQTT listeners retain different messages: {retained:?}"));
        }
        violations
    }

    async fn retained(&self, index: usize) -> Vec<String> {
        let mut client = Client::open(&self.listeners.borrow()[index].as_ref().unwrap().broker);
        client.send(clean("")).await;
        client.packet().await;
        client.subscribe("mqtt/#", mqtt_proto::v5::SubscriptionOptions::new(QoS::Level0)).await;
        let mut texts = Vec::new();
        while let Ok(Some(message)) = timeout(ms(1000), client.peek()).await {
            texts.push(text(&message));
        }
        texts
    }

    fn open(&self) -> Client {
        let (listeners, index) = (self.listeners.borrow(), usize::from(self.below(2) == 0));
        tracing::info!(index, "connecting to an MQTT listener");
        Client::open(&listeners[index].as_ref().or(listeners[1 - index].as_ref()).unwrap().broker)
    }

    fn below(&self, end: u64) -> u64 {
        self.rng.borrow_mut().random_range(0..end)
    }
}

async fn start_far(site: &Site) -> Broker {
    let network = Network::new(0, Conditions::default(), |_, _| Duration::ZERO);
    let join = Mesh::join("far").open().socket(network.socket(([10, 9, 9, 9], 1).into())).resolver("none");
    let join = join.wall_clock(site.world.clock());
    Broker::start(&join.standalone().await.unwrap(), BrokerOptions::default()).await.unwrap()
}

async fn start_listener(site: &Site, machine: u16, disk: SimulatedDisk, far: &Arc<Broker>) -> Listener {
    // Only the absent session keeps its messages in this store for longer.
    let brief =
        Limits::default().age(Duration::from_secs(if machine == MACHINES[0] { 5 } else { 3600 * 24 * 30 }));
    let store = StoreOptions::on_disk(disk.clone())
        .keep("mqtt/valve/#".parse().unwrap(), brief)
        .keep("mqtt/#".parse().unwrap(), Limits::default())
        .keep("~".parse().unwrap(), brief);
    let mesh = site.join(machine).store_with(store).standalone().await.unwrap();

    let folder = tempfile::tempdir().unwrap();
    let conf = folder.path().join("mosquitto.conf");
    if machine == MACHINES[0] {
        std::fs::write(folder.path().join("mosquitto.db"), DATABASE).unwrap();
    }
    std::fs::write(
        &conf,
        format!("persistence true\npersistence_location {}\n{BRIDGE}", folder.path().display()),
    )
    .unwrap();
    let far = far.clone();
    let options =
        BrokerOptions::default().mosquitto_conf(MosquittoConf::read(conf).unwrap().without_endpoints());
    let options = options.dial_with(move || {
        let (near, served) = tokio::io::duplex(64 << 10);
        far.serve(served, "bridge");
        Some(near)
    });
    Listener { broker: Broker::start(&mesh, options).await.unwrap(), mesh, disk }
}
