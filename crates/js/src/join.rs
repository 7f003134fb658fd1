//! Joining a mesh.

use peerchannel::error::JoinError;
use peerchannel::membership::MeshName;
use peerchannel::options::WebSocketUrl;
use peerchannel::security::{Identity, Ticket};
use peerchannel::{Config, Mesh};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::objects::{self, MESH};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Options {
    /// A mesh name or a ticket.
    mesh: String,
    seed: [u8; 32],
    name: String,
    password: Option<String>,
    allow_weak_password: bool,
    open: bool,
    ticket: Option<String>,
    resolvers: Vec<String>,
    echo: bool,
    queue_bytes: Option<usize>,
    queue_items: Option<usize>,
}

impl Options {
    pub(crate) async fn join(self) -> Result<Value, Failure> {
        let mut config = Config::default();
        config.mesh.intermittent = true;
        config.subscription_bytes = self.queue_bytes.unwrap_or(config.subscription_bytes);
        config.subscription_items = self.queue_items.unwrap_or(config.subscription_items);
        let mut join = Mesh::join(self.mesh).config(config).name(self.name).echo(self.echo);
        join = join.identity_key(Identity::from_seed(&self.seed));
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
        });
        objects::insert(MESH, mesh);
        Ok(joined)
    }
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
