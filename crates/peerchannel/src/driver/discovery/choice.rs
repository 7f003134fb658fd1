//! Validation and construction of the resolvers that the application chose.

use std::sync::Arc;

use peerchannel_resolver::{
    DirectoryProof, MeshKey, ParseResolverUriError, Resolver, ResolverUri, ServiceAddress, ServiceResolver,
    StaticResolver, TicketResolver, parse_resolver_uri,
};
use peerchannel_runtime::HAS_UDP;
use peerchannel_security::{Certification, ResolverSecret, verify};
use peerchannel_wire::{GrantTerms, MeshName, NodeId, Ticket};
use tokio::sync::watch;

use super::websocket::WebSocketResolver;
use crate::net::{NodeState, WebSockets};
use crate::platform::wall_ms;
use crate::types::JoinError;

/// The properties of this node that resolvers need.
pub(crate) struct Local<'a> {
    pub(crate) node: &'a Arc<NodeState>,
    /// Set if the mesh uses certificates.
    pub(crate) certification: Option<&'a Certification>,
}

/// The resolvers of a mesh that also help with NAT traversal.
#[derive(Clone)]
pub(crate) struct Rendezvous {
    pub(crate) mesh: MeshKey,
    /// The directory services, without their loopback instances, which other machines cannot reach.
    pub(crate) services: Vec<Service>,
    pub(crate) websockets: Arc<WebSockets>,
    #[cfg(feature = "dht")]
    pub(crate) dht: Option<Arc<peerchannel_resolver::DhtResolver>>,
}

/// A directory service.
#[derive(Clone)]
pub(crate) struct Service {
    /// The addresses of the service's instances. Never empty.
    pub(crate) instances: Vec<ServiceAddress>,
    /// For a service that is identified by name, the id of the node that most recently authenticated under
    /// that name.
    pub(crate) proven_key: watch::Receiver<Option<NodeId>>,
}

impl Rendezvous {
    pub(super) fn new(mesh: MeshKey) -> Self {
        Self {
            mesh,
            services: Vec::new(),
            websockets: Arc::default(),
            #[cfg(feature = "dht")]
            dht: None,
        }
    }

    pub(crate) fn directories(&self) -> Vec<String> {
        self.services
            .iter()
            .map(|service| ResolverUri::Service(service.instances.clone()).to_string())
            .collect()
    }
}

/// A resolver as the user chose it.
pub(crate) enum ResolverChoice {
    Uri(String),
    Ticket(String),
    Custom(Arc<dyn Resolver>),
}

/// A resolver choice that was parsed and is valid for the mesh.
#[derive(Clone)]
pub(crate) enum CheckedChoice {
    Uri(ResolverUri),
    Custom(Arc<dyn Resolver>),
}

impl ResolverChoice {
    /// Parses the choice and validates it for `mesh`.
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
    /// Adds the directory services that are listed in the tickets among `choices`. A service that is
    /// identified by name is added only if the mesh has CAs to verify that name. A node without UDP
    /// also adds their WebSocket URLs, and fails if that leaves it with no way in.
    pub(crate) fn add_resolvers_of_tickets(
        choices: &mut Vec<Self>,
        has_authorities: bool,
    ) -> Result<(), JoinError> {
        let named: Vec<ResolverUri> = choices
            .iter()
            .filter_map(|choice| match choice {
                Self::Uri(ResolverUri::Ticket(ticket)) => Some(ticket),
                _ => None,
            })
            .flat_map(|ticket| {
                let directories = ticket.directories().iter().filter_map(|uri| parse_resolver_uri(uri).ok());
                let urls = if HAS_UDP { &[] } else { ticket.websocket_urls() };
                let urls = urls.iter().cloned();
                let directories = directories.filter(|uri| matches!(uri, ResolverUri::Service(_)));
                directories.chain(urls.map(ResolverUri::WebSocket))
            })
            .collect();
        for uri in named {
            let is_new = !choices.iter().any(|choice| matches!(choice, Self::Uri(known) if *known == uri));
            let choice = Self::Uri(uri);
            if is_new && choice.check_names(has_authorities).is_ok() {
                choices.push(choice);
            }
        }
        if HAS_UDP { Ok(()) } else { check_without_udp(choices) }
    }

    pub(super) const fn is_lan(&self) -> bool {
        matches!(self, Self::Uri(ResolverUri::Lan))
    }

    /// Returns whether the choice can find nodes. Without UDP, a ticket gives only its grant and its resolvers.
    pub(super) const fn finds_nodes(&self) -> bool {
        HAS_UDP || !matches!(self, Self::Uri(ResolverUri::Ticket(_)))
    }

    /// Returns the mesh's name as spelled in the ticket, if this choice is one.
    pub(crate) fn mesh_name(&self) -> Option<&MeshName> {
        match self {
            Self::Uri(ResolverUri::Ticket(ticket)) => Some(&ticket.facts().mesh),
            _ => None,
        }
    }

