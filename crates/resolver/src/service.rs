//! The client for a directory service, which is selected by the URI `service:[NODEKEY@]HOST:PORT[,…]`.
//!
//! One task owns the connection and sends requests sequentially, so that dropping a call never leaves half a
//! request on the wire. The connection stays open while in use.
//!
//! If the directory is down, slow or restarting, only the calls made during that time fail. In the original
//! Peer Channel, one timeout disabled the resolver permanently.

mod client;
mod connect;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_runtime::time::{Instant, timeout_at};
use peerchannel_security::{Certification, Identity};
use peerchannel_wire::{
    MeshKey, NodeId, RegistrationId, ResolverRefusal, ResolverRefusalKind, ResolverReply, ResolverRequest,
};
use tokio::sync::{mpsc, oneshot, watch};

use crate::resolver::{BoxFuture, Found, Lease, Registration, Resolver, ResolverError, sample};
use crate::service::client::Job;
use crate::uri::ServiceAddress;

/// Timeout for one call, including all retries and addresses.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Capacity of the task's call queue. Further calls wait for a slot until they time out.
const WAITING_MAX: usize = 64;

/// A resolver that finds and registers nodes through a directory service.
///
/// If a directory's address comes with a [proof](crate::DirectoryProof), the directory is authenticated, and
/// an impostor at that address is rejected before any request is sent. Without a proof, any server is trusted
/// and a warning is logged once. If the directory has several addresses, the last working one is tried first,
/// and the others follow within fractions of a second.
///
/// The node registers under its own identity, so no other node can modify its registration. Addresses that
/// other hosts cannot use are not registered. These are link-local addresses, and also loopback addresses
/// unless the directory is on this machine.
///
/// Each call takes at most 5 s. Dropping the resolver ends its task and connection.
#[derive(Debug)]
pub struct ServiceResolver {
    setup: Arc<Setup>,
    /// The queue of requests to the background task that talks to the directory. If that task's runtime has
    /// shut down, the next call starts a new task with a new queue.
    jobs: Mutex<Option<mpsc::Sender<Job>>>,
    /// The state of each registration that this process has made with the directory, keyed by mesh and node.
    registrations: Mutex<BTreeMap<(MeshKey, NodeId), Known>>,
}

/// The local state of one of this process's registrations.
#[derive(Debug, Clone, Copy)]
enum Known {
    /// The register request was sent to the directory but not answered, so the registration id is unknown.
    Asked,
    /// The directory has assigned this registration id.
    Named(RegistrationId),
}

/// State shared with the client task.
#[derive(Debug)]
struct Setup {
    identity: Identity,
    addresses: Vec<ServiceAddress>,
    /// Supplies the CAs that verify directory certificates.
    certification: Option<Certification>,
    stays_connected: bool,
    /// Whether the directory's latest settings allow referrals.
    can_share_referrals: AtomicBool,
    proven_key: watch::Sender<Option<NodeId>>,
    /// How the latest WebSocket dial failed at the proxy, until a dial gets further. A call reports this in
    /// place of its timeout, which expires while the UDP dial is still waiting.
    proxy_failure: Mutex<Option<ResolverError>>,
}

impl ServiceResolver {
    /// Creates a client for the directory at these addresses, with a node's identity. There is no network
    /// traffic before the first call.
    #[must_use]
    pub fn new(identity: Identity, addresses: impl IntoIterator<Item = ServiceAddress>) -> Self {
        let addresses: Vec<ServiceAddress> = addresses.into_iter().collect();
        if addresses.iter().any(|address| address.proof.is_none()) {
            tracing::warn!(
                "a directory service is used without its node key, so it is not authenticated; \
                 write service:NODEKEY@HOST:PORT"
            );
        }
        let can_share_referrals = AtomicBool::new(true);
        let setup = Setup {
            identity,
            addresses,
            certification: None,
            stays_connected: false,
            can_share_referrals,
            proven_key: watch::Sender::default(),
            proxy_failure: Mutex::default(),
        };
        Self { setup: Arc::new(setup), jobs: Mutex::default(), registrations: Mutex::default() }
    }

    /// Sets the CAs for verifying a directory that is identified by the [name](crate::DirectoryProof::Name)
    /// in its certificate. The CAs that `certification` holds at the time of each connection are used. If
    /// this method is not called, every directory that is identified by name is rejected. Default: no CAs.
    #[must_use]
    pub fn with_certification(mut self, certification: Certification) -> Self {
        // The `Arc` is still unique, because the task starts with the first call.
        if let Some(setup) = Arc::get_mut(&mut self.setup) {
            setup.certification = Some(certification);
        }
        self
    }

    /// Keeps the connection open between calls for as long as the directory allows. That takes less traffic
    /// than a handshake for each refresh of a registration, but occupies one of the directory's connections.
    /// Default: the connection is closed after 15 s without a call.
    #[must_use]
    pub fn stay_connected(mut self) -> Self {
        if let Some(setup) = Arc::get_mut(&mut self.setup) {
            setup.stays_connected = true;
        }
        self
    }

