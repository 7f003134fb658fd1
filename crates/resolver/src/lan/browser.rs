//! The tokio tasks that handle events from the mDNS daemon's thread. One task caches the announcements of
//! other nodes. Another repeats this process's announcements when a network interface comes up.
//!
//! Each task subscribes to events through a bounded channel (1000 events). If the channel overflows, the
//! daemon ends the subscription. The task then subscribes again, and the daemon resends the announcements
//! that it has cached.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mdns_sd::{DaemonEvent, ServiceDaemon, ServiceEvent, ServiceInfo};
use peerchannel_wire::{MeshKey, NodeId};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::lan::cache::Cache;
use crate::lan::own::OwnAddresses;
use crate::lan::record::{self, Tag};
use crate::lan::{SERVICE_TYPE, machine};
use crate::resolver::{Found, ResolverError};

/// Delay before subscribing to the mDNS daemon's events again after the daemon has ended a subscription.
const RESUBSCRIBE_DELAY: Duration = Duration::from_secs(1);

/// Minimum interval between mDNS queries. RFC 6762 section 5.2 requires at least one second. Answers arrive
/// within half a second, so the interval also leaves time for all answers to the previous query.
const QUERY_INTERVAL_MIN: Duration = Duration::from_secs(2);

/// This process's announcements, by mesh and node.
pub(super) type Announced = BTreeMap<(MeshKey, NodeId), ServiceInfo>;

/// Tracks the announcements on the local network.
#[derive(Debug, Default)]
pub(super) struct Browser {
    shared: Arc<Shared>,
    tasks: Mutex<Option<Tasks>>,
}

#[derive(Default)]
struct Shared {
    cache: Mutex<Cache>,
    changed: Notify,
    announced: Mutex<Announced>,
    own: Mutex<OwnAddresses>,
}

#[derive(Debug)]
struct Tasks {
    /// When the last query was sent.
    asked: Instant,
    browsing: AbortHandle,
    watching: AbortHandle,
}

impl Browser {
    /// Starts the tasks that handle mDNS events on the current runtime, unless they are already running. They
    /// must be restarted if, for example, their previous runtime has shut down.
    pub(super) fn ensure_running(&self, service: &ServiceDaemon) -> Result<(), ResolverError> {
        let mut tasks = lock(&self.tasks);
        if tasks.as_ref().is_some_and(|t| !t.browsing.is_finished() && !t.watching.is_finished()) {
            return Ok(());
        }
        if let Some(old) = tasks.take() {
            old.abort();
        }
        let browsing = self.browse(service)?;
        // One of each per browser: aborted when replaced and by `stop`.
        let watching = tokio::spawn(reannounce(service.clone(), self.shared.clone())).abort_handle();
        *tasks = Some(Tasks { asked: Instant::now(), browsing, watching });
        Ok(())
    }

    /// Sends a new mDNS query, unless the last one is recent.
    ///
    /// The mDNS daemon also queries by itself, but the interval between its queries grows quickly. Relying on
    /// those alone could miss the nodes on a new interface, or a node whose answer was lost.
    pub(super) fn requery(&self, service: &ServiceDaemon) -> Result<(), ResolverError> {
        if let Some(tasks) = &mut *lock(&self.tasks)
            && tasks.asked.elapsed() >= QUERY_INTERVAL_MIN
        {
            tasks.browsing.abort();
            tasks.browsing = self.browse(service)?;
            tasks.asked = Instant::now();
        }
        Ok(())
    }

    /// Spawns the task that receives mDNS announcements. Returns an error outside a tokio runtime, since a
    /// caller may poll its future without one.
    fn browse(&self, service: &ServiceDaemon) -> Result<AbortHandle, ResolverError> {
        let runtime = tokio::runtime::Handle::try_current()
            .map_err(|_| ResolverError::Machine { reason: "no tokio runtime is running".to_owned() })?;
        let events = service.browse(SERVICE_TYPE).map_err(machine)?;
        Ok(runtime.spawn(follow(service.clone(), events, self.shared.clone())).abort_handle())
    }

    /// Returns when the last query was sent.
    pub(super) fn asked(&self) -> Instant {
        lock(&self.tasks).as_ref().map_or_else(Instant::now, |tasks| tasks.asked)
    }

