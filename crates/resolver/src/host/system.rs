//! Lookup of host names through the system resolver, with a cache for answers that arrive late.
//!
//! glibc waits 5 s for a silent name server before it asks the next server. Callers of this module also time
//! out after 5 s. If the first name server is silent, every lookup would therefore fail just before its
//! answer arrives. To avoid that, a late answer is cached for subsequent callers.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::LazyLock;
use std::time::Duration;

use peerchannel_runtime::spawn_blocking;
use peerchannel_runtime::time::StdInstant as Instant;
use tokio::sync::{oneshot, watch};

/// Threshold above which a host name lookup counts as slow.
///
/// If a slow lookup completes after its caller has stopped waiting, its answer is cached. Faster answers are
/// never cached: those lookups are cheap to repeat, and the host's addresses may change.
const SLOW: Duration = Duration::from_secs(1);

/// How long the answer of a host name lookup is cached if it arrived after its caller had stopped waiting.
/// The value equals the longest interval between a node's resolve attempts, so that the next attempt can use
/// the answer.
pub(crate) const LATE_ANSWER_TTL: Duration = Duration::from_secs(60);

/// A cache of answers that arrived after their callers had stopped waiting. Maps a host name and port to the
/// answer's arrival time and addresses. The map is bounded, because only configured names are looked up.
type Late = BTreeMap<(String, u16), (Instant, Vec<SocketAddr>)>;

/// The cache of host name lookups that completed after their callers had stopped waiting. It is process-wide,
/// as is the system resolver.
static LATE: LazyLock<watch::Sender<Late>> = LazyLock::new(watch::Sender::default);

/// Resolves a host. If the future is dropped, the lookup continues for the next caller.
pub(super) async fn lookup(name: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let host = (name.to_owned(), port);
    let late = async {
        let mut late = LATE.subscribe();
        loop {
            if let Some((at, addresses)) = late.borrow_and_update().get(&host)
                && at.elapsed() < LATE_ANSWER_TTL
            {
                return addresses.clone();
            }
            // The sender is static, so this cannot fail.
            let _ = late.changed().await;
        }
    };
    let own = async {
        let (host, (reply, answer)) = (host.clone(), oneshot::channel());
        spawn_blocking(move || ask(host, reply));
        answer.await.unwrap_or_else(|_| Err(io::Error::other("the program is shutting down")))
    };
    tokio::select! {
        biased;
        addresses = late => Ok(addresses),
        answer = own => answer,
    }
}

fn ask(host: (String, u16), reply: oneshot::Sender<io::Result<Vec<SocketAddr>>>) {
    let started = Instant::now();
    let answer = host.to_socket_addrs().map(Vec::from_iter);
    if let Err(Ok(addresses)) = reply.send(answer)
        && started.elapsed() >= SLOW
    {
        LATE.send_modify(|late| {
            late.retain(|_, (at, _)| at.elapsed() < LATE_ANSWER_TTL);
            late.insert(host, (Instant::now(), addresses));
        });
    }
}
