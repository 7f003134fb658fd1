//! The `doctor` checks of the local machine. They send no traffic off the machine, except DNS lookups of
//! configured host names.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use peerchannel::exposed_mode;
use peerchannel::resolver::{HostPort, ResolverUri, parse_resolver_uri};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Finding, proxy};
use crate::loopback::{self, ECHO_TIMEOUT};
use crate::printable::shell_word;

/// The UDP buffer size that the transport requests (its `socket_buffer`), in bytes.
const BUFFER_WANTED: usize = 2 << 20;

/// Buffer size below which bursts lose packets even on a LAN, in bytes (a guess).
const BUFFER_MIN: usize = 400 << 10;

/// The mDNS multicast group (RFC 6762 section 3).
const MDNS_GROUP: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 251);

/// Earliest plausible clock reading: 2025-01-01.
const CLOCK_MIN: Duration = Duration::from_secs(1_735_689_600);

/// Latest plausible clock reading: 2100-01-01.
///
/// A node derives its epoch from the clock, and each join needs a higher epoch than the last. If a node
/// joined with its clock far in the future, later joins with the correct time could not get a higher epoch.
const CLOCK_MAX: Duration = Duration::from_secs(4_102_444_800);

/// Checks that UDP works and that the requested port is free.
pub(super) fn sockets(listen: Option<SocketAddr>) -> Finding {
    if let Some(listen) = listen
        && let Err(error) = UdpSocket::bind(listen)
    {
        return Finding::Fail(format!(
            "cannot listen on {listen}: {error}; stop the program that uses it, or choose another --listen"
        ));
    }
    match (loopback::echo_v4(), loopback::echo_v6()) {
        (Ok(()), Ok(())) => Finding::Ok("UDP works on 127.0.0.1 and ::1".into()),
        (Ok(()), Err(error)) => Finding::Ok(format!("UDP works on 127.0.0.1; no IPv6 here ({error})")),
        (Err(error), Ok(())) => {
            Finding::Warn(format!("UDP works on ::1 only, 127.0.0.1 fails ({error}): {}", loopback::advice()))
        }
        (Err(error), Err(_)) => {
            Finding::Fail(format!("UDP does not work on loopback ({error}): {}", loopback::advice()))
        }
    }
}

/// Checks the UDP receive buffer size that the OS grants.
pub(super) fn buffers() -> Finding {
    let granted = || -> io::Result<usize> {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
        socket.set_recv_buffer_size(BUFFER_WANTED)?;
        socket.recv_buffer_size()
    };
    match granted() {
        Err(error) => Finding::Warn(format!("cannot read the UDP buffer size: {error}")),
        Ok(granted) if granted >= BUFFER_WANTED => {
            Finding::Ok(format!("the UDP buffer is {} KiB", granted >> 10))
        }
        Ok(granted) => {
            let advice = if cfg!(target_os = "linux") {
                "as root, run sysctl -w net.core.rmem_max=2097152 net.core.wmem_max=2097152"
            } else {
                "raise the system's limit for UDP socket buffers"
            };
            let text = format!(
                "the UDP buffer is only {} KiB of {} KiB requested: bursts may lose packets; {advice}",
                granted >> 10,
                BUFFER_WANTED >> 10
            );
            if granted >= BUFFER_MIN { Finding::Ok(text) } else { Finding::Warn(text) }
        }
    }
}

/// Checks for non-loopback interface addresses that peers could dial.
pub(super) fn interfaces() -> Finding {
    match if_addrs::get_if_addrs() {
        Err(error) => {
            Finding::Warn(format!("cannot list the interfaces: {error}; use --advertise ADDR:PORT"))
        }
        Ok(interfaces) => {
            let reachable: Vec<String> = interfaces
                .iter()
                .filter(|interface| !interface.is_loopback())
                .map(|interface| format!("{} {}", interface.name, interface.ip()))
                .collect();
            if reachable.is_empty() {
                Finding::Warn("no interface but loopback: only nodes on this machine can be reached".into())
            } else {
                Finding::Ok(reachable.join(", "))
            }
        }
    }
}

/// Checks that a multicast datagram loops back, which LAN discovery needs.
pub(super) fn multicast() -> Finding {
    let loops = |by: Ipv4Addr| -> io::Result<()> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.join_multicast_v4(&MDNS_GROUP, &by)?;
        SockRef::from(&socket).set_multicast_if_v4(&by)?;
        socket.set_multicast_loop_v4(true)?;
        // A TTL of zero keeps the datagram on this machine.
        socket.set_multicast_ttl_v4(0)?;
        socket.set_read_timeout(Some(ECHO_TIMEOUT))?;
        let port = socket.local_addr()?.port();
        socket.send_to(b"peerchannel", (MDNS_GROUP, port))?;
        socket.recv_from(&mut [0; 32]).map(drop)
    };
    // Try each interface, as the resolver does: letting the OS choose requires a default route.
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let reachable = interfaces.iter().filter(|interface| !interface.is_loopback());
    let addresses = reachable.filter_map(|interface| match interface.ip() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    });
    let tried = addresses.map(loops).reduce(|one, other| one.or(other));
    match tried.unwrap_or_else(|| loops(Ipv4Addr::UNSPECIFIED)) {
        Ok(()) => Finding::Ok("multicast works on this machine: nodes on the LAN can find each other".into()),
        Err(error) => Finding::Warn(format!(
            "multicast does not work ({error}): --resolver lan finds no nodes; use static:ADDR or \
             service:ADDR, or allow UDP port 5353"
        )),
    }
}

