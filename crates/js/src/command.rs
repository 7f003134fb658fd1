//! The commands of calls, and their dispatch.

use std::num::NonZeroU32;
use std::time::Duration;

use peerchannel::{Bytes, Published};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::calls::Reply;
use crate::failure::Failure;
use crate::objects::{Id, find, mesh};
use crate::{join, publish, request, subscription, values};

/// A duration in milliseconds. JSON has no infinity, so `null` means no limit.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct Millis(Option<f64>);

impl From<Millis> for Duration {
    fn from(Millis(millis): Millis) -> Self {
        millis.and_then(|millis| Self::try_from_secs_f64(millis / 1e3).ok()).unwrap_or(Self::MAX)
    }
}

/// What a call does. The TypeScript side has checked the types and ranges of the arguments.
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
}

impl Command {
    /// Runs the command. Dropping the future cancels it.
    pub(crate) async fn run(self, id: Id, payload: Bytes) -> Result<Reply, Failure> {
        let done = |()| Value::Null;
        let value = match self {
            Self::MeshName(mesh) => json!(join::mesh_name(&mesh)?),
            Self::Join(options) => Box::pin(options.join()).await?,
            Self::Leave(timeout) => done(mesh()?.leave_within(timeout.into()).await?),
            Self::Refresh => done(mesh()?.refresh().await?),
            Self::Members => mesh()?.members().await?.iter().map(values::member).collect(),
            Self::WaitMembers => mesh()?.wait_members().await?.iter().map(values::member).collect(),
            Self::Status => values::status(&mesh()?.status().await?),
            Self::Stats => values::stats(&mesh()?.stats().await?),
            Self::Credential => join::credential(&*mesh()?),
            Self::Rights => json!(mesh()?.rights().to_string()),
            Self::SetMetadata => done(mesh()?.set_metadata(payload).await?),
            Self::Invite(lifetime) => json!(mesh()?.invite(lifetime.map(Into::into)).await?),
            Self::AdmitByTicket(lifetime, uses) => {
                json!(mesh()?.admit_by_ticket(lifetime.into(), uses).await?)
            }
            Self::RevokeTicket(ticket) => done(Box::pin(mesh()?.revoke_ticket(&ticket)).await?),
            Self::Publish(options) => options.publish(id, payload).await?,
            Self::Committed(receipt) => done(find::<Published>(receipt)?.committed().await?),
            Self::Delivered(receipt, timeout) => {
                let reached = find::<Published>(receipt)?.delivered_within(timeout.into()).await?;
                json!({ "members": reached.members, "of": reached.of })
            }
            Self::Stored(receipt, copies, timeout) => {
                done(Box::pin(find::<Published>(receipt)?.stored_within(copies, timeout.into())).await?)
            }
            Self::Subscribe(options) => done(Box::pin(options.subscribe(id)).await?),
            Self::ReadMessages(reader) => return subscription::read_messages(reader).await,
            Self::Events => done(subscription::events(id)?),
            Self::ReadEvents(reader) => subscription::read_events(reader).await?,
            Self::Request(options) => return Box::pin(options.request(payload)).await,
            Self::Serve(channel, concurrency) => done(request::serve(id, &channel, concurrency)?),
            Self::Accept(server) => return request::accept(id, server).await,
            Self::Answer(request, error) => {
                done(request::answer(request, error.map_or(Ok(payload), Err)).await?)
            }
        };
        Ok(value.into())
    }
}
