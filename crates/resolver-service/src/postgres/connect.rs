//! Connection setup for PostgreSQL, which selects a server among the hosts of a connection string.
//!
//! The hosts, and the addresses of each host, are tried in order. An attempt may hang at any stage, from the
//! name lookup to the first query. The next attempt then starts after a delay, while the earlier one keeps
//! running, as in RFC 8305. A slow server is therefore still reached if no other server answers.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use rand::seq::SliceRandom as _;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};
use tokio_postgres::config::{Host, SslMode};
use tokio_postgres::{Client, Config, NoTls};

use super::PostgresStore;
use super::options::{Mode, Options, Role, Target};
use super::query::{self, QueryError, text_of};
use super::tls::Tls;

/// Default delay between the starts of connection attempts to successive addresses. The `connect_timeout`
/// parameter overrides it.
const HEAD_START: Duration = Duration::from_secs(2);

/// Maximum delay between the starts of connection attempts to successive addresses. If `connect_timeout` is
/// longer, the next attempt starts while the previous one is still running.
const HEAD_START_MAX: Duration = Duration::from_secs(5);

/// Timeout per attempt, unless `connect_timeout` is set. Allows for the cold start of a serverless database.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

const ROLE: &str =
    "SELECT pg_catalog.pg_is_in_recovery(), pg_catalog.current_setting('transaction_read_only')";

/// The future that drives a connection's I/O. Completes when the connection closes.
pub(super) type Driver = Pin<Box<dyn Future<Output = Result<(), tokio_postgres::Error>> + Send>>;

/// A connection to a server that has answered a query.
pub(super) struct Connection {
    pub(super) client: Client,
    pub(super) driver: Driver,
    pub(super) is_read_only: bool,
}

/// Connects to the first server with the requested role. The error lists why each server failed.
pub(super) async fn connect(store: &PostgresStore) -> Result<Connection, String> {
    // Files are read for each connection, so renewed certificates need no restart.
    let (options, authority) = (store.options.clone(), store.authority.clone());
    let load = move || Tls::load(&options, authority.as_deref()).map(|tls| Dialer { options, tls });
    let dialer = Arc::new(spawn_blocking(load).await.map_err(|error| error.to_string())??);
    if dialer.options.role == Role::PreferStandby
        && let Ok(connection) = dialer.any_host(Role::Standby).await
    {
        return Ok(connection);
    }
    dialer.any_host(dialer.options.role).await
}

/// Awaits `work` while polling `driver`, which performs the connection's I/O.
pub(super) async fn driven<T>(
    driver: &mut Driver,
    work: impl Future<Output = Result<T, QueryError>>,
) -> Result<T, String> {
    tokio::select! {
        done = work => done.map_err(|error| error.to_string()),
        ended = driver => Err(ended.err().map_or_else(|| "it closed the connection".to_owned(), |e| text_of(&e))),
    }
}

/// Runs `work` with a timeout.
pub(super) async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let late = |_| Err(format!("it did not answer within {} s", limit.as_secs()));
    timeout(limit, work).await.unwrap_or_else(late)
}

struct Dialer {
    options: Options,
    tls: Tls,
}

impl Dialer {
    async fn any_host(self: &Arc<Self>, role: Role) -> Result<Connection, String> {
        let attempt = |target: &Target| {
            let label = if self.options.targets.len() > 1 { format!("{target}: ") } else { String::new() };
            let connecting = self.clone().any_address(target.clone(), role);
            async move { connecting.await.map_err(|why| label + &why) }
        };
        self.race(self.options.targets.iter().map(attempt).collect()).await
    }

    async fn any_address(self: Arc<Self>, target: Target, role: Role) -> Result<Connection, String> {
        let limit = self.options.connect_timeout.unwrap_or(ATTEMPT_TIMEOUT);
        let addresses: Vec<Option<IpAddr>> = match (&target.host, target.address) {
            (Host::Tcp(name), None) => {
                let found = tokio::net::lookup_host((name.as_str(), target.port));
                let found = within(limit, async { found.await.map_err(|error| error.to_string()) }).await?;
                found.map(|address| Some(address.ip())).collect()
            }
            (_, address) => vec![address],
        };
        let attempt = |address| {
            let (dialer, target) = (self.clone(), Target { address, ..target.clone() });
            async move { within(limit, dialer.attempt(&target, role)).await }
        };
        self.race(addresses.into_iter().map(attempt).collect()).await
    }

