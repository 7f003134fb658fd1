//! The HTTP accept loop, which limits the number of connections and their idle time. At the limit, a new
//! connection replaces one that has not presented the access token.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::serve::Listener;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};

/// Maximum number of connections. If all have presented the token, further ones wait in the listen backlog.
/// A browser opens up to six.
const CONNECTIONS_MAX: usize = 128;

/// How long a connection may take to send the head of its next request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether a connection has presented the token. Each of its requests carries this as an extension.
#[derive(Clone, Default)]
pub(crate) struct Authorized(Arc<AtomicBool>);

impl Authorized {
    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

struct Connection {
    peer: IpAddr,
    authorized: Authorized,
    task: AbortHandle,
}

/// Serves `router` forever. Dropping the future closes the listener and every connection.
pub(crate) async fn serve(mut listener: TcpListener, router: Router) -> Infallible {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    let mut tasks = JoinSet::new();
    // Oldest first.
    let mut open: Vec<Connection> = Vec::new();
    loop {
        open.retain(|connection| !connection.task.is_finished());
        // An evicted connection's task holds its socket until it has ended.
        let has_room = tasks.len() <= CONNECTIONS_MAX
            && open.iter().filter(|connection| connection.authorized.get()).count() < CONNECTIONS_MAX;
        let (stream, peer) = tokio::select! {
            // Unlike the listener's own method, this one waits and retries after an error.
            accepted = Listener::accept(&mut listener), if has_room => accepted,
            Some(_ended) = tasks.join_next() => continue,
        };
        if open.len() >= CONNECTIONS_MAX {
            let strangers = open.iter().enumerate().filter(|(_, connection)| !connection.authorized.get());
            if let Some(index) = choose_victim(strangers.map(|(index, stranger)| (index, stranger.peer))) {
                open.remove(index).task.abort();
            }
        }
        let authorized = Authorized::default();
        let (service, extension) = (TowerToHyperService::new(router.clone()), authorized.clone());
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(extension.clone());
            service.call(request)
        });
        let task = tasks.spawn(http.serve_connection(TokioIo::new(stream), service));
        open.push(Connection { peer: peer.ip(), authorized, task });
    }
}

/// Returns the lowest index of the host with the most connections, so that a flood from one host cannot evict
/// another host's connection before its first request. An IPv6 /64 counts as one host.
fn choose_victim(connections: impl Iterator<Item = (usize, IpAddr)>) -> Option<usize> {
    let mut hosts = HashMap::new();
    for (index, peer) in connections {
        let host = match peer.to_canonical() {
            IpAddr::V6(ip) => IpAddr::V6(Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64))),
            ip @ IpAddr::V4(_) => ip,
        };
        let (count, _oldest) = hosts.entry(host).or_insert((0_usize, index));
        *count += 1;
    }
    hosts.into_values().min_by_key(|&(count, oldest)| (Reverse(count), oldest)).map(|(_, oldest)| oldest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn victim_is_the_oldest_connection_of_the_host_with_the_most() {
        for (peers, expected) in [
            ("", None),
            ("192.0.2.1 192.0.2.2", Some(0)),
            ("192.0.2.1 192.0.2.2 192.0.2.2", Some(1)),
            ("192.0.2.1 2001:db8::1 2001:db8::2", Some(1)),
            ("192.0.2.1 ::ffff:192.0.2.2 ::ffff:192.0.2.3", Some(0)),
        ] {
            let connections = peers.split_whitespace().map(|peer| peer.parse().unwrap()).enumerate();
            assert_eq!(choose_victim(connections), expected, "{peers}");
        }
    }
}
