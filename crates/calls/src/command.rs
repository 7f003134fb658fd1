//! The commands of calls, and their dispatch.

use std::num::NonZeroU32;
use std::time::Duration;

use peerchannel::{Bytes, Published};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::dispatcher::{Dispatcher, Id};
use crate::failure::Failure;
#[cfg(not(target_family = "wasm"))]
use crate::group;
use crate::reply::Reply;
use crate::{join, publish, request, subscription, values};

/// A duration in milliseconds. JSON has no infinity, so `null` means no limit.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(try_from = "Option<f64>")]
pub(crate) struct Millis(pub(crate) Duration);

impl TryFrom<Option<f64>> for Millis {
    type Error = &'static str;

    fn try_from(millis: Option<f64>) -> Result<Self, Self::Error> {
        let millis = millis.unwrap_or(f64::INFINITY);
        if millis < 0.0 {
            return Err("a duration must not be negative");
        }
        Ok(Self(Duration::try_from_secs_f64(millis / 1e3).unwrap_or(Duration::MAX)))
    }
}

impl From<Millis> for Duration {
    fn from(Millis(duration): Millis) -> Self {
        duration
    }
}

/// What a call does. `crates/js/lib/protocol.ts` mirrors it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Command {
    MeshName(String),
    Join(Box<join::Options>),
    Leave(Millis),
    Refresh,
    Members,
    WaitMembers,
    Status,
    Stats,
    Credential,
    Rights,
    SetMetadata,
    Invite(Option<Millis>),
    AdmitByTicket(Millis, Option<NonZeroU32>),
    RevokeTicket(String),
    Publish(publish::Options),
    Committed(Id),
    Delivered(Id, Millis),
    Stored(Id, usize, Millis),
    Subscribe(subscription::Options),
    ReadMessages(Id),
    Events,
    ReadEvents(Id),
    Request(request::Options),
    Serve(String, usize),
    Accept(Id),
    Answer(Id, Option<String>),
    #[cfg(not(target_family = "wasm"))]
    Consume(group::Options),
    #[cfg(not(target_family = "wasm"))]
    NextJob(Id),
    #[cfg(not(target_family = "wasm"))]
    FinishJob(Id, group::Verdict),
    #[cfg(not(target_family = "wasm"))]
    CloseWorker(Id),
}

impl Command {
    /// Runs the command. Dropping the future cancels it.
    pub(crate) async fn run(self, node: &Dispatcher, payload: Bytes) -> Result<Reply, Failure> {
        let done = |()| Value::Null;
        let mesh = || node.mesh();
        let value = match self {
            Self::MeshName(mesh) => json!(join::mesh_name(&mesh)?),
            Self::Join(options) => Box::pin(options.join(node)).await?,
            Self::Leave(timeout) => done(mesh()?.leave_within(timeout.into()).await?),
            Self::Refresh => done(mesh()?.refresh().await?),
            Self::Members => mesh()?.members().await?.iter().map(values::member).collect(),
            Self::WaitMembers => mesh()?.wait_members().await?.iter().map(values::member).collect(),
            Self::Status => values::status(&mesh()?.status().await?),
            Self::Stats => values::stats(&mesh()?.stats().await?),
            Self::Credential => join::credential(mesh()?),
            Self::Rights => json!(mesh()?.rights().to_string()),
            Self::SetMetadata => done(mesh()?.set_metadata(payload).await?),
            Self::Invite(lifetime) => json!(mesh()?.invite(lifetime.map(Into::into)).await?),
            Self::AdmitByTicket(lifetime, uses) => {
                json!(mesh()?.admit_by_ticket(lifetime.into(), uses).await?)
            }
            Self::RevokeTicket(ticket) => done(Box::pin(mesh()?.revoke_ticket(&ticket)).await?),
            Self::Publish(options) => return options.publish(mesh()?, node.turns(), payload).await,
            Self::Committed(receipt) => done(node.find::<Published>(receipt)?.committed().await?),
            Self::Delivered(receipt, timeout) => {
                let reached = node.find::<Published>(receipt)?.delivered_within(timeout.into()).await?;
                json!({ "members": reached.members, "of": reached.of })
            }
            Self::Stored(receipt, copies, timeout) => {
                done(Box::pin(node.find::<Published>(receipt)?.stored_within(copies, timeout.into())).await?)
            }
            Self::Subscribe(options) => return Box::pin(options.subscribe(mesh()?)).await,
            Self::ReadMessages(reader) => return subscription::read_messages(node.find(reader)?).await,
            Self::Events => return Ok(subscription::events(mesh()?)),
            Self::ReadEvents(reader) => subscription::read_events(node.find(reader)?).await?,
            Self::Request(options) => return Box::pin(options.request(mesh()?, payload)).await,
            Self::Serve(channel, concurrency) => return request::serve(mesh()?, &channel, concurrency),
            Self::Accept(server) => return request::accept(node.find(server)?).await,
            Self::Answer(id, error) => {
                let request = node.find(id)?;
                node.release(id);
                done(request::answer(request, error.map_or(Ok(payload), Err)).await?)
            }
            #[cfg(not(target_family = "wasm"))]
            Self::Consume(options) => return options.consume(mesh()?),
            #[cfg(not(target_family = "wasm"))]
            Self::NextJob(worker) => return node.find::<group::Worker>(worker)?.next_job().await,
            #[cfg(not(target_family = "wasm"))]
            Self::FinishJob(job, verdict) => done(verdict.apply(&*node.find(job)?)?),
            #[cfg(not(target_family = "wasm"))]
            Self::CloseWorker(worker) => done(node.find::<group::Worker>(worker)?.close().await?),
        };
        Ok(value.into())
    }
}
