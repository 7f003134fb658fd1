//! Joining a mesh.

#[cfg(not(target_family = "wasm"))]
mod native;

use peerchannel::error::JoinError;
use peerchannel::membership::MeshName;
use peerchannel::options::WebSocketUrl;
use peerchannel::security::{Identity, MemberCredential, Ticket};
use peerchannel::{Config, Mesh};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::failure::Failure;
use crate::node::Node;
use crate::settings;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Options {
    /// A mesh name or a ticket.
    mesh: String,
    seed: Option<[u8; 32]>,
    name: Option<String>,
    password: Option<String>,
    allow_weak_password: bool,
    open: bool,
    ticket: Option<String>,
    /// The stored credential of an enrolled member.
    member: Option<String>,
    resolvers: Vec<String>,
    echo: bool,
    selective: bool,
    queue_bytes: Option<usize>,
    queue_items: Option<usize>,
    settings: Map<String, Value>,
    #[cfg(not(target_family = "wasm"))]
    native: native::Options,
}

impl Options {
    pub(crate) async fn join(self, node: &Node) -> Result<Value, Failure> {
        let mut config = Config::default();
        config.mesh.intermittent = cfg!(target_family = "wasm");
        config.mesh.selective = self.selective;
        config.subscription_bytes = self.queue_bytes.unwrap_or(config.subscription_bytes);
        config.subscription_items = self.queue_items.unwrap_or(config.subscription_items);
        settings::apply(&self.settings, &mut config)?;
        let member = self.member()?;
        let mut join = Mesh::join(self.mesh).config(config).echo(self.echo);
        #[cfg(not(target_family = "wasm"))]
        {
            join = self.native.apply(node, join).await?;
        }
        if let Some(credential) = member {
            join = join.member(credential);
        } else if let Some(name) = self.name {
            join = join.name(name);
        }
        if let Some(seed) = self.seed {
            join = join.identity_key(Identity::from_seed(&seed));
        }
        // A remembered URL may be another spelling of a given one.
        let canonical = |uri: String| uri.parse::<WebSocketUrl>().map_or(uri, |url| url.to_string());
        let mut resolvers = Vec::new();
        for uri in self.resolvers.into_iter().map(canonical) {
            if !resolvers.contains(&uri) {
                join = join.resolver(&uri);
                resolvers.push(uri);
            }
        }
        if let Some(ticket) = self.ticket {
            join = join.ticket(ticket);
        }
        if let Some(password) = self.password {
            join = join.password(password);
        }
        if self.allow_weak_password {
            join = join.allow_weak_password();
        }
        let mesh = if self.open { join.open() } else { join }.await?;
        let joined = json!({
            "meshName": mesh.mesh_name().as_str(),
            "name": mesh.name().as_str(),
            "nodeId": mesh.node_id().to_string(),
            "localAddress": mesh.local_address().to_string(),
            "rights": mesh.rights().to_string(),
            "sealedChannels": mesh.sealed_channels().iter().map(ToString::to_string).collect::<Vec<_>>(),
            "credential": credential(&mesh),
        });
        node.set_mesh(mesh)?;
        Ok(joined)
    }

    /// Returns the stored credential, unless the options give another one.
    fn member(&self) -> Result<Option<MemberCredential>, Failure> {
        let tickets: Vec<Ticket> =
            self.ticket.iter().chain([&self.mesh]).flat_map(|text| text.parse()).collect();
        let admits = self.open || self.password.is_some() || tickets.iter().any(|it| it.grant().is_some());
        let Some(text) = self.member.as_ref().filter(|_| !admits) else { return Ok(None) };
        let stored = text.parse::<MemberCredential>();
        if let Some(ticket) = tickets.iter().find(|ticket| ticket.enrollment().is_some()) {
            return Ok(stored.ok().filter(|stored| stored.is_from(ticket)));
        }
        stored.map(Some).map_err(|error| Failure::invalid(format!("the \"member\" in the storage: {error}")))
    }
}

/// Returns the text of an enrolled member's credential.
pub(crate) fn credential(mesh: &Mesh) -> Value {
    json!(mesh.credential().map(|credential| credential.to_text()).as_deref())
}

/// Returns the normalized name of the mesh that a name or a ticket refers to.
pub(crate) fn mesh_name(mesh: &str) -> Result<String, JoinError> {
    let name = match mesh.parse::<Ticket>() {
        Ok(ticket) => ticket.facts().mesh.clone(),
        Err(error) if is_like_ticket(mesh) => return Err(error.into()),
        Err(_) => MeshName::new(mesh)?,
    };
    Ok(name.normalized().to_string())
}

/// Returns whether a text is more probably a damaged ticket than a mesh name.
fn is_like_ticket(text: &str) -> bool {
    text.len() > 64 && matches!(text.as_bytes(), [b'p' | b'P', b'c' | b'C', b'0'..=b'9', ..])
}
