//! The URL under which browsers reach a dashboard, where that differs from its listen address.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use axum::http::uri::Authority;

/// The URL under which browsers reach a [`Dashboard`](crate::Dashboard) through a reverse proxy, a host name
/// or a published container port: `http[s]://HOST[:PORT][/PREFIX]`.
///
/// ```
/// use peerchannel_dashboard::PublicUrl;
///
/// let url: PublicUrl = "https://Ops.example.org:443/mesh/".parse()?;
/// assert_eq!(url.to_string(), "https://ops.example.org/mesh");
/// # Ok::<(), peerchannel_dashboard::PublicUrlError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicUrl {
    /// The origin as a browser sends it: in lower case, and without the scheme's default port.
    pub(crate) origin: String,
    pub(crate) host: String,
    /// Empty, or a path that begins with a slash and does not end with one.
    pub(crate) prefix: String,
}

/// Why a text is not a [`PublicUrl`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PublicUrlError {
    /// The scheme is missing, or is neither `http` nor `https`.
    #[error("expected a URL that begins with http:// or https://, such as https://ops.example.org/mesh")]
    Scheme,
    /// The host or port is invalid, or is preceded by a user.
    #[error("expected the HOST or HOST:PORT that browsers connect to, in ASCII and without a user")]
    Host,
    /// The path has a query, a fragment, an empty or relative segment, or a reserved character.
    #[error("the path may contain only letters, digits and -._~ between single slashes, and no query")]
    Path,
}

impl PublicUrl {
    pub(crate) fn is_https(&self) -> bool {
        self.origin.starts_with("https:")
    }
}

impl FromStr for PublicUrl {
    type Err = PublicUrlError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (scheme, rest) = text.trim().split_once("://").ok_or(PublicUrlError::Scheme)?;
        let scheme = scheme.to_ascii_lowercase();
        let default_port = match scheme.as_str() {
            "http" => 80,
            "https" => 443,
            _ => return Err(PublicUrlError::Scheme),
        };
        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let (host, port) = parse_authority(authority).ok_or(PublicUrlError::Host)?;
        let origin = match port.filter(|port| *port != default_port) {
            Some(port) => format!("{scheme}://{host}:{port}"),
            None => format!("{scheme}://{host}"),
        };
        let prefix = path.trim_end_matches('/');
        let is_plain = |segment: &str| !matches!(segment, "." | "..") && is_unreserved(segment);
        if !prefix.is_empty() && !prefix.strip_prefix('/').is_some_and(|path| path.split('/').all(is_plain)) {
            return Err(PublicUrlError::Path);
        }
        Ok(Self { origin, host, prefix: prefix.to_owned() })
    }
}

impl fmt::Display for PublicUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.origin, self.prefix)
    }
}

/// Splits `HOST[:PORT]`, and normalizes the host as a browser does.
fn parse_authority(text: &str) -> Option<(String, Option<u16>)> {
    let authority: Authority = text.parse().ok().filter(|_| !text.contains('@'))?;
    let port = match text.strip_prefix(authority.host())? {
        "" => None,
        port => Some(port.strip_prefix(':')?.parse().ok().filter(|port| *port != 0)?),
    };
    let host = match ip_of(authority.host()) {
        Some(ip) if ip.is_unspecified() => return None,
        Some(IpAddr::V6(ip)) => format!("[{ip}]"),
        _ => is_unreserved(authority.host()).then(|| authority.host().to_ascii_lowercase())?,
    };
    Some((host, port))
}

/// Returns the address that a URL's host is, or `None` for a name.
pub(crate) fn ip_of(host: &str) -> Option<IpAddr> {
    match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?.parse().ok().map(IpAddr::V6),
        None => host.parse().ok().map(IpAddr::V4),
    }
}

/// Returns whether `text` is not empty and needs no escaping anywhere in a URL (RFC 3986 section 2.3).
fn is_unreserved(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::PublicUrlError::{Host, Path, Scheme};
    use super::*;

    #[test]
    fn url_is_normalized_or_its_fault_is_named() {
        for (text, expected) in [
            ("HTTP://Ops.example:80/", Ok("http://ops.example")),
            ("https://ops.example:80/A/b-1/", Ok("https://ops.example:80/A/b-1")),
            ("http://[2001:DB8:0::1]:8080", Ok("http://[2001:db8::1]:8080")),
            ("ops.example", Err(Scheme)),
            ("ftp://ops.example", Err(Scheme)),
            ("http://", Err(Host)),
            ("http://ann@ops.example", Err(Host)),
            ("http://ops.example:65536", Err(Host)),
            ("http://0.0.0.0:8080", Err(Host)),
            ("http://*.example", Err(Host)),
            ("http://ops.example?a", Err(Path)),
            ("http://ops.example/a/../b", Err(Path)),
            ("http://ops.example//a", Err(Path)),
            ("http://ops.example/{a}", Err(Path)),
        ] {
            let parsed = text.parse::<PublicUrl>().map(|url| url.to_string());
            assert_eq!(parsed, expected.map(str::to_owned), "{text}");
        }
    }
}
