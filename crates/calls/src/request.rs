//! Outgoing requests, and the serving of incoming ones.

use std::sync::Arc;
use std::time::Duration;

use peerchannel::error::{Left, RequestError};
use peerchannel::request::{IncomingRequest, REQUEST_MAX, Requests};
use peerchannel::{Bytes, Mesh};
use peerchannel_runtime::time::Instant;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::{Mutex, watch};

use crate::failure::Failure;
use crate::member::Lookup;
use crate::millis::Millis;
use crate::reply::Reply;

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Options {
    channel: String,
    /// A name or a node id, or `None` for any member that serves the channel.
    to: Option<String>,
    failover: bool,
    timeout: Millis,
}

impl Default for Options {
    fn default() -> Self {
        Self { channel: String::new(), to: None, failover: true, timeout: Millis(Duration::from_secs(10)) }
    }
}

impl Options {
    pub(crate) async fn request(self, mesh: &Mesh, payload: Bytes) -> Result<Reply, Failure> {
        let limit = Duration::from(self.timeout);
        let began = Instant::now();
        let channel = mesh.try_channel(&self.channel).map_err(Failure::invalid)?;
        let to = match self.to {
            Some(member) => Some(Lookup::new(member, Some(self.timeout)).node(mesh).await?),
            None => None,
        };
        let rest = limit.saturating_sub(began.elapsed());
        let result = if let Some(to) = to {
            channel.request(to, payload).wait_members().within(rest).await.map(|body| (to, body))
        } else {
            let request = channel.request_any(payload).wait_members().within(rest);
            let request = if self.failover { request } else { request.no_failover() };
            request.await.map(|reply| (reply.from, reply.body))
        };
        match result {
            Ok((from, payload)) => Ok(Reply::new(json!(from.to_string()).to_string(), payload)),
            Err(RequestError::TimedOut(_)) => Err(RequestError::TimedOut(limit).into()),
            Err(error) => Err(error.into()),
        }
    }
}

/// The requests of a channel. Dropping it ends the waits for them.
pub(crate) struct Server {
    requests: Arc<Mutex<Requests>>,
    exists: watch::Sender<()>,
}

/// Makes the requests of a channel the call's object.
pub(crate) fn serve(mesh: &Mesh, channel: &str, concurrency: usize) -> Result<Reply, Failure> {
    let channel = mesh.try_channel(channel).map_err(Failure::invalid)?;
    if concurrency == 0 {
        return Err(Failure::invalid("the concurrency must be at least 1"));
    }
    let requests = Arc::new(Mutex::new(channel.requests().concurrency(concurrency)));
    Ok(Reply::of_object(Server { requests, exists: watch::Sender::new(()) }))
}

/// Waits for a request, which becomes the call's object.
///
/// It fails once the server is released, so a host can stop without releasing a request that has just arrived.
pub(crate) async fn accept(server: Arc<Server>) -> Result<Reply, Failure> {
    let (requests, mut exists) = (server.requests.clone(), server.exists.subscribe());
    drop(server);
    let request = tokio::select! {
        biased;
        _ = exists.changed() => return Err(Failure::new("ClosedError", "it is closed")),
        request = async { requests.lock().await.next().await } => request.ok_or(Left)?,
    };
    let json = json!({ "sender": request.from.to_string(), "senderName": request.name.as_str() }).to_string();
    Ok(Reply::new(json, request.payload.clone()).with_object(Mutex::new(Some(request))))
}

/// Sends the reply to a request, or the reason for its failure.
pub(crate) async fn answer(
    request: Arc<Mutex<Option<IncomingRequest>>>,
    result: Result<Bytes, String>,
) -> Result<(), Failure> {
    let request = request.lock().await.take().ok_or(Left)?;
    // An error means that the requester has given up, which the server cannot remedy.
    let _ = match result {
        Ok(reply) if reply.len() > REQUEST_MAX => {
            request.fail(format!("the reply has {} bytes, the limit is {REQUEST_MAX}", reply.len())).await
        }
        Ok(reply) => request.reply(reply).await,
        Err(reason) => request.fail(reason).await,
    };
    Ok(())
}
