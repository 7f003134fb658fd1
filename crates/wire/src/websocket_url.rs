//! The URL of a WebSocket listener, as member records and tickets carry it (docs/protocol.md section 8.8).

use std::fmt;
use std::net::{Ipv6Addr, SocketAddr};
use std::str::FromStr;

use thiserror::Error;

/// The path of a URL that is given without one.
const DEFAULT_PATH: &str = "/peerchannel";

/// A `ws://` or `wss://` URL at which a node accepts WebSockets. It has only a host, a port and a path.
///
/// ```
/// use peerchannel_wire::WebSocketUrl;
///
/// let url: WebSocketUrl = "wss://Chat.example.org".parse()?;
/// assert_eq!(url.to_string(), "wss://chat.example.org/peerchannel");
/// assert_eq!((url.host(), url.port()), ("chat.example.org", 443));
/// # Ok::<(), peerchannel_wire::ParseWebSocketUrlError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WebSocketUrl {
    is_tls: bool,
    host: String,
    port: u16,
    path: String,
}

impl WebSocketUrl {
    /// Maximum length of a URL in bytes. It fits the longest host name (RFC 1035 section 2.3.4), a port and a
    /// short path.
    pub const BYTES_MAX: usize = 300;

    /// Returns the `ws://` URL of a listener at `address`, with the default path.
    #[must_use]
    pub fn at(address: SocketAddr) -> Self {
        let host = address.ip().to_canonical().to_string();
        Self { is_tls: false, host, port: address.port(), path: DEFAULT_PATH.to_owned() }
    }

    /// Returns the `wss://` URL with the same host, port and path.
    #[must_use]
    pub fn with_tls(self) -> Self {
        Self { is_tls: true, ..self }
    }

    /// Returns whether the scheme is `wss`.
    #[must_use]
    pub const fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// Returns the host name or IP address, without brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the TCP port.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// Returns the path, which begins with `/`.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }
}

/// The reason that a text is not a [`WebSocketUrl`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{text:?} is not a WebSocket URL: {why}")]
pub struct ParseWebSocketUrlError {
    text: String,
    why: &'static str,
}

impl FromStr for WebSocketUrl {
    type Err = ParseWebSocketUrlError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse(text.trim())
            .map_err(|why| ParseWebSocketUrlError { text: text.chars().take(80).collect(), why })
    }
}

fn parse(text: &str) -> Result<WebSocketUrl, &'static str> {
    let (is_tls, rest) = match text.split_once("://") {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("ws") => (false, rest),
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("wss") => (true, rest),
        _ => return Err("it must begin with ws:// or wss://"),
    };
    if rest.contains(['?', '#', '@']) {
        return Err("it must have no user, query or fragment");
    }
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
        Some((host, port)) => (host, parse_port(port).ok_or("its port must be a number from 1 to 65535")?),
        None => (authority, default_port(is_tls)),
    };
    let host =
        parse_host(host).ok_or("its host must be an ASCII name, an IPv4 address, or [an IPv6 address]")?;
    if !path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-._~%".contains(&byte)) {
        return Err("its path must have only letters, digits and /-._~%");
    }
    let path = if path.len() > 1 { path } else { DEFAULT_PATH };
    let url = WebSocketUrl { is_tls, host, port, path: path.to_owned() };
    if url.to_string().len() > WebSocketUrl::BYTES_MAX {
        return Err("it must have at most 300 characters");
    }
    Ok(url)
}

fn parse_host(text: &str) -> Option<String> {
    if let Some(bracketed) = text.strip_prefix('[') {
        return Some(bracketed.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?.to_string());
    }
    let is_name = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    (is_name && !text.is_empty()).then(|| text.to_ascii_lowercase())
}

fn parse_port(text: &str) -> Option<u16> {
    text.parse().ok().filter(|port| *port != 0 && !text.starts_with('+'))
}

const fn default_port(is_tls: bool) -> u16 {
    if is_tls { 443 } else { 80 }
}

impl fmt::Display for WebSocketUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_tls { "wss://" } else { "ws://" })?;
        if self.host.contains(':') {
            write!(f, "[{}]", self.host)?;
        } else {
            f.write_str(&self.host)?;
        }
        if self.port != default_port(self.is_tls) {
            write!(f, ":{}", self.port)?;
        }
        f.write_str(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_url_is_normalized_and_parses_again() {
        for (text, expected) in [
            ("ws://192.0.2.7:4580", "ws://192.0.2.7:4580/peerchannel"),
            (" WSS://A.example:443/ ", "wss://a.example/peerchannel"),
            ("ws://[2001:DB8:0::7]", "ws://[2001:db8::7]/peerchannel"),
            ("ws://[::1]:443/a/b%20c", "ws://[::1]:443/a/b%20c"),
        ] {
            let url: WebSocketUrl = text.parse().unwrap();
            assert_eq!(url.to_string(), expected);
            assert_eq!(expected.parse(), Ok(url));
        }
    }

    #[test]
    fn invalid_url_is_rejected_with_the_cause() {
        for (text, cause) in [
            ("https://a.example", "ws:// or wss://"),
            ("ws://", "its host"),
            ("ws://a b", "its host"),
            ("ws://::1:80", "its host"),
            ("ws://[::1", "its host"),
            ("ws://a:0", "its port"),
            ("ws://a:", "its port"),
            ("ws://ann@a", "no user"),
            ("ws://a/#pc1", "fragment"),
            ("ws://a/b\r\nHost: c", "its path"),
            (&format!("ws://{}", "a".repeat(290)), "at most 300"),
        ] {
            let error = text.parse::<WebSocketUrl>().unwrap_err().to_string();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
