//! The static resolver: a configured list of addresses.

use std::fmt::Write as _;

use peerchannel_wire::MeshKey;
use tokio::task::JoinSet;

use crate::ended::without_result;
use crate::host::HostPort;
use crate::resolver::{BoxFuture, Found, Resolver, ResolverError, sample};

/// Resolves to a fixed list of hosts, regardless of the mesh. Announces nothing.
///
/// Host names are looked up concurrently on every call, so that a host that moved is found again. A name that
/// does not resolve does not affect the others.
///
/// ```
/// use peerchannel_resolver::{MeshKey, Resolver, StaticResolver};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let resolver = StaticResolver::new(["127.0.0.1:4000".parse()?, "localhost:4001".parse()?]);
/// let found = resolver.resolve(MeshKey::from_bytes([1; 32]), 10).await?;
/// assert_eq!(found.len(), 2);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct StaticResolver {
    hosts: Vec<HostPort>,
}

impl StaticResolver {
    /// Creates a resolver for these hosts. The list may be empty, for a node that only accepts connections.
    #[must_use]
    pub fn new(hosts: impl IntoIterator<Item = HostPort>) -> Self {
        Self { hosts: hosts.into_iter().collect() }
    }

    async fn lookup_all(&self, max: usize) -> Result<Vec<Found>, ResolverError> {
        // One task per configured host. Dropping the set aborts them.
        let mut lookups = JoinSet::new();
        for host in self.hosts.iter().cloned() {
            lookups.spawn(async move { (host.lookup().await, host) });
        }
        let (mut found, mut failure) = (Vec::new(), None);
        while let Some(lookup) = lookups.join_next().await {
            match lookup {
                Ok((Ok(addresses), _)) => found.push(Found { node: None, addresses }),
                Ok((Err(reason), host)) => {
                    tracing::debug!(%host, %reason, "a static address does not resolve");
                    failure
                        .get_or_insert_with(|| ResolverError::Unreachable { what: host.to_string(), reason });
                }
                Err(error) => {
                    failure.get_or_insert(without_result("look-up", &error));
                }
            }
        }
        match failure {
            Some(failure) if found.is_empty() => Err(failure),
            _ => Ok(sample(found, max)),
        }
    }
}

impl Resolver for StaticResolver {
    fn resolve(&self, _mesh: MeshKey, max: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        Box::pin(self.lookup_all(max))
    }

    fn describe(&self) -> String {
        if self.hosts.is_empty() {
            return "none".to_owned();
        }
        let mut text = String::from("static list");
        for (index, host) in self.hosts.iter().enumerate() {
            let _ = write!(text, "{} {host}", if index == 0 { ":" } else { "," });
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::ended::tests::outlive_the_runtime;

    const MESH: MeshKey = MeshKey::from_bytes([1; 32]);

    fn resolver(hosts: &[&str]) -> StaticResolver {
        StaticResolver::new(hosts.iter().map(|host| host.parse().unwrap()))
    }

    #[tokio::test]
    async fn unresolvable_host_does_not_hide_others() {
        let found = resolver(&["no-such-host.invalid:1", "127.0.0.1:2"]).resolve(MESH, 9).await.unwrap();
        assert_eq!(found, [Found::at("127.0.0.1:2".parse().unwrap())]);
    }

    #[tokio::test]
    async fn resolve_fails_if_no_host_resolves() {
        let error = resolver(&["no-such-host.invalid:1"]).resolve(MESH, 9).await.unwrap_err();
        assert!(matches!(error, ResolverError::Unreachable { what, .. } if what == "no-such-host.invalid:1"));
    }

    #[test]
    fn runtime_shutdown_during_lookup_logs_no_error() {
        let resolver = resolver(&["127.0.0.1:1", "127.0.0.1:2"]);
        let (ended, errors) = outlive_the_runtime(resolver.resolve(MESH, 9));
        assert!(matches!(ended, Err(ResolverError::Machine { .. })), "{ended:?}");
        assert_eq!(errors, [""; 0]);
    }

    #[tokio::test]
    async fn static_resolver_returns_at_most_the_requested_number_of_nodes() {
        let resolver = resolver(&["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]);
        assert_eq!(resolver.resolve(MESH, 2).await.unwrap().len(), 2);
        assert_eq!(resolver.resolve(MESH, 0).await.unwrap(), []);
        assert_eq!(resolver.describe(), "static list: 127.0.0.1:1, 127.0.0.1:2, 127.0.0.1:3");
    }
}
