//! The DNS resolver: nodes that somebody listed in a zone, or that an orchestrator lists.
//!
//! For infrastructure that stays where it is, and for clusters whose DNS follows their
//! instances (the headless services of Kubernetes). SRV records (RFC 2782) name hosts and
//! ports; TXT records name nodes with their ids, in the words of the announcements on the
//! local network: `v=1`, `n=` the node's id, `a=` its addresses. The look-ups are done by
//! `hickory-resolver`, since the system's own functions know addresses only.
//!
//! The servers are those the system is set up with at the time of the question, so that a
//! machine that changed its network asks the new ones.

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
use crate::host::system::LATE_KEPT;
use crate::resolver::{BoxFuture, Found, Resolver, ResolverError};

/// How long a caller waits: as long as for a host name. The query continues for the next caller.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a caller waits for more once a node is known, so that an unanswered record type or host
/// does not hold up the others.
const LINGER: Duration = Duration::from_secs(1);

/// Most queries that may outlast their callers. A node's lookups overlap by fewer.
const DETACHED_MAX: usize = 8;

/// Finds the nodes that the DNS lists under a name; the same for every mesh. Announces nothing.
///
/// An answer is used until its TTL has passed, an hour at most; that there is none is not
/// remembered, nor an answer with a host whose address could not be had. Of more hosts than are asked for, those of the least priority number are
/// taken. A name without records is an error: a slip is more likely than an empty mesh.
///
/// The system's name servers are asked in order, and a name is missing only if none of them has it.
///
/// DNS answers are not authenticated. Who answers at an address must pass admission; a node
/// that a TXT record names by its id must have that key, too.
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
///     println!("somebody may be at {:?}", place.addresses);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct DnsResolver {
    name: DnsName,
    /// Created by the first call, since `new` is `const`.
    state: Mutex<Option<State>>,
}

#[derive(Debug, Default)]
struct State {
    latest: watch::Sender<Option<Answer>>,
    queries: JoinSet<()>,
}

impl DnsResolver {
    /// Looks up this name. Nothing happens on the network before the first call.
    #[must_use]
    pub const fn new(name: DnsName) -> Self {
        Self { name, state: Mutex::new(None) }
    }

    /// The remembered answer, or else the first of a new query's and an earlier one's.
    async fn nodes(&self, max: usize) -> Result<Vec<Found>, ResolverError> {
        let latest = self.with_state(|state| state.latest.clone());
        let listed = tokio::select! {
            biased;
            listed = remembered(&latest) => listed,
            listed = self.ask(latest.clone()) => listed?,
        };
        Ok(chosen(listed, max))
    }

    async fn ask(&self, latest: watch::Sender<Option<Answer>>) -> Result<Vec<Listed>, ResolverError> {
        let (report, mut progress) = watch::channel(Progress::None);
        let query = Query::new(self.name.clone(), self.describe(), report, latest)?.run();
        let mut attached = JoinSet::new();
        self.with_state(|state| {
            while state.queries.try_join_next().is_some() {}
            let owner = if state.queries.len() < DETACHED_MAX { &mut state.queries } else { &mut attached };
            owner.spawn(query);
        });
        let mut deadline = Instant::now() + ANSWER_TIMEOUT;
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

/// Waits for an answer that is within its TTL, or that came too late for its caller and is unused.
async fn remembered(latest: &watch::Sender<Option<Answer>>) -> Vec<Listed> {
    let mut changes = latest.subscribe();
    loop {
        let mut usable = None;
        latest.send_if_modified(|latest| {
            if let Some(answer) = latest {
                let is_unused = answer.late.take().is_some_and(|at| at.elapsed() < LATE_KEPT);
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

/// At most `max` of what is listed: by priority, and by chance where that is the same.
fn chosen(mut listed: Vec<Listed>, max: usize) -> Vec<Found> {
    listed.sort_by_cached_key(|listed| (listed.priority, rand::random::<u32>()));
    listed.into_iter().take(max).map(|listed| listed.place).collect()
}
