//! The database client of one directory server, with request queues, batching and reconnection to PostgreSQL.
//!
//! Each database connection has two tasks. The supervisor task reconnects with exponential backoff. The
//! worker task executes the queued requests as one batch. While the connection is down, the worker refuses
//! requests immediately, so that the directory's clients try another server instead of waiting.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use peerchannel_wire::limits::RESOLVED_NODES_MAX;
use peerchannel_wire::{NodeId, ResolverReply, ResolverRequest};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::PostgresStore;
use super::connect::Driver;
use super::query::{QueryError, STATEMENT_TIMEOUT, text_of};
use super::session::{Change, Counts, LookUp, Request, Session, Verb};
use crate::directory::{EXPIRE_EVERY, EXPIRE_MAX, unavailable};
use crate::metrics::Counters;
use crate::registry::RegistryConfig;
use crate::store::StoreError;

/// Number of database connections that one server uses for lookups. Changes to registrations use one
/// additional connection.
///
/// The number limits how many of the database's CPU cores one server can occupy. For comparison, PostgreSQL
/// allows 100 connections in total by default.
const LOOK_UP_CONNECTIONS: usize = 2;

/// Capacity of each connection's request queue; further clients wait for a slot.
const WAITING_MAX: usize = 4096;

/// Maximum number of registration changes in one database transaction. A batch holds a database lock for tens
/// of milliseconds, and other directory servers wait for that lock.
const CHANGES_MAX: usize = 1024;

/// Maximum number of lookups in one database query. If each lookup returns 32 nodes, the query's result is a
/// few hundred kilobytes.
const LOOK_UPS_MAX: usize = 128;

/// Bounds of the backoff before reconnecting to the database, as `(initial, maximum)`. Each delay is randomly
/// shortened by up to half, so that several servers do not reconnect simultaneously.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));

/// Time for which a database connection must stay up before the reconnect backoff is reset to its initial
/// value.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(10);

/// Timeout for closing a database connection gracefully.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// One server instance's client for the shared PostgreSQL database.
#[derive(Debug)]
pub(crate) struct Database {
    config: RegistryConfig,
    changes: mpsc::Sender<Request<Change>>,
    look_ups: Vec<mpsc::Sender<Request<LookUp>>>,
    /// Round-robin index into `look_ups`.
    turn: AtomicUsize,
    held: Arc<CachedCounts>,
}

/// Cached registration and mesh counts, at most a second old.
#[derive(Debug)]
struct CachedCounts {
    registrations: AtomicI64,
    meshes: AtomicI64,
}

impl CachedCounts {
    fn note(&self, counts: Counts) {
        self.registrations.store(counts.registrations, Ordering::Relaxed);
        self.meshes.store(counts.meshes, Ordering::Relaxed);
    }
}

/// Boxed, so that the PostgreSQL client is compiled here and not in each program that starts a server.
type Opening = Pin<Box<dyn Future<Output = Result<(Database, JoinSet<()>), StoreError>> + Send>>;

impl Database {
    /// Connects and spawns the worker tasks. They end when the `Database` is dropped.
    pub(crate) fn open(store: PostgresStore, config: RegistryConfig, counters: Arc<Counters>) -> Opening {
        Box::pin(Self::connect(store, config, counters))
    }

    async fn connect(
        store: PostgresStore,
        config: RegistryConfig,
        counters: Arc<Counters>,
    ) -> Result<(Self, JoinSet<()>), StoreError> {
        let (config, store) = (config.bounded(), Arc::new(store));
        let (changes, requests) = mpsc::channel(WAITING_MAX);
        let mut tasks = JoinSet::new();
        let (session, driver, about) = Session::open(&store).await?;
        if about.may_lose_commits {
            tracing::warn!(
                "the database runs with synchronous_commit or fsync off: a crash loses recently \
                 acknowledged registrations"
            );
        }
        if store.is_exposed() {
            tracing::warn!(
                "the database is not authenticated, and the connection may not be encrypted: \
                 set sslmode=verify-full"
            );
        }
        if about.is_read_only {
            tracing::warn!(
                "the database is read-only, so registrations fail: set target_session_attrs=read-write"
            );
        }
        let held = CachedCounts { registrations: AtomicI64::new(0), meshes: AtomicI64::new(0) };
        held.note(about.counts);
        let held = Arc::new(held);
        let link = supervise(&mut tasks, store.clone(), session, driver);
        tasks.spawn(change(link, requests, config.clone(), held.clone(), counters));
        let mut look_ups = Vec::new();
        for _ in 0..LOOK_UP_CONNECTIONS {
            let (sender, requests) = mpsc::channel(WAITING_MAX);
            let (session, driver, _) = Session::open(&store).await?;
            let link = supervise(&mut tasks, store.clone(), session, driver);
            tasks.spawn(look_up(link, requests));
            look_ups.push(sender);
        }
        Ok((Self { config, changes, look_ups, turn: AtomicUsize::new(0), held }, tasks))
    }

