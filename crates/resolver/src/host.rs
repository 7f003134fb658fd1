//! Parsing and resolution of a host with a port, such as `192.0.2.7:4000`, `[2001:db8::7]:4000` or
//! `mesh.example.org:4000`.

pub(crate) mod system;

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use peerchannel_wire::is_dialable;
use thiserror::Error;

/// Longest host name (RFC 1035 section 2.3.4).
const HOST_NAME_MAX: usize = 253;

/// Maximum number of IP addresses used per host name. The limit is enough for a dual-stack host with a few
/// interfaces, or for a small cluster behind one name. More addresses would be of little use, because they
/// are dialed sequentially.
pub(crate) const HOST_ADDRESSES_MAX: usize = 16;

/// Timeout for one host name lookup. It allows for one attempt of the system resolver, which usually takes up
/// to 5 s. Waiting for a second attempt would delay a join too much.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// An IP address or host name, with a port.
///
/// A name is resolved on every use, since its addresses may change. As an exception, an answer that arrives
/// after its caller has stopped waiting is cached for a minute.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct HostPort(Host);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Host {
    Address(SocketAddr),
    Name(String, u16),
}

impl HostPort {
    /// Returns the name or IP address, without brackets.
    #[must_use]
    pub fn host(&self) -> String {
        match &self.0 {
            Host::Address(address) => address.ip().to_string(),
            Host::Name(name, _) => name.clone(),
        }
    }

    /// Returns the port.
    #[must_use]
    pub const fn port(&self) -> u16 {
        match &self.0 {
            Host::Address(address) => address.port(),
            Host::Name(_, port) => *port,
        }
    }

    /// Returns the socket address, unless the host is a name.
    pub(crate) const fn address(&self) -> Option<SocketAddr> {
        match &self.0 {
            Host::Address(address) => Some(*address),
            Host::Name(..) => None,
        }
    }

    /// Returns whether the host is a loopback address or the name `localhost`. No DNS lookup is made, so any
    /// other name yields `false`.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        match &self.0 {
            Host::Address(address) => address.ip().to_canonical().is_loopback(),
            Host::Name(name, _) => name.eq_ignore_ascii_case("localhost"),
        }
    }

    /// Resolves the host to between 1 and 16 addresses. Cancel safe.
    ///
    /// # Errors
    /// A human-readable message if the system resolver fails or takes over 5 s.
    pub async fn lookup(&self) -> Result<Vec<SocketAddr>, String> {
        let (name, port) = match &self.0 {
            Host::Address(address) => return Ok(vec![*address]),
            Host::Name(name, port) => (name.as_str(), *port),
        };
        let lookup = peerchannel_runtime::time::timeout(LOOKUP_TIMEOUT, system::lookup(name, port));
        let addresses = match lookup.await {
            Ok(Ok(addresses)) => addresses,
            Ok(Err(error)) => return Err(format!("the name {name} does not resolve: {error}")),
            Err(_) => return Err(format!("the lookup of {name} took over {} s", LOOKUP_TIMEOUT.as_secs())),
        };
        let mut usable: Vec<SocketAddr> = Vec::new();
        for address in addresses.into_iter().filter(is_dialable) {
            if usable.len() < HOST_ADDRESSES_MAX && !usable.contains(&address) {
                usable.push(address);
            }
        }
        if usable.is_empty() {
            return Err(format!("the name {name} has no usable address"));
        }
        Ok(usable)
    }
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> Self {
        Self(Host::Address(address))
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Host::Address(address) => address.fmt(f),
            Host::Name(name, port) => write!(f, "{name}:{port}"),
        }
    }
}

/// An error from parsing a `HostPort`.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ParseHostPortError {
    /// There is no port.
    #[error("{0:?} has no port: write HOST:PORT, and an IPv6 address as [ADDRESS]:PORT")]
    NoPort(String),
    /// The port is not a number from 1 to 65535.
    #[error("{port:?} in {text:?} is not a port: use a number from 1 to 65535")]
    BadPort {
        /// The whole text.
        text: String,
        /// The text after the last colon.
        port: String,
    },
    /// The host is neither an IP address nor a valid host name.
    #[error("{host:?} in {text:?} is neither an IP address nor a host name")]
    BadHost {
        /// The whole text.
        text: String,
        /// The text before the last colon.
        host: String,
    },
    /// The address is not a dialable unicast address.
    #[error("{0} is not a unicast address")]
    NotDialable(SocketAddr),
}

impl FromStr for HostPort {
    type Err = ParseHostPortError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let Some((host, port)) = text.rsplit_once(':').filter(|_| !text.ends_with(']')) else {
            return Err(ParseHostPortError::NoPort(text.to_owned()));
        };
        let port = match port.parse::<u16>() {
            Ok(port) if port != 0 => port,
            _ => {
                return Err(ParseHostPortError::BadPort { text: text.to_owned(), port: port.to_owned() });
            }
        };
        if let Ok(address) = text.parse::<SocketAddr>() {
            return if is_dialable(&address) {
                Ok(Self(Host::Address(address)))
            } else {
                Err(ParseHostPortError::NotDialable(address))
            };
        }
        if !is_host_name(host) {
            return Err(ParseHostPortError::BadHost { text: text.to_owned(), host: host.to_owned() });
        }
        Ok(Self(Host::Name(host.to_ascii_lowercase(), port)))
    }
}

/// Returns whether `host` consists of labels of letters, digits, hyphens and underscores. An all-numeric name
/// is rejected as a mistyped address.
pub(crate) fn is_host_name(host: &str) -> bool {
    let labels = host.strip_suffix('.').unwrap_or(host);
    host.len() <= HOST_NAME_MAX
        && labels.split('.').all(|label| {
            (1..=63).contains(&label.len())
                && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
                && !label.starts_with('-')
        })
        && !labels.bytes().all(|b| b.is_ascii_digit() || b == b'.')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_names_round_trip() {
        for text in ["192.0.2.7:4000", "[2001:db8::7]:4000", "mesh.example.org:1", "localhost:65535"] {
            assert_eq!(text.parse::<HostPort>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn error_for_an_invalid_host_or_port_states_the_cause() {
        let check = |text: &str, part: &str| {
            let error = text.parse::<HostPort>().unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        };
        check("", "no port");
        check("192.0.2.7", "no port");
        check("[2001:db8::7]", "no port");
        check("host:", "\"\" in \"host:\" is not a port");
        check("host:0", "is not a port");
        check("host:65536", "is not a port");
        check("192.0.2.700:5", "neither an IP address nor a host name");
        check("2001:db8::7:5", "neither");
        check("a b:5", "neither");
        check("-x:5", "neither");
        check(":5", "neither");
        check("a..b:5", "neither");
        check(&format!("{}:5", "a.".repeat(130)), "neither");
        check("0.0.0.0:5", "0.0.0.0:5 is not a unicast address");
        check("224.0.0.1:5", "not a unicast address");
    }

    #[tokio::test]
    async fn lookup_resolves_host_name() {
        let addresses = "localhost:7".parse::<HostPort>().unwrap().lookup().await.unwrap();
        assert!(addresses.iter().all(|a| a.ip().is_loopback() && a.port() == 7), "{addresses:?}");
        let error = "no-such-host.invalid:7".parse::<HostPort>().unwrap().lookup().await.unwrap_err();
        assert!(error.contains("no-such-host.invalid"), "{error}");
    }
}
