//! Listeners and native members on one simulated network.

use std::net::SocketAddr;
use std::ops::Deref;
use std::time::{Duration, UNIX_EPOCH};

use peerchannel::store::{Limits, SimulatedDisk, StoreOptions};
use peerchannel::{Config, Join, Mesh};
use peerchannel_mqtt::{Broker, BrokerOptions, MosquittoConf};
use peerchannel_simnet::{Conditions, Network};
use tokio::time::{Instant, sleep};

pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(10);

pub(crate) struct Site {
    pub(crate) network: Network,
    /// The limits of all topics in the stores of new listeners.
    pub(crate) limits: Option<Limits>,
    /// The configuration of new nodes.
    pub(crate) config: Config,
    began: Instant,
    addresses: Vec<SocketAddr>,
}

pub(crate) struct Listener {
    pub(crate) broker: Broker,
    pub(crate) mesh: Mesh,
    pub(crate) disk: Option<SimulatedDisk>,
}

impl Deref for Listener {
    type Target = Broker;

    fn deref(&self) -> &Broker {
        &self.broker
    }
}

pub(crate) async fn wait(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

pub(crate) fn numbers(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

/// Returns the options of a `mosquitto.conf`, without its endpoints.
pub(crate) fn configured(text: &str) -> BrokerOptions {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    BrokerOptions::default().mosquitto_conf(MosquittoConf::read(&file).unwrap().without_endpoints())
}

/// Starts a listener without a store or a neighbor.
pub(crate) async fn alone() -> Listener {
    Site::new().listener(None).await
}

impl Site {
    pub(crate) fn new() -> Self {
        Self::with_conditions(Conditions::default())
    }

    pub(crate) fn with_conditions(conditions: Conditions) -> Self {
        Self::with_round_trip(conditions, ROUND_TRIP)
    }

    pub(crate) fn with_round_trip(conditions: Conditions, round_trip: Duration) -> Self {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
        let network = Network::new(1, conditions, move |_, _| round_trip / 2);
        Self {
            network,
            limits: None,
            config: Config::default(),
            began: Instant::now(),
            addresses: Vec::new(),
        }
    }

    /// Prepares a node that knows the addresses of all earlier ones.
    pub(crate) fn join(&mut self) -> Join {
        self.join_without_credential().open()
    }

    pub(crate) fn join_without_credential(&mut self) -> Join {
        let known: Vec<_> = self.addresses.iter().map(ToString::to_string).collect();
        let resolver =
            if known.is_empty() { "none".to_owned() } else { format!("static:{}", known.join(",")) };
        let (address, began) = (([10, 0, 0, self.addresses.len() as u8 + 1], 1).into(), self.began);
        self.addresses.push(address);
        let clock = move || UNIX_EPOCH + Duration::from_secs(1_800_000_000) + began.elapsed();
        let join = Mesh::join("mqtt").config(self.config.clone());
        join.socket(self.network.socket(address)).resolver(resolver).wall_clock(clock)
    }

    /// Starts the node of a listener.
    pub(crate) async fn join_with(&mut self, disk: Option<SimulatedDisk>) -> Mesh {
        let store = |disk| match self.limits {
            Some(limits) => StoreOptions::on_disk(disk).keep("#".parse().unwrap(), limits),
            None => StoreOptions::on_disk(disk),
        };
        let store = disk.map(store);
        let join = store.into_iter().fold(self.join(), Join::store_with);
        join.standalone().await.unwrap()
    }

    pub(crate) async fn listener(&mut self, disk: Option<SimulatedDisk>) -> Listener {
        self.listener_with(disk, BrokerOptions::default()).await
    }

    pub(crate) async fn stored(&mut self) -> Listener {
        self.listener(Some(SimulatedDisk::default())).await
    }

    pub(crate) async fn listener_with(
        &mut self,
        disk: Option<SimulatedDisk>,
        options: BrokerOptions,
    ) -> Listener {
        let mesh = self.join_with(disk.clone()).await;
        let broker = Broker::start(&mesh, options).await.unwrap();
        wait(1).await;
        Listener { broker, mesh, disk }
    }

    /// Simulates a power failure, and returns what is left on the disk.
    pub(crate) fn kill(&self, listener: Listener) -> Option<SimulatedDisk> {
        self.network.silence(listener.mesh.local_address());
        let disk = listener.disk.as_ref().map(|disk| disk.crash(|| false));
        drop(listener);
        disk
    }

    pub(crate) async fn restart(&mut self, listener: Listener) -> Listener {
        let disk = self.kill(listener);
        self.listener(disk).await
    }

    pub(crate) fn isolate(&self, listener: &Listener) {
        self.network.partition([listener.mesh.local_address()]);
    }

    pub(crate) fn heal(&self) {
        self.network.partition([]);
    }
}
