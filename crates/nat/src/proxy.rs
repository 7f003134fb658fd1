//! The choice of a forward proxy from the environment.
//!
//! No text that this module produces contains the proxy's user or password.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;
use percent_encoding::percent_decode_str;

/// The variables that name a proxy, by precedence. Each has two spellings, of which the first that is not
/// empty is read.
const PROXY_VARIABLES: [[&str; 2]; 2] = [["HTTPS_PROXY", "https_proxy"], ["ALL_PROXY", "all_proxy"]];

/// The spellings of the variable that lists the hosts to connect to directly.
const BYPASS_VARIABLE: [&str; 2] = ["NO_PROXY", "no_proxy"];

/// The beginnings of URLs that name a real proxy of an unsupported kind. Such a proxy is never bypassed.
const UNSUPPORTED_PROXIES: [&str; 3] = ["https://", "socks4://", "socks4a://"];

/// The HTTP or SOCKS5 proxy through which this process opens WebSockets to a host.
///
/// It is displayed as its URL without credentials, followed by the variable that names it.
///
/// ```
/// use peerchannel_nat::Proxy;
///
/// match Proxy::from_env("directory.example.org") {
///     Ok(Some(proxy)) => println!("through {proxy}"),
///     Ok(None) => println!("directly"),
///     Err(error) => println!("{error}"),
/// }
/// ```
#[derive(Clone)]
pub struct Proxy {
    pub(crate) variable: &'static str,
    pub(crate) scheme: Scheme,
    /// `HOST:PORT`, with an IPv6 address in brackets.
    pub(crate) authority: String,
    pub(crate) credentials: Option<Credentials>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scheme {
    Http,
    /// SOCKS5, with host names resolved by this machine.
    Socks5,
    /// SOCKS5, with host names resolved by the proxy.
    Socks5h,
}

/// A user and password, percent-decoded. They need not be UTF-8.
#[derive(Clone)]
pub(crate) struct Credentials {
    pub(crate) user: Vec<u8>,
    pub(crate) password: Vec<u8>,
}

/// Why a proxy variable is unusable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProxyUrlError {
    /// The URL has a scheme other than `http`, `socks5` and `socks5h`.
    #[error("the proxy {url} in {variable} has an unsupported scheme: use http://, socks5:// or socks5h://")]
    UnsupportedScheme {
        /// The environment variable.
        variable: &'static str,
        /// The URL without its credentials.
        url: String,
    },
    /// The value is not a URL. It is not repeated, because any part of it may be a password.
    #[error("the proxy URL in {variable} has an invalid {part}: write SCHEME://[USER:PASSWORD@]HOST:PORT")]
    Malformed {
        /// The environment variable.
        variable: &'static str,
        /// The part that is invalid: `scheme`, `host` or `port`.
        part: &'static str,
    },
}

impl ProxyUrlError {
    /// Returns whether the value is a proxy's URL at all. Any other value is ignored.
    fn names_a_proxy(&self) -> bool {
        matches!(self, Self::UnsupportedScheme { url, .. }
            if UNSUPPORTED_PROXIES.iter().any(|scheme| url.starts_with(scheme)))
    }
}

/// What the environment selects for one host.
pub(crate) struct Selection {
    pub(crate) proxy: Result<Option<Proxy>, ProxyUrlError>,
    /// The first variable that was skipped because its value is not a proxy's URL.
    pub(crate) ignored: Option<ProxyUrlError>,
}

impl Selection {
    pub(crate) fn from_env(host: &str) -> Self {
        Self::new(host, |name| Some(std::env::var_os(name)?.to_string_lossy().into_owned()))
    }

    fn new(host: &str, read: impl Fn(&str) -> Option<String>) -> Self {
        let set = |spellings: [&'static str; 2]| {
            spellings.into_iter().find_map(|name| Some((name, read(name).filter(|value| !value.is_empty())?)))
        };
        // Part of a CGI program's environment comes from the request.
        let is_cgi = read("REQUEST_METHOD").is_some();
        if is_cgi || set(BYPASS_VARIABLE).is_some_and(|(_, list)| is_bypassed(host, &list)) {
            return Self { proxy: Ok(None), ignored: None };
        }
        let mut ignored = None;
        for (variable, url) in PROXY_VARIABLES.into_iter().filter_map(set) {
            match Proxy::parse(variable, url.trim()) {
                Err(error) if !error.names_a_proxy() => ignored = ignored.or(Some(error)),
                parsed => return Self { proxy: parsed.map(Some), ignored },
            }
        }
        Self { proxy: Ok(None), ignored }
    }
}

