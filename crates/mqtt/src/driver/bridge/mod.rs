//! Bridges, by which a listener connects to other brokers.
//!
//! ```text
//!  engine ◄─ pipe ─► Local ◄─► Relay ◄─► Remote ◄─ TCP, TLS ─► other broker
//! ```
//!
//! A bridge is a client of both brokers, and stores nothing. It passes each packet on with its packet identifier, so a
//! message is acknowledged only by the broker that gets it, and waits in the sender's session until then. The local
//! session belongs to the mesh like any other, which lets another listener continue even a QoS 2 exchange.

mod dial;
mod local;
mod relay;
mod remote;
mod verifier;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use mqtt_proto::v5::{Connect, LastWill};
use mqtt_proto::{QoS, TopicName};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

pub(super) use self::dial::check;
use self::local::Local;
use self::relay::{Ending, Relay};
use self::remote::{HandshakeError, Remote};
use super::shared::Shared;
use crate::auth::PolicyId;
use crate::codec::Version;
use crate::mosquitto::bridge::{BridgeConf, StartType};
use crate::options::{BrokerOptions, Dialer};
use crate::record::BridgeRecord;

/// Interval at which a listener checks whether it is its turn, and whether a lazy bridge is needed.
const TURN_INTERVAL: Duration = Duration::from_millis(500);

/// The longest time for a connection and its CONNACK.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// The longest wait until a bridge's local session is stored.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval at which a bridge that uses a further address tries the first one again.
const FAILBACK_INTERVAL: Duration = Duration::from_secs(30);

/// Messages in flight to a broker that cannot announce its limit. Mosquitto acknowledges and drops those beyond its
/// `max_inflight_messages`, whose default this is.
const V3_WINDOW: u16 = 20;

/// Time after which a connection counts as stable, so that the delay before the next one starts over.
const STABLE_AFTER: Duration = Duration::from_secs(10);

pub(super) fn record(conf: &BridgeConf, wall_ms: u64) -> BridgeRecord {
    BridgeRecord { name: conf.name.clone(), started_ms: wall_ms, host: host_name(), host_chosen_ms: wall_ms }
}

fn host_name() -> String {
    #[cfg(unix)]
    return rustix::system::uname().nodename().to_string_lossy().into_owned();
    #[cfg(not(unix))]
    return std::env::var("COMPUTERNAME").unwrap_or_default();
}

/// Spawns the bridges' tasks. Their local sessions exist afterwards, so that they miss no message of a client.
pub(super) async fn start(
    shared: &Arc<Shared>,
    policy: PolicyId,
    options: &BrokerOptions,
    tasks: &mut JoinSet<()>,
) {
    for conf in &options.conf.bridges {
        let mut bridge = Bridge {
            shared: shared.clone(),
            policy,
            configured: conf.clone(),
            conf: conf.clone(),
            address: 0,
            dialer: options.dialer.clone(),
            will_qos: QoS::Level1,
        };
        let host = bridge.turn();
        if let Some(host) = &host {
            bridge.prepare(&bridge.names(host)).await;
        }
        tasks.spawn(async move { bridge.run(host).await });
    }
}

struct Bridge {
    shared: Arc<Shared>,
    policy: PolicyId,
    configured: BridgeConf,
    /// The settings, without what the broker at `address` has refused.
    conf: BridgeConf,
    /// The index of the address that was last dialed successfully.
    address: usize,
    dialer: Option<Dialer>,
    will_qos: QoS,
}

/// Why a connection was not established.
enum Setback {
    /// The other broker has refused something that the next CONNECT leaves out.
    Adapted,
    Failed(String),
}

impl From<String> for Setback {
    fn from(problem: String) -> Self {
        Self::Failed(problem)
    }
}

/// The names that depend on the host's.
struct Names {
    remote_id: String,
    local_id: String,
    /// The topic that shows whether the bridge is connected.
    state: Option<TopicName>,
}

