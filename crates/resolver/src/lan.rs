//! The LAN resolver: zero-configuration discovery on the local network.
//!
//! It uses multicast DNS (RFC 6762) with DNS service discovery (RFC 6763), through the `mdns-sd` crate. Each
//! registration is one instance of the service type `_peerchannel._udp.local.`, on IPv4 and IPv6 and all
//! interfaces (the original Peer Channel supported only one link-local scope). An announcement contains a
//! blinded tag instead of the mesh name, and the node id, which the dialer needs for authentication.
//!
//! Any host on the network can announce any node id. That is harmless, because an impostor without the key
//! fails the TLS handshake. No queries leave the local network.

mod announced;
mod browser;
mod cache;
mod own;
mod record;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mdns_sd::ServiceDaemon;
use peerchannel_wire::MeshKey;
use tokio::time::{timeout, timeout_at};

use crate::lan::announced::Announced;
use crate::lan::browser::{Browser, lock};
use crate::lan::record::service_of;
use crate::resolver::{BoxFuture, Found, Lease, Registration, Resolver, ResolverError, sample};

/// The service type under which nodes announce themselves.
const SERVICE_TYPE: &str = "_peerchannel._udp.local.";

/// How long a resolve call waits for the first mDNS answer.
///
/// Running nodes answer within 120 ms (RFC 6762 section 6). A node that starts at the same moment needs about
/// a second to announce itself (measured over a veth pair: 0.9 s).
const FIRST_ANSWER: Duration = Duration::from_millis(1500);

/// Period after an mDNS query during which more answers are expected.
///
/// A resolve call that has already found a node returns when this period ends. The value is twice the random
/// delay of an mDNS response (RFC 6762 section 6).
const MORE_ANSWERS: Duration = Duration::from_millis(250);

/// Timeout for sending an mDNS goodbye, the packet that withdraws an announcement. The mDNS daemon's thread
/// sends it as a single packet.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of registrations that one LAN resolver announces. The limit is enough for all meshes of a
/// process with a few identities. A limit is needed because each registration claims an mDNS name, and the
/// mDNS daemon must answer other hosts' queries and conflicting claims for every name.
const REGISTRATIONS_MAX: usize = 256;

/// Options for mDNS discovery.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LanOptions {
    /// Names of the network interfaces to use, such as `eth0`.
    ///
    /// The default is an empty list, which selects all interfaces that are up. That includes loopback, so
    /// processes on one machine find each other even without a network. Each address is announced only on an
    /// interface that is in the address's network.
    pub interfaces: Vec<String>,
    /// The UDP port for mDNS. Default: 5353 (RFC 6762). The port is shared with other mDNS responders on this
    /// machine.
    pub port: u16,
    /// The local address on which the registered nodes listen. If it is set, the resolver announces each
    /// interface's own IP addresses with the port of this address, instead of the addresses in the
    /// registration. Default: `None`, which announces only the addresses in the registration.
    pub listening: Option<SocketAddr>,
}

impl Default for LanOptions {
    fn default() -> Self {
        Self { interfaces: Vec::new(), port: mdns_sd::MDNS_PORT, listening: None }
    }
}

/// Finds and announces nodes on the local network by mDNS.
///
/// There is no network traffic before the first call. Announcements are withdrawn by
/// [`unregister`](Resolver::unregister) and when the resolver is dropped.
///
/// # Limits
/// Caches 1024 discovered instances, evicting the oldest, and holds 256 registrations. Uses one thread, and
/// two tasks on the runtime of the first call.
///
/// ```no_run
/// use peerchannel_resolver::{LanOptions, LanResolver, MeshKey, Resolver};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let lan = LanResolver::new(LanOptions::default());
/// for place in lan.resolve(MeshKey::from_bytes([7; 32]), 8).await? {
///     println!("{:?} at {:?}", place.node, place.addresses);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct LanResolver {
    options: LanOptions,
    daemon: Mutex<Option<Daemon>>,
}

/// The running mDNS daemon (a thread of the `mdns-sd` crate), and the `Browser` that collects the
/// announcements that it receives.
struct Daemon {
    service: ServiceDaemon,
    browser: Arc<Browser>,
}

impl LanResolver {
    /// Creates a resolver. There is no network traffic before the first call.
    #[must_use]
    pub fn new(options: LanOptions) -> Self {
        Self { options, daemon: Mutex::new(None) }
    }

    /// Runs `act` synchronously with the mDNS daemon, starting the daemon if needed.
    fn with_daemon<T>(
        &self,
        act: impl FnOnce(&Daemon) -> Result<T, ResolverError>,
    ) -> Result<T, ResolverError> {
        let mut daemon = lock(&self.daemon);
        match &*daemon {
            Some(daemon) => {
                daemon.browser.ensure_running(&daemon.service)?;
                act(daemon)
            }
            None => act(daemon.insert(Daemon::start(&self.options)?)),
        }
    }

