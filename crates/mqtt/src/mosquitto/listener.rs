//! The directives of one `listener`, and those that say who may connect.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::path::PathBuf;

use peerchannel::options::parse_address;

use super::limits::{self, EmptyIds, ListenerLimits};
use super::plugin::{Kind, Plugin};
use super::{Objection, Value};
use crate::endpoint::{Endpoint, Scheme};
use crate::policy::{CertificateDates, ClientCertificates, Files, Policy};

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

    /// Uses a plugin's file in place of the directive that it replaces.
    pub(super) fn add_plugin(&mut self, plugin: &Plugin) -> Result<(), String> {
        let (place, option) = (&plugin.place, plugin.kind.option());
        let path = match plugin.kind {
            Kind::Passwords => &mut self.passwords,
            Kind::Acl => &mut self.acl,
        };
        if plugin.file.is_none() {
            return Err(format!("{place} needs a plugin_opt_{option} after it"));
        }
        if path.is_some() && *path != plugin.file {
            return Err(format!("{place} gives it a second {option}: merge the two files"));
        }
        path.clone_from(&plugin.file);
        Ok(())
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
    family: Option<Family>,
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Family {
    Ipv4,
    Ipv6,
}

/// Where a listener accepts clients.
#[derive(Debug)]
pub(super) enum Addresses {
    Tcp(Vec<Endpoint>),
    Unix(PathBuf, Scheme),
}

#[derive(Debug, Clone, Default)]
pub(super) struct Listener {
    /// The file and line that began it.
    pub(super) place: String,
    pub(super) port: Option<u16>,
    /// A name, an address, or with port 0 the path of a Unix socket.
    pub(super) host: Option<String>,
    /// Whether it is of a kind that cannot be served.
    pub(super) is_skipped: bool,
    pub(super) security: Security,
    pub(super) empty_ids: EmptyIds,
    pub(super) limits: ListenerLimits,
    allows_anonymous: Option<bool>,
    certificate_dates: CertificateDates,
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
            ("socket_domain", "ipv4") => transport.family = Some(Family::Ipv4),
            ("socket_domain", "ipv6") => transport.family = Some(Family::Ipv6),
            ("socket_domain", _) => return Some(Err(Objection::error("expected ipv4 or ipv6"))),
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
            ("disable_client_cert_date_checks", _) => {
                return Some(limits::switch(value).map(|on| {
                    self.certificate_dates =
                        if on { CertificateDates::Ignored } else { CertificateDates::Checked };
                }));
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

    pub(super) fn translate(&self, security: &Security) -> Result<(Addresses, Policy), String> {
        let transport = &self.transport;
        let identity = match (&transport.certificate, &transport.key) {
            (Some(chain), Some(key)) => Some((chain.clone(), key.clone())),
            (None, None) => None,
            _ => return Err("TLS needs both certfile and keyfile".to_owned()),
        };
        let scheme = Scheme { is_tls: identity.is_some(), is_websocket: transport.is_websocket };
        let addresses = self.addresses(scheme)?;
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
        } else if transport.names_user_by_certificate && scheme.is_tls {
            return Err("use_identity_as_username needs require_certificate true".to_owned());
        }
        Ok((addresses, policy))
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
        policy.certificate_dates = self.certificate_dates;
        policy.certificates = if transport.names_user_by_certificate {
            ClientCertificates::Required
        } else {
            ClientCertificates::RequiredBesideLogin
        };
        Ok(())
    }

    /// Returns whether the listener is a Unix socket. Port 0 with a host picks a TCP port instead.
    pub(super) fn is_unix(&self) -> bool {
        self.port == Some(0) && self.host.as_ref().is_some_and(|host| host.contains('/'))
    }

    fn addresses(&self, scheme: Scheme) -> Result<Addresses, String> {
        let (port, family) = (self.port.unwrap_or(DEFAULT_PORT), self.transport.family);
        let mut addresses = match self.host.as_deref() {
            Some(path) if self.is_unix() => return Ok(Addresses::Unix(path.into(), scheme)),
            Some(host) => resolve(host, port)?,
            None if family == Some(Family::Ipv4) => vec![(Ipv4Addr::UNSPECIFIED, port).into()],
            None => vec![(Ipv6Addr::UNSPECIFIED, port).into()],
        };
        addresses.retain(|address| family.is_none_or(|family| address.is_ipv4() == (family == Family::Ipv4)));
        if addresses.is_empty() {
            return Err("its host has no address in its socket_domain".to_owned());
        }
        // Only a listener without a host or a family accepts both on one socket.
        let is_dual_stack = self.host.is_none() && family.is_none();
        let endpoint = |address: SocketAddr| {
            let is_ipv6_only = address.ip() == Ipv6Addr::UNSPECIFIED && !is_dual_stack;
            Endpoint { scheme, address, is_ipv6_only }
        };
        Ok(Addresses::Tcp(addresses.into_iter().map(endpoint).collect()))
    }
}

/// Returns the preferred address of a host, and its other addresses that this machine has.
fn resolve(host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
    let text = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let mut addresses = vec![parse_address(&text).map_err(|error| format!("the address {host:?}: {error}"))?];
    let others = if host.eq_ignore_ascii_case("localhost") {
        vec![(Ipv6Addr::LOCALHOST, port).into()]
    } else {
        text.to_socket_addrs().map_or_default(Iterator::collect)
    };
    for address in others {
        if !addresses.contains(&address) && UdpSocket::bind((address.ip(), 0)).is_ok() {
            addresses.push(address);
        }
    }
    Ok(addresses)
}
