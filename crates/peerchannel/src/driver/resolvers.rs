//! The resolvers of one mesh: opening them, and telling the application how they fare.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use peerchannel_resolver::{
    BoxFuture, DirectoryProof, Found, LanOptions, LanResolver, Lease, MeshKey, ParseResolverUriError,
    Registration, Resolver, ResolverError, ResolverUri, ServiceAddress, ServiceResolver, StaticResolver,
    TicketResolver, parse_resolver_uri,
};
use peerchannel_security::{Certification, Identity, ResolverSecret, verify};
use peerchannel_wire::{GrantTerms, MeshName, Ticket};
use tokio::sync::watch;

use crate::dispatch::registry::Registry;
use crate::platform::clock::wall_ms;
use crate::types::error::JoinError;
use crate::types::events::MeshEvent;
use crate::types::log_target;
use crate::types::status::ResolverInfo;

/// A resolver as the user chose it.
pub(crate) enum ResolverChoice {
    Uri(String),
    Ticket(String),
    Custom(Arc<dyn Resolver>),
}

/// A choice that was understood and can be used for the mesh.
pub(crate) enum CheckedChoice {
    Uri(ResolverUri),
    Custom(Arc<dyn Resolver>),
}

impl ResolverChoice {
    /// Checks everything that can be wrong with a choice, for this mesh.
    pub(crate) fn check(self, mesh: &MeshName) -> Result<CheckedChoice, JoinError> {
        let uri = match self {
            Self::Custom(resolver) => return Ok(CheckedChoice::Custom(resolver)),
            Self::Ticket(text) => ResolverUri::Ticket(Box::new(text.trim().parse()?)),
            Self::Uri(text) => match parse_resolver_uri(&text) {
                Ok(uri) => uri,
                Err(ParseResolverUriError::Ticket(error)) => return Err(error.into()),
                Err(error) => return Err(JoinError::Resolver { resolver: text, why: error.to_string() }),
            },
        };
        if let ResolverUri::Ticket(ticket) = &uri {
            check_ticket(ticket, mesh)?;
        }
        Ok(CheckedChoice::Uri(uri))
    }
}

impl CheckedChoice {
    /// What admits the holder of a ticket, if it does.
    pub(crate) fn grant(&self) -> Option<(GrantTerms, [u8; 32])> {
        match self {
            Self::Uri(ResolverUri::Ticket(ticket)) => ticket.grant(),
            _ => None,
        }
    }

    /// Checks that a directory which is known by a name can prove it in this mesh.
    pub(crate) fn check_names(&self, has_authorities: bool) -> Result<(), JoinError> {
        let named = |address: &ServiceAddress| matches!(address.proof, Some(DirectoryProof::Name(_)));
        match self {
            Self::Uri(uri @ ResolverUri::Service(addresses))
                if !has_authorities && addresses.iter().any(named) =>
            {
                let why = "what stands before the @ is no node key, which has 64 hex digits. A directory is \
                           known by a name only where the mesh has authorities for certificates"
                    .to_owned();
                Err(JoinError::Resolver { resolver: uri.to_string(), why })
            }
            _ => Ok(()),
        }
    }

    /// Whether it writes where everybody can look, so that guesses of the password can be tried
    /// without asking a member.
    pub(crate) const fn is_public(&self) -> bool {
        matches!(self, Self::Uri(ResolverUri::Dht(_)))
    }

    /// Makes the resolver; `secret` is what the members have in common, if anything, and
    /// `certification` who judges certificates. Nothing is asked of the network yet.
    pub(crate) fn open(
        self,
        identity: &Identity,
        certification: Option<&Certification>,
        #[cfg_attr(not(feature = "dht"), expect(unused_variables))] secret: Option<
            &watch::Sender<ResolverSecret>,
        >,
    ) -> Result<Arc<dyn Resolver>, JoinError> {
        let uri = match self {
            Self::Custom(resolver) => return Ok(resolver),
            Self::Uri(uri) => uri,
        };
        Ok(match uri {
            ResolverUri::Lan => Arc::new(LanResolver::new(LanOptions::default())),
            ResolverUri::Static(hosts) => Arc::new(StaticResolver::new(hosts)),
            ResolverUri::None => Arc::new(StaticResolver::new([])),
            ResolverUri::Ticket(ticket) => Arc::new(TicketResolver::new(*ticket)),
            ResolverUri::Service(addresses) => {
                let directory = ServiceResolver::new(identity.clone(), addresses);
                Arc::new(match certification {
                    Some(certification) => directory.with_certification(certification.clone()),
                    None => directory,
                })
            }
            #[cfg(feature = "dns")]
            ResolverUri::Dns(name) => Arc::new(peerchannel_resolver::DnsResolver::new(name)),
            #[cfg(feature = "dht")]
            ResolverUri::Dht(bootstrap) => {
                let dht = peerchannel_resolver::DhtResolver::new(bootstrap);
                Arc::new(if let Some(secret) = secret {
                    dht.with_changing_secret(secret.subscribe())
                } else {
                    dht
                })
            }
            other => {
                let why = "this program was built without it, see the features of the crate `peerchannel`"
                    .to_owned();
                return Err(JoinError::Resolver { resolver: other.to_string(), why });
            }
        })
    }
}

