//! A resolver that the other language implements, by reading queries and answering them.

use std::net::SocketAddr;

use data_encoding::HEXLOWER;
use peerchannel::resolver::{BoxFuture, Found, Lease, MeshKey, Registration, Resolver, ResolverError};
use rand::seq::SliceRandom as _;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc, oneshot};

use crate::failure::Failure;
use crate::millis::Millis;
use crate::reply::Reply;

/// Maximum number of unread queries. The node has at most a lookup and a registration in progress.
const UNREAD_MAX: usize = 4;

/// Makes the queries of a new resolver the call's object.
pub(crate) fn create(description: String) -> Reply {
    let (queries, unread) = mpsc::channel(UNREAD_MAX);
    Reply::of_object(Queries { resolver: Foreign { description, queries }, unread: Mutex::new(unread) })
}

/// The other language's end of a resolver.
pub(crate) struct Queries {
    resolver: Foreign,
    unread: Mutex<mpsc::Receiver<Query>>,
}

struct Query {
    head: Value,
    answer: oneshot::Sender<Answer>,
}

/// A query that the other language has read, or `None` once it has answered.
type OpenQuery = Mutex<Option<oneshot::Sender<Answer>>>;

impl Queries {
    /// Returns the node's end.
    pub(crate) fn resolver(&self) -> impl Resolver {
        self.resolver.clone()
    }

    /// Waits for a query, which becomes the call's object.
    pub(crate) async fn next(&self) -> Result<Reply, Failure> {
        let query = self.unread.lock().await.recv().await;
        let Query { head, answer } = query.ok_or_else(|| Failure::new("ClosedError", "it is closed"))?;
        Ok(Reply::from(head).with_object(OpenQuery::new(Some(answer))))
    }
}

/// The result of a query.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Answer {
    /// The addresses of each node that was found.
    nodes: Vec<Vec<SocketAddr>>,
    /// How long a registration lasts, if not forever.
    lease: Option<Millis>,
    error: Option<String>,
}

impl Answer {
    pub(crate) fn give(self, query: &OpenQuery) -> Result<(), Failure> {
        let answer = query.try_lock().ok().and_then(|mut answer| answer.take());
        let answer = answer.ok_or_else(|| Failure::invalid("the query already has an answer"))?;
        // An error means that the node has given up, and reported that.
        let _ = answer.send(self);
        Ok(())
    }
}

#[derive(Debug, Clone)]
struct Foreign {
    description: String,
    queries: mpsc::Sender<Query>,
}

impl Foreign {
    async fn ask(&self, head: Value) -> Result<Answer, ResolverError> {
        let unavailable = |reason: &str| ResolverError::Unavailable {
            what: self.description.clone(),
            reason: reason.to_owned(),
        };
        let (answer, answered) = oneshot::channel();
        self.queries.send(Query { head, answer }).await.map_err(|_| unavailable("it is closed"))?;
        let answer = answered.await.map_err(|_| unavailable("it gave no answer"))?;
        match &answer.error {
            Some(reason) => Err(unavailable(reason)),
            None => Ok(answer),
        }
    }

    async fn announce(&self, kind: &str, registration: &Registration) -> Result<Lease, ResolverError> {
        let Registration { mesh, node, addresses } = registration;
        let head = json!({
            "type": kind,
            "mesh": HEXLOWER.encode(mesh.as_bytes()),
            "nodeId": node.to_string(),
            "addresses": addresses,
        });
        Ok(Lease { lifetime: self.ask(head).await?.lease.map(Into::into) })
    }
}

impl Resolver for Foreign {
    fn resolve(&self, mesh: MeshKey, max: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        Box::pin(async move {
            let head = json!({ "type": "resolve", "mesh": HEXLOWER.encode(mesh.as_bytes()), "max": max });
            let mut nodes = self.ask(head).await?.nodes;
            nodes.retain(|addresses| !addresses.is_empty());
            nodes.shuffle(&mut rand::rng());
            Ok(nodes.into_iter().take(max).map(|addresses| Found { node: None, addresses }).collect())
        })
    }

    fn describe(&self) -> String {
        self.description.clone()
    }

    fn register<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        Box::pin(self.announce("register", registration))
    }

    fn refresh<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        self.register(registration)
    }

    fn unregister<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<(), ResolverError>> {
        Box::pin(async move { self.announce("unregister", registration).await.map(drop) })
    }
}