    /// Returns a receiver for the directory's node key. The key is updated whenever a directory proves the
    /// [name](crate::DirectoryProof::Name) in its certificate. Callers can use the key to authenticate other
    /// connections to that directory.
    #[must_use]
    pub fn proven_key(&self) -> watch::Receiver<Option<NodeId>> {
        self.setup.proven_key.subscribe()
    }

    async fn ask(&self, request: ResolverRequest) -> Result<ResolverReply, ResolverError> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let (reply, answer) = oneshot::channel();
        let jobs = self.jobs()?;
        let timed_out = || {
            let proxy_failure = lock(&self.setup.proxy_failure).clone();
            proxy_failure
                .unwrap_or_else(|| ResolverError::TimedOut { what: self.describe(), after: REQUEST_TIMEOUT })
        };
        let asked = async {
            // The task has the same deadline, and may reach it first.
            let ended = || match Instant::now() < deadline {
                true => ResolverError::Machine { reason: "the runtime is shutting down".to_owned() },
                false => timed_out(),
            };
            jobs.send(Job { request, deadline, reply }).await.map_err(|_| ended())?;
            match answer.await {
                Ok(answer) => answer,
                // The task timed out the call first and dropped the reply sender.
                Err(_) if Instant::now() >= deadline => Err(timed_out()),
                Err(_) => Err(ended()),
            }
        };
        match timeout_at(deadline, asked).await {
            Ok(Ok(ResolverReply::Refused(refusal))) => Err(self.refused(refusal)),
            Ok(answer) => answer,
            Err(_) => Err(timed_out()),
        }
    }

    /// Returns the task's queue, starting the task if needed.
    fn jobs(&self) -> Result<mpsc::Sender<Job>, ResolverError> {
        let mut jobs = lock(&self.jobs);
        if let Some(jobs) = jobs.as_ref().filter(|jobs| !jobs.is_closed()) {
            return Ok(jobs.clone());
        }
        let runtime = tokio::runtime::Handle::try_current()
            .map_err(|_| ResolverError::Machine { reason: "no tokio runtime is running".to_owned() })?;
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        // One task per resolver. It ends when the resolver drops the last sender.
        runtime.spawn(client::run(self.setup.clone(), receiver));
        *jobs = Some(sender.clone());
        Ok(sender)
    }

    async fn announce(&self, registration: &Registration) -> Result<Lease, ResolverError> {
        self.check(registration)?;
        let (mesh, addresses) = (registration.mesh, registration.addresses.clone());
        let key = (mesh, registration.node);
        let known = *lock(&self.registrations).entry(key).or_insert(Known::Asked);
        let request = match known {
            Known::Named(registration) => ResolverRequest::Update { mesh, registration, addresses },
            Known::Asked => ResolverRequest::Register { mesh, addresses },
        };
        let answer = self.ask(request).await;
        if let Ok(ResolverReply::Registered { registration, lifetime }) = answer {
            lock(&self.registrations).insert(key, Known::Named(registration));
            return Ok(Lease::of(lifetime));
        }
        if matches!(known, Known::Asked) {
            lock(&self.registrations).remove(&key);
        }
        Err(self.unexpected(&answer?))
    }

    async fn renew(&self, registration: &Registration) -> Result<Lease, ResolverError> {
        let key = (registration.mesh, registration.node);
        let Some(Known::Named(known)) = lock(&self.registrations).get(&key).copied() else {
            return Err(ResolverError::NotFound);
        };
        match self.ask(ResolverRequest::Refresh { mesh: registration.mesh, registration: known }).await? {
            ResolverReply::Refreshed(Some(lifetime)) => Ok(Lease::of(lifetime)),
            ResolverReply::Refreshed(None) => {
                lock(&self.registrations).remove(&key);
                Err(ResolverError::NotFound)
            }
            other => Err(self.unexpected(&other)),
        }
    }

    async fn withdraw(&self, registration: &Registration) -> Result<(), ResolverError> {
        let key = (registration.mesh, registration.node);
        // A cancelled register call may have succeeded. Register again to learn the id.
        let known = lock(&self.registrations).get(&key).copied();
        if matches!(known, Some(Known::Asked)) {
            let _lease = self.announce(registration).await?;
        }
        let Some(Known::Named(known)) = lock(&self.registrations).remove(&key) else { return Ok(()) };
        match self.ask(ResolverRequest::Unregister { mesh: registration.mesh, registration: known }).await? {
            ResolverReply::Unregistered => Ok(()),
            other => Err(self.unexpected(&other)),
        }
    }

    async fn look_up(&self, mesh: MeshKey, max: usize) -> Result<Vec<Found>, ResolverError> {
        let nodes_max = u32::try_from(max).unwrap_or(u32::MAX);
        match self.ask(ResolverRequest::Resolve { mesh, nodes_max }).await? {
            ResolverReply::Resolved(nodes) => {
                let found =
                    nodes.iter().map(|n| Found { node: Some(n.node()), addresses: n.addresses().to_vec() });
                // A directory may return more nodes than requested.
                Ok(sample(found.collect(), max))
            }
            other => Err(self.unexpected(&other)),
        }
    }

    /// Checks that the registration is for this node, since the directory identifies clients only by their
    /// node key.
    fn check(&self, registration: &Registration) -> Result<(), ResolverError> {
        let ours = self.setup.identity.node_id();
        if registration.node == ours {
            return Ok(());
        }
        let (theirs, ours) = (registration.node.short(), ours.short());
        Err(ResolverError::BadRequest {
            reason: format!("node {theirs} cannot be registered with the identity of node {ours}"),
        })
    }

    fn refused(&self, refusal: ResolverRefusal) -> ResolverError {
        let (what, reason) = (self.describe(), refusal.detail);
        match refusal.kind {
            ResolverRefusalKind::Quota => ResolverError::Quota { what, reason },
            ResolverRefusalKind::Unavailable => ResolverError::Unavailable { what, reason },
            ResolverRefusalKind::NotFound => ResolverError::NotFound,
            ResolverRefusalKind::Malformed => {
                ResolverError::BadRequest { reason: format!("{what} reports: {reason}") }
            }
        }
    }

    fn unexpected(&self, reply: &ResolverReply) -> ResolverError {
        tracing::debug!(?reply, "a reply of another kind than asked for");
        ResolverError::Misbehaved {
            what: self.describe(),
            reason: "its reply does not match the request".to_owned(),
        }
    }
}

