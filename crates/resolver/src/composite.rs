//! The composite resolver, which combines several resolvers.

mod late;

use std::sync::Arc;
use std::time::Duration;

use peerchannel_runtime::time::{Instant, sleep, timeout, timeout_at};
use peerchannel_wire::MeshKey;
use tokio::task::JoinSet;

use crate::composite::late::Late;
use crate::ended::without_result;
use crate::resolver::{BoxFuture, Found, Lease, Registration, Resolver, ResolverError, sample};

/// Timeout for a call to one of the composite resolver's inner resolvers. It exceeds the directory client's
/// timeout of 5 s, so that the directory client can still report its own error. It is also short enough for a
/// user who is waiting to join a mesh.
const PART_TIMEOUT: Duration = Duration::from_secs(6);

/// How long a resolve call waits for the remaining inner resolvers after one of them has found a node. This
/// time is enough for an answer from the LAN or from a directory on another continent.
const LINGER: Duration = Duration::from_millis(300);

/// Initial delay before the composite resolver repeats a query to an inner resolver that found no nodes. The
/// delay doubles with each retry.
///
/// Retries happen only while the call is still waiting for other inner resolvers. They help when nodes start
/// together, because the other nodes may not have registered at the time of the first query.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The lease that the composite resolver returns if registration failed with some of its inner resolvers.
///
/// The caller refreshes a registration after half of its lease. This lease therefore causes the failed
/// resolvers to be retried after 30 s. A node without neighbors retries discovery at the same interval.
const RETRY_LEASE: Duration = Duration::from_secs(60);

/// Queries several resolvers concurrently and merges their results.
///
/// A resolver that fails or hangs does not affect the others: the failure is logged, and its registration is
/// retried at the next refresh. A call fails only if *all* resolvers fail, with the first resolver's error.
///
/// Results with the same node id are merged. If there are more results than requested, each resolver gets an
/// equal share, so one that returns a thousand nodes cannot crowd out the others. Results that arrive more
/// than 300 ms after the first nodes were found are included in the next answer.
///
/// ```
/// use std::sync::Arc;
/// use peerchannel_resolver::{CompositeResolver, MeshKey, Resolver, StaticResolver};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let dead = StaticResolver::new(["no-such-host.invalid:1".parse()?]);
/// let live = StaticResolver::new(["127.0.0.1:4000".parse()?]);
/// let both = CompositeResolver::new([Arc::new(dead) as Arc<dyn Resolver>, Arc::new(live)]);
/// assert_eq!(both.resolve(MeshKey::from_bytes([1; 32]), 10).await?.len(), 1);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct CompositeResolver {
    parts: Vec<Arc<dyn Resolver>>,
    late: Arc<Late>,
}

/// The index of an inner resolver and its result.
type Answer<T> = (usize, Result<T, ResolverError>);

impl CompositeResolver {
    /// Creates a resolver that combines `parts`. If `parts` is empty, the resolver never finds a node.
    #[must_use]
    pub fn new(parts: impl IntoIterator<Item = Arc<dyn Resolver>>) -> Self {
        Self { parts: parts.into_iter().collect(), late: Arc::default() }
    }

    /// Returns the inner resolvers, for diagnostics such as the `doctor` command.
    #[must_use]
    pub fn parts(&self) -> &[Arc<dyn Resolver>] {
        &self.parts
    }

