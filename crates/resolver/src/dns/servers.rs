//! Selection of DNS name servers, and failover between them.
//!
//! With split DNS, only one of the system's name servers knows a private name. The server pool of
//! `hickory-resolver` races its servers and accepts the first NXDOMAIN, so it could miss such a name. This
//! module therefore creates a separate resolver for each server.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{LookupIpStrategy, NameServerConfig, ResolverConfig, ResolverOpts};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::system_conf::read_system_conf;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::ended::without_result;

/// Time that a name server has to answer before the resolver also queries the next server. The first server's
/// query keeps running, and its answer is used if it arrives first.
const HEAD_START: Duration = Duration::from_secs(2);

/// Minimum timeout for one DNS query to one server, equal to glibc's default. Within this time, hickory
/// transmits the query three times.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for one name server to resolve a name, including the variants of the name from the system's search
/// list. It allows for two DNS queries plus a margin.
const SERVER_TIMEOUT: Duration = Duration::from_secs(12);

/// The name servers in the order of their configuration.
pub(super) struct Servers(Vec<Server>);

struct Server {
    resolver: TokioResolver,
    /// Whether this server has ever taken longer than `HEAD_START` to answer. If so, the resolver queries the
    /// next server at the same time as this one.
    is_slow: AtomicBool,
}

impl Servers {
    /// Creates resolvers for the given addresses, or else for the system's current name servers.
    pub(super) fn new(only: Option<Vec<SocketAddr>>) -> Result<Self, NetError> {
        let (mut config, mut options) = match only {
            None => read_system_conf()?,
            Some(addresses) => {
                let servers = addresses.into_iter().map(|address| {
                    let mut server = NameServerConfig::udp_and_tcp(address.ip());
                    for connection in &mut server.connections {
                        connection.port = address.port();
                    }
                    server
                });
                (ResolverConfig::from_name_servers(servers.collect()), ResolverOpts::default())
            }
        };
        options.timeout = options.timeout.max(EXCHANGE_TIMEOUT);
        options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
        let servers = std::mem::take(&mut config.name_servers).into_iter().map(|server| {
            let mut config = config.clone();
            config.name_servers.push(server);
            let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
            *builder.options_mut() = options.clone();
            Ok(Server { resolver: builder.build()?, is_slow: AtomicBool::new(false) })
        });
        servers.collect::<Result<_, _>>().map(Self)
    }

    /// Queries the name servers in order, and returns the first answer that has records. Cancel safe.
    ///
    /// The next server is queried when the previous one has no records, fails, or takes longer than
    /// `HEAD_START`. The callback `denied` is called when one server answers negatively while other servers
    /// may still answer.
    pub(super) async fn ask<T, F>(
        &self,
        query: impl Fn(TokioResolver) -> F,
        denied: impl Fn(),
    ) -> Result<T, NetError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, NetError>> + Send + 'static,
    {
        let (mut running, mut failure) = (JoinSet::new(), None);
        let (mut asked, mut due) = (0, Instant::now());
        loop {
            if let Some(server) = self.0.get(asked).filter(|_| Instant::now() >= due) {
                let (index, answer) = (asked, timeout(SERVER_TIMEOUT, query(server.resolver.clone())));
                running.spawn(async move { (index, answer.await.unwrap_or(Err(NetError::Timeout))) });
                asked += 1;
                if !server.is_slow.load(Ordering::Relaxed) {
                    due = Instant::now() + HEAD_START;
                }
                continue;
            }
            let ended = tokio::select! {
                biased;
                ended = running.join_next() => ended,
                () = sleep_until(due), if asked < self.0.len() => {
                    self.0[asked - 1].is_slow.store(true, Ordering::Relaxed);
                    continue;
                }
            };
            match ended {
                Some(Ok((_, Ok(answer)))) => return Ok(answer),
                Some(Ok((index, Err(error)))) => {
                    if index + 1 == asked {
                        due = Instant::now();
                    }
                    if is_denial(&error) && (asked < self.0.len() || !running.is_empty()) {
                        denied();
                    }
                    // A negative answer is more informative than another server's failure.
                    failure = failure.filter(is_denial).or(Some(error));
                }
                Some(Err(error)) => return Err(without_result("look-up", &error).to_string().into()),
                None => return Err(failure.unwrap_or(NetError::NoConnections)),
            }
        }
    }
}

/// Returns whether the error is a negative answer (NXDOMAIN or no records).
pub(super) fn is_denial(error: &NetError) -> bool {
    error.is_no_records_found() || error.is_nx_domain()
}
