//! The requests that layers below the driver send to it.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use peerchannel_catchup::Cut;
use peerchannel_mesh::DirectError;
use peerchannel_wire::{Channels, NodeId};
use tokio::sync::{mpsc, oneshot};

use super::publish::PublishRequest;
use crate::net::PeerRoute;
use crate::types::{Left, MemberInfo};

/// A request that only the driver's task can execute.
pub(crate) enum Request {
    /// Publishes a message.
    Publish(PublishRequest),
    /// Returns a route to a member. Set `silent` if the member did not answer on the known route; the driver
    /// then uses hole punching.
    Reach { member: NodeId, silent: bool, reply: oneshot::Sender<Result<PeerRoute, DirectError>> },
    /// Lists the members.
    Members(oneshot::Sender<Vec<MemberInfo>>),
    /// Returns the positions of the streams in the given channels.
    Positions { channels: Channels, reply: oneshot::Sender<Cut> },
}

/// The driver's command channel, limited to [`Request`]s. They stay in order with the handles' commands.
#[derive(Clone)]
pub(crate) struct Mailbox(Arc<dyn Fn(Request) -> BoxFuture<'static, Result<(), Left>> + Send + Sync>);

impl Mailbox {
    pub(crate) fn new<C: Send + 'static>(commands: mpsc::WeakSender<C>, wrap: fn(Request) -> C) -> Self {
        Self(Arc::new(move |request| {
            let commands = commands.upgrade();
            Box::pin(async move { commands.ok_or(Left)?.send(wrap(request)).await.map_err(|_| Left) })
        }))
    }

    /// Sends a request and waits for its reply, without keeping the mesh joined in the meantime.
    pub(super) async fn ask<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> Request,
    ) -> Result<T, Left> {
        let (reply, answer) = oneshot::channel();
        (self.0)(request(reply)).await?;
        answer.await.map_err(|_| Left)
    }
}
