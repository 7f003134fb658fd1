//! Requests: a message to a member that is answered.
//!
//! A [`Request`] goes to one member, a [`RequestAny`] to whoever answers first, a [`RequestAll`] to
//! everybody. The other end takes them from [`Channel::requests`](crate::Channel::requests), as many
//! at a time as there are permits. Each travels on a byte stream of its own
//! (`exchange.rs`; docs/protocol.md section 5.9): a long answer holds up no other, whoever is slow
//! slows down nobody else, and who does not wait any more is known by the end of the stream.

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
use crate::driver::approach;
use crate::net::{REQUEST_MAX, exchange};
use crate::types::{Left, MemberInfo, RequestError, log_target};

pub use all::{Replies, RequestAll};
pub use any::RequestAny;
pub use incoming::{IncomingRequest, Requests};

/// How long a request may take unless told otherwise (a guess: a person gives up about then).
const WITHIN: Duration = Duration::from_secs(10);

/// A future on the heap, as the builders need one for `.await`.
type Asking<T> = std::pin::Pin<Box<dyn Future<Output = Result<T, RequestError>> + Send>>;

/// What a reply is made of its bytes.
pub(crate) type Read<T> = fn(Bytes) -> Result<T, prost::DecodeError>;

/// A reply and its sender.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reply<T = Bytes> {
    /// The member.
    pub from: NodeId,
    /// Its reply.
    pub body: T,
}

/// A request to one member: set options, then `.await` the reply.
///
/// Created by [`Channel::request`]. Dropping the future cancels the request and notifies the responder.
#[must_use = "a request is sent when it is awaited"]
pub struct Request<T = Bytes> {
    member: NodeId,
    question: Question<T>,
}

impl<T> Request<T> {
    pub(crate) const fn new(member: NodeId, question: Question<T>) -> Self {
        Self { member, question }
    }

    /// The overall timeout; default 10 s.
    pub const fn within(mut self, within: Duration) -> Self {
        self.question.within = within;
        self
    }
}

impl<T: Send + 'static> IntoFuture for Request<T> {
    type Output = Result<T, RequestError>;
    type IntoFuture = Asking<T>;

    fn into_future(self) -> Asking<T> {
        Box::pin(async move { self.question.ask(self.member).await })
    }
}

impl<T> fmt::Debug for Request<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request").field("member", &self.member.short()).finish_non_exhaustive()
    }
}

/// What is asked, whoever it is asked.
pub(crate) struct Question<T> {
    channel: Channel,
    payload: Bytes,
    read: Read<T>,
    within: Duration,
}

impl Question<Bytes> {
    pub(crate) fn new(channel: Channel, payload: Bytes) -> Self {
        Self { channel, payload, read: Ok, within: WITHIN }
    }
}

impl<T> Question<T> {
    /// The same question, whose replies are something else than bytes.
    pub(crate) fn of<U>(self, read: Read<U>) -> Question<U> {
        let Self { channel, payload, within, .. } = self;
        Question { channel, payload, read, within }
    }

    /// Asks one member, within the time for everything.
    async fn ask(&self, member: NodeId) -> Result<T, RequestError> {
        let channel = self.channel.name().map_err(Clone::clone)?;
        let driver = self.channel.driver();
        if self.payload.len() > REQUEST_MAX {
            return Err(RequestError::TooLarge { size: self.payload.len(), limit: REQUEST_MAX });
        }
        let exchange = async {
            let _turn = driver.turns().take(member).await;
            exchange::ask(approach(&driver.weak_commands(), member).await?, channel, self.payload.clone())
                .await
        };
        let reply =
            timeout(self.within, exchange).await.map_err(|_| RequestError::TimedOut(self.within))??;
        (self.read)(reply).map_err(RequestError::Invalid)
    }

    /// The other members that take part, as far as they are known here, in random order.
    async fn others(&self) -> Result<Vec<NodeId>, Left> {
        let members = self.channel.driver().ask(Command::Members).await?;
        let there =
            |member: &&MemberInfo| member.status == MemberStatus::Alive && !member.suspended && !member.own;
        let mut others: Vec<NodeId> = members.iter().filter(there).map(|member| member.node).collect();
        others.shuffle(&mut rand::rng());
        Ok(others)
    }
}

/// Asks members side by side. They are asked no more when it is dropped.
struct Asked<T> {
    question: Arc<Question<T>>,
    asking: tokio::task::JoinSet<(NodeId, Result<T, RequestError>)>,
}

impl<T: Send + 'static> Asked<T> {
    fn new(question: Question<T>) -> Self {
        Self { question: Arc::new(question), asking: tokio::task::JoinSet::new() }
    }

    fn ask(&mut self, member: NodeId) {
        let question = self.question.clone();
        self.asking.spawn(async move { (member, question.ask(member).await) });
    }

    /// The next that is over; `None` if nobody is being asked. Cancel safe.
    async fn next(&mut self) -> Option<(NodeId, Result<T, RequestError>)> {
        loop {
            match self.asking.join_next().await? {
                Ok(ended) => return Some(ended),
                // `read` is ours and does not panic; a runtime that shuts down cancels.
                Err(error) => tracing::debug!(
                    target: log_target::REQUEST, %error, "a request ended without a result"
                ),
            }
        }
    }

    fn len(&self) -> usize {
        self.asking.len()
    }
}
