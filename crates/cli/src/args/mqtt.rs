//! The options of an MQTT listener, and of `mqtt`.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use peerchannel_mqtt::{BrokerOptions, Endpoint, MosquittoConf, StartError};

use super::mesh::MeshOptions;
use super::paths::path;
use crate::failure::Failure;

const MQTT: &str = "MQTT";

/// Arguments of `mqtt`.
#[derive(Debug, Args)]
#[command(after_help = "\
Serves MQTT 3.1.1 and 5. Topics are the mesh's channels, so clients reach native members and the clients of
every other listener. With --store, acknowledged messages, retained messages and sessions survive a crash.
The --mqtt-* options concern MQTT clients; --password-file and --cert are the mesh's own credentials.

Examples:
  peerchannel mqtt home --password-file home.pass

In place of an existing Mosquitto:
  peerchannel mqtt home --password-file home.pass --mosquitto-conf /etc/mosquitto/mosquitto.conf")]
pub(crate) struct MqttArgs {
    /// Mesh name or ticket; default: the configured mesh
    pub(crate) mesh: Option<String>,
    /// Print the endpoints and the counters as JSON lines
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) mqtt: MqttOptions,
    #[command(flatten)]
    pub(crate) options: MeshOptions,
}

/// The options of an MQTT listener.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct MqttOptions {
    /// Open the listeners and bridges of this Mosquitto configuration, and import its mosquitto.db once
    #[arg(long, value_name = "FILE", help_heading = MQTT, value_parser = path())]
    mosquitto_conf: Option<PathBuf>,
    /// Accept MQTT clients here; mqtts://, ws:// or wss:// before it selects TLS or WebSocket (repeatable); default
    /// of `mqtt`: 127.0.0.1:1883
    #[arg(long, value_name = "ADDR:PORT", help_heading = MQTT)]
    mqtt_listen: Vec<Endpoint>,
    /// Require a user and a password from this file of mosquitto_passwd, which is read again when it changes
    #[arg(long, value_name = "FILE", help_heading = MQTT, value_parser = path())]
    mqtt_password_file: Option<PathBuf>,
    /// Limit what clients read and write by this ACL file of Mosquitto, which is read again when it changes
    #[arg(long, value_name = "FILE", help_heading = MQTT, value_parser = path())]
    mqtt_acl_file: Option<PathBuf>,
    /// Accept clients without a password or a certificate, also beyond loopback
    #[arg(long, help_heading = MQTT)]
    mqtt_allow_anonymous: bool,
    /// Certificate chain for mqtts:// and wss://, which is read again when it changes
    #[arg(long, value_name = "FILE", help_heading = MQTT, value_parser = path())]
    mqtt_cert: Option<PathBuf>,
    /// Unencrypted private key for --mqtt-cert, unless that file contains it
    #[arg(long, value_name = "FILE", help_heading = MQTT, value_parser = path(), requires = "mqtt_cert")]
    mqtt_key: Option<PathBuf>,
    /// Accept client certificates of these authorities; the common name is the user name
    #[arg(long, value_name = "FILE", help_heading = MQTT, value_parser = path())]
    mqtt_client_ca: Option<PathBuf>,
    /// Refuse clients without such a certificate at mqtts:// and wss://
    #[arg(long, help_heading = MQTT, requires = "mqtt_client_ca")]
    mqtt_require_certificate: bool,
    /// Also accept client certificates of X.509 version 1, as OpenSSL before 3.2 makes them
    #[arg(long, help_heading = MQTT, requires = "mqtt_client_ca")]
    mqtt_allow_x509v1: bool,
    /// Refuse the client certificates that this file revokes
    #[arg(long, value_name = "FILE", help_heading = MQTT, value_parser = path(), requires = "mqtt_client_ca")]
    mqtt_crl: Option<PathBuf>,
    /// Require the PROXY protocol (version 1 or 2) of a load balancer on each connection
    #[arg(long, help_heading = MQTT)]
    mqtt_proxy_protocol: bool,
    /// Acknowledge a message only once this many archives have it on disk; default: 1 with --store, else 0
    #[arg(long, value_name = "N", help_heading = MQTT)]
    mqtt_copies: Option<usize>,
    /// Maximum number of sessions, connected or not; default: 100000
    #[arg(long, value_name = "N", help_heading = MQTT)]
    mqtt_max_sessions: Option<usize>,
    /// Wait this long for another member at the start, before serving clients alone; default: 2s
    #[arg(long, value_name = "TIME", help_heading = MQTT, value_parser = super::parse_duration)]
    mqtt_neighbor_timeout: Option<Duration>,
}

