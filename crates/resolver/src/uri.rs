//! Resolver URIs: `HOST:PORT`, `lan`, `static:…`, `ticket:…`, `dns:…`, `dht:…`, `service:…`, `none`.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use peerchannel_wire::{MemberName, NodeId, ParseTicketError, ParseWebSocketUrlError, Ticket, WebSocketUrl};
use thiserror::Error;

use crate::dns_name::{DnsName, ParseDnsNameError};
use crate::host::{HostPort, ParseHostPortError};

/// Maximum addresses in one `static:`, `dht:` or `service:` URI. Longer lists belong in a directory or a DNS
/// name.
const ADDRESSES_MAX: usize = 64;

const FORMS: &str = "lan | static:HOST:PORT[,HOST:PORT...] | ticket:TICKET | dns:NAME[:PORT][@SERVER] | \
                     dht[:HOST:PORT,...] | service:[NODEKEY@]HOST:PORT[,...] | ws[s]://HOST[:PORT][/PATH] | \
                     none | HOST:PORT[,...]";

/// Minimum length of a mistyped node key in a `service:` URI. The text before the `@` may be either a node
/// key or a certificate name. If that text is at least this long and mostly hexadecimal, but is not a valid
/// key, the parser reports an error instead of treating it as a name.
const KEY_DIGITS_MIN: usize = 32;

/// Maximum number of non-hexadecimal characters in a mistyped node key. If the text before the `@` of a
/// `service:` URI has more, the parser treats it as a certificate name instead of reporting a mistyped key.
const NON_HEX_CHARS_MAX: usize = 3;

/// Which resolver to use, as given on a command line or in a configuration file.
///
/// ```
/// use peerchannel_resolver::{ResolverUri, parse_resolver_uri};
///
/// let uri = parse_resolver_uri("static:127.0.0.1:4000,mesh.example.org:4000")?;
/// assert!(matches!(&uri, ResolverUri::Static(hosts) if hosts.len() == 2));
/// assert_eq!(uri.to_string(), "static:127.0.0.1:4000,mesh.example.org:4000");
///
/// let error = parse_resolver_uri("carrier-pigeon:x").unwrap_err();
/// assert!(error.to_string().contains("static:HOST:PORT"), "it says what there is");
/// # Ok::<(), peerchannel_resolver::ParseResolverUriError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ResolverUri {
    /// The local network, by mDNS.
    Lan,
    /// A fixed list of 1 to 64 addresses.
    Static(Vec<HostPort>),
    /// The nodes that are listed in a ticket.
    Ticket(Box<Ticket>),
    /// A DNS name that lists nodes.
    Dns(DnsName),
    /// The BitTorrent DHT, with up to 64 bootstrap nodes. An empty list selects the public ones.
    Dht(Vec<HostPort>),
    /// A directory service, at 1 to 64 addresses.
    Service(Vec<ServiceAddress>),
    /// No discovery and no announcements. This suits the first node of a mesh, if the other nodes are
    /// configured with its address.
    None,
    /// The member that accepts WebSockets at this URL.
    WebSocket(WebSocketUrl),
}

/// A directory's address, and how to authenticate it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceAddress {
    /// The directory's host and port.
    pub host: HostPort,
    /// The identity that the directory must prove. With `None`, any server at the address is trusted.
    pub proof: Option<DirectoryProof>,
}

/// The identity by which a directory is authenticated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DirectoryProof {
    /// The directory's node key.
    Key(NodeId),
    /// The name in the directory's certificate, which one of the mesh's CAs must have issued.
    Name(MemberName),
}

impl DirectoryProof {
    fn parse(text: &str) -> Result<Self, ParseResolverUriError> {
        if let Ok(key) = text.parse() {
            return Ok(Self::Key(key));
        }
        let non_hex = text.bytes().filter(|byte| !byte.is_ascii_hexdigit()).count();
        let is_mistyped_key = text.len() >= KEY_DIGITS_MIN && non_hex <= NON_HEX_CHARS_MAX;
        let name = MemberName::new(text).ok().filter(|name| !is_mistyped_key && !name.as_str().is_empty());
        name.map(Self::Name).ok_or_else(|| ParseResolverUriError::Proof(text.to_owned()))
    }
}