    /// Returns the numbers of registrations and meshes across all instances.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let read = |count: &AtomicI64| usize::try_from(count.load(Ordering::Relaxed)).unwrap_or(0);
        (read(&self.held.registrations), read(&self.held.meshes))
    }

    /// Handles a request from `client`. Its changes are stored when this returns.
    pub(crate) async fn answer(&self, client: NodeId, request: &ResolverRequest) -> ResolverReply {
        let (verb, mesh, known, addresses) = match request {
            ResolverRequest::Register { mesh, addresses } => (Verb::Register, mesh, None, addresses.clone()),
            ResolverRequest::Update { mesh, registration, addresses } => {
                (Verb::Update, mesh, Some(*registration), addresses.clone())
            }
            ResolverRequest::Refresh { mesh, registration } => {
                (Verb::Refresh, mesh, Some(*registration), Vec::new())
            }
            ResolverRequest::Unregister { mesh, registration } => {
                (Verb::Unregister, mesh, Some(*registration), Vec::new())
            }
            ResolverRequest::Resolve { mesh, nodes_max } => {
                let turn = self.turn.fetch_add(1, Ordering::Relaxed) % LOOK_UP_CONNECTIONS;
                let nodes_max = i64::from(*nodes_max).min(RESOLVED_NODES_MAX as i64);
                return ask(self.look_ups.get(turn), client, LookUp { mesh: *mesh, nodes_max }).await;
            }
            ResolverRequest::Settings => {
                let RegistryConfig { shaper, lifetime, .. } = &self.config;
                let control_mesh_shape = shaper.is_some();
                return ResolverReply::Settings {
                    control_mesh_shape,
                    lifetime: *lifetime,
                    certificate: None,
                };
            }
        };
        ask(Some(&self.changes), client, Change { verb, mesh: *mesh, known, addresses }).await
    }
}

async fn ask<T>(queue: Option<&mpsc::Sender<Request<T>>>, client: NodeId, payload: T) -> ResolverReply {
    let (reply, answer) = oneshot::channel();
    if let Some(queue) = queue {
        // If the queue is closed, the request is dropped together with its reply sender.
        let _ = queue.send(Request { client, payload, reply }).await;
    }
    answer.await.unwrap_or_else(|_| unavailable("the database does not answer, try again"))
}

/// The current session of a reconnecting connection, or `None` while disconnected.
type Link = watch::Receiver<Option<Arc<Session>>>;

/// Returns the result of a batch of requests, or `None` if the batch failed. The caller then drops the
/// requests, and their clients see the closed reply channels as a failure.
///
/// Any error also triggers a reconnect, because the connection may be broken or the database may have failed
/// over.
fn check_result<T>(
    session: &Session,
    result: Result<Result<T, QueryError>, tokio::time::error::Elapsed>,
) -> Option<T> {
    let why = match result {
        Ok(Ok(done)) => return Some(done),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no answer within {} s", STATEMENT_TIMEOUT.as_secs()),
    };
    tracing::warn!(why, "the database failed; clients are told to try again");
    session.failed.notify_one();
    None
}

