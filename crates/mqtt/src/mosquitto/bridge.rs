//! The settings of a bridge, which follow a `connection` line.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use mqtt_proto::TopicName;

use super::rule::{Direction, Rule};
use super::{Objection, Value, limits};
use crate::codec::Version;
use crate::limits::QueueLimits;

/// The port of an address without one.
const DEFAULT_PORT: u16 = 1883;

#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "each is a directive")]
pub(crate) struct BridgeConf {
    pub(crate) name: String,
    /// The file and the number of the `connection` line.
    pub(crate) place: String,
    pub(crate) addresses: Vec<(String, u16)>,
    /// The local address of its connections.
    pub(crate) source: Option<IpAddr>,
    pub(crate) rules: Vec<Rule>,
    /// The size of the largest message that the other broker takes, with its header.
    pub(crate) packet_max: Option<usize>,
    pub(crate) version: Version,
    pub(crate) remote_id: Option<String>,
    pub(crate) local_id: Option<String>,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<Password>,
    pub(crate) is_clean: bool,
    pub(crate) is_locally_clean: Option<bool>,
    pub(crate) session_expiry_s: Option<u32>,
    pub(crate) keep_alive_s: u16,
    /// The first and the longest delay before a new attempt.
    pub(crate) restart: (Duration, Duration),
    pub(crate) start_type: StartType,
    /// The time without a message after which a lazy bridge disconnects.
    pub(crate) idle_timeout: Duration,
    /// The number of queued messages at which a lazy bridge connects again.
    pub(crate) threshold: usize,
    pub(crate) is_round_robin: bool,
    pub(crate) tries_private: bool,
    pub(crate) unsubscribes: bool,
    pub(crate) sends_retain: bool,
    pub(crate) notifies: bool,
    pub(crate) notifies_only_locally: bool,
    pub(crate) notification_topic: Option<TopicName>,
    pub(crate) tls: TlsConf,
    /// The limits of its local session, which are those of the clients. A lazy bridge also queues QoS 0 messages.
    pub(crate) queue: QueueLimits,
}

/// When a bridge connects again. Each kind connects at the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartType {
    /// After its `restart_timeout`.
    Automatic,
    /// Once enough messages wait. It also disconnects when it is idle.
    Lazy,
    /// Never.
    Once,
}

#[derive(Clone)]
pub(crate) struct Password(pub(crate) Bytes);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(redacted)")
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TlsConf {
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) ca_folder: Option<PathBuf>,
    pub(crate) trusts_system: bool,
    pub(crate) chain: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
    pub(crate) ignores_name: bool,
    pub(crate) requires_tls13: bool,
    pub(crate) alpn: Option<String>,
}

impl TlsConf {
    pub(crate) fn paths(&self) -> impl Iterator<Item = &Path> {
        [&self.ca_file, &self.ca_folder, &self.chain, &self.key].into_iter().filter_map(Option::as_deref)
    }

    pub(crate) const fn is_enabled(&self) -> bool {
        self.ca_file.is_some() || self.ca_folder.is_some() || self.trusts_system
    }
}

impl BridgeConf {
    pub(super) fn new(place: &str, name: Value<'_>) -> Result<Self, Objection> {
        Ok(Self {
            name: Value(name.word()).text()?,
            place: place.to_owned(),
            addresses: Vec::new(),
            source: None,
            rules: Vec::new(),
            packet_max: None,
            version: Version::V3,
            remote_id: None,
            local_id: None,
            user: None,
            password: None,
            is_clean: false,
            is_locally_clean: None,
            session_expiry_s: None,
            keep_alive_s: 60,
            restart: (Duration::from_secs(5), Duration::from_secs(30)),
            start_type: StartType::Automatic,
            idle_timeout: Duration::from_mins(1),
            threshold: 10,
            is_round_robin: false,
            tries_private: true,
            unsubscribes: true,
            sends_retain: true,
            notifies: true,
            notifies_only_locally: false,
            notification_topic: None,
            tls: TlsConf::default(),
            queue: QueueLimits::default(),
        })
    }

