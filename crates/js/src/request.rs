//! Outgoing requests, and the serving of incoming ones.

use std::time::Duration;

use peerchannel::error::{Left, RequestError};
use peerchannel::request::{IncomingRequest, REQUEST_MAX, Requests};
use peerchannel::{Bytes, NodeId};
use peerchannel_runtime::time::{Instant, timeout};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::Mutex;

use crate::calls::Reply;
use crate::command::Millis;
use crate::failure::Failure;
use crate::objects::{self, Id};

#[derive(Deserialize)]
pub(crate) struct Options {
    channel: String,
    /// A node id, or `None` for any member that serves the channel.
    to: Option<String>,
    failover: bool,
    timeout: Millis,
}

impl Options {
    pub(crate) async fn request(self, payload: Bytes) -> Result<Reply, Failure> {
        let (mesh, limit, began) = (objects::mesh()?, Duration::from(self.timeout), Instant::now());
        let channel = mesh.try_channel(&self.channel).map_err(Failure::invalid)?;
        let to = self.to.map(|to| to.parse::<NodeId>()).transpose().map_err(Failure::invalid)?;
        // A request right after joining waits for the first member list.
        timeout(limit, mesh.wait_members()).await.map_err(|_| RequestError::Nobody)??;
        let rest = limit.saturating_sub(began.elapsed());
        let result = if let Some(to) = to {
            channel.request(to, payload).within(rest).await.map(|body| (to, body))
        } else {
            let request = channel.request_any(payload).within(rest);
            let request = if self.failover { request } else { request.no_failover() };
            request.await.map(|reply| (reply.from, reply.body))
        };
        match result {
            Ok((from, payload)) => Ok(Reply { json: json!(from.to_string()).to_string(), payload }),
            Err(RequestError::TimedOut(_)) => Err(RequestError::TimedOut(limit).into()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Makes the requests of a channel the object `id`.
pub(crate) fn serve(id: Id, channel: &str, concurrency: usize) -> Result<(), Failure> {
    let channel = objects::mesh()?.try_channel(channel).map_err(Failure::invalid)?;
    objects::insert(id, Mutex::new(channel.requests().concurrency(concurrency)));
    Ok(())
}

/// Waits for a request, which becomes the object `id`.
pub(crate) async fn accept(id: Id, server: Id) -> Result<Reply, Failure> {
    let request = objects::find::<Mutex<Requests>>(server)?.lock().await.next().await.ok_or(Left)?;
    let json = json!({ "sender": request.from.to_string(), "senderName": request.name.as_str() }).to_string();
    let payload = request.payload.clone();
    objects::insert(id, Mutex::new(Some(request)));
    Ok(Reply { json, payload })
}

/// Sends the reply to a request, or the reason for its failure.
pub(crate) async fn answer(id: Id, result: Result<Bytes, String>) -> Result<(), Failure> {
    let request = objects::find::<Mutex<Option<IncomingRequest>>>(id)?.lock().await.take().ok_or(Left)?;
    objects::remove(id);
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