/// Executes queued changes and removes expired registrations until the queue is closed.
async fn change(
    link: Link,
    mut requests: mpsc::Receiver<Request<Change>>,
    config: RegistryConfig,
    held: Arc<CachedCounts>,
    counters: Arc<Counters>,
) {
    let mut batch = Vec::new();
    let mut ticks = interval(EXPIRE_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let is_tick = tokio::select! {
            count = requests.recv_many(&mut batch, CHANGES_MAX) => match count {
                0 => return,
                _ => false,
            },
            _ = ticks.tick() => true,
        };
        let session = link.borrow().clone();
        let Some(session) = session else {
            // Dropping the requests notifies their clients.
            counters.commits_failed.add(usize::from(!batch.is_empty()));
            batch.clear();
            continue;
        };
        if is_tick {
            let expired = timeout(STATEMENT_TIMEOUT, session.expire(i32::from(EXPIRE_MAX))).await;
            if let Some((expired, counts)) = check_result(&session, expired) {
                counters.expired.add(usize::try_from(expired).unwrap_or(0));
                held.note(counts);
                if expired == i64::from(EXPIRE_MAX) {
                    // More have expired, for example after a database outage.
                    ticks.reset_immediately();
                }
            }
            continue;
        }
        batch.retain(|request| !request.reply.is_closed());
        if batch.is_empty() {
            continue;
        }
        let replies =
            check_result(&session, timeout(STATEMENT_TIMEOUT, session.change(&batch, &config)).await);
        match &replies {
            Some(_) => {
                counters.commits.add(1);
                counters.changes_committed.add(batch.len());
            }
            None => counters.commits_failed.add(1),
        }
        reply(&mut batch, replies);
    }
}

/// Executes queued lookups until the queue is closed.
async fn look_up(link: Link, mut requests: mpsc::Receiver<Request<LookUp>>) {
    let mut batch = Vec::new();
    while requests.recv_many(&mut batch, LOOK_UPS_MAX).await > 0 {
        let session = link.borrow().clone();
        let replies = match session {
            Some(session) => {
                check_result(&session, timeout(STATEMENT_TIMEOUT, session.look_up(&batch)).await)
            }
            None => None,
        };
        reply(&mut batch, replies);
    }
}

fn reply<T>(batch: &mut Vec<Request<T>>, replies: Option<Vec<ResolverReply>>) {
    for (request, reply) in batch.drain(..).zip(replies.unwrap_or_default()) {
        let _ = request.reply.send(reply);
    }
}

/// Spawns a task that drives a database connection and reconnects it. The task ends when the returned `Link`
/// is dropped.
fn supervise(tasks: &mut JoinSet<()>, store: Arc<PostgresStore>, session: Session, driver: Driver) -> Link {
    let mut opened = (Arc::new(session), driver);
    let (sessions, link) = watch::channel(Some(opened.0.clone()));
    tasks.spawn(async move {
        let mut pause = BACKOFF.0;
        loop {
            let since = Instant::now();
            if drive(&sessions, opened).await.is_none() {
                return;
            }
            if since.elapsed() >= BACKOFF_RESET_AFTER {
                pause = BACKOFF.0;
            }
            opened = loop {
                tokio::select! {
                    () = sessions.closed() => return,
                    () = sleep(pause.mul_f64(rand::random_range(0.5..=1.0))) => {}
                }
                pause = (pause * 2).min(BACKOFF.1);
                let session = tokio::select! {
                    () = sessions.closed() => return,
                    session = Session::open(&store) => session,
                };
                match session {
                    Ok((session, driver, _)) => break (Arc::new(session), driver),
                    Err(error) => tracing::debug!(%error, "the database is not back"),
                }
            };
            tracing::info!("the database is back");
            sessions.send_replace(Some(opened.0.clone()));
        }
    });
    link
}

/// Drives a database connection until it ends. Returns `None` once all `Link` receivers have been dropped.
async fn drive(
    sessions: &watch::Sender<Option<Arc<Session>>>,
    (session, mut driver): (Arc<Session>, Driver),
) -> Option<()> {
    tokio::select! {
        ended = &mut driver => {
            let why = ended.err().map_or_default(|error| text_of(&error));
            tracing::warn!(why, "the connection to the database ended; clients are told to try again");
        }
        () = session.failed.notified() => {}
        () = sessions.closed() => {
            sessions.send_replace(None);
            drop(session);
            // The driver closes the connection gracefully once the last handle is dropped.
            let _ = timeout(CLOSE_TIMEOUT, driver).await;
            return None;
        }
    }
    sessions.send_replace(None);
    Some(())
}
