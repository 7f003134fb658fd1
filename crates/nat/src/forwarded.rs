//! The address of a client behind reverse proxies, taken from `X-Forwarded-For`.
//!
//! Each proxy appends the address that it accepted the request from, and a client can write anything before
//! that. The header is therefore read from the right, and only as far as trusted proxies wrote it.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use ipnet::IpNet;

/// The address or network of reverse proxies whose `X-Forwarded-For` header is believed.
///
/// It is written `ADDRESS` or `ADDRESS/PREFIX`. Any host in it can choose the address that per-address limits
/// apply to, so it should contain only proxies.
///
/// ```
/// use peerchannel_nat::TrustedProxy;
///
/// let proxies: TrustedProxy = "10.1.0.0/16".parse()?;
/// assert!(proxies.contains("10.1.2.3".parse()?));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrustedProxy(IpNet);

/// The error of parsing a [`TrustedProxy`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected an IP address or ADDRESS/PREFIX without a port, such as 127.0.0.1 or 10.1.0.0/16")]
#[non_exhaustive]
pub struct TrustedProxyError;

impl TrustedProxy {
    /// Returns whether `ip` is in this network. An IPv4 address equals its IPv4-mapped form.
    #[must_use]
    pub fn contains(&self, ip: IpAddr) -> bool {
        match (self.0, ip.to_canonical()) {
            (IpNet::V6(net), IpAddr::V4(ip)) if net.network().to_ipv4_mapped().is_some() => {
                net.contains(&ip.to_ipv6_mapped())
            }
            (net, ip) => net.contains(&ip),
        }
    }
}

impl From<IpAddr> for TrustedProxy {
    fn from(ip: IpAddr) -> Self {
        Self(ip.into())
    }
}

impl FromStr for TrustedProxy {
    type Err = TrustedProxyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let single = text.parse::<IpAddr>().map(Self::from);
        single.or_else(|_| text.parse().map(Self)).map_err(|_| TrustedProxyError)
    }
}

impl fmt::Display for TrustedProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

pub(crate) fn is_trusted(proxies: &[TrustedProxy], ip: IpAddr) -> bool {
    proxies.iter().any(|proxy| proxy.contains(ip))
}

/// Returns the client of a request that came from `peer` with this `X-Forwarded-For` header: the rightmost
/// hop that is not a trusted proxy. If the header ends or is invalid before that, the result is the last
/// trusted hop. Returns `None` if no entry can be believed.
pub(crate) fn client_ip(proxies: &[TrustedProxy], peer: IpAddr, header: &[u8]) -> Option<IpAddr> {
    let mut client = None;
    // Entries are decoded one by one, so that a client's invalid bytes cannot void the proxy's entry.
    for hop in header.rsplit(|byte| *byte == b',').map_while(parse_hop) {
        if !is_trusted(proxies, client.unwrap_or(peer)) {
            break;
        }
        client = Some(hop);
    }
    client
}

/// Parses one entry of the header. Some load balancers include the client's port.
fn parse_hop(entry: &[u8]) -> Option<IpAddr> {
    let entry = str::from_utf8(entry).ok()?.trim();
    let ip: IpAddr = entry.parse().or_else(|_| entry.parse().map(|address: SocketAddr| address.ip())).ok()?;
    Some(ip.to_canonical()).filter(|ip| !ip.is_unspecified() && !ip.is_multicast())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_is_the_rightmost_untrusted_hop() {
        let proxies = ["127.0.0.1", "10.1.0.0/16", "::ffff:10.2.0.1"].map(|text| text.parse().unwrap());
        let check = |peer: &str, header: &[u8], expected: &str| {
            let client = client_ip(&proxies, peer.parse().unwrap(), header);
            assert_eq!(
                client.map_or(peer.to_owned(), |ip| ip.to_string()),
                expected,
                "{}",
                header.escape_ascii()
            );
        };
        check("127.0.0.1", b"192.0.2.7", "192.0.2.7");
        check("10.2.0.1", b"192.0.2.7", "192.0.2.7");
        check("127.0.0.2", b"192.0.2.7", "127.0.0.2");
        check("127.0.0.1", b"198.51.100.1, 192.0.2.7, 10.1.2.3", "192.0.2.7");
        check("127.0.0.1", b"10.1.2.3,192.0.2.7", "192.0.2.7");
        check("127.0.0.1", b"\xff, 192.0.2.7:5000", "192.0.2.7");
        check("127.0.0.1", b"[2001:db8::7]:5000, ::ffff:10.1.2.3", "2001:db8::7");
        check("127.0.0.1", b"192.0.2.7, unknown, 10.1.2.3", "10.1.2.3");
        check("127.0.0.1", b"0.0.0.0", "127.0.0.1");
        check("127.0.0.1", b"", "127.0.0.1");
    }

    #[test]
    fn trusted_proxy_rejects_names_ports_and_long_prefixes() {
        for text in ["", "localhost", "127.0.0.1:443", "10.0.0.0/33", "10.0.0.0/"] {
            assert_eq!(text.parse::<TrustedProxy>(), Err(TrustedProxyError), "{text}");
        }
    }
}
