//! Parsing of an address to listen on or advertise: `:4555`, `localhost:4555`, `192.0.2.7:4555`.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};

use peerchannel_resolver::HostPort;
use thiserror::Error;

/// An error from [`parse_address`].
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ParseAddressError {
    /// The text is not an address with a port.
    #[error("expected :PORT, HOST:PORT or ADDRESS:PORT, such as 0.0.0.0:4555 or [::]:0")]
    Syntax,
    /// The text after the last colon is not a port.
    #[error("{0:?} is not a port: use a number from 0 to 65535")]
    Port(String),
    /// The system's resolver found no address for the host name.
    #[error("the name {name} does not resolve")]
    Lookup {
        /// The host name.
        name: String,
        /// The resolver's error.
        source: io::Error,
    },
}

/// Parses an address to listen on or advertise, in the syntax of the command's options.
///
/// `:PORT` is every interface, and `localhost` is 127.0.0.1. Any other host name is looked up once, which
/// blocks the thread. Of its addresses, one that is not loopback is preferred, and then IPv4.
///
/// # Errors
/// [`ParseAddressError`] if the text is malformed or the name does not resolve.
///
/// # Examples
/// ```
/// use peerchannel::options::parse_address;
///
/// assert_eq!(parse_address(":4555")?.to_string(), "[::]:4555");
/// assert_eq!(parse_address("localhost:4555")?.to_string(), "127.0.0.1:4555");
/// # Ok::<(), peerchannel::error::ParseAddressError>(())
/// ```
pub fn parse_address(text: &str) -> Result<SocketAddr, ParseAddressError> {
    parse_with(text.trim(), |name, port| Ok((name, port).to_socket_addrs()?.collect()))
}

fn parse_with(
    text: &str,
    lookup: impl FnOnce(&str, u16) -> io::Result<Vec<SocketAddr>>,
) -> Result<SocketAddr, ParseAddressError> {
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    if text.ends_with(']') {
        return Err(ParseAddressError::Syntax);
    }
    let (host, port) = text.rsplit_once(':').ok_or(ParseAddressError::Syntax)?;
    let port: u16 = port.parse().map_err(|_| ParseAddressError::Port(port.to_owned()))?;
    if host.is_empty() {
        return Ok((Ipv6Addr::UNSPECIFIED, port).into());
    }
    if host.eq_ignore_ascii_case("localhost") {
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }
    // The system's resolver would read a mistyped address such as `10.1` as 10.0.0.1. `HostPort` rejects
    // that, but also port 0, so it is given another port.
    format!("{host}:1").parse::<HostPort>().map_err(|_| ParseAddressError::Syntax)?;
    let preferred = lookup(host, port).and_then(|found| {
        let best = found.into_iter().min_by_key(|address| (address.ip().is_loopback(), address.is_ipv6()));
        best.ok_or_else(|| io::Error::other("it has no address"))
    });
    preferred.map_err(|source| ParseAddressError::Lookup { name: host.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn check(text: &str, records: &[&str], expected: &str) {
        let lookup = |_: &str, port| {
            Ok(records.iter().map(|ip| SocketAddr::new(ip.parse::<IpAddr>().unwrap(), port)).collect())
        };
        let result = parse_with(text, lookup).map_or_else(|error| error.to_string(), |ok| ok.to_string());
        assert!(result.starts_with(expected), "{text}: {result}");
    }

    #[test]
    fn address_may_omit_the_host_or_name_it() {
        check("192.0.2.7:4555", &[], "192.0.2.7:4555");
        check("[::1]:0", &[], "[::1]:0");
        check(":4555", &[], "[::]:4555");
        check("LocalHost:0", &["::1"], "127.0.0.1:0");
        check("pi.example:0", &["127.0.1.1", "2001:db8::7", "192.0.2.7"], "192.0.2.7:0");
        check("pi.example:7", &["127.0.1.1", "2001:db8::7"], "[2001:db8::7]:7");
    }

    #[test]
    fn invalid_address_error_states_the_cause() {
        for text in ["", "4555", "localhost", "[::1]", "::1", "10.1:5", "a b:5", "udp://pi:5"] {
            check(text, &["192.0.2.7"], "expected :PORT, HOST:PORT");
        }
        check(":65536", &[], "\"65536\" is not a port");
        check("pi.example:5", &[], "the name pi.example does not resolve");
    }
}
