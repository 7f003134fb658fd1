//! The `NAME[:PORT][@SERVER]` syntax of the DNS resolver.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use thiserror::Error;

use crate::host::{HostPort, is_host_name};

/// The port of name servers (RFC 1035 section 4.2).
const SERVER_PORT: u16 = 53;

/// The SRV service and protocol labels (RFC 2782), as used for mDNS.
const SERVICE: &str = "_peerchannel._udp";

/// A DNS name that lists nodes, with an optional port and name server.
///
/// ```
/// use peerchannel_resolver::DnsName;
///
/// // SRV and TXT records of `_peerchannel._udp.mesh.example.org`.
/// let name: DnsName = "mesh.example.org".parse()?;
/// assert_eq!(name.service(), "_peerchannel._udp.mesh.example.org");
/// // All addresses of a name, each a node at port 4000; asked of one server alone.
/// let name: DnsName = "nodes.example.org:4000@192.0.2.53".parse()?;
/// assert_eq!((name.port(), name.server()), (Some(4000), Some("192.0.2.53:53".parse()?)));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct DnsName {
    name: String,
    port: Option<u16>,
    server: Option<HostPort>,
}

impl DnsName {
    /// Returns the name in lower case. Without a trailing dot, the system's search list may apply.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the port on which all nodes listen, if one was given. If so, each A or AAAA record of the name
    /// is the address of one node. Otherwise, hosts and ports come from the SRV and TXT records of the
    /// [service name](Self::service).
    #[must_use]
    pub const fn port(&self) -> Option<u16> {
        self.port
    }

    /// Returns the name server to query, if it is given by its IP address.
    /// [`server_host`](Self::server_host) also covers a host name.
    #[must_use]
    pub const fn server(&self) -> Option<SocketAddr> {
        match &self.server {
            Some(server) => server.address(),
            None => None,
        }
    }

    /// Returns the name server to query, or `None` for the system's servers. The system resolves a host name
    /// before each query.
    #[must_use]
    pub const fn server_host(&self) -> Option<&HostPort> {
        self.server.as_ref()
    }

    /// Returns the DNS name whose SRV and TXT records list the nodes. This is normally the configured name
    /// with the prefix `_peerchannel._udp`. If the configured name begins with an underscore, such as
    /// `_gossip._udp.nodes.default.svc.cluster.local`, it is returned unchanged.
    #[must_use]
    pub fn service(&self) -> String {
        if self.name.starts_with('_') { self.name.clone() } else { format!("{SERVICE}.{}", self.name) }
    }
}

/// An error from parsing a `DnsName`.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ParseDnsNameError {
    /// The name is invalid.
    #[error("{0:?} is not a DNS name: write dns:NAME, dns:NAME:PORT or dns:NAME@SERVER")]
    Name(String),
    /// The port is invalid.
    #[error("{0:?} is not a port: use a number from 1 to 65535")]
    Port(String),
    /// The name server address is invalid.
    #[error("{0:?} after the @ is not a name server: give its address or name, and a port if that is not 53")]
    Server(String),
}

impl FromStr for DnsName {
    type Err = ParseDnsNameError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (place, server) = match text.trim().split_once('@') {
            Some((place, server)) => (place, Some(parse_server(server)?)),
            None => (text.trim(), None),
        };
        let (name, port) = match place.split_once(':') {
            Some((name, port)) => match port.parse() {
                Ok(number) if number != 0 => (name, Some(number)),
                _ => return Err(ParseDnsNameError::Port(port.to_owned())),
            },
            None => (place, None),
        };
        if !is_host_name(name) {
            return Err(ParseDnsNameError::Name(name.to_owned()));
        }
        Ok(Self { name: name.to_ascii_lowercase(), port, server })
    }
}

fn parse_server(text: &str) -> Result<HostPort, ParseDnsNameError> {
    let with_port = match text.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, SERVER_PORT).to_string(),
        Err(_) if text.contains(':') => text.to_owned(),
        Err(_) => format!("{text}:{SERVER_PORT}"),
    };
    with_port.parse().map_err(|_| ParseDnsNameError::Server(text.to_owned()))
}

impl fmt::Display for DnsName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        if let Some(port) = self.port {
            write!(f, ":{port}")?;
        }
        match &self.server {
            Some(server) if server.port() == SERVER_PORT => write!(f, "@{}", server.host()),
            Some(server) => write!(f, "@{server}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_dns_name_is_printed_as_it_was_parsed() {
        for text in [
            "mesh.example.org",
            "nodes",
            "nodes.default.svc.cluster.local.:4000",
            "_gossip._udp.nodes@127.0.0.1:5353",
            "mesh.example.org:4000@::1",
            "mesh@ns.example.org",
            "mesh@localhost:5353",
            "mesh.example.org@[2001:db8::1]:54",
        ] {
            assert_eq!(text.parse::<DnsName>().unwrap().to_string(), text);
        }
        let said_in_full: DnsName = "Mesh.Example.org@192.0.2.1:53".parse().unwrap();
        assert_eq!(said_in_full.to_string(), "mesh.example.org@192.0.2.1");
        assert_eq!("_x._udp.nodes".parse::<DnsName>().unwrap().service(), "_x._udp.nodes");
    }

    #[test]
    fn error_for_an_invalid_dns_name_states_the_cause() {
        let check = |text: &str, part: &str| {
            let error = text.parse::<DnsName>().unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        };
        check("", "\"\" is not a DNS name");
        check("a b", "is not a DNS name");
        check("192.0.2.7:4000", "\"192.0.2.7\" is not a DNS name");
        check("mesh:", "\"\" is not a port");
        check("mesh:70000", "\"70000\" is not a port");
        check("mesh@", "\"\" after the @");
        check("mesh@192.0.2.700", "give its address or name");
        check("mesh@0.0.0.0", "\"0.0.0.0\" after the @");
    }
}
