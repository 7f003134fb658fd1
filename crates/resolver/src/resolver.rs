//! The [`Resolver`] trait and its argument, result and error types.
//!
//! A resolver finds addresses and announces this node's. It never dials, ranks peers or retries: the
//! [`Registrar`](crate::Registrar) and the mesh decide when to call again. The methods match Peer Channel's
//! resolver contract (register, refresh, update, unregister, resolve), except that no failure disables a
//! resolver permanently.

use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use peerchannel_wire::{MeshKey, NodeId};
use thiserror::Error;

/// A boxed future, which lets [`Resolver`] be used as `dyn Resolver`.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Finds the first addresses of a mesh, and announces this node's.
///
/// One resolver may serve several meshes and outlives them, so every call identifies the mesh by a
/// [`MeshKey`], which does not reveal the mesh's name.
///
/// # Rules for callers
/// * Every call is cancel safe.
/// * Apply a timeout to every call; a resolver may take as long as its network does.
/// * Results are untrusted. A peer proves its identity by TLS and admission, never by having been resolved.
///
/// # Writing one
/// Only [`resolve`](Self::resolve) and [`describe`](Self::describe) are required, which is enough for a
/// read-only resolver. This one reads addresses from an externally maintained file, one per line:
///
/// ```
/// use std::path::PathBuf;
/// use peerchannel_resolver::{BoxFuture, Found, MeshKey, Resolver, ResolverError};
///
/// #[derive(Debug)]
/// struct FileResolver(PathBuf);
///
/// impl Resolver for FileResolver {
///     fn resolve(&self, _mesh: MeshKey, max: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
///         Box::pin(async move {
///             // A file is quick; what may block for long belongs on `spawn_blocking`.
///             let text = std::fs::read_to_string(&self.0).map_err(|error| ResolverError::Machine {
///                 reason: format!("cannot read {}: {error}", self.0.display()),
///             })?;
///             Ok(text.lines().filter_map(|line| line.parse().ok()).map(Found::at).take(max).collect())
///         })
///     }
///
///     fn describe(&self) -> String {
///         format!("the addresses in {}", self.0.display())
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let path = std::env::temp_dir().join(format!("peerchannel-doc-{}", std::process::id()));
/// std::fs::write(&path, "192.0.2.7:4000\nnot an address\n[2001:db8::7]:4000\n")?;
/// let resolver: Box<dyn Resolver> = Box::new(FileResolver(path.clone()));
/// let found = resolver.resolve(MeshKey::from_bytes([1; 32]), 10).await?;
/// assert_eq!(found.len(), 2);
/// assert_eq!(found[0].addresses, ["192.0.2.7:4000".parse()?]);
/// # std::fs::remove_file(path)?;
/// # Ok(())
/// # }
/// ```
///
/// A resolver that also *announces* implements [`register`](Self::register), [`refresh`](Self::refresh),
/// [`update`](Self::update) and [`unregister`](Self::unregister). A registration is identified by its mesh
/// and node. Return [`ResolverError::NotFound`] when asked to refresh an unknown one, and the caller
/// registers again. Hold no lock across an `.await`, stay consistent if a future is dropped there, and bound
/// any remote data that you store.
pub trait Resolver: fmt::Debug + Send + Sync + 'static {
    /// Returns at most `max` other nodes of `mesh`, in no particular order, sampled randomly if more are
    /// known. Finding no nodes is not an error.
    ///
    /// # Errors
    /// [`ResolverError`], classified by cause.
    fn resolve(&self, mesh: MeshKey, max: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>>;

    /// Returns a human-readable description for logs, such as `LAN (mDNS)` or `directory at 192.0.2.7:4000`.
    /// Must contain no secrets.
    fn describe(&self) -> String;

    /// Announces a node, replacing any earlier registration. The default announces nothing.
    ///
    /// # Errors
    /// [`ResolverError`], classified by cause.
    fn register<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        let _ = registration;
        Box::pin(std::future::ready(Ok(Lease::PERMANENT)))
    }

    /// Renews a registration's lease without changing its addresses.
    ///
    /// # Errors
    /// [`ResolverError::NotFound`] if the registration is gone, in which case the caller registers again.
    /// Other errors are classified by cause.
    fn refresh<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        let _ = registration;
        Box::pin(std::future::ready(Ok(Lease::PERMANENT)))
    }

    /// Replaces the addresses of a registration; registers if it is gone.
    ///
    /// # Errors
    /// [`ResolverError`], classified by cause.
    fn update<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        self.register(registration)
    }

    /// Removes a registration, for example when leaving. Succeeds if it is already gone.
    ///
    /// # Errors
    /// [`ResolverError`], classified by cause. The registration then expires with its lease.
    fn unregister<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<(), ResolverError>> {
        let _ = registration;
        Box::pin(std::future::ready(Ok(())))
    }

    /// Returns whether nodes found through this resolver may send each other referrals (the addresses of
    /// further nodes). A directory that is configured to control the mesh's topology forbids referrals. This
    /// method returns the last known setting, without network access.
    fn can_share_referrals(&self) -> bool {
        true
    }

    /// Returns whether this resolver's first answer is often incomplete, for example because each discovered
    /// node sends its own response. Default: `false`.
    ///
    /// If this method returns `true`, nodes that join at the same time call [`resolve`](Self::resolve) a
    /// second time before they assume that they have found the whole mesh.
    fn answers_in_parts(&self) -> bool {
        false
    }
}