impl fmt::Display for DirectoryProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(key) => key.fmt(f),
            Self::Name(name) => f.write_str(name.as_str()),
        }
    }
}

/// An error from parsing a resolver URI.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ParseResolverUriError {
    /// The scheme is unknown.
    #[error("{0:?} is not a resolver: use one of {FORMS}")]
    Unknown(String),
    /// An argument follows `lan` or `none`, which take no arguments.
    #[error("the resolver {resolver:?} takes no arguments, found {found:?}")]
    Argument {
        /// The scheme: `lan` or `none`.
        resolver: &'static str,
        /// The unexpected argument.
        found: String,
    },
    /// No address follows the scheme.
    #[error("the resolver {0:?} needs at least one address: write {0}:HOST:PORT")]
    NoAddress(&'static str),
    /// Too many addresses.
    #[error("a resolver takes at most 64 addresses, found {0}: use a host name that stands for many")]
    TooManyAddresses(usize),
    /// An address is invalid.
    #[error("bad address: {0}")]
    Address(#[from] ParseHostPortError),
    /// The DNS name is invalid.
    #[error(transparent)]
    Dns(#[from] ParseDnsNameError),
    /// The text before the `@` is neither a node key nor a certificate name.
    #[error("{0:?} before the @ is neither a node key of 64 hex digits nor a certificate name")]
    Proof(String),
    /// The ticket is invalid.
    #[error("bad ticket: {0}")]
    Ticket(#[from] ParseTicketError),
    /// The WebSocket URL is invalid.
    #[error(transparent)]
    WebSocket(#[from] ParseWebSocketUrlError),
}

/// Parses `lan`, `static:ADDR[,ADDR]`, `ticket:T`, `dns:NAME[:PORT][@SERVER]`, `dht[:ADDR,…]`,
/// `service:[NODEKEY@]ADDR[,…]`, a `ws://` or `wss://` URL, or `none`. The prefixes `static:` and `ticket:` are
/// optional, except before a host that is named like a scheme. An address is `HOST:PORT`, or `:PORT` for 127.0.0.1.
///
/// In `service:`, a node key applies to its address and all following ones, up to the next key. The name in
/// the directory's [certificate](DirectoryProof::Name) may be given instead of a key.
///
/// # Errors
/// [`ParseResolverUriError`] describes the problem and the valid forms.
pub fn parse_resolver_uri(text: &str) -> Result<ResolverUri, ParseResolverUriError> {
    let text = text.trim();
    let (scheme, rest) = text.split_once(':').unwrap_or((text, ""));
    match scheme.to_ascii_lowercase().as_str() {
        "lan" => alone("lan", rest, ResolverUri::Lan),
        "none" => alone("none", rest, ResolverUri::None),
        "static" => parse_hosts("static", rest).map(ResolverUri::Static),
        "ticket" => Ok(ResolverUri::Ticket(Box::new(rest.parse()?))),
        "service" => parse_service(rest).map(ResolverUri::Service),
        // Without the slashes, `ws` is a host name.
        "ws" | "wss" if rest.starts_with("//") => Ok(ResolverUri::WebSocket(text.parse()?)),
        "dns" => Ok(ResolverUri::Dns(rest.parse()?)),
        "dht" if text.len() == scheme.len() => Ok(ResolverUri::Dht(Vec::new())),
        "dht" => parse_hosts("dht", rest).map(ResolverUri::Dht),
        // Addresses come before tickets, because a host may be named `pc1`.
        _ if starts_with_address(text) => parse_hosts("static", text).map(ResolverUri::Static),
        _ => match text.parse() {
            Ok(ticket) => Ok(ResolverUri::Ticket(Box::new(ticket))),
            Err(ParseTicketError::Prefix(_) | ParseTicketError::Version(_)) => {
                Err(ParseResolverUriError::Unknown(text.chars().take(80).collect()))
            }
            Err(damaged) => Err(damaged.into()),
        },
    }
}

/// Returns whether the first item of a list is meant as an address, even if it is not a valid one.
fn starts_with_address(text: &str) -> bool {
    let first = text.split(',').next().unwrap_or(text).trim();
    first.rsplit_once(':').is_some_and(|(_, port)| is_number(port))
        || first.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn parse_host(text: &str) -> Result<HostPort, ParseResolverUriError> {
    match text.strip_prefix(':') {
        Some(port) if is_number(port) => Ok(format!("127.0.0.1:{port}").parse()?),
        _ => Ok(text.parse()?),
    }
}

fn alone(resolver: &'static str, rest: &str, uri: ResolverUri) -> Result<ResolverUri, ParseResolverUriError> {
    if rest.is_empty() {
        Ok(uri)
    } else {
        Err(ParseResolverUriError::Argument { resolver, found: rest.to_owned() })
    }
}

fn parse_hosts(scheme: &'static str, rest: &str) -> Result<Vec<HostPort>, ParseResolverUriError> {
    items(scheme, rest)?.map(parse_host).collect()
}

fn parse_service(rest: &str) -> Result<Vec<ServiceAddress>, ParseResolverUriError> {
    let mut proof = None;
    let mut addresses = Vec::new();
    for item in items("service", rest)? {
        // Split at the last `@`: a certificate name may contain one, but a host cannot.
        let host = match item.rsplit_once('@') {
            Some((text, host)) => {
                proof = Some(DirectoryProof::parse(text)?);
                host
            }
            None => item,
        };
        addresses.push(ServiceAddress { host: parse_host(host)?, proof: proof.clone() });
    }
    Ok(addresses)
}

fn items<'a>(
    scheme: &'static str,
    rest: &'a str,
) -> Result<impl Iterator<Item = &'a str>, ParseResolverUriError> {
    let count = rest.split(',').count();
    if rest.trim().is_empty() {
        return Err(ParseResolverUriError::NoAddress(scheme));
    }
    if count > ADDRESSES_MAX {
        return Err(ParseResolverUriError::TooManyAddresses(count));
    }
    Ok(rest.split(',').map(str::trim))
}

impl FromStr for ResolverUri {
    type Err = ParseResolverUriError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_resolver_uri(text)
    }
}

impl From<ResolverUri> for String {
    fn from(uri: ResolverUri) -> Self {
        uri.to_string()
    }
}

impl From<&ResolverUri> for String {
    fn from(uri: &ResolverUri) -> Self {
        uri.to_string()
    }
}

impl fmt::Display for ResolverUri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lan => f.write_str("lan"),
            Self::None => f.write_str("none"),
            Self::WebSocket(url) => url.fmt(f),
            Self::Static(hosts) => {
                f.write_str("static:")?;
                separated(f, hosts, |f, host| host.fmt(f))
            }
            Self::Ticket(ticket) => write!(f, "ticket:{ticket}"),
            Self::Dns(name) => write!(f, "dns:{name}"),
            Self::Dht(nodes) if nodes.is_empty() => f.write_str("dht"),
            Self::Dht(nodes) => {
                f.write_str("dht:")?;
                separated(f, nodes, |f, node| node.fmt(f))
            }
            Self::Service(addresses) => {
                f.write_str("service:")?;
                separated(f, addresses, |f, address| match &address.proof {
                    Some(proof) => write!(f, "{proof}@{}", address.host),
                    None => address.host.fmt(f),
                })
            }
        }
    }
}

