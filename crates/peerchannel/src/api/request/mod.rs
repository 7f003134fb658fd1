//! Requests: messages to members that expect a reply.
//!
//! A [`Request`] goes to one member, a [`RequestAny`] to one member after another until one replies, and a
//! [`RequestAll`] to all members. The responder reads them from
//! [`Channel::requests`](crate::Channel::requests), which limits how many are pending at a time. Each request
//! has its own byte stream (`exchange.rs`; docs/protocol.md section 5.9), so a long reply or a slow peer
//! blocks no other request, and closing the stream signals cancellation.

mod all;
mod any;
mod incoming;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::{MemberStatus, NodeId};
use rand::seq::SliceRandom as _;
use tokio::time::timeout;

use super::channel::Channel;
use crate::driver::Command;
use crate::driver::connect_to_member;
use crate::net::{REQUEST_MAX, exchange};
use crate::types::{Left, MemberInfo, RequestError, log_target};

pub use all::{Replies, RequestAll};
pub use any::RequestAny;
pub use incoming::{IncomingRequest, Requests};

/// Default request timeout (a guess: about as long as a person waits).
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// The boxed future of a request builder's `IntoFuture`.
type RequestFuture<T> = std::pin::Pin<Box<dyn Future<Output = Result<T, RequestError>> + Send>>;

/// Decodes the payload of a reply.
pub(crate) type Decoder<T> = fn(Bytes) -> Result<T, prost::DecodeError>;

/// A reply and its sender.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reply<T = Bytes> {
    /// The member that replied.
    pub from: NodeId,
    /// The body of the reply.
    pub body: T,
}

/// A request to one member: set options, then `.await` the reply.
///
/// Created by [`Channel::request`]. Dropping the future cancels the request and notifies the responder.
#[must_use = "a request is sent when it is awaited"]
pub struct Request<T = Bytes> {
    member: NodeId,
    spec: RequestSpec<T>,
}

impl<T> Request<T> {
    pub(crate) const fn new(member: NodeId, spec: RequestSpec<T>) -> Self {
        Self { member, spec }
    }

    /// Sets the overall timeout; default 10 s.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use std::time::Duration;
    /// use peerchannel::error::RequestError;
    ///
    /// let _never_read = bob.channel("clock").requests();
    /// let request = ann.channel("clock").request(bob.node_id(), "what time is it?");
    /// let outcome = request.within(Duration::from_millis(50)).await;
    /// assert!(matches!(outcome, Err(RequestError::TimedOut(_))));
    /// # Ok(()) }
    /// ```
    pub const fn within(mut self, within: Duration) -> Self {
        self.spec.within = within;
        self
    }
}

impl<T: Send + 'static> IntoFuture for Request<T> {
    type Output = Result<T, RequestError>;
    type IntoFuture = RequestFuture<T>;

    fn into_future(self) -> RequestFuture<T> {
        Box::pin(async move { self.spec.ask(self.member).await })
    }
}

impl<T> fmt::Debug for Request<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request").field("member", &self.member.short()).finish_non_exhaustive()
    }
}

/// The parts of a request that do not depend on its recipient.
pub(crate) struct RequestSpec<T> {
    channel: Channel,
    payload: Bytes,
    decode: Decoder<T>,
    within: Duration,
}

impl RequestSpec<Bytes> {
    pub(crate) fn new(channel: Channel, payload: Bytes) -> Self {
        Self { channel, payload, decode: Ok, within: DEFAULT_TIMEOUT }
    }
}

impl<T> RequestSpec<T> {
    /// Replaces the decoder of replies.
    pub(crate) fn with_decoder<U>(self, decode: Decoder<U>) -> RequestSpec<U> {
        let Self { channel, payload, within, .. } = self;
        RequestSpec { channel, payload, decode, within }
    }

    /// Sends the request to one member and awaits its reply, within the overall timeout.
    async fn ask(&self, member: NodeId) -> Result<T, RequestError> {
        let channel = self.channel.name().map_err(Clone::clone)?;
        let driver = self.channel.driver();
        if self.payload.len() > REQUEST_MAX {
            return Err(RequestError::TooLarge { size: self.payload.len(), limit: REQUEST_MAX });
        }
        let exchange = async {
            let _turn = driver.turns().take(member).await;
            exchange::ask(
                connect_to_member(&driver.weak_commands(), member).await?,
                channel,
                self.payload.clone(),
            )
            .await
        };
        let reply =
            timeout(self.within, exchange).await.map_err(|_| RequestError::TimedOut(self.within))??;
        (self.decode)(reply).map_err(RequestError::Invalid)
    }

    /// Returns the other known members that are alive and not suspended, in random order.
    async fn candidates(&self) -> Result<Vec<NodeId>, Left> {
        let members = self.channel.driver().ask(Command::Members).await?;
        let is_active =
            |member: &&MemberInfo| member.status == MemberStatus::Alive && !member.suspended && !member.own;
        let mut candidates: Vec<NodeId> =
            members.iter().filter(is_active).map(|member| member.node).collect();
        candidates.shuffle(&mut rand::rng());
        Ok(candidates)
    }
}

/// Concurrent requests to several members. Dropping it cancels them.
struct InFlight<T> {
    spec: Arc<RequestSpec<T>>,
    tasks: tokio::task::JoinSet<(NodeId, Result<T, RequestError>)>,
}

impl<T: Send + 'static> InFlight<T> {
    fn new(spec: RequestSpec<T>) -> Self {
        Self { spec: Arc::new(spec), tasks: tokio::task::JoinSet::new() }
    }

    fn send(&mut self, member: NodeId) {
        let spec = self.spec.clone();
        self.tasks.spawn(async move { (member, spec.ask(member).await) });
    }

    /// Waits for the next request to finish; `None` if none is in flight. Cancel safe.
    async fn next(&mut self) -> Option<(NodeId, Result<T, RequestError>)> {
        loop {
            match self.tasks.join_next().await? {
                Ok(outcome) => return Some(outcome),
                // The decoder does not panic, so the task was cancelled by a runtime shutdown.
                Err(error) => tracing::debug!(
                    target: log_target::REQUEST, %error, "a request ended without a result"
                ),
            }
        }
    }

    fn len(&self) -> usize {
        self.tasks.len()
    }
}