    /// Runs a call on every resolver concurrently, each with a timeout. Dropping the set aborts the
    /// unfinished calls.
    fn ask<T: Send + 'static>(
        &self,
        call: impl Fn(Arc<dyn Resolver>) -> BoxFuture<'static, Result<T, ResolverError>>,
    ) -> JoinSet<Answer<T>> {
        let mut calls = JoinSet::new();
        for (index, part) in self.parts.iter().enumerate() {
            calls.spawn(with_timeout(index, part.describe(), call(part.clone())));
        }
        calls
    }

    async fn resolve_all(&self, mesh: MeshKey, max: usize) -> Result<Vec<Found>, ResolverError> {
        let mut calls = self.ask(|part| Box::pin(async move { part.resolve(mesh, max).await }));
        // One result list per resolver. Late results from earlier calls count as one more list.
        let mut found: Vec<Vec<Found>> =
            Vec::from_iter(Some(self.late.take(mesh)).filter(|late| !late.is_empty()));
        let (mut answered, mut failures) = (!found.is_empty(), Failures::default());
        let mut deadline = answered.then(|| Instant::now() + LINGER);
        // Number of resolvers that have not answered once yet. The call ends at zero.
        let mut missing = self.parts.len();
        let mut pauses = vec![None; self.parts.len()];
        while missing > 0 {
            let next = match deadline {
                None => calls.join_next().await,
                // A slow resolver must not delay a join.
                Some(deadline) => timeout_at(deadline, calls.join_next()).await.unwrap_or(None),
            };
            match next {
                Some(Ok((index, answer))) => {
                    match answer {
                        Ok(more) => {
                            answered = true;
                            found.extend(Some(more).filter(|more| !more.is_empty()));
                        }
                        Err(error) => failures.add(&self.parts, index, error),
                    }
                    let (Some(pause), Some(part)) = (pauses.get_mut(index), self.parts.get(index)) else {
                        continue;
                    };
                    missing -= usize::from(pause.is_none());
                    if found.is_empty() {
                        // A hung resolver must not prevent the others from being retried.
                        let (part, wait) =
                            (part.clone(), pause.map_or(RETRY_DELAY, |before: Duration| before * 2));
                        *pause = Some(wait);
                        calls.spawn(async move {
                            sleep(wait).await;
                            let what = part.describe();
                            with_timeout(index, what, Box::pin(async move { part.resolve(mesh, max).await }))
                                .await
                        });
                    } else {
                        *pause = pause.or(Some(RETRY_DELAY));
                        deadline.get_or_insert_with(|| Instant::now() + LINGER);
                    }
                }
                Some(Err(error)) => {
                    failures.add_last(without_result("resolver", &error));
                    missing -= 1;
                }
                None => break,
            }
        }
        if missing > 0 {
            self.late.await_remaining(mesh, calls);
        }
        if answered { Ok(interleave(found, max)) } else { failures.or(Vec::new()) }
    }

    /// Registers with every resolver and returns the shortest lease.
    async fn announce(
        &self,
        call: impl Fn(Arc<dyn Resolver>) -> BoxFuture<'static, Result<Lease, ResolverError>>,
    ) -> Result<Lease, ResolverError> {
        let mut calls = self.ask(call);
        let (mut lease, mut failures) = (None::<Lease>, Failures::default());
        while let Some(call) = calls.join_next().await {
            match call {
                Ok((_, Ok(other))) => lease = Some(lease.map_or(other, |lease| shorter(lease, other))),
                Ok((index, Err(error))) => failures.add(&self.parts, index, error),
                Err(error) => failures.add_last(without_result("resolver", &error)),
            }
        }
        match lease {
            Some(lease) if failures.first.is_some() => Ok(shorter(lease, Lease::of(RETRY_LEASE))),
            Some(lease) => Ok(lease),
            None => failures.or(Lease::PERMANENT),
        }
    }
}

/// Awaits one resolver's answer with a timeout.
async fn with_timeout<T>(
    index: usize,
    what: String,
    answer: BoxFuture<'static, Result<T, ResolverError>>,
) -> Answer<T> {
    let answer = timeout(PART_TIMEOUT, answer).await;
    (index, answer.unwrap_or(Err(ResolverError::TimedOut { what, after: PART_TIMEOUT })))
}

impl Resolver for CompositeResolver {
    fn resolve(&self, mesh: MeshKey, max: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        Box::pin(self.resolve_all(mesh, max))
    }

    fn describe(&self) -> String {
        let parts: Vec<String> = self.parts.iter().map(|part| part.describe()).collect();
        parts.join(" + ")
    }