fn separated<T>(
    f: &mut fmt::Formatter<'_>,
    items: &[T],
    each: impl Fn(&mut fmt::Formatter<'_>, &T) -> fmt::Result,
) -> fmt::Result {
    items.iter().enumerate().try_for_each(|(index, item)| {
        if index > 0 {
            f.write_str(",")?;
        }
        each(f, item)
    })
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{MeshName, NodeAddress, Signature, TicketFacts};
    use proptest::prelude::*;

    use super::*;

    fn ticket() -> Ticket {
        let node = NodeId::from_bytes([3; 32]);
        let facts = TicketFacts {
            mesh: MeshName::new("kitchen").unwrap(),
            nodes: vec![NodeAddress::new(node, ["192.0.2.7:4000".parse().unwrap()]).unwrap()],
            inviter: node,
            expires_ms: None,
            grant: None,
        };
        facts.unsigned().unwrap().sign(Signature::from_bytes([0; 64]))
    }

    #[test]
    fn every_form_of_resolver_uri_is_printed_as_it_was_parsed() {
        let key = "ab".repeat(32);
        let forms = [
            "lan".to_owned(),
            "none".to_owned(),
            "static:127.0.0.1:1,[::1]:2,host:3".to_owned(),
            "dns:mesh.example.org:4000@127.0.0.1:5353".to_owned(),
            "dht".to_owned(),
            "dht:127.0.0.1:6881,host:2".to_owned(),
            "service:host:1".to_owned(),
            format!("service:{key}@127.0.0.1:1,{key}@host:2"),
            "service:directory.plant@host:1,directory.plant@host:2".to_owned(),
            format!("ticket:{}", ticket()),
        ];
        for form in forms {
            assert_eq!(form.parse::<ResolverUri>().unwrap().to_string(), form);
        }
    }

    #[test]
    fn addresses_without_a_scheme_are_a_static_resolver() {
        let check = |text: &str, uri: &str| assert_eq!(parse_resolver_uri(text).unwrap().to_string(), uri);
        check("192.0.2.7:4555", "static:192.0.2.7:4555");
        check("[::1]:1, localhost:2", "static:[::1]:1,localhost:2");
        check("pc1:4555", "static:pc1:4555");
        check(":4555", "static:127.0.0.1:4555");
        check("service::4400", "service:127.0.0.1:4400");
        check("dns:mesh:4555", "dns:mesh:4555");
    }

    #[test]
    fn directory_key_in_a_uri_applies_to_the_addresses_that_follow_it() {
        let (one, two) = ("11".repeat(32), "22".repeat(32));
        let uri = parse_resolver_uri(&format!("service:a:1,{one}@b:2,c:3,{two}@d:4")).unwrap();
        let ResolverUri::Service(addresses) = uri else { panic!("{uri:?}") };
        let [one, two] = [one, two].map(|key| Some(DirectoryProof::Key(key.parse().unwrap())));
        let proofs: Vec<_> = addresses.into_iter().map(|address| address.proof).collect();
        assert_eq!(proofs, [None, one.clone(), one, two]);
    }

    proptest! {
        #[test]
        fn arbitrary_input_is_rejected_or_round_trips(
            scheme in "(lan|none|static|service|ticket|dns|dht|)",
            rest in "(:[0-9a-z.:,@\\[\\]é ]{0,60}|\\PC{0,40})",
        ) {
            if let Ok(uri) = parse_resolver_uri(&format!("{scheme}{rest}")) {
                prop_assert_eq!(parse_resolver_uri(&uri.to_string()), Ok(uri));
            }
        }
    }

    #[test]
    fn parse_error_states_the_cause_and_the_valid_forms() {
        let check = |text: &str, part: &str| {
            let error = parse_resolver_uri(text).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        };
        check("", "use one of lan | static:");
        check("pnrp:x", "\"pnrp:x\" is not a resolver: use one of lan");
        check("dns", "\"\" is not a DNS name");
        check("dns:mesh@some where", "\"some where\" after the @ is not a name server");
        check("192.0.2.7", "no port");
        check("host:1,other", "\"other\" has no port");
        check("host:65536", "is not a port");
        check("dht:", "write dht:HOST:PORT");
        check("dht:host", "no port");
        check("lan:eth0", "\"lan\" takes no arguments, found \"eth0\"");
        check("none:at all", "\"none\" takes no arguments");
        check("static", "needs at least one address: write static:HOST:PORT");
        check("static:", "needs at least one address");
        check("static:127.0.0.1", "no port");
        check("static:127.0.0.1:5,,host:5", "no port");
        check("service:", "write service:HOST:PORT");
        check("service:@host:5", "\"\" before the @ is neither a node key");
        check(&format!("service:{}@host:5", "ab".repeat(31)), "a node key of 64 hex digits");
        check(&format!("service:{}g@host:5", "ab".repeat(31)), "a node key of 64 hex digits");
        check("ticket:", "bad ticket");
        check("ticket:hello", "begins with \"pc1\"");
        check(&format!("static:{}", ["h:1"; 65].join(",")), "at most 64 addresses, found 65");
    }
}