    /// Applies a directive. Returns `false` if it is none that a bridge honors.
    pub(super) fn set(&mut self, name: &str, value: Value<'_>) -> Result<bool, Objection> {
        match name {
            "address" | "addresses" => self.addresses = addresses(value)?,
            "bridge_bind_address" => {
                let address = value.word().parse();
                self.source =
                    Some(address.map_err(|_| Objection::warning("ignored, because it is no IP address"))?);
            }
            "bridge_max_packet_size" => {
                self.packet_max = Some(limits::number(value)?).filter(|bytes| *bytes > 0);
            }
            "topic" => self.rules.push(Rule::parse(value.0).map_err(Objection::error)?),
            "bridge_protocol_version" => match value.word() {
                "mqttv50" => self.version = Version::V5,
                "mqttv311" => self.version = Version::V3,
                "mqttv31" => return Err(Objection::warning("the bridge uses MQTT 3.1.1 instead")),
                _ => return Err(Objection::error("expected mqttv311 or mqttv50")),
            },
            "remote_clientid" | "clientid" => self.remote_id = Some(value.text()?),
            "local_clientid" => self.local_id = Some(value.text()?),
            "remote_username" | "username" => self.user = Some(value.text()?),
            "remote_password" | "password" => self.password = Some(Password(value.text()?.into())),
            // Only plugins use them. Password and ACL files do not apply to a broker's own bridges.
            "local_username" | "local_password" => {}
            "cleansession" => self.is_clean = value.switch()?,
            "local_cleansession" => self.is_locally_clean = Some(value.switch()?),
            "bridge_session_expiry_interval" => self.session_expiry_s = Some(value.number()?),
            "keepalive_interval" => self.keep_alive_s = value.number::<u16>()?.max(5),
            "restart_timeout" => {
                let base = value.number::<u16>()?.max(1);
                let cap = value.rest().number().unwrap_or(base).max(base);
                self.restart = (Duration::from_secs(base.into()), Duration::from_secs(cap.into()));
            }
            "start_type" => match value.word() {
                "automatic" => self.start_type = StartType::Automatic,
                "lazy" => self.start_type = StartType::Lazy,
                "once" => self.start_type = StartType::Once,
                _ => return Err(Objection::warning("ignored, because it is not automatic, lazy or once")),
            },
            "idle_timeout" => {
                self.idle_timeout = Duration::from_secs(limits::number::<u32>(value)?.max(1).into());
            }
            "threshold" => self.threshold = limits::number::<usize>(value)?.max(1),
            "round_robin" => self.is_round_robin = value.switch()?,
            "try_private" => self.tries_private = value.switch()?,
            "bridge_attempt_unsubscribe" => self.unsubscribes = value.switch()?,
            "bridge_outgoing_retain" => self.sends_retain = value.switch()?,
            "notifications" => self.notifies = value.switch()?,
            "notifications_local_only" => self.notifies_only_locally = value.switch()?,
            "notification_topic" => {
                let topic = value.text()?.as_str().try_into();
                self.notification_topic =
                    Some(topic.map_err(|_| Objection::error("a topic cannot contain + or #"))?);
            }
            "bridge_cafile" => self.tls.ca_file = Some(value.path()?),
            "bridge_capath" => self.tls.ca_folder = Some(value.path()?),
            "bridge_tls_use_os_certs" => self.tls.trusts_system = value.switch()?,
            "bridge_certfile" => self.tls.chain = Some(value.path()?),
            "bridge_keyfile" => self.tls.key = Some(value.path()?),
            "bridge_insecure" => self.tls.ignores_name = value.switch()?,
            "bridge_alpn" => self.tls.alpn = Some(value.text()?),
            "bridge_tls_version" => match value.word() {
                "tlsv1.3" => self.tls.requires_tls13 = true,
                "tlsv1.2" => self.tls.requires_tls13 = false,
                _ => return Err(Objection::warning("ignored, because only TLS 1.2 and 1.3 are supported")),
            },
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns whether messages wait for the other broker while the bridge is down.
    pub(super) fn has_queue(&self) -> bool {
        !self.is_locally_clean.unwrap_or(self.is_clean)
            && self.rules.iter().any(|rule| rule.applies(Direction::Out))
    }

    /// Returns why the complete settings are unusable.
    pub(super) const fn problem(&self) -> Option<&'static str> {
        if self.addresses.is_empty() {
            Some("the bridge needs an address line")
        } else if self.rules.is_empty() {
            Some("the bridge needs a topic line")
        } else if self.password.is_some() && self.user.is_none() {
            Some("remote_password needs remote_username")
        } else if self.tls.chain.is_some() != self.tls.key.is_some() {
            Some("bridge_certfile and bridge_keyfile need each other")
        } else if self.tls.chain.is_some() && !self.tls.is_enabled() {
            Some("the bridge would connect without TLS: add bridge_cafile, or bridge_tls_use_os_certs true")
        } else {
            None
        }
    }
}

/// Parses `HOST[:PORT] ...`. An IPv6 address needs its port.
fn addresses(value: Value<'_>) -> Result<Vec<(String, u16)>, Objection> {
    let parse = |word: &str| {
        if word.contains("://") {
            return Err(Objection::error("expected HOST:PORT, without a scheme"));
        }
        let (host, port) = match word.rsplit_once(':') {
            Some((host, port)) => (host, Value(port).port()?),
            None => (word, DEFAULT_PORT),
        };
        Ok((host.trim_matches(['[', ']']).to_owned(), port))
    };
    value.0.split_whitespace().take_while(|word| !word.starts_with('#')).map(parse).collect()
}
