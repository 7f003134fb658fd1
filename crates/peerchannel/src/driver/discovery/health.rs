//! Health tracking for resolvers: whether each one answers, and the events that report a change.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use peerchannel_resolver::{BoxFuture, Found, Lease, MeshKey, Registration, Resolver, ResolverError};

use crate::dispatch::Registry;
use crate::types::{MeshEvent, ResolverInfo, log_target};

/// The health of one mesh's resolvers. Each change is reported once as an event.
pub(super) struct Health {
    registry: Arc<Registry>,
    resolvers: Mutex<Vec<ResolverInfo>>,
}

impl Health {
    pub(super) fn new(registry: Arc<Registry>) -> Arc<Self> {
        Arc::new(Self { registry, resolvers: Mutex::default() })
    }

    /// Wraps a resolver so that its results are tracked.
    pub(super) fn watch(self: &Arc<Self>, resolver: Arc<dyn Resolver>) -> Arc<dyn Resolver> {
        let mut resolvers = self.resolvers.lock().unwrap_or_else(PoisonError::into_inner);
        resolvers.push(ResolverInfo {
            resolver: resolver.describe(),
            error: None,
            found: None,
            proxy_failed: false,
        });
        Arc::new(Watched { resolver, index: resolvers.len() - 1, health: self.clone() })
    }

    pub(super) fn report(&self) -> Vec<ResolverInfo> {
        self.resolvers.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn note_found(&self, index: usize, count: usize) {
        if let Some(info) = self.resolvers.lock().unwrap_or_else(PoisonError::into_inner).get_mut(index) {
            info.found = Some(count);
        }
    }

    fn note<T>(&self, index: usize, result: &Result<T, ResolverError>) {
        // `NotFound` means that the resolver works; the registration is then repeated.
        let (error, is_identity_error) = match result {
            Ok(_) | Err(ResolverError::NotFound) => (None, false),
            // Another server is answering in place of the directory.
            Err(error @ (ResolverError::WrongDirectory { .. } | ResolverError::Unproven { .. })) => {
                (Some(error.to_string()), true)
            }
            Err(error) => (Some(error.to_string()), false),
        };
        let mut resolvers = self.resolvers.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(info) = resolvers.get_mut(index) else { return };
        let proxy_failed = matches!(result, Err(ResolverError::Proxy { .. }));
        let is_new_cause = (is_identity_error && info.error != error) || (proxy_failed && !info.proxy_failed);
        let event = match (&info.error, &error) {
            (Some(_), None) => Some(MeshEvent::ResolverRecovered { resolver: info.resolver.clone() }),
            // An outage yields varying errors (unreachable, timed out, refused), so only the first is
            // reported, unless the directory's identity is in doubt or the proxy has begun to fail.
            (before, Some(error)) if before.is_none() || is_new_cause => {
                Some(MeshEvent::ResolverFailed { resolver: info.resolver.clone(), error: error.clone() })
            }
            _ => None,
        };
        info.error = error;
        info.proxy_failed = proxy_failed;
        drop(resolvers);
        if let Some(event) = event {
            self.registry.event(event);
        }
    }
}

/// A resolver whose results are recorded in `Health`.
struct Watched {
    resolver: Arc<dyn Resolver>,
    index: usize,
    health: Arc<Health>,
}

impl Watched {
    async fn track<T>(&self, call: BoxFuture<'_, Result<T, ResolverError>>) -> Result<T, ResolverError> {
        let result = call.await;
        self.health.note(self.index, &result);
        result
    }
}

impl fmt::Debug for Watched {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.resolver.fmt(f)
    }
}

impl Resolver for Watched {
    fn resolve(&self, mesh: MeshKey, max: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        Box::pin(async move {
            let found = self.track(self.resolver.resolve(mesh, max)).await?;
            tracing::debug!(
                target: log_target::RESOLVERS,
                event = "resolved", resolver = self.describe(), found = found.len(), "resolved"
            );
            self.health.note_found(self.index, found.len());
            Ok(found)
        })
    }

    fn describe(&self) -> String {
        self.resolver.describe()
    }

    fn register<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        Box::pin(async move {
            let lease = self.track(self.resolver.register(registration)).await?;
            tracing::debug!(
                target: log_target::RESOLVERS, event = "registered", resolver = self.describe(), "registered"
            );
            Ok(lease)
        })
    }

    fn refresh<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        Box::pin(self.track(self.resolver.refresh(registration)))
    }

    fn update<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        Box::pin(self.track(self.resolver.update(registration)))
    }

    fn unregister<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<(), ResolverError>> {
        Box::pin(async move {
            // Success is not recorded, because it is immediate if nothing is registered.
            let result = self.resolver.unregister(registration).await;
            if result.is_err() {
                self.health.note(self.index, &result);
            }
            result?;
            tracing::debug!(
                target: log_target::RESOLVERS,
                event = "unregistered", resolver = self.describe(), "unregistered"
            );
            Ok(())
        })
    }

    fn can_share_referrals(&self) -> bool {
        self.resolver.can_share_referrals()
    }

    fn answers_in_parts(&self) -> bool {
        self.resolver.answers_in_parts()
    }
}