fn check_ticket(ticket: &Ticket, mesh: &MeshName) -> Result<(), JoinError> {
    let facts = ticket.facts();
    if facts.mesh != *mesh {
        let (ticket, mesh) = (facts.mesh.as_str().to_owned(), mesh.as_str().to_owned());
        return Err(JoinError::TicketOfOtherMesh { ticket, mesh });
    }
    if ticket.is_expired(wall_ms()) {
        return Err(JoinError::TicketExpired);
    }
    if !verify(&facts.inviter, ticket.transcript().as_bytes(), ticket.signature()) {
        return Err(JoinError::TicketForged);
    }
    Ok(())
}

/// How the resolvers of one mesh fare. Changes are told as events, once each.
pub(crate) struct Health {
    registry: Arc<Registry>,
    resolvers: Mutex<Vec<ResolverInfo>>,
}

impl Health {
    pub(crate) fn new(registry: Arc<Registry>) -> Arc<Self> {
        Arc::new(Self { registry, resolvers: Mutex::default() })
    }

    /// The resolver, watched from here on.
    pub(crate) fn watch(self: &Arc<Self>, resolver: Arc<dyn Resolver>) -> Arc<dyn Resolver> {
        let mut resolvers = self.resolvers.lock().unwrap_or_else(PoisonError::into_inner);
        resolvers.push(ResolverInfo { resolver: resolver.describe(), error: None, found: None });
        Arc::new(Watched { resolver, index: resolvers.len() - 1, health: self.clone() })
    }

    pub(crate) fn report(&self) -> Vec<ResolverInfo> {
        self.resolvers.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn note_found(&self, index: usize, count: usize) {
        if let Some(info) = self.resolvers.lock().unwrap_or_else(PoisonError::into_inner).get_mut(index) {
            info.found = Some(count);
        }
    }

    fn note<T>(&self, index: usize, result: &Result<T, ResolverError>) {
        // An unknown registration is an answer: it is made again.
        let (error, is_grave) = match result {
            Ok(_) | Err(ResolverError::NotFound) => (None, false),
            // Somebody else answers in the directory's place.
            Err(error @ (ResolverError::WrongDirectory { .. } | ResolverError::Unproven { .. })) => {
                (Some(error.to_string()), true)
            }
            Err(error) => (Some(error.to_string()), false),
        };
        let mut resolvers = self.resolvers.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(info) = resolvers.get_mut(index) else { return };
        let event = match (&info.error, &error) {
            (Some(_), None) => Some(MeshEvent::ResolverRecovered { resolver: info.resolver.clone() }),
            // One that is down is so in changing words: unreachable, then silent, then refused.
            (before, Some(error)) if before.is_none() || (is_grave && before.as_ref() != Some(error)) => {
                Some(MeshEvent::ResolverFailed { resolver: info.resolver.clone(), error: error.clone() })
            }
            _ => None,
        };
        info.error = error;
        drop(resolvers);
        if let Some(event) = event {
            self.registry.event(event);
        }
    }
}

/// A resolver whose answers are noted.
struct Watched {
    resolver: Arc<dyn Resolver>,
    index: usize,
    health: Arc<Health>,
}

impl Watched {
    async fn noted<T>(&self, call: BoxFuture<'_, Result<T, ResolverError>>) -> Result<T, ResolverError> {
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
            let found = self.noted(self.resolver.resolve(mesh, max)).await?;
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
            let lease = self.noted(self.resolver.register(registration)).await?;
            tracing::debug!(
                target: log_target::RESOLVERS, event = "registered", resolver = self.describe(), "registered"
            );
            Ok(lease)
        })
    }

    fn refresh<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        Box::pin(self.noted(self.resolver.refresh(registration)))
    }

    fn update<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        Box::pin(self.noted(self.resolver.update(registration)))
    }

    fn unregister<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<(), ResolverError>> {
        Box::pin(async move {
            // Done at once where nothing is registered: that says nothing about the resolver.
            let taken_back = self.resolver.unregister(registration).await;
            if taken_back.is_err() {
                self.health.note(self.index, &taken_back);
            }
            taken_back?;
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