    /// Returns the grant and its secret, if this choice is a ticket that admits its holder.
    pub(crate) fn grant(&self) -> Option<(GrantTerms, [u8; 32])> {
        match self {
            Self::Uri(ResolverUri::Ticket(ticket)) => ticket.grant(),
            _ => None,
        }
    }

    /// Rejects a directory that is identified by name if the mesh has no authorities to verify that name.
    pub(crate) fn check_names(&self, has_authorities: bool) -> Result<(), JoinError> {
        let named = |address: &ServiceAddress| matches!(address.proof, Some(DirectoryProof::Name(_)));
        match self {
            Self::Uri(uri @ ResolverUri::Service(addresses))
                if !has_authorities && addresses.iter().any(named) =>
            {
                let why = "the text before the @ is not a node key of 64 hex digits; a directory can be \
                     identified by name only in a mesh with certificates"
                    .to_owned();
                Err(JoinError::Resolver { resolver: uri.to_string(), why })
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the resolver's records are public, which allows offline guessing of the password.
    pub(crate) const fn is_public(&self) -> bool {
        matches!(self, Self::Uri(ResolverUri::Dht(_)))
    }

    /// Constructs the resolver without using the network, and adds it to `rendezvous` if it can help with NAT
    /// traversal. `secret` is the members' shared secret, if any.
    pub(super) fn open(
        self,
        local: &Local<'_>,
        #[cfg_attr(not(feature = "dht"), expect(unused_variables))] secret: Option<
            &watch::Sender<ResolverSecret>,
        >,
        rendezvous: &mut Rendezvous,
    ) -> Result<Arc<dyn Resolver>, JoinError> {
        let uri = match self {
            Self::Custom(resolver) => return Ok(resolver),
            Self::Uri(uri) => uri,
        };
        Ok(match uri {
            #[cfg(not(target_family = "wasm"))]
            ResolverUri::Lan => {
                let mut options = peerchannel_resolver::LanOptions::default();
                options.listening = local.node.owns_port().then_some(local.node.local_address());
                Arc::new(peerchannel_resolver::LanResolver::new(options))
            }
            ResolverUri::WebSocket(url) => {
                Arc::new(WebSocketResolver::new(url, local.node.clone(), rendezvous.websockets.clone()))
            }
            ResolverUri::Static(hosts) => Arc::new(StaticResolver::new(hosts)),
            ResolverUri::None => Arc::new(StaticResolver::new([])),
            ResolverUri::Ticket(ticket) => Arc::new(TicketResolver::new(*ticket)),
            ResolverUri::Service(addresses) => {
                let instances: Vec<_> = addresses
                    .iter()
                    .filter(|instance| !HAS_UDP || !instance.host.is_loopback())
                    .cloned()
                    .collect();
                let directory = ServiceResolver::new(local.node.identity().clone(), addresses);
                let directory =
                    if local.node.endpoint().is_low_power() { directory.stay_connected() } else { directory };
                if !instances.is_empty() {
                    rendezvous.services.push(Service { instances, proven_key: directory.proven_key() });
                }
                Arc::new(match local.certification {
                    Some(certification) => directory.with_certification(certification.clone()),
                    None => directory,
                })
            }
            #[cfg(feature = "dns")]
            ResolverUri::Dns(name) => Arc::new(peerchannel_resolver::DnsResolver::new(name)),
            #[cfg(feature = "dht")]
            ResolverUri::Dht(bootstrap) => {
                let dht = peerchannel_resolver::DhtResolver::new(bootstrap);
                let dht = Arc::new(if let Some(secret) = secret {
                    dht.with_changing_secret(secret.subscribe())
                } else {
                    dht
                });
                rendezvous.dht.get_or_insert_with(|| dht.clone());
                dht
            }
            other => {
                let why = "this program was built without it: see the features of the `peerchannel` crate"
                    .to_owned();
                return Err(JoinError::Resolver { resolver: other.to_string(), why });
            }
        })
    }
}

/// Checks that a node without UDP can use all choices, and that one of them leads to the mesh.
fn check_without_udp(choices: &[CheckedChoice]) -> Result<(), JoinError> {
    const ADVICE: &str = "give the ws:// or wss:// URL of a member with a WebSocket listener, a directory as \
                          service:KEY@HOST:PORT, or a ticket that names one of them";
    for choice in choices {
        if let CheckedChoice::Uri(uri) = choice
            && !matches!(uri, ResolverUri::WebSocket(_) | ResolverUri::Service(_) | ResolverUri::Ticket(_))
        {
            return Err(JoinError::Resolver {
                resolver: uri.to_string(),
                why: format!("it needs UDP: {ADVICE}"),
            });
        }
    }
    if choices.iter().any(CheckedChoice::finds_nodes) {
        return Ok(());
    }
    Err(JoinError::Resolver { resolver: "ticket".to_owned(), why: format!("its nodes need UDP: {ADVICE}") })
}

fn check_ticket(ticket: &Ticket, mesh: &MeshName) -> Result<(), JoinError> {
    let facts = ticket.facts();
    if facts.mesh.normalized() != mesh.normalized() {
        let ticket = facts.mesh.as_str().to_owned();
        let mesh = mesh.as_str().to_owned();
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