impl Proxy {
    /// Returns the proxy for `host`, which is a name or an IP address, or `None` for a direct connection.
    ///
    /// The proxy is in `HTTPS_PROXY`, or else in `ALL_PROXY`. There is none if `NO_PROXY` is `*` or lists the
    /// host, its domain or its network. A variable that is unset or empty is read in lower case instead. A
    /// value that is not a proxy's URL is [ignored](Self::ignored_in_env).
    ///
    /// # Errors
    /// [`ProxyUrlError::UnsupportedScheme`] for an `https`, `socks4` or `socks4a` proxy. No WebSocket is
    /// opened then, not even directly.
    pub fn from_env(host: &str) -> Result<Option<Self>, ProxyUrlError> {
        Selection::from_env(host).proxy
    }

    /// Returns why [`from_env`](Self::from_env) skips a variable that applies to `host`, if it does.
    #[must_use]
    pub fn ignored_in_env(host: &str) -> Option<ProxyUrlError> {
        Selection::from_env(host).ignored
    }

    fn parse(variable: &'static str, url: &str) -> Result<Self, ProxyUrlError> {
        let malformed = |part| ProxyUrlError::Malformed { variable, part };
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        if scheme.is_empty() || !scheme.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err(malformed("scheme"));
        }
        // Splitting at the last `@` keeps a password out of the host even if it is not percent-encoded.
        let (userinfo, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let authority = rest.split_once(['/', '?', '#']).map_or(rest, |(authority, _path)| authority);
        let authority = authority.strip_suffix(':').unwrap_or(authority);
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => {
                (host, Some(port.parse::<u16>().map_err(|_| malformed("port"))?))
            }
            _ => (authority, None),
        };
        if !is_host(host) {
            return Err(malformed("host"));
        }
        let (scheme, default_port) = match scheme.to_ascii_lowercase().as_str() {
            "http" => (Scheme::Http, 80),
            "socks5" => (Scheme::Socks5, 1080),
            "socks5h" => (Scheme::Socks5h, 1080),
            other => {
                let url = format!("{other}://{authority}");
                return Err(ProxyUrlError::UnsupportedScheme { variable, url });
            }
        };
        let credentials = (!userinfo.is_empty()).then(|| {
            let (user, password) = userinfo.split_once(':').unwrap_or((userinfo, ""));
            let [user, password] = [user, password].map(|text| percent_decode_str(text).collect());
            Credentials { user, password }
        });
        let authority = format!("{host}:{}", port.unwrap_or(default_port));
        Ok(Self { variable, scheme, authority, credentials })
    }

    /// Returns whether the proxy resolves host names, so that this machine need not be able to.
    pub(crate) const fn resolves_names(&self) -> bool {
        !matches!(self.scheme, Scheme::Socks5)
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match self.scheme {
            Scheme::Http => "http",
            Scheme::Socks5 => "socks5",
            Scheme::Socks5h => "socks5h",
        };
        write!(f, "{scheme}://{} in {}", self.authority, self.variable)
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proxy({self})")
    }
}

/// Returns whether `text` is a host name, an IPv4 address, or an IPv6 address in brackets.
fn is_host(text: &str) -> bool {
    match text.strip_prefix('[').and_then(|text| text.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => !text.is_empty() && text.bytes().all(|c| c.is_ascii_alphanumeric() || b"-._".contains(&c)),
    }
}