    /// Starts the connection attempts one after another with a delay, and returns the first that succeeds.
    /// Each attempt runs in its own task, and the remaining tasks are aborted on return.
    async fn race<F>(&self, mut attempts: Vec<F>) -> Result<Connection, String>
    where
        F: Future<Output = Result<Connection, String>> + Send + 'static,
    {
        if self.options.is_shuffled {
            attempts.shuffle(&mut rand::rng());
        }
        let head_start = self.options.connect_timeout.unwrap_or(HEAD_START).min(HEAD_START_MAX);
        let (mut waiting, mut running, mut failures) = (attempts.into_iter(), JoinSet::new(), Vec::new());
        loop {
            if let Some(attempt) = waiting.next() {
                running.spawn(attempt);
            }
            tokio::select! {
                ended = running.join_next() => match ended {
                    Some(Ok(Ok(connection))) => return Ok(connection),
                    Some(Ok(Err(why))) => failures.push(why),
                    Some(Err(error)) => failures.push(error.to_string()),
                    None => break,
                },
                () = sleep(head_start), if waiting.len() > 0 => {}
            }
        }
        failures.dedup();
        Err(failures.join("; "))
    }

    /// Logs in at one address, and checks the server's role.
    async fn attempt(&self, target: &Target, role: Role) -> Result<Connection, String> {
        let (client, mut driver) = self.log_in(target).await?;
        let (is_standby, is_read_only) = driven(&mut driver, async {
            let row = query::run_one(&client, ROLE).await?;
            Ok((row.text(0)? == Some("t"), row.text(1)? == Some("on")))
        })
        .await?;
        let mismatch = match role {
            Role::ReadWrite if is_read_only => "is read-only",
            Role::ReadOnly if !is_read_only => "is not read-only",
            Role::Primary if is_standby => "is a standby",
            Role::Standby if !is_standby => "is not a standby",
            _ => return Ok(Connection { client, driver, is_read_only }),
        };
        Err(format!("the server {mismatch} (target_session_attrs)"))
    }

    /// Logs in with or without TLS, in the order that `sslmode` gives.
    async fn log_in(&self, target: &Target) -> Result<(Client, Driver), String> {
        let mut config = self.options.config.clone();
        config.port(target.port).channel_binding(self.tls.channel_binding());
        if let Some(address) = target.address {
            config.hostaddr(address);
        }
        #[cfg_attr(not(unix), expect(clippy::infallible_destructuring_match, reason = "Unix has more hosts"))]
        let name = match &target.host {
            Host::Tcp(name) => name,
            #[cfg(unix)]
            Host::Unix(_) if self.tls.is_mandatory() => {
                return Err("a CA was given, but a Unix socket has no TLS".to_owned());
            }
            // As in libpq, `sslmode` does not apply.
            #[cfg(unix)]
            Host::Unix(folder) => return plain(config.host_path(folder)).await.map_err(|e| text_of(&e)),
        };
        config.host(name);
        let handshake = self.tls.handshake(name);
        let encrypted = async |mut config: Config, mode| {
            let (client, connection) = config.ssl_mode(mode).connect(handshake.clone()).await?;
            Ok::<_, tokio_postgres::Error>((client, Box::pin(connection) as Driver))
        };
        let both = |with_tls: &tokio_postgres::Error, without: &tokio_postgres::Error| {
            let (with_tls, without) = (text_of(with_tls), text_of(without));
            if with_tls == without { without } else { format!("{with_tls}; without TLS: {without}") }
        };
        let outcome = match self.tls.mode() {
            Mode::Disable => plain(&mut config).await,
            Mode::Allow => match plain(&mut config).await {
                Err(first) if first.as_db_error().is_some() => {
                    return encrypted(config, SslMode::Require).await.map_err(|second| both(&second, &first));
                }
                outcome => outcome,
            },
            Mode::Prefer => match encrypted(config.clone(), SslMode::Prefer).await {
                Err(first) if handshake.has_begun() => {
                    return plain(&mut config).await.map_err(|second| both(&first, &second));
                }
                outcome => outcome,
            },
            Mode::Require | Mode::VerifyCa | Mode::VerifyFull => encrypted(config, SslMode::Require).await,
        };
        outcome.map_err(|error| text_of(&error))
    }
}

async fn plain(config: &mut Config) -> Result<(Client, Driver), tokio_postgres::Error> {
    let (client, connection) = config.ssl_mode(SslMode::Disable).connect(NoTls).await?;
    Ok((client, Box::pin(connection)))
}