    fn announce(&self, registration: &Registration) -> Result<Lease, ResolverError> {
        let addresses = Announced::new(&registration.addresses, self.options.listening);
        let service = service_of(registration, &addresses)?;
        self.with_daemon(|daemon| {
            let key = (registration.mesh, registration.node);
            let mut announced = daemon.browser.announced();
            if announced.len() >= REGISTRATIONS_MAX && !announced.contains_key(&key) {
                return Err(ResolverError::BadRequest {
                    reason: format!("one LAN resolver holds at most {REGISTRATIONS_MAX} registrations"),
                });
            }
            daemon.browser.note_own(&addresses.all());
            daemon.service.register(service.clone()).map_err(machine)?;
            announced.insert(key, service);
            Ok(Lease::PERMANENT)
        })
    }

    async fn browse(&self, mesh: MeshKey, max: usize) -> Result<Vec<Found>, ResolverError> {
        let browser = self.with_daemon(|daemon| {
            if daemon.browser.others(mesh).is_empty() {
                daemon.browser.requery(&daemon.service)?;
            }
            Ok(daemon.browser.clone())
        })?;
        if timeout(FIRST_ANSWER, browser.wait_until(|| !browser.others(mesh).is_empty())).await.is_ok() {
            // If the last query is recent, more answers may still arrive.
            let more = browser.asked() + MORE_ANSWERS;
            let _ = timeout_at(more, browser.wait_until(|| browser.others(mesh).len() >= max)).await;
        }
        Ok(sample(browser.others(mesh), max))
    }

    async fn withdraw(&self, registration: &Registration) -> Result<(), ResolverError> {
        let goodbye = {
            let daemon = lock(&self.daemon);
            let Some(daemon) = &*daemon else { return Ok(()) };
            let key = (registration.mesh, registration.node);
            let mut announced = daemon.browser.announced();
            let Some(service) = announced.get(&key) else { return Ok(()) };
            let goodbye = daemon.service.unregister(service.get_fullname()).map_err(machine)?;
            announced.remove(&key);
            goodbye
        };
        // The daemon's thread sends the goodbye regardless. Wait for it, since the process may exit next.
        let _ = timeout(GOODBYE_TIMEOUT, goodbye.recv_async()).await;
        Ok(())
    }

    fn holds(&self, registration: &Registration) -> bool {
        let key = (registration.mesh, registration.node);
        lock(&self.daemon).as_ref().is_some_and(|daemon| daemon.browser.announced().contains_key(&key))
    }
}

impl Resolver for LanResolver {
    fn resolve(&self, mesh: MeshKey, max: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        Box::pin(self.browse(mesh, max))
    }

    fn describe(&self) -> String {
        match self.options.interfaces.as_slice() {
            [] => "LAN (mDNS on all interfaces)".to_owned(),
            names => format!("LAN (mDNS on {})", names.join(", ")),
        }
    }

    fn answers_in_parts(&self) -> bool {
        true
    }

    fn register<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        Box::pin(async { self.announce(registration) })
    }

    fn refresh<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        let known = self.holds(registration);
        Box::pin(std::future::ready(if known { Ok(Lease::PERMANENT) } else { Err(ResolverError::NotFound) }))
    }

    fn unregister<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<(), ResolverError>> {
        Box::pin(self.withdraw(registration))
    }
}

impl Daemon {
    fn start(options: &LanOptions) -> Result<Self, ResolverError> {
        let service = ServiceDaemon::new_with_port(options.port).map_err(machine)?;
        if !options.interfaces.is_empty() {
            service.disable_interface(mdns_sd::IfKind::All).map_err(machine)?;
            let names: Vec<&str> = options.interfaces.iter().map(String::as_str).collect();
            service.enable_interface(names).map_err(machine)?;
        }
        let browser = Arc::new(Browser::default());
        browser.ensure_running(&service)?;
        Ok(Self { service, browser })
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.browser.stop();
        // The daemon's thread withdraws all announcements, then exits.
        if let Err(error) = self.service.shutdown() {
            tracing::debug!(%error, "the mDNS thread could not be told to end");
        }
    }
}

impl std::fmt::Debug for Daemon {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Daemon").field("browser", &self.browser).finish_non_exhaustive()
    }
}

#[expect(clippy::needless_pass_by_value, reason = "the shape that map_err wants")]
fn machine(error: mdns_sd::Error) -> ResolverError {
    ResolverError::Machine { reason: format!("mDNS: {error}") }
}
