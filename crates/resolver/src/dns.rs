//! The DNS resolver: finds nodes listed in a zone by an administrator or an orchestrator.
//!
//! It suits fixed infrastructure, and clusters whose DNS tracks their instances (Kubernetes headless
//! services). SRV records (RFC 2782) give hosts and ports. TXT records give nodes with their ids, in the
//! format of LAN announcements: `v=1`, `n=` the node id, `a=` its addresses. Lookups use `hickory-resolver`,
//! since the system resolver only returns addresses.
//!
//! The system's name server configuration is read for each query, so that network changes take effect.

mod query;
mod servers;

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use peerchannel_wire::MeshKey;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout_at;

use crate::dns::query::{Answer, Listed, Progress, Query};
use crate::dns_name::DnsName;
use crate::host::system::LATE_ANSWER_TTL;
use crate::resolver::{BoxFuture, Found, Resolver, ResolverError};

/// Timeout for one call of the DNS resolver. It equals the timeout for a host name lookup. After a timeout,
/// the DNS query continues in the background, so that the next call can use its answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a resolve call waits for more DNS records after it has found the first node. Without this limit,
/// one unanswered query for a record type or a host would delay returning the nodes that were already found.
const LINGER: Duration = Duration::from_secs(1);

/// Maximum number of DNS queries that keep running in the background after their callers have stopped
/// waiting. In practice, a node has fewer concurrent lookups than this limit.
const DETACHED_MAX: usize = 8;

/// Finds the nodes listed under a DNS name, regardless of the mesh. Announces nothing.
///
/// An answer is cached for its TTL, at most an hour. Negative answers are not cached, nor are answers in
/// which a host did not resolve. If there are more hosts than requested, the lowest priority values win. A
/// name without records is an error, since a typo is more likely than an empty mesh.
///
/// The system's name servers are queried in order, and a name is missing only if none of them has it.
///
/// DNS answers are not authenticated. The peer at a returned address must pass admission, and must also prove
/// the node id if a TXT record gives one.
///
/// # Limits
/// 32 hosts of 16 addresses each; 5 s for a call. A later answer serves the next call.
///
/// ```no_run
/// use peerchannel_resolver::{DnsResolver, MeshKey, Resolver};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let resolver = DnsResolver::new("mesh.example.org".parse()?);
/// for place in resolver.resolve(MeshKey::from_bytes([7; 32]), 8).await? {
///     println!("found a peer at {:?}", place.addresses);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct DnsResolver {
    name: DnsName,
    /// The resolver's state, or `None` before the first call. It is created lazily because the resolver's
    /// constructor is `const`.
    state: Mutex<Option<State>>,
}

#[derive(Debug, Default)]
struct State {
    latest: watch::Sender<Option<Answer>>,
    queries: JoinSet<()>,
}

impl DnsResolver {
    /// Creates a resolver for `name`. There is no network traffic before the first call.
    #[must_use]
    pub const fn new(name: DnsName) -> Self {
        Self { name, state: Mutex::new(None) }
    }

    /// Returns the cached answer, or else the first answer from a new query or one still running.
    async fn nodes(&self, max: usize) -> Result<Vec<Found>, ResolverError> {
        let latest = self.with_state(|state| state.latest.clone());
        let listed = tokio::select! {
            biased;
            listed = cached_answer(&latest) => listed,
            listed = self.ask(latest.clone()) => listed?,
        };
        Ok(chosen(listed, max))
    }

    async fn ask(&self, latest: watch::Sender<Option<Answer>>) -> Result<Vec<Listed>, ResolverError> {
        let mut deadline = Instant::now() + ANSWER_TIMEOUT;
        let (report, mut progress) = watch::channel(Progress::None);
        let query = Query::new(self.name.clone(), self.describe(), report, latest).await?.run();
        let mut attached = JoinSet::new();
        self.with_state(|state| {
            while state.queries.try_join_next().is_some() {}
            let owner = if state.queries.len() < DETACHED_MAX { &mut state.queries } else { &mut attached };
            owner.spawn(query);
        });
        while let Ok(Ok(())) = timeout_at(deadline.into(), progress.changed()).await {
            if matches!(*progress.borrow(), Some(Ok(_))) {
                deadline = deadline.min(Instant::now() + LINGER);
            }
        }
        let outcome = progress.borrow().clone();
        outcome
            .unwrap_or_else(|| Err(ResolverError::TimedOut { what: self.describe(), after: ANSWER_TIMEOUT }))
    }

    fn with_state<T>(&self, access: impl FnOnce(&mut State) -> T) -> T {
        access(self.state.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_default())
    }
}

impl Resolver for DnsResolver {
    fn resolve(&self, _mesh: MeshKey, max: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        Box::pin(self.nodes(max))
    }

    fn describe(&self) -> String {
        format!("DNS: {}", self.name)
    }
}

/// Waits until the DNS cache `latest` holds a usable answer, and returns the nodes in it. An answer is usable
/// until its TTL expires. If an answer arrived too late for the call that requested it, one later call may
/// use it even after its TTL.
async fn cached_answer(latest: &watch::Sender<Option<Answer>>) -> Vec<Listed> {
    let mut changes = latest.subscribe();
    loop {
        let mut usable = None;
        latest.send_if_modified(|latest| {
            if let Some(answer) = latest {
                let is_unused = answer.late.take().is_some_and(|at| at.elapsed() < LATE_ANSWER_TTL);
                usable = (is_unused || Instant::now() < answer.until).then(|| answer.listed.clone());
            }
            false
        });
        if let Some(listed) = usable {
            return listed;
        }
        // The sender is borrowed, so this cannot fail.
        let _ = changes.changed().await;
    }
}

/// Selects at most `max` nodes by priority, breaking ties randomly.
fn chosen(mut listed: Vec<Listed>, max: usize) -> Vec<Found> {
    listed.sort_by_cached_key(|listed| (listed.priority, rand::random::<u32>()));
    listed.into_iter().take(max).map(|listed| listed.place).collect()
}