impl Resolver for ServiceResolver {
    fn resolve(&self, mesh: MeshKey, max: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        Box::pin(self.look_up(mesh, max))
    }

    fn describe(&self) -> String {
        let hosts: Vec<String> = self.setup.addresses.iter().map(|a| a.host.to_string()).collect();
        let trust =
            if self.setup.addresses.iter().all(|a| a.proof.is_some()) { "" } else { " (not authenticated)" };
        format!("directory at {}{trust}", hosts.join(", "))
    }

    fn register<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        Box::pin(self.announce(registration))
    }

    fn refresh<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        Box::pin(self.renew(registration))
    }

    fn unregister<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<(), ResolverError>> {
        Box::pin(self.withdraw(registration))
    }

    fn can_share_referrals(&self) -> bool {
        self.setup.can_share_referrals.load(Ordering::Relaxed)
    }
}

/// Returns those of `addresses` that other clients of the directory at `directory` could use. Link-local
/// addresses are dropped. Loopback addresses are dropped unless the directory is on this machine.
pub(crate) fn routable_addresses(addresses: &[SocketAddr], directory: SocketAddr) -> Vec<SocketAddr> {
    let here = directory.ip().to_canonical().is_loopback();
    let useful = |address: &&SocketAddr| match address.ip().to_canonical() {
        ip if ip.is_loopback() => here,
        std::net::IpAddr::V4(ip) => !ip.is_link_local(),
        // The scope id is only meaningful on this host.
        std::net::IpAddr::V6(ip) => !ip.is_unicast_link_local(),
    };
    addresses.iter().filter(useful).copied().collect()
}

/// Locks a mutex and ignores poisoning, since no panic leaves these maps and handles inconsistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use super::*;

    #[test]
    fn only_routable_addresses_are_registered() {
        let addresses: Vec<SocketAddr> =
            ["127.0.0.1:1", "[::1]:2", "169.254.1.1:3", "[fe80::1]:4", "192.0.2.7:5", "[2001:db8::7]:6"]
                .map(|a| a.parse().unwrap())
                .to_vec();
        let away = routable_addresses(&addresses, "198.51.100.1:9".parse().unwrap());
        assert_eq!(away, addresses[4..]);
        let here = routable_addresses(&addresses, "[::ffff:127.0.0.1]:9".parse().unwrap());
        assert_eq!(here, [&addresses[..2], &addresses[4..]].concat());
    }

    #[tokio::test(start_paused = true)]
    async fn call_times_out_if_it_is_polled_after_its_deadline() {
        let silent = [0; 2].map(|_| std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
        let addresses = silent
            .each_ref()
            .map(|socket| ServiceAddress { host: socket.local_addr().unwrap().into(), proof: None });
        let resolver = ServiceResolver::new(Identity::from_seed(&[1; 32]), addresses);
        let mut call = resolver.resolve(MeshKey::from_bytes([1; 32]), 1);
        assert!(std::future::poll_fn(|cx| Poll::Ready(call.as_mut().poll(cx))).await.is_pending());
        // The task times out the call before the caller polls again, as on a busy machine.
        tokio::time::sleep(REQUEST_TIMEOUT + Duration::from_secs(1)).await;
        let error = call.await.unwrap_err();
        assert!(matches!(error, ResolverError::TimedOut { .. }), "{error}");
    }

    #[tokio::test]
    async fn registering_another_node_is_rejected() {
        let resolver = ServiceResolver::new(Identity::from_seed(&[1; 32]), []);
        let registration = Registration {
            mesh: MeshKey::from_bytes([1; 32]),
            node: NodeId::from_bytes([9; 32]),
            addresses: vec!["192.0.2.7:5".parse().unwrap()],
        };
        let error = resolver.register(&registration).await.unwrap_err();
        assert!(matches!(error, ResolverError::BadRequest { .. }), "{error}");
    }
}
