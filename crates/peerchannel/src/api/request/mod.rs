//! Requests: messages to members that expect a reply.
//!
//! A [`Request`] goes to one member, a [`RequestAny`] to one free worker, and a [`RequestAll`] to all
//! members. The responder reads them from [`Channel::requests`](crate::Channel::requests), which limits how
//! many are pending at a time. Each request in flight has a byte stream to itself (docs/protocol.md section
//! 5.9), so a long reply or a slow peer blocks no other request, and closing the stream signals cancellation.

mod all;
mod any;
mod entry;
mod incoming;
mod one;

use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::time::{Instant, sleep, timeout};
use peerchannel_wire::{ChannelName, NodeId};

use super::channel::Channel;
use crate::net::REQUEST_MAX;
use crate::types::{Left, RequestError};

pub use all::{Replies, RequestAll};
pub use any::{Outcome, RequestAny};
pub use incoming::{IncomingRequest, Requests};
pub use one::Request;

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

/// The parts of a request that do not depend on its recipient.
pub(crate) struct RequestSpec<T> {
    channel: Channel,
    payload: Bytes,
    decode: Decoder<T>,
    within: Duration,
    waits_for_members: bool,
    /// The part of the timeout that the wait for the member list has used.
    waited: Duration,
}

impl RequestSpec<Bytes> {
    pub(crate) fn new(channel: Channel, payload: Bytes) -> Self {
        Self {
            channel,
            payload,
            decode: Ok,
            within: DEFAULT_TIMEOUT,
            waits_for_members: false,
            waited: Duration::ZERO,
        }
    }
}

impl<T> RequestSpec<T> {
    /// Replaces the decoder of replies.
    pub(crate) fn with_decoder<U>(self, decode: Decoder<U>) -> RequestSpec<U> {
        let Self { channel, payload, within, waits_for_members, waited, .. } = self;
        RequestSpec { channel, payload, decode, within, waits_for_members, waited }
    }

    /// Returns the channel's name if the request is valid.
    fn check(&self) -> Result<&ChannelName, RequestError> {
        let channel = self.channel.name().map_err(Clone::clone)?;
        self.channel.driver().info().rights().check_publish(channel)?;
        if self.payload.len() > REQUEST_MAX {
            return Err(RequestError::TooLarge { size: self.payload.len(), limit: REQUEST_MAX });
        }
        Ok(channel)
    }

    /// Waits for the first member list, if the caller has asked for that. Only the first call waits.
    async fn wait_members(&mut self) -> Result<(), RequestError> {
        if std::mem::take(&mut self.waits_for_members) {
            let began = Instant::now();
            let known = self.channel.driver().host().wait_members();
            timeout(self.within, known).await.map_err(|_| RequestError::Nobody)??;
            self.waited = began.elapsed();
        }
        Ok(())
    }

    const fn remaining(&self) -> Duration {
        self.within.saturating_sub(self.waited)
    }

    /// Runs the request until it ends, this node has left the mesh, or the timeout expires.
    async fn until_timeout(
        &self,
        request: impl Future<Output = Result<Bytes, RequestError>>,
    ) -> Result<Result<Bytes, RequestError>, Interruption> {
        tokio::select! {
            biased;
            result = request => Ok(result),
            () = self.channel.driver().stopped() => Err(Interruption::Left),
            () = sleep(self.remaining()) => Err(Interruption::Timeout(self.within)),
        }
    }

    fn decode(&self, reply: Bytes) -> Result<T, RequestError> {
        (self.decode)(reply).map_err(RequestError::Invalid)
    }
}

/// Why a request was abandoned before it had a result.
#[derive(Debug, Clone, Copy)]
enum Interruption {
    Timeout(Duration),
    Left,
}

impl Interruption {
    /// Returns the error of a request that a member has or may have received.
    fn after_sending(self) -> RequestError {
        match self {
            Self::Timeout(within) => RequestError::TimedOut(within),
            Self::Left => RequestError::Gone("this node left the mesh".to_owned()),
        }
    }

    /// Returns the error of a request that was still waiting, because of `cause`.
    fn before_sending(self, cause: RequestError) -> RequestError {
        match self {
            Self::Timeout(_) => cause,
            Self::Left => Left.into(),
        }
    }
}

// A derived implementation would require `T: Clone`.
impl<T> Clone for RequestSpec<T> {
    fn clone(&self) -> Self {
        Self { channel: self.channel.clone(), payload: self.payload.clone(), ..*self }
    }
}