    /// Locks this process's announcements, which are repeated on new interfaces. Do not hold the guard across
    /// an await.
    pub(super) fn announced(&self) -> MutexGuard<'_, Announced> {
        lock(&self.shared.announced)
    }

    /// Records addresses that this process is about to announce by mDNS. They are used later to distinguish
    /// its own announcements from those of another process with the same identity.
    pub(super) fn note_own(&self, addresses: &[std::net::SocketAddr]) {
        lock(&self.shared.own).add(addresses);
    }

    /// Returns the discovered nodes of a mesh, excluding this process's own.
    pub(super) fn others(&self, mesh: MeshKey) -> Vec<Found> {
        let mut found = lock(&self.shared.cache).found(Tag::of(mesh));
        let announced = self.announced();
        found.retain(|f| f.node.is_none_or(|node| !announced.contains_key(&(mesh, node))));
        found
    }

    /// Waits until `condition` holds, checking it after each cache change.
    pub(super) async fn wait_until(&self, condition: impl Fn() -> bool) {
        loop {
            // Register before checking, so that no notification is missed.
            let mut changed = std::pin::pin!(self.shared.changed.notified());
            changed.as_mut().enable();
            if condition() {
                return;
            }
            changed.await;
        }
    }

    /// Ends the tasks.
    pub(super) fn stop(&self) {
        if let Some(tasks) = lock(&self.tasks).take() {
            tasks.abort();
        }
    }
}

impl Tasks {
    fn abort(&self) {
        self.browsing.abort();
        self.watching.abort();
    }
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("announced", &lock(&self.announced).len()).finish_non_exhaustive()
    }
}

/// Locks a mutex and ignores poisoning, since no panic leaves these maps and handles inconsistent.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn follow(service: ServiceDaemon, mut events: mdns_sd::Receiver<ServiceEvent>, shared: Arc<Shared>) {
    loop {
        while let Ok(event) = events.recv_async().await {
            match event {
                ServiceEvent::ServiceResolved(resolved) => match record::parse(&resolved) {
                    Some((tag, found)) => {
                        tracing::trace!(name = %resolved.fullname, "heard of a node");
                        let ours = lock(&shared.announced)
                            .values()
                            .any(|own| own.get_fullname() == resolved.fullname);
                        // Our own answers must not replace what a clone announced under the same name.
                        let other = if ours { lock(&shared.own).foreign(&found) } else { Some(found) };
                        let Some(found) = other else { continue };
                        lock(&shared.cache).insert(&resolved.fullname, tag, found);
                    }
                    None => {
                        tracing::debug!(name = %resolved.fullname, "an announcement makes no sense");
                        continue;
                    }
                },
                ServiceEvent::ServiceRemoved(_, name) => lock(&shared.cache).remove(&name),
                _ => continue,
            }
            shared.changed.notify_waiters();
        }
        tokio::time::sleep(RESUBSCRIBE_DELAY).await;
        match service.browse(SERVICE_TYPE) {
            Ok(again) => events = again,
            Err(mdns_sd::Error::DaemonShutdown) => return,
            Err(error) => tracing::debug!(%error, "browsing the local network is tried again"),
        }
    }
}

/// Repeats this process's announcements when the host gains an IP address.
///
/// The mDNS daemon repeats an announcement by itself only if the service uses all local addresses. This
/// process announces an explicit list of addresses instead.
async fn reannounce(service: ServiceDaemon, shared: Arc<Shared>) {
    loop {
        match service.monitor() {
            Ok(events) => {
                while let Ok(event) = events.recv_async().await {
                    match event {
                        DaemonEvent::IpAdd(address) => {
                            tracing::debug!(%address, "announcing on a new address");
                            // Hold the lock, so that a just-withdrawn service is not announced again. Sending
                            // a command to the thread does not block.
                            for announcement in lock(&shared.announced).values() {
                                if let Err(error) = service.register(announcement.clone()) {
                                    tracing::debug!(%error, "an announcement could not be repeated");
                                }
                            }
                        }
                        DaemonEvent::Error(error) => tracing::debug!(%error, "mDNS"),
                        _ => {}
                    }
                }
            }
            Err(mdns_sd::Error::DaemonShutdown) => return,
            Err(error) => tracing::debug!(%error, "watching the interfaces is tried again"),
        }
        tokio::time::sleep(RESUBSCRIBE_DELAY).await;
    }
}