    fn register<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        let registration = Arc::new(registration.clone());
        Box::pin(self.announce(move |part| {
            let registration = registration.clone();
            Box::pin(async move { part.register(&registration).await })
        }))
    }

    /// Refreshes the registration with every inner resolver. If a resolver has lost the registration,
    /// registers with that resolver again.
    fn refresh<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        let registration = Arc::new(registration.clone());
        Box::pin(self.announce(move |part| {
            let registration = registration.clone();
            Box::pin(async move {
                match part.refresh(&registration).await {
                    Err(ResolverError::NotFound) => part.register(&registration).await,
                    answer => answer,
                }
            })
        }))
    }

    fn update<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        let registration = Arc::new(registration.clone());
        Box::pin(self.announce(move |part| {
            let registration = registration.clone();
            Box::pin(async move { part.update(&registration).await })
        }))
    }

    /// Unregisters from every resolver. Fails only if all fail.
    fn unregister<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<(), ResolverError>> {
        let registration = Arc::new(registration.clone());
        let all = self.announce(move |part| {
            let registration = registration.clone();
            Box::pin(async move { part.unregister(&registration).await.map(|()| Lease::PERMANENT) })
        });
        Box::pin(async move { all.await.map(|_| ()) })
    }

    /// Returns `true` only if every inner resolver allows referrals.
    fn can_share_referrals(&self) -> bool {
        self.parts.iter().all(|part| part.can_share_referrals())
    }

    /// Returns `true` if the first answer of any inner resolver is often incomplete.
    fn answers_in_parts(&self) -> bool {
        self.parts.iter().any(|part| part.answers_in_parts())
    }
}

/// A collector for the errors of the inner resolvers during one call. It logs every error, but retains only
/// one for the caller. If several resolvers fail, it retains the error of the one that comes first in the
/// configuration.
#[derive(Default)]
struct Failures {
    first: Option<(usize, ResolverError)>,
}

impl Failures {
    fn add(&mut self, parts: &[Arc<dyn Resolver>], index: usize, error: ResolverError) {
        let resolver = parts.get(index).map_or_default(|part| part.describe());
        tracing::debug!(resolver, %error, "one of several resolvers failed");
        if self.first.as_ref().is_none_or(|(first, _)| index < *first) {
            self.first = Some((index, error));
        }
    }

    /// Records that an inner resolver's task panicked or was cancelled. Such an error describes this process
    /// rather than the resolver, so the caller gets it only if no resolver returned an error of its own.
    fn add_last(&mut self, error: ResolverError) {
        self.first.get_or_insert((usize::MAX, error));
    }

    fn or<T>(self, otherwise: T) -> Result<T, ResolverError> {
        self.first.map_or(Ok(otherwise), |(_, error)| Err(error))
    }
}

fn shorter(a: Lease, b: Lease) -> Lease {
    match (a.lifetime, b.lifetime) {
        (Some(a), Some(b)) => Lease::of(a.min(b)),
        (Some(only), None) | (None, Some(only)) => Lease::of(only),
        (None, None) => Lease::PERMANENT,
    }
}

/// Takes up to `max` results from the lists, round-robin.
fn interleave(results: Vec<Vec<Found>>, max: usize) -> Vec<Found> {
    let mut results: Vec<_> = results.into_iter().map(|found| sample(found, max).into_iter()).collect();
    let mut found = Vec::new();
    while found.len() < max {
        let next: Vec<Found> = results.iter_mut().filter_map(Iterator::next).collect();
        if next.is_empty() {
            break;
        }
        merge(&mut found, next);
    }
    found.truncate(max);
    found
}

