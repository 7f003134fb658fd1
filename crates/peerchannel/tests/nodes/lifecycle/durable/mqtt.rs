//! Two MQTT listeners and their clients in the randomized test, and the oracle for their messages.
//!
//! The listeners are killed and restarted with their disks, and both clients keep moving between them. The oracle
//! requires that:
//! * the subscriber's persistent session is present whenever a listener accepts it;
//! * it gets every acknowledged message at least once;
//! * in the end, both listeners retain the same messages.

#[path = "../../../../../mqtt/tests/broker/client.rs"]
mod client;

use std::cell::RefCell;
use std::collections::BTreeSet;

use chacha20::ChaCha8Rng;
use mqtt_proto::QoS;
use mqtt_proto::v5::{ConnectReasonCode, Packet, Publish};
use peerchannel::{Limits, Mesh, SimulatedDisk, StoreOptions};
use peerchannel_mqtt::{Broker, BrokerOptions};
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use self::client::{Client, clean, persistent, text};
use super::{READERS, Site, ms};

const MACHINES: [u16; 2] = [3, READERS];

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
    acknowledged: RefCell<BTreeSet<String>>,
    received: RefCell<BTreeSet<String>>,
    violations: RefCell<Vec<String>>,
}

impl Clients {
    /// Starts the listeners, and creates the subscriber's session.
    pub(super) async fn start(site: &Site, seed: u64) -> Self {
        let start = |machine| start_listener(site, machine, SimulatedDisk::default());
        let (first, second) = tokio::join!(start(MACHINES[0]), start(MACHINES[1]));
        Client::subscriber(&first.broker, persistent("subscriber"), "mqtt/#", QoS::Level1)
            .await
            .disconnect()
            .await;
        sleep(ms(2000)).await;
        let (acknowledged, received, violations) = Default::default();
        let rng = RefCell::new(ChaCha8Rng::seed_from_u64(seed.rotate_left(16) ^ 2));
        Self { rng, listeners: RefCell::new([Some(first), Some(second)]), acknowledged, received, violations }
    }

    /// Runs until the faults end.
    pub(super) async fn run(&self, site: &Site) {
        let subscriber = async {
            while Instant::now() < site.end {
                self.read_for(self.below(6000)).await;
                sleep(ms(self.below(3000))).await;
            }
        };
        tokio::join!(self.publish(site), subscriber, self.crash_listeners(site));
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
            let restarted = start_listener(site, MACHINES[index], disk).await;
            self.listeners.borrow_mut()[index] = Some(restarted);
        }
    }

    async fn publish(&self, site: &Site) {
        let mut number = 0;
        while Instant::now() < site.end {
            let mut client = self.open();
            client.send(clean("publisher")).await;
            client.packet().await;
            for _ in 0..self.below(8) {
                number += 1;
                // Each retained topic is written only a few times, so that no later write hides a disagreement.
                let retain = number % 3 == 0;
                let topic =
                    if retain { format!("mqtt/0/{:02}", number / 9) } else { format!("mqtt/{}", number % 3) };
                let publish = client.message(&topic, number.to_string(), QoS::Level1);
                if client.try_publish(Publish { retain, ..publish }).await == Some(0) {
                    tracing::info!(number, "an MQTT message was acknowledged");
                    self.acknowledged.borrow_mut().insert(number.to_string());
                }
                sleep(ms(self.below(600))).await;
            }
            sleep(ms(100)).await;
        }
    }

    /// Connects the subscriber to any listener for some time.
    async fn read_for(&self, time_ms: u64) {
        let mut client = self.open();
        client.send(persistent("subscriber")).await;
        if let Some(Packet::Connack(connack)) = client.packet().await
            && !connack.session_present
        {
            if connack.reason_code == ConnectReasonCode::ServerUnavailable {
                return sleep(ms(time_ms)).await;
            }
            self.violations.borrow_mut().push("the MQTT session was lost".to_owned());
        }
        let read = async {
            while let Some(publish) = client.peek().await {
                tracing::info!(number = text(&publish), "an MQTT message was received");
                self.received.borrow_mut().insert(text(&publish));
                client.acknowledge(&publish).await;
            }
        };
        let _ = timeout(ms(time_ms), read).await;
    }

    /// Lets the subscriber read until it has everything, or for `seconds`, and returns the violations.
    pub(super) async fn settle(&self, seconds: u64) -> Vec<String> {
        let missing =
            || self.acknowledged.borrow().difference(&self.received.borrow()).cloned().collect::<Vec<_>>();
        let (deadline, mut retained) =
            (Instant::now() + ms(1000 * seconds), [Vec::new(), vec![String::new()]]);
        while Instant::now() < deadline && (!missing().is_empty() || retained[0] != retained[1]) {
            self.read_for(4000).await;
            let (first, second) = tokio::join!(self.retained(0), self.retained(1));
            retained = [first, second];
            tracing::info!(missing = ?missing(), ?retained, "MQTT clients have read");
        }
        let mut violations = self.violations.take();
        if self.acknowledged.borrow().is_empty() || !missing().is_empty() {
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

async fn start_listener(site: &Site, machine: u16, disk: SimulatedDisk) -> Listener {
    let store = StoreOptions::on_disk(disk.clone()).keep("mqtt/#".parse().unwrap(), Limits::default());
    let mesh = site.join(machine).store_with(store).standalone().await.unwrap();
    Listener { broker: Broker::start(&mesh, BrokerOptions::default()).await.unwrap(), mesh, disk }
}
