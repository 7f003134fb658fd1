//! One database connection: schema setup and batched queries.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_wire::{MeshKey, NodeAddress, NodeId, RegistrationId, ResolverReply};
use tokio::sync::{Notify, oneshot};
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::PostgresStore;
use super::connect::{Connection, Driver, connect, driven, within};
use super::query::{self, QueryError, Row, array, bytea};
use crate::registry::{RegistryConfig, over_quota};
use crate::store::StoreError;

/// Timeout for reading or creating the tables on a new connection, which takes up to three statements.
const SETUP_TIMEOUT: Duration = Duration::from_secs(10);

const SCHEMA: &str = include_str!("schema.sql");

/// The format version that `SCHEMA` creates.
const FORMAT: i32 = 1;

const ABOUT: &str = "SELECT format, registrations, meshes, current_setting('synchronous_commit'), \
                     current_setting('fsync') FROM peerchannel.directory";

const LOOK_UP: &str = include_str!("look_up.sql");

/// A queued request from a directory client, with the channel for its reply. If the client drops the reply
/// receiver while the request is queued, the requested change is not applied.
#[derive(Debug)]
pub(super) struct Request<T> {
    pub(super) client: NodeId,
    pub(super) payload: T,
    /// The reply channel. If the database fails, the sender is dropped without a reply.
    pub(super) reply: oneshot::Sender<ResolverReply>,
}

/// A requested change to a registration.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) verb: Verb,
    pub(super) mesh: MeshKey,
    /// The registration id that the client sent, if any.
    pub(super) known: Option<RegistrationId>,
    pub(super) addresses: Vec<SocketAddr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Register,
    Update,
    Refresh,
    Unregister,
}

impl Verb {
    /// Returns the operation's name in `schema.sql`.
    const fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::Update => "update",
            Self::Refresh => "refresh",
            Self::Unregister => "unregister",
        }
    }
}

/// A request for other nodes of a mesh.
#[derive(Debug)]
pub(super) struct LookUp {
    pub(super) mesh: MeshKey,
    pub(super) nodes_max: i64,
}

/// A connection whose schema has been verified.
pub(super) struct Session {
    client: Client,
    /// Notified after an error or timeout to trigger a reconnect, which helps after a database failover.
    pub(super) failed: Notify,
}

/// The numbers of registrations and meshes in the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) registrations: i64,
    pub(super) meshes: i64,
}

/// The database status read when a connection opens.
#[derive(Debug, Clone, Copy)]
pub(super) struct DatabaseStatus {
    pub(super) counts: Counts,
    /// Whether a database crash may lose acknowledged commits.
    pub(super) may_lose_commits: bool,
    pub(super) is_read_only: bool,
}

impl Session {
    /// Connects, and creates the tables if they do not exist.
    pub(super) async fn open(store: &PostgresStore) -> Result<(Self, Driver, DatabaseStatus), StoreError> {
        let fault = |detail| StoreError::Database { place: store.place.clone(), detail };
        let Connection { client, mut driver, is_read_only } = connect(store).await.map_err(fault)?;
        let about = within(SETUP_TIMEOUT, driven(&mut driver, set_up(&client, is_read_only))).await;
        match about.map_err(fault)? {
            Ok(about) => Ok((Self { client, failed: Notify::new() }, driver, about)),
            Err(found) => Err(StoreError::Schema { place: store.place.clone(), found }),
        }
    }

    /// Applies the changes in order, as one transaction that is committed when this returns. Replies are in
    /// the order of the changes.
    pub(super) async fn change(
        &self,
        requests: &[Request<Change>],
        config: &RegistryConfig,
    ) -> Result<Vec<ResolverReply>, QueryError> {
        let column = |of: fn(&Request<Change>) -> Option<String>| array(requests.iter().map(of));
        let columns = [
            column(|request| Some(bytea(request.payload.mesh.as_bytes()))),
            column(|request| Some(bytea(request.client.as_bytes()))),
            column(|request| Some(request.payload.verb.name().to_owned())),
            column(|request| Some(bytea(request.payload.known?.as_bytes()))),
            column(|_| Some(bytea(&rand::random::<[u8; 16]>()))),
            column(|request| Some(format_addresses(&request.payload.addresses))),
        ]
        .join(", ");
        let lifetime = i64::try_from(config.lifetime.as_millis()).unwrap_or(i64::MAX);
        let quotas =
            [config.client_registrations_max, config.mesh_registrations_max, config.registrations_max];
        let [of_client, of_mesh, of_all] = quotas.map(|max| i64::try_from(max).unwrap_or(i64::MAX));
        let sql = format!(
            "SELECT number, encode(granted, 'hex'), quota \
             FROM peerchannel.change({columns}, {lifetime}, {of_client}, {of_mesh}, {of_all})"
        );
        let rows = query::run(&self.client, &sql).await?;
        let mut outcomes = vec![Outcome::default(); requests.len()];
        for row in &rows {
            if let Some(outcome) = outcomes.get_mut(place(row)?) {
                outcome.granted = row.bytes(1)?.map(RegistrationId::from_bytes);
                outcome.quota = row.text(2)?.map(str::to_owned);
            }
        }
        Ok(requests
            .iter()
            .zip(outcomes)
            .map(|(request, outcome)| outcome.reply(request.payload.verb, config))
            .collect())
    }