/// Adds `more` to `found`, deduplicating by node id, or by address list if there is no id.
fn merge(found: &mut Vec<Found>, more: Vec<Found>) {
    for other in more {
        let same = found.iter_mut().find(|one| match (one.node, other.node) {
            (Some(a), Some(b)) => a == b,
            (None, None) => one.addresses == other.addresses,
            _ => false,
        });
        match same {
            Some(one) => {
                for address in other.addresses {
                    if !one.addresses.contains(&address) {
                        one.addresses.push(address);
                    }
                }
                one.addresses.truncate(peerchannel_wire::limits::NODE_ADDRESSES_MAX);
            }
            None => found.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Mutex;

    use peerchannel_wire::NodeId;

    use super::*;

    use crate::ended::tests::outlive_the_runtime;

    const MESH: MeshKey = MeshKey::from_bytes([1; 32]);

    fn at(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    fn node(byte: u8, ports: &[u16]) -> Found {
        Found {
            node: Some(NodeId::from_bytes([byte; 32])),
            addresses: ports.iter().copied().map(at).collect(),
        }
    }

    fn registration() -> Registration {
        Registration { mesh: MESH, node: NodeId::from_bytes([7; 32]), addresses: vec![at(7)] }
    }

    /// A mock resolver that is configured by its fields and records its calls.
    #[derive(Debug, Default)]
    struct Scripted {
        found: Vec<Found>,
        fails: bool,
        hangs: bool,
        takes: Duration,
        lifetime: Option<Duration>,
        knows: Mutex<bool>,
        calls: Mutex<Vec<&'static str>>,
    }

    impl Scripted {
        async fn answer<T>(&self, call: &'static str, answer: T) -> Result<T, ResolverError> {
            self.calls.lock().unwrap().push(call);
            if self.hangs {
                std::future::pending::<()>().await;
            }
            sleep(self.takes).await;
            if self.fails {
                return Err(ResolverError::Machine { reason: "scripted".into() });
            }
            Ok(answer)
        }

        fn calls(&self) -> Vec<&'static str> {
            self.calls.lock().unwrap().clone()
        }
    }

    impl Resolver for Scripted {
        fn resolve(&self, _: MeshKey, _: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
            Box::pin(self.answer("resolve", self.found.clone()))
        }
        fn describe(&self) -> String {
            "scripted".into()
        }
        fn register<'a>(&'a self, _: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
            *self.knows.lock().unwrap() = !self.fails;
            Box::pin(self.answer("register", Lease { lifetime: self.lifetime }))
        }
        fn refresh<'a>(&'a self, _: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
            let knows = *self.knows.lock().unwrap();
            Box::pin(async move {
                let lease = self.answer("refresh", Lease { lifetime: self.lifetime }).await?;
                if knows { Ok(lease) } else { Err(ResolverError::NotFound) }
            })
        }
    }

    fn composite(parts: &[&Arc<Scripted>]) -> CompositeResolver {
        CompositeResolver::new(parts.iter().map(|&part| part.clone() as Arc<dyn Resolver>))
    }

    #[tokio::test]
    async fn addresses_of_one_node_from_several_resolvers_are_merged() {
        let one =
            Arc::new(Scripted { found: vec![node(1, &[1, 2]), Found::at(at(9))], ..Default::default() });
        let two = Arc::new(Scripted {
            found: vec![node(1, &[2, 3]), node(2, &[4]), Found::at(at(9))],
            ..Default::default()
        });
        let mut found = composite(&[&one, &two]).resolve(MESH, 9).await.unwrap();
        found.sort_by_key(|f| f.node);
        for f in &mut found {
            f.addresses.sort();
        }
        assert_eq!(found, [Found::at(at(9)), node(1, &[1, 2, 3]), node(2, &[4])]);
    }

    #[tokio::test]
    async fn large_result_does_not_crowd_out_other_resolvers() {
        let many = (0..1000u16).map(|port| Found::at(at(5000 + port))).collect();
        let liar = Arc::new(Scripted { found: many, ..Default::default() });
        let honest = Arc::new(Scripted { found: vec![node(1, &[1])], ..Default::default() });
        let found = composite(&[&liar, &honest]).resolve(MESH, 9).await.unwrap();
        assert!(found.contains(&node(1, &[1])) && found.len() == 9, "{found:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn result_of_a_slow_resolver_is_included_in_the_next_answer() {
        let fast = Arc::new(Scripted { found: vec![node(1, &[1])], ..Default::default() });
        let takes = Duration::from_secs(2);
        let slow = Arc::new(Scripted { found: vec![node(2, &[2])], takes, ..Default::default() });
        let both = composite(&[&fast, &slow]);
        assert_eq!(both.resolve(MESH, 9).await, Ok(vec![node(1, &[1])]));
        sleep(takes).await;
        let mut found = both.resolve(MESH, 9).await.unwrap();
        found.sort_by_key(|f| f.node);
        assert_eq!(found, [node(1, &[1]), node(2, &[2])]);
        let other = MeshKey::from_bytes([2; 32]);
        assert_eq!(both.resolve(other, 9).await, Ok(vec![node(1, &[1])]), "each mesh has its own");
    }

    #[tokio::test(start_paused = true)]
    async fn failed_and_hung_resolvers_do_not_block_others() {
        let dead = Arc::new(Scripted { fails: true, ..Default::default() });
        let hanging = Arc::new(Scripted { hangs: true, ..Default::default() });
        let live = Arc::new(Scripted { found: vec![node(1, &[1])], ..Default::default() });
        let start = Instant::now();
        let found = composite(&[&dead, &hanging, &live]).resolve(MESH, 9).await.unwrap();
        assert_eq!(found, [node(1, &[1])]);
        assert!(start.elapsed() <= LINGER, "{:?}", start.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn resolve_fails_only_if_all_resolvers_fail() {
        let dead = Arc::new(Scripted { fails: true, ..Default::default() });
        let hanging = Arc::new(Scripted { hangs: true, ..Default::default() });
        let error = composite(&[&hanging, &dead]).resolve(MESH, 9).await.unwrap_err();
        assert!(matches!(error, ResolverError::TimedOut { .. }), "the first part's: {error}");
        let empty = Arc::new(Scripted::default());
        assert_eq!(composite(&[&dead, &empty]).resolve(MESH, 9).await, Ok(vec![]));
        assert_eq!(composite(&[]).resolve(MESH, 9).await, Ok(vec![]));
    }

    #[test]
    fn runtime_shutdown_during_call_logs_no_error() {
        let part = Arc::new(Scripted::default());
        let resolver = composite(&[&part, &part]);
        let (found, errors) = outlive_the_runtime(resolver.resolve(MESH, 9));
        assert!(matches!(found, Err(ResolverError::Machine { .. })), "{found:?}");
        assert_eq!(errors, [""; 0]);
        let registration = registration();
        let (lease, errors) = outlive_the_runtime(resolver.register(&registration));
        assert!(matches!(lease, Err(ResolverError::Machine { .. })), "{lease:?}");
        assert_eq!(errors, [""; 0]);
    }

    #[tokio::test]
    async fn registering_with_several_resolvers_returns_the_shortest_lease() {
        let permanent = Arc::new(Scripted::default());
        let long = Arc::new(Scripted { lifetime: Some(Duration::from_secs(600)), ..Default::default() });
        let short = Arc::new(Scripted { lifetime: Some(Duration::from_secs(100)), ..Default::default() });
        let lease = composite(&[&permanent, &long, &short]).register(&registration()).await;
        assert_eq!(lease, Ok(Lease::of(Duration::from_secs(100))));
    }

    #[tokio::test]
    async fn failed_registration_is_retried_at_next_refresh() {
        let lifetime = Some(Duration::from_secs(600));
        let good = Arc::new(Scripted { lifetime, ..Default::default() });
        let bad = Arc::new(Scripted { lifetime, fails: true, ..Default::default() });
        let lease = composite(&[&good, &bad]).register(&registration()).await;
        assert_eq!(lease, Ok(Lease::of(RETRY_LEASE)), "soon tried again");

        let healed = Arc::new(Scripted { lifetime, ..Default::default() });
        let lease = composite(&[&good, &healed]).refresh(&registration()).await;
        assert_eq!(lease, Ok(Lease::of(Duration::from_secs(600))));
        assert_eq!(good.calls(), ["register", "refresh"]);
        assert_eq!(healed.calls(), ["refresh", "register"]);
    }
}