/// Returns whether the value of `NO_PROXY` covers `host`. Names are not resolved for the comparison.
///
/// `*` alone covers every host. Within a list it covers every name, but no IP address.
fn is_bypassed(host: &str, list: &str) -> bool {
    let covers = |entry: &str| match host.parse::<IpAddr>() {
        Ok(ip) => entry.parse() == Ok(ip) || entry.parse::<IpNet>().is_ok_and(|net| net.contains(&ip)),
        Err(_) if entry == "*" => true,
        Err(_) => {
            let [host, domain] = [host, entry].map(|name| name.trim_matches('.').to_ascii_lowercase());
            host.strip_suffix(&domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        }
    };
    list == "*" || list.split([',', ' ', '\t']).any(covers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(variables: &[(&str, &str)]) -> Selection {
        let read = |name: &str| variables.iter().find(|(set, _)| *set == name).map(|(_, url)| (*url).into());
        Selection::new("example.org", read)
    }

    #[test]
    fn first_variable_that_is_not_empty_is_used() {
        let check = |variables: &[(&str, &str)], expected: Option<&str>| {
            let proxy = select(variables).proxy.unwrap();
            assert_eq!(proxy.map(|proxy| proxy.variable), expected, "{variables:?}");
        };
        check(&[("HTTPS_PROXY", "a"), ("https_proxy", "b")], Some("HTTPS_PROXY"));
        check(&[("HTTPS_PROXY", ""), ("https_proxy", "b")], Some("https_proxy"));
        check(&[("https_proxy", "a"), ("ALL_PROXY", "b")], Some("https_proxy"));
        check(&[("HTTPS_PROXY", ""), ("ALL_PROXY", "b")], Some("ALL_PROXY"));
        check(&[("HTTPS_PROXY", ""), ("HTTP_PROXY", "b")], None);
        check(&[("HTTPS_PROXY", "https://a"), ("no_proxy", "*"), ("NO_PROXY", "")], None);
        check(&[("HTTPS_PROXY", "a"), ("no_proxy", "*"), ("NO_PROXY", "other")], Some("HTTPS_PROXY"));
        check(&[("HTTPS_PROXY", "a"), ("REQUEST_METHOD", "GET")], None);
    }

    #[test]
    fn value_that_names_no_proxy_is_skipped_but_an_unsupported_proxy_is_not() {
        for url in ["http://a b", "ftp://a", "://"] {
            let Selection { proxy, ignored } = select(&[("HTTPS_PROXY", url)]);
            assert!(proxy.unwrap().is_none() && ignored.is_some(), "{url}");
            let Selection { proxy, ignored } = select(&[("HTTPS_PROXY", url), ("ALL_PROXY", "b")]);
            assert!(proxy.unwrap().unwrap().variable == "ALL_PROXY" && ignored.is_some(), "{url}");
        }
        for url in ["HTTPS://a", "socks4://a", "socks4a://a"] {
            assert!(select(&[("HTTPS_PROXY", url), ("ALL_PROXY", "b")]).proxy.is_err(), "{url}");
        }
    }

    #[test]
    fn no_proxy_covers_hosts_domains_and_networks() {
        for (host, list, expected) in [
            ("192.0.2.7", "*", true),
            ("example.org", "a,*", true),
            ("192.0.2.7", "a,*", false),
            ("example.org", "a, EXAMPLE.org.", true),
            ("example.org", ".example.org", true),
            ("a.example.org.", "example.org", true),
            ("anexample.org", "example.org", false),
            ("example.org", "a,,.", false),
            ("192.0.2.7", "192.0.2.0/24", true),
            ("192.0.2.7", "2.7,192.0.3.0/24", false),
            ("2001:db8::7", "2001:db8:0::7", true),
            ("2001:db8::7", "2001:db8::/32", true),
        ] {
            assert_eq!(is_bypassed(host, list), expected, "{host} in {list}");
        }
    }

    #[test]
    fn url_is_reported_without_its_credentials() {
        for (url, expected) in [
            ("proxy:3128", "http://proxy:3128 in ALL_PROXY"),
            ("HTTP://ann:secret@proxy/", "http://proxy:80 in"),
            ("http://proxy:?a", "http://proxy:80 in"),
            ("socks5h://ann:a@secret/#@[::1]", "socks5h://[::1]:1080 in"),
            ("socks4://ann:secret@proxy:9", "socks4://proxy:9 in ALL_PROXY has an unsupported scheme"),
            ("http://ann:secret", "invalid port"),
            ("http://ann:secret@proxy:65536", "invalid port"),
            ("http://ann:secret@", "invalid host"),
            ("http://\x1b[2J:1", "invalid host"),
            ("ann:secret://@proxy", "invalid scheme"),
        ] {
            let text = match Proxy::parse("ALL_PROXY", url) {
                Ok(proxy) => format!("{proxy:?}"),
                Err(error) => format!("{error} {error:?}"),
            };
            assert!(text.contains(expected) && !text.contains("secret"), "{url}: {text}");
        }
    }

    #[test]
    fn credentials_are_percent_decoded() {
        let credentials = Proxy::parse("ALL_PROXY", "a%5Cnn:p%40:%ff@proxy").unwrap().credentials.unwrap();
        assert_eq!((&credentials.user[..], &credentials.password[..]), (&b"a\\nn"[..], &b"p@:\xff"[..]));
    }
}