    /// Answers look-ups, in their order.
    pub(super) async fn look_up(
        &self,
        requests: &[Request<LookUp>],
    ) -> Result<Vec<ResolverReply>, QueryError> {
        let column = |of: fn(&Request<LookUp>) -> String| array(requests.iter().map(of).map(Some));
        let sql = LOOK_UP
            .replace("$1", &column(|request| bytea(request.payload.mesh.as_bytes())))
            .replace("$2", &column(|request| bytea(request.client.as_bytes())))
            .replace("$3", &column(|_| bytea(&rand::random::<[u8; 32]>())))
            .replace("$4", &column(|request| request.payload.nodes_max.to_string()));
        let rows = query::run(&self.client, &sql).await?;
        let mut found = vec![Vec::new(); requests.len()];
        for row in &rows {
            if let Some(found) = found.get_mut(place(row)?) {
                found.extend(read(row.bytes(1)?, row.text(2)?));
            }
        }
        Ok(found.into_iter().map(ResolverReply::Resolved).collect())
    }

    /// Removes expired registrations. Returns the number removed and the remaining counts.
    pub(super) async fn expire(&self, at_most: i32) -> Result<(i64, Counts), QueryError> {
        let sql = format!("SELECT expired, registrations, meshes FROM peerchannel.expire({at_most})");
        let row = query::run_one(&self.client, &sql).await?;
        Ok((row.parsed(0)?, Counts { registrations: row.parsed(1)?, meshes: row.parsed(2)? }))
    }
}

/// Creates the tables if they do not exist. If existing tables have an unsupported format, returns
/// `Ok(Err(version))`.
async fn set_up(client: &Client, is_read_only: bool) -> Result<Result<DatabaseStatus, i32>, QueryError> {
    let about = match query::run_one(client, ABOUT).await {
        Err(QueryError::Client(error)) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => {
            // This fails if another instance creates the tables concurrently, in which case the next query
            // succeeds.
            let made = query::run(client, SCHEMA).await;
            query::run_one(client, ABOUT).await.map_err(|error| made.err().unwrap_or(error))?
        }
        about => about?,
    };
    let format: i32 = about.parsed(0)?;
    if format != FORMAT {
        return Ok(Err(format));
    }
    let counts = Counts { registrations: about.parsed(1)?, meshes: about.parsed(2)? };
    let may_lose_commits = about.text(3)? == Some("off") || about.text(4)? == Some("off");
    Ok(Ok(DatabaseStatus { counts, may_lose_commits, is_read_only }))
}

/// The result of one change.
#[derive(Debug, Clone, Default)]
struct Outcome {
    /// The id of the registration that exists after the change, if any.
    granted: Option<RegistrationId>,
    /// The scope of the quota that rejected the change, such as `client` or `mesh`.
    quota: Option<String>,
}

impl Outcome {
    fn reply(self, verb: Verb, config: &RegistryConfig) -> ResolverReply {
        let lifetime = config.lifetime;
        match (verb, self.granted) {
            (Verb::Refresh, granted) => ResolverReply::Refreshed(granted.map(|_| lifetime)),
            (Verb::Unregister, _) => ResolverReply::Unregistered,
            (Verb::Register | Verb::Update, Some(registration)) => {
                ResolverReply::Registered { registration, lifetime }
            }
            (Verb::Register | Verb::Update, None) => {
                let (whose, max) = match self.quota.as_deref() {
                    Some("client") => ("this client", config.client_registrations_max),
                    Some("mesh") => ("this mesh", config.mesh_registrations_max),
                    _ => ("this directory", config.registrations_max),
                };
                ResolverReply::Refused(over_quota(whose, max))
            }
        }
    }
}

/// Returns the zero-based index, within its batch, of the request that `row` answers. The row itself holds a
/// one-based index.
fn place(row: &Row) -> Result<usize, QueryError> {
    row.parsed::<usize>(0)?.checked_sub(1).ok_or(QueryError::Malformed)
}

fn format_addresses(addresses: &[SocketAddr]) -> String {
    addresses.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",")
}

/// Parses a stored node. Returns `None` if the row is malformed.
fn read(node: Option<[u8; 32]>, addresses: Option<&str>) -> Option<NodeAddress> {
    let addresses = addresses?.split(',').filter_map(|address| address.parse().ok());
    NodeAddress::new(NodeId::from_bytes(node?), addresses)
}