impl Bridge {
    /// `prepared` is the host name for which the local session is prepared already.
    async fn run(&mut self, mut prepared: Option<String>) {
        loop {
            let Some(host) = self.turn() else {
                prepared = None;
                sleep(TURN_INTERVAL).await;
                continue;
            };
            let names = self.names(&host);
            if prepared.take().as_ref() != Some(&host) {
                self.prepare(&names).await;
            }
            let (shared, name) = (self.shared.clone(), self.conf.name.clone());
            let turn_ended = async {
                while shared.with(|engine| engine.bridges().turn(&name)).as_ref() == Some(&host) {
                    sleep(TURN_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                () = turn_ended => {}
                () = Box::pin(self.stay_connected(&names)) => {}
            }
        }
    }

    fn turn(&self) -> Option<String> {
        self.shared.with(|engine| engine.bridges().turn(&self.conf.name))
    }

    /// The defaults are Mosquitto's, so that its sessions continue.
    fn names(&self, host: &str) -> Names {
        let conf = &self.conf;
        let remote_id = conf.remote_id.clone().unwrap_or_else(|| format!("{host}.{}", conf.name));
        let local_id = conf.local_id.clone().unwrap_or_else(|| format!("local.{remote_id}"));
        let default_state = || format!("$SYS/broker/connection/{remote_id}/state").as_str().try_into().ok();
        let state = if conf.notifies { conf.notification_topic.clone().or_else(default_state) } else { None };
        Names { remote_id, local_id, state }
    }

    /// Subscribes locally, so that messages are queued until the other broker can be reached.
    async fn prepare(&self, names: &Names) {
        let prepare = async {
            let local =
                Local::connect(&self.shared, self.policy, &self.conf, self.local_connect(names)).await?;
            local.subscribe_and_leave(&self.conf, names.state.as_ref()).await
        };
        if let Ok(Err(problem)) = timeout(PREPARE_TIMEOUT, Box::pin(prepare)).await {
            tracing::warn!(bridge = self.conf.name, "an MQTT bridge cannot queue messages yet: {problem}");
        }
    }

    /// Never returns.
    async fn stay_connected(&mut self, names: &Names) {
        let (mut index, mut delay, mut last_problem) = (0, self.conf.restart.0, String::new());
        loop {
            let began = Instant::now();
            let (host, port) = self.conf.addresses[index].clone();
            let (bridge, address) = (self.conf.name.clone(), format!("{host}:{port}"));
            let problem = match timeout(CONNECT_TIMEOUT, self.connect(index, names)).await {
                Ok(Ok(relay)) => {
                    if !std::mem::take(&mut last_problem).is_empty() {
                        tracing::warn!(bridge, address, "an MQTT bridge is connected again");
                    }
                    let ending = tokio::select! {
                        biased;
                        ending = relay.run() => ending,
                        () = self.first_address_returned(index) => {
                            Ending::Failed("its first address is reachable again".to_owned())
                        }
                    };
                    if began.elapsed() >= STABLE_AFTER {
                        delay = self.conf.restart.0;
                    }
                    let Ending::Failed(problem) = ending else {
                        tracing::debug!(bridge, address, "a lazy MQTT bridge is idle");
                        self.await_backlog(names).await;
                        continue;
                    };
                    index = if self.conf.is_round_robin { index + 1 } else { 0 };
                    problem
                }
                Ok(Err(Setback::Adapted)) => continue,
                Ok(Err(Setback::Failed(problem))) => {
                    index += 1;
                    problem
                }
                Err(_) => {
                    index += 1;
                    "there is no answer".to_owned()
                }
            };
            if self.conf.start_type == StartType::Once {
                tracing::warn!(bridge, address, "an MQTT bridge with start_type once stays down: {problem}");
                return std::future::pending().await;
            }
            if problem != last_problem {
                tracing::warn!(bridge, address, "an MQTT bridge is down, and will try again: {problem}");
                last_problem = problem;
            }
            index %= self.conf.addresses.len();
            if index == 0 || self.conf.is_round_robin {
                sleep(delay).await;
                delay = self.conf.restart.1.min(2 * delay);
            }
        }
    }

    /// Waits until a lazy bridge has enough messages to connect again.
    async fn await_backlog(&self, names: &Names) {
        loop {
            sleep(TURN_INTERVAL).await;
            if self.shared.with(|engine| engine.bridges().has_backlog(&names.local_id, self.conf.threshold)) {
                return;
            }
        }
    }

    async fn first_address_returned(&self, index: usize) {
        if index == 0 || self.conf.is_round_robin {
            return std::future::pending().await;
        }
        loop {
            sleep(FAILBACK_INTERVAL).await;
            let dialed = timeout(CONNECT_TIMEOUT, dial::open(&self.conf, 0, self.dialer.as_ref())).await;
            if matches!(dialed, Ok(Ok(_))) {
                return;
            }
        }
    }

    async fn connect(&mut self, index: usize, names: &Names) -> Result<Relay, Setback> {
        let stream = dial::open(&self.conf, index, self.dialer.as_ref()).await?;
        if std::mem::replace(&mut self.address, index) != index {
            self.conf = self.configured.clone();
            self.will_qos = QoS::Level1;
        }
        let mut remote = Remote::new(stream, &self.conf, super::packet_max(self.shared.mesh()));
        let connected = remote.connect(self.remote_connect(names), self.is_private()).await;
        let connack = connected.map_err(|error| self.adapt(error))?;
        let mut connect = self.local_connect(names);
        connect.properties.receive_max = match self.conf.version {
            Version::V3 => Some(V3_WINDOW),
            // The bridge's state takes one place.
            Version::V5 if relay::takes_state_with_qos1(&connack) => {
                connack.properties.receive_max.map(|max| max - 1)
            }
            Version::V5 => connack.properties.receive_max,
        };
        connect.last_will = names.state.clone().map(state_will);
        let local = Local::connect(&self.shared, self.policy, &self.conf, connect).await?;
        Ok(Relay::new(local, remote, (&self.conf, names.state.as_ref()), &connack)?)
    }

    /// Returns whether the CONNECT has Mosquitto's flag for bridges.
    fn is_private(&self) -> bool {
        self.conf.tries_private && self.conf.version == Version::V3
    }

    /// Gives up what the other broker has refused, as Mosquitto does. Each setting is given up only once.
    fn adapt(&mut self, error: HandshakeError) -> Setback {
        let bridge = self.conf.name.clone();
        match error {
            HandshakeError::Version if self.conf.version == Version::V5 => {
                tracing::warn!(
                    bridge,
                    "an MQTT bridge uses MQTT 3.1.1, because the other broker refuses MQTT 5"
                );
                self.conf.version = Version::V3;
            }
            HandshakeError::Version if self.is_private() => self.conf.tries_private = false,
            HandshakeError::Retain if self.conf.sends_retain => {
                tracing::warn!(
                    bridge,
                    "an MQTT bridge clears the retain flag, because the other broker refuses it"
                );
                self.conf.sends_retain = false;
            }
            HandshakeError::Qos if self.will_qos > QoS::Level0 => self.will_qos = QoS::Level0,
            error => return Setback::Failed(self.explain(error)),
        }
        Setback::Adapted
    }

    fn explain(&self, error: HandshakeError) -> String {
        let text = match error {
            HandshakeError::Version => {
                "the other broker refuses the MQTT version: see bridge_protocol_version"
            }
            HandshakeError::Retain | HandshakeError::Qos => {
                "the other broker refuses the will: set notifications_local_only true"
            }
            HandshakeError::Closed if self.is_private() => {
                "the other broker closes the connection: check that the port takes TLS if the bridge uses it, and set \
                 try_private false unless the broker is a Mosquitto"
            }
            HandshakeError::Closed => {
                "the other broker closes the connection: check whether its port takes TLS, and set \
                 bridge_outgoing_retain false if it retains nothing"
            }
            HandshakeError::Other(problem) => return problem,
        };
        text.to_owned()
    }

    fn local_connect(&self, names: &Names) -> Connect {
        let is_clean = self.conf.is_locally_clean.unwrap_or(self.conf.is_clean);
        let mut connect =
            Connect { clean_start: is_clean, ..Connect::new(names.local_id.as_str().into(), 0) };
        connect.properties.session_expiry_interval = (!is_clean).then_some(u32::MAX);
        connect
    }

    fn remote_connect(&self, names: &Names) -> Connect {
        let conf = &self.conf;
        let mut connect = Connect::new(names.remote_id.as_str().into(), conf.keep_alive_s);
        connect.clean_start = conf.is_clean;
        connect.username = conf.user.as_deref().map(Into::into);
        connect.password = conf.password.clone().map(|password| password.0);
        connect.properties.session_expiry_interval =
            conf.session_expiry_s.or((!conf.is_clean).then_some(u32::MAX));
        connect.properties.max_packet_size = super::packet_max(self.shared.mesh()).try_into().ok();
        if let Some(topic) = names.state.clone().filter(|_| !conf.notifies_only_locally) {
            connect.last_will =
                Some(LastWill { qos: self.will_qos, retain: conf.sends_retain, ..state_will(topic) });
        }
        connect
    }
}

fn state_will(topic: TopicName) -> LastWill {
    LastWill { retain: true, ..LastWill::new(QoS::Level1, topic, "0".into()) }
}