/// A node's dialable addresses in one mesh, as announced to a resolver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    /// The mesh.
    pub mesh: MeshKey,
    /// The id of the registering node.
    pub node: NodeId,
    /// The node's addresses, best first. Resolvers use the first 16 usable ones.
    pub addresses: Vec<SocketAddr>,
}

/// How long a registration remains valid without a refresh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use = "a registration ends with its lease"]
pub struct Lease {
    /// The remaining lifetime, or `None` if no refresh is needed.
    pub lifetime: Option<Duration>,
}

impl Lease {
    /// A lease that never needs refreshing.
    pub const PERMANENT: Self = Self { lifetime: None };

    /// Creates a lease that expires after `lifetime`.
    pub const fn of(lifetime: Duration) -> Self {
        Self { lifetime: Some(lifetime) }
    }
}

/// A peer that a resolver found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The peer's claimed node id. `None` for manually configured addresses.
    pub node: Option<NodeId>,
    /// The peer's addresses, best first. Never empty.
    pub addresses: Vec<SocketAddr>,
}

impl Found {
    /// Creates a result with one address and no node id.
    #[must_use]
    pub fn at(address: SocketAddr) -> Self {
        Self { node: None, addresses: vec![address] }
    }
}

/// An error from a resolver call, classified by cause.
///
/// No error disables the resolver: the next call starts afresh.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ResolverError {
    /// The call timed out. A registration may or may not have arrived; registering again is safe.
    #[error("{what} did not answer within {} s", after.as_secs_f32())]
    TimedOut {
        /// The resolver or server that was queried.
        what: String,
        /// The timeout that elapsed.
        after: Duration,
    },
    /// The server could not be reached, for example because its name does not resolve or its port is closed.
    #[error("cannot reach {what}: {reason}")]
    Unreachable {
        /// The resolver or server that was queried.
        what: String,
        /// The underlying error.
        reason: String,
    },
    /// The directory at the configured address does not have the expected node key. No request was sent to
    /// it.
    #[error("{what} failed authentication: its node key is not {expected}; ask its operator")]
    WrongDirectory {
        /// The directory that was dialed.
        what: String,
        /// The expected node key.
        expected: NodeId,
    },
    /// The directory at the configured address did not present a valid certificate for the expected name. No
    /// request was sent to it.
    #[error("{what} failed to authenticate as {expected:?}: {reason}")]
    Unproven {
        /// The directory that was dialed.
        what: String,
        /// The expected name.
        expected: String,
        /// Why the proof failed.
        reason: String,
    },
    /// The directory refused the request because of a registration quota or rate limit. Retry less often.
    #[error("{what} refused the request: {reason}")]
    Quota {
        /// The directory that refused the request.
        what: String,
        /// The reason that the directory gave.
        reason: String,
    },
    /// The directory is temporarily unavailable, for example because it is shutting down or its store has
    /// failed.
    #[error("{what} is temporarily unavailable: {reason}")]
    Unavailable {
        /// The resolver or server that was queried.
        what: String,
        /// The reported reason.
        reason: String,
    },
    /// The registration is gone: register again.
    #[error("the registration is unknown: register again")]
    NotFound,
    /// The server violated the protocol, and the connection was closed.
    #[error("{what} broke the protocol: {reason}")]
    Misbehaved {
        /// The server that violated the protocol.
        what: String,
        /// A description of the violation.
        reason: String,
    },
    /// The server at a directory's address speaks another protocol, as a member of a mesh does.
    #[error("{what} is not a directory: if it is a member of the mesh, use the resolver static:{address}")]
    #[non_exhaustive]
    NotADirectory {
        /// The directory that was dialed.
        what: String,
        /// The address that answered.
        address: SocketAddr,
    },
    /// The request is invalid, for example a registration without a usable address.
    #[error("invalid request: {reason}")]
    BadRequest {
        /// Why the request is invalid.
        reason: String,
    },
    /// The ticket has expired. Ask the inviter for a new one.
    #[error("the ticket has expired by this machine's clock: ask for a new one, or set the clock")]
    TicketExpired,
    /// A local failure, such as no network, a missing permission or a socket that cannot be opened.
    #[error("local failure: {reason}")]
    Machine {
        /// A description of the failure.
        reason: String,
    },
    /// The directory could not be reached over UDP, and the WebSocket fallback failed at the proxy that the
    /// environment names.
    #[error(
        "cannot reach {what} directly, and {reason}{}",
        .direct.as_ref().map_or_default(|direct| format!("; without the proxy: {direct}"))
    )]
    Proxy {
        /// The directory that was dialed.
        what: String,
        /// A clause that names the proxy, without its credentials, and gives its answer.
        reason: String,
        /// Why the direct attempt failed, such as a name that does not resolve. `None` if it was still
        /// waiting for an answer.
        direct: Option<String>,
    },
}

/// Returns a random sample of at most `max` entries.
pub(crate) fn sample(mut found: Vec<Found>, max: usize) -> Vec<Found> {
    use rand::seq::SliceRandom as _;
    if found.len() > max {
        let (chosen, _) = found.partial_shuffle(&mut rand::rng(), max);
        return chosen.to_vec();
    }
    found
}
