//! The directives of one `listener`, and those that say who may connect.

use std::path::PathBuf;

use super::{Objection, Value};
use crate::options::{ClientCertificates, Endpoint, Files, Policy};

/// MQTT's registered port.
const DEFAULT_PORT: u16 = 1883;

/// The directives that are global, unless `per_listener_settings` is true.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Security {
    allows_anonymous: Option<bool>,
    passwords: Option<PathBuf>,
    acl: Option<PathBuf>,
}

impl Security {
    /// Returns `None` if the directive is none of these.
    pub(super) fn set(&mut self, name: &str, value: Value<'_>) -> Option<Result<(), Objection>> {
        Some(match name {
            "allow_anonymous" => value.switch().map(|allows| self.allows_anonymous = Some(allows)),
            "password_file" => set_once(&mut self.passwords, value),
            "acl_file" => set_once(&mut self.acl, value),
            _ => return None,
        })
    }

    pub(super) fn allow_anonymous_by_default(&mut self) {
        self.allows_anonymous.get_or_insert(true);
    }
}

/// Mosquitto refuses a second file too. Dropping the first could drop its restrictions.
fn set_once(path: &mut Option<PathBuf>, value: Value<'_>) -> Result<(), Objection> {
    if path.is_some() {
        return Err(Objection::error("it is given twice"));
    }
    *path = Some(value.path()?);
    Ok(())
}

/// The directives about a listener's transport.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Transport {
    is_websocket: bool,
    is_ipv4_only: bool,
    is_proxied: bool,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    requires_tls13: bool,
    client_ca: Option<PathBuf>,
    has_ca_folder: bool,
    crl: Option<PathBuf>,
    requires_certificate: bool,
    names_user_by_certificate: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Listener {
    /// The file and line that began it.
    pub(super) place: String,
    pub(super) port: Option<u16>,
    pub(super) host: Option<String>,
    /// Whether it is of a kind that cannot be served.
    pub(super) is_skipped: bool,
    pub(super) security: Security,
    allows_anonymous: Option<bool>,
    transport: Transport,
}

impl Listener {
    pub(super) fn at(place: &str) -> Self {
        Self { place: place.to_owned(), ..Self::default() }
    }

    /// Returns `None` if the directive is not one of a listener.
    pub(super) fn set(&mut self, name: &str, value: Value<'_>) -> Option<Result<(), Objection>> {
        let transport = &mut self.transport;
        match (name, value.word()) {
            ("protocol", "mqtt") => transport.is_websocket = false,
            ("protocol", "websockets") => transport.is_websocket = true,
            ("protocol", "http_api" | "mqttsn") => {
                self.is_skipped = true;
                return Some(Err(Objection::warning(
                    "this listener is not opened, because only MQTT is served",
                )));
            }
            ("protocol", _) => return Some(Err(Objection::error("expected mqtt or websockets"))),
            ("socket_domain", "ipv4") => transport.is_ipv4_only = true,
            ("enable_proxy_protocol", "1" | "2") => transport.is_proxied = true,
            ("enable_proxy_protocol", _) => return Some(Err(Objection::error("expected 1 or 2"))),
            ("tls_version", "tlsv1.2") => transport.requires_tls13 = false,
            ("tls_version", "tlsv1.3") => transport.requires_tls13 = true,
            ("capath", _) => transport.has_ca_folder = true,
            ("certfile", _) => return Some(set_once(&mut transport.certificate, value)),
            ("keyfile", _) => return Some(set_once(&mut transport.key, value)),
            ("cafile", _) => return Some(set_once(&mut transport.client_ca, value)),
            ("crlfile", _) => return Some(set_once(&mut transport.crl, value)),
            ("require_certificate", _) => {
                return Some(value.switch().map(|on| transport.requires_certificate = on));
            }
            ("use_identity_as_username", _) => {
                return Some(value.switch().map(|on| transport.names_user_by_certificate = on));
            }
            ("listener_allow_anonymous", _) => {
                return Some(value.switch().map(|on| self.allows_anonymous = Some(on)));
            }
            _ => return None,
        }
        Some(Ok(()))
    }

    pub(super) const fn has_password_file(&self) -> bool {
        self.security.passwords.is_some()
    }

    pub(super) fn has_transport_settings(&self) -> bool {
        self.transport != Transport::default()
    }

    pub(super) fn translate(&self, security: &Security) -> Result<(Endpoint, Policy), String> {
        let transport = &self.transport;
        let identity = match (&transport.certificate, &transport.key) {
            (Some(chain), Some(key)) => Some((chain.clone(), key.clone())),
            (None, None) => None,
            _ => return Err("TLS needs both certfile and keyfile".to_owned()),
        };
        let endpoint = self.endpoint(identity.is_some())?;
        let files = Files {
            passwords: security.passwords.clone(),
            acl: security.acl.clone(),
            identity,
            ..Files::default()
        };
        let mut policy = Policy {
            files,
            allows_anonymous: self.allows_anonymous.or(security.allows_anonymous) == Some(true),
            requires_tls13: transport.requires_tls13,
            is_proxied: transport.is_proxied,
            ..Policy::default()
        };
        if transport.requires_certificate {
            self.require_certificates(&mut policy)?;
        } else if transport.names_user_by_certificate && endpoint.is_tls() {
            return Err("use_identity_as_username needs require_certificate true".to_owned());
        }
        Ok((endpoint, policy))
    }

    fn require_certificates(&self, policy: &mut Policy) -> Result<(), String> {
        let transport = &self.transport;
        if policy.files.identity.is_none() {
            return Err("require_certificate needs certfile and keyfile".to_owned());
        }
        if transport.has_ca_folder {
            return Err("capath cannot be honored: put the clients' authorities into the cafile".to_owned());
        }
        policy.files.client_ca =
            Some(transport.client_ca.clone().ok_or("require_certificate needs a cafile")?);
        policy.files.crl.clone_from(&transport.crl);
        policy.allows_x509v1 = true;
        policy.certificates = if transport.names_user_by_certificate {
            ClientCertificates::Required
        } else {
            ClientCertificates::RequiredBesideLogin
        };
        Ok(())
    }

    fn endpoint(&self, is_tls: bool) -> Result<Endpoint, String> {
        let scheme = match (self.transport.is_websocket, is_tls) {
            (false, false) => "mqtt",
            (false, true) => "mqtts",
            (true, false) => "ws",
            (true, true) => "wss",
        };
        let host = match self.host.as_deref() {
            Some(host) if host.contains(':') => format!("[{host}]"),
            Some(host) => host.to_owned(),
            None if self.transport.is_ipv4_only => "0.0.0.0".to_owned(),
            None => String::new(),
        };
        let port = self.port.unwrap_or(DEFAULT_PORT);
        format!("{scheme}://{host}:{port}").parse().map_err(|error| format!("the address {host:?}: {error}"))
    }
}