/// A listener that the command is to start.
#[derive(Debug, Default)]
pub(crate) struct MqttPlan {
    pub(crate) options: BrokerOptions,
    pub(crate) conf: MosquittoConf,
}

impl MqttOptions {
    /// Returns the options that `matches` has, as arguments that mean the same in any folder.
    pub(super) fn words(matches: &ArgMatches) -> Vec<OsString> {
        let mut words = Vec::new();
        for argument in Self::augment_args(clap::Command::new("")).get_arguments() {
            let id = argument.get_id().as_str();
            if matches.value_source(id) != Some(ValueSource::CommandLine) {
                continue;
            }
            let flag = OsString::from(format!("--{}", argument.get_long().unwrap_or_default()));
            if let Ok(Some(path)) = matches.try_get_one::<PathBuf>(id) {
                words.extend([flag, std::path::absolute(path).unwrap_or_else(|_| path.clone()).into()]);
            } else if argument.get_action().takes_values() {
                for value in matches.get_raw(id).into_iter().flatten() {
                    words.extend([flag.clone(), value.to_owned()]);
                }
            } else {
                words.push(flag);
            }
        }
        words
    }

    pub(crate) const fn has_conf(&self) -> bool {
        self.mosquitto_conf.is_some()
    }

    /// Returns the TCP addresses of the endpoints, except those of a `mosquitto.conf`.
    pub(crate) fn addresses(&self, default: &str) -> Vec<SocketAddr> {
        if self.mqtt_listen.is_empty() && self.mosquitto_conf.is_none() {
            return default.parse().into_iter().collect();
        }
        self.mqtt_listen.iter().map(Endpoint::address).collect()
    }

    /// Returns the listener, or `None` if there is neither an endpoint nor a `default` for it.
    pub(crate) fn build(mut self, default: Option<&str>) -> Result<Option<MqttPlan>, Failure> {
        let conf = self.mosquitto_conf.as_ref().map(MosquittoConf::read).transpose();
        let conf = conf.map_err(|error| Failure::usage(error.to_string()))?;
        if self.mqtt_listen.is_empty() && conf.is_none() {
            self.mqtt_listen.extend(default.and_then(|text| text.parse::<Endpoint>().ok()));
        }
        if self.mqtt_listen.is_empty() {
            if conf.is_none() {
                let needs = "the --mqtt-* options need --mqtt-listen ADDR:PORT";
                return if self == Self::default() { Ok(None) } else { Err(Failure::usage(needs)) };
            }
            let of_endpoints = Self {
                mosquitto_conf: None,
                mqtt_copies: None,
                mqtt_max_sessions: None,
                mqtt_neighbor_timeout: None,
                ..self.clone()
            };
            if of_endpoints != Self::default() {
                return Err(Failure::usage(
                    "the --mqtt-* options for users, certificates and proxies apply only to --mqtt-listen: \
                     set them in mosquitto.conf instead",
                ));
            }
        }
        let mut options = self.mqtt_listen.into_iter().fold(BrokerOptions::default(), BrokerOptions::listen);
        options = self.mqtt_password_file.into_iter().fold(options, BrokerOptions::password_file);
        options = self.mqtt_acl_file.into_iter().fold(options, BrokerOptions::acl_file);
        options = self.mqtt_client_ca.into_iter().fold(options, BrokerOptions::client_ca);
        options = self.mqtt_crl.into_iter().fold(options, BrokerOptions::crl);
        options = self.mqtt_copies.into_iter().fold(options, BrokerOptions::copies);
        options = self.mqtt_max_sessions.into_iter().fold(options, BrokerOptions::max_sessions);
        options = self.mqtt_neighbor_timeout.into_iter().fold(options, BrokerOptions::neighbor_timeout);
        if let Some(chain) = self.mqtt_cert {
            options = options.certificate(&chain, self.mqtt_key.as_ref().unwrap_or(&chain));
        }
        if self.mqtt_allow_anonymous {
            options = options.allow_anonymous();
        }
        if self.mqtt_require_certificate {
            options = options.require_certificate();
        }
        if self.mqtt_allow_x509v1 {
            options = options.allow_x509v1();
        }
        if self.mqtt_proxy_protocol {
            options = options.proxy_protocol();
        }
        let conf = conf.unwrap_or_default();
        options = options.mosquitto_conf(conf.clone());
        match options.validate() {
            Ok(()) => Ok(Some(MqttPlan { options, conf })),
            Err(error @ StartError::Unauthenticated(_)) => Err(Failure::usage(format!(
                "{error}: give --mqtt-password-file or --mqtt-client-ca, or else --mqtt-allow-anonymous"
            ))),
            Err(error) => {
                Err(Failure::usage(format!("{error}; see the --mqtt-* options in `peerchannel mqtt -h`")))
            }
        }
    }
}