/// Checks that the system clock is plausible, since epochs are derived from it.
pub(super) fn clock() -> Finding {
    let Ok(now) = SystemTime::now().duration_since(UNIX_EPOCH) else {
        return Finding::Fail("the clock is before 1970: set it, for example with NTP".into());
    };
    if now < CLOCK_MIN {
        Finding::Fail(
            "the clock is before 2025: set it, or members may reject this node's epoch as stale".into(),
        )
    } else if now > CLOCK_MAX {
        Finding::Fail("the clock is after 2100: set it before joining, because epochs never decrease".into())
    } else {
        Finding::Ok("the clock is plausible; members do not need synchronized clocks".into())
    }
}

/// Checks that a secret file is readable by its owner only.
pub(super) fn secret(path: &Path) -> Finding {
    let shown = path.display();
    match std::fs::File::open(path).as_ref().map(exposed_mode) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Finding::Warn(format!("{shown} does not exist yet"))
        }
        Err(error) => Finding::Fail(format!("{shown} cannot be read: {error}")),
        Ok(Some(mode)) => Finding::Fail(format!(
            "other users can read {shown} (mode {mode:03o}): chmod 600 {}",
            shell_word(path)
        )),
        Ok(None) if cfg!(unix) => {
            Finding::Ok(format!("{shown} is readable by its owner only, or a mounted secret"))
        }
        Ok(None) => {
            Finding::Ok(format!("{shown} is readable; its permissions are not checked on this platform"))
        }
    }
}

/// Timeout for resolving one host name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks that a resolver URI is well-formed and that its host names resolve. A directory's name also passes
/// if the proxy can reach it.
pub(super) async fn resolver(uri: &str) -> Finding {
    let (hosts, is_directory, lacks_key) = match parse_resolver_uri(uri) {
        Err(error) => return Finding::Fail(error.to_string()),
        Ok(ResolverUri::Static(hosts) | ResolverUri::Dht(hosts)) => (hosts, false, false),
        Ok(ResolverUri::Service(addresses)) => {
            let lacks_key = addresses.iter().any(|address| address.proof.is_none());
            (addresses.into_iter().map(|address| address.host).collect(), true, lacks_key)
        }
        Ok(_) => return Finding::Ok(format!("{} is well-formed", shortened(uri))),
    };
    // Resolve concurrently, so that one unresponsive DNS server does not delay the other lookups.
    let looking: JoinSet<_> = hosts.into_iter().map(|host| resolve(host, is_directory)).collect();
    let resolved = looking.join_all().await;
    let mut failures: Vec<String> = resolved.iter().filter_map(|host| host.clone().err()).collect();
    failures.sort();
    if !failures.is_empty() {
        Finding::Fail(failures.join("; "))
    } else if lacks_key {
        Finding::Warn(format!(
            "{uri}: without NODEKEY@ anyone can impersonate the directory; `resolver serve` prints its key"
        ))
    } else if resolved.contains(&Ok(ResolvedBy::Proxy)) {
        Finding::Ok(format!(
            "{} is well-formed; the proxy reaches the hosts that this machine cannot resolve",
            shortened(uri)
        ))
    } else {
        Finding::Ok(format!(
            "{} is well-formed and its hosts resolve; reachability is checked only by joining",
            shortened(uri)
        ))
    }
}

#[derive(Clone, PartialEq, Eq)]
enum ResolvedBy {
    Machine,
    Proxy,
}

/// Resolves a host on this machine. If that fails for a directory, tries to reach it through the proxy.
async fn resolve(host: HostPort, is_directory: bool) -> Result<ResolvedBy, String> {
    let cause = match timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(host.to_string())).await {
        Ok(Ok(_)) => return Ok(ResolvedBy::Machine),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no answer".to_owned(),
    };
    let probed = if is_directory { proxy::probe(&host).await } else { None };
    match probed {
        None => Err(format!("no address for {host} ({cause}): check the name and the DNS")),
        Some(Ok(())) => Ok(ResolvedBy::Proxy),
        Some(Err(answer)) => Err(format!(
            "cannot reach {host}: {answer}; without the proxy: the name does not resolve: {cause}"
        )),
    }
}

/// Truncates a long URI, such as a ticket, for display.
fn shortened(uri: &str) -> String {
    const SHOWN: usize = 60;
    match uri.char_indices().nth(SHOWN) {
        Some((end, _)) => format!("{}...", &uri[..end]),
        None => uri.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_fails_with_a_hint_if_the_port_is_in_use() {
        let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
        let finding = sockets(taken.local_addr().ok());
        assert!(matches!(finding, Finding::Fail(text) if text.contains("--listen")));
    }

    #[cfg(unix)]
    #[test]
    fn check_fails_for_a_world_readable_secret_file() {
        use std::os::unix::fs::PermissionsExt as _;
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        assert!(matches!(secret(&path), Finding::Warn(_)));
        std::fs::write(&path, "x").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
        assert!(matches!(secret(&path), Finding::Fail(text) if text.contains("chmod 600")));
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        assert!(matches!(secret(&path), Finding::Ok(_)));
    }

    #[tokio::test]
    async fn resolver_check_parses_uri_and_resolves_hosts() {
        assert!(matches!(resolver("lan").await, Finding::Ok(_)));
        assert!(matches!(resolver("static:127.0.0.1:4000").await, Finding::Ok(_)));
        assert!(matches!(resolver("static:no-such-host.invalid:4000").await, Finding::Fail(_)));
        assert!(matches!(resolver("pigeon").await, Finding::Fail(_)));
        assert!(matches!(resolver("service:127.0.0.1:4000").await, Finding::Warn(_)));
    }
}
