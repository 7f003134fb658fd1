//! Typed RPC from protobuf service definitions: one-way calls to all members, and requests.
//!
//! A contract is a protobuf service. From it, the crate `peerchannel-build` generates a proxy, whose methods
//! call the other members, and a handler trait for the calls that this node receives:
//!
//! ```protobuf
//! service Chat {
//!   rpc Say(Line) returns (google.protobuf.Empty); // to every member: a message
//!   rpc Topic(Room) returns (Line);                // to one, to any or to all: a request
//! }
//! ```
//!
//! ```ignore
//! let chat = ChatProxy::new(&mesh);
//! chat.say(&Line { text: "hello".into() }).await?;
//! let topic = chat.topic(bob, &Room {}).await?;
//!
//! tokio::spawn(MyHandler.serve(&mesh)); // impl ChatHandler for MyHandler
//! ```
//!
//! Each service uses one channel, by default named after the service's full name. One-way calls are messages
//! in that channel, so each handler gets them exactly once and in the caller's order, or gets a loss report.
//! Calls with a reply are [requests](crate::Channel::request). Members with another version of the contract
//! ignore the methods they do not know.
//!
//! This module is the runtime of the generated code. A handler needs only [`Caller`], [`Failure`] and
//! [`Missed`].

mod names;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use peerchannel_wire::{MemberName, NodeId};
use prost::Message as _;
use thiserror::Error;
use tokio::task::JoinSet;

use self::names::NameLookup;
use crate::api::{
    Channel, IncomingRequest, Published, Request, RequestAll, RequestAny, Requests, Subscription,
};
use crate::driver::DriverHandle;
use crate::types::{Author, Gap, Incoming, Incomplete, PublishError};

/// Includes the code that `peerchannel-build` generated for a protobuf package. Give it its own module:
///
/// ```ignore
/// mod chat {
///     peerchannel::include_proto!("chat");
/// }
/// ```
#[macro_export]
macro_rules! include_proto {
    ($package:literal) => {
        include!(concat!(env!("OUT_DIR"), "/", $package, ".rs"));
    };
}

/// The member that made a call.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Caller {
    /// The caller's id, authenticated as the publisher of the message or the peer of the request.
    pub node: NodeId,
    /// The caller's display name; not unique. Empty if it is still unknown after a wait of a few seconds.
    pub name: MemberName,
}

impl fmt::Display for Caller {
    /// Writes the name, or the short id if there is none, escaped for a terminal.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Author { name: &self.name, node: self.node }.fmt(f)
    }
}

/// A handler's error, whose text the caller gets as [`RequestError::Failed`](crate::RequestError::Failed).
/// The `?` operator converts any error into one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure(String);

impl Failure {
    /// Creates a failure with the given text.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }
}

impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

/// A report of calls that did not reach the handler.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum Missed {
    /// A range of calls that the node has given up on. A call that turns up later may still be delivered,
    /// once.
    #[error("{0}")]
    Gap(Gap),
    /// The number of calls that were dropped because the handler was too slow.
    #[error("{0} calls were dropped because the handler is too slow")]
    Lagged(u64),
    /// The method is not in this version of the contract.
    #[error("{from} calls {method:?}, which this release of the service does not have")]
    Unknown {
        /// The caller.
        from: Caller,
        /// The method's name.
        method: String,
    },
    /// The call's message cannot be decoded as the method's input type.
    #[error("{from} calls {method:?} with a message that cannot be decoded: {error}")]
    Invalid {
        /// The caller.
        from: Caller,
        /// The method's name; empty if the call's envelope could not be decoded.
        method: String,
        /// The decoding error.
        error: prost::DecodeError,
    },
    /// Calls may be missing, and the node cannot identify them.
    #[error("{0}")]
    Incomplete(Incomplete),
}

impl Missed {
    /// Logs the report: lost calls as a warning, unknown or invalid ones at debug level.
    pub fn log(&self) {
        match self {
            Self::Gap(_) | Self::Lagged(_) | Self::Incomplete(_) => {
                tracing::warn!(missed = %self, "service calls were lost");
            }
            Self::Unknown { .. } | Self::Invalid { .. } => {
                tracing::debug!(missed = %self, "a call is ignored");
            }
        }
    }
}

/// The wire format of a call, in a message or a request.
#[derive(Clone, PartialEq, prost::Message)]
struct Envelope {
    #[prost(string, tag = "1")]
    method: String,
    #[prost(bytes = "bytes", tag = "2")]
    body: Bytes,
}

fn envelope(method: &str, message: &impl prost::Message) -> Bytes {
    Envelope { method: method.to_owned(), body: message.encode_to_vec().into() }.encode_to_vec().into()
}

/// The client side of a service, which a generated proxy wraps.
#[derive(Debug, Clone)]
pub struct Proxy {
    channel: Channel,
}

impl Proxy {
    /// Creates a proxy for the service in the given channel.
    #[must_use]
    pub const fn new(channel: Channel) -> Self {
        Self { channel }
    }

    /// Makes a one-way call to every member.
    ///
    /// Cancel safe, as [`Channel::publish`].
    ///
    /// # Errors
    /// As [`Channel::publish`].
    pub async fn tell<M: prost::Message>(
        &self,
        method: &str,
        message: &M,
    ) -> Result<Published, PublishError> {
        self.channel.publish(envelope(method, message)).await
    }

    /// Calls a method of one member; see [`Channel::request`].
    pub fn ask<R>(&self, member: NodeId, method: &str, message: &impl prost::Message) -> Request<R>
    where
        R: prost::Message + Default,
    {
        Request::new(member, self.channel.request_spec(envelope(method, message)).with_decoder(R::decode))
    }

    /// Calls a method of one free member that serves it; see [`Channel::request_any`].
    pub fn ask_any<R>(&self, method: &str, message: &impl prost::Message) -> RequestAny<R>
    where
        R: prost::Message + Default,
    {
        RequestAny::new(self.channel.request_spec(envelope(method, message)).with_decoder(R::decode))
    }

    /// Calls a method of every member and gathers the replies; see [`Channel::request_all`].
    pub fn ask_all<R>(&self, method: &str, message: &impl prost::Message) -> RequestAll<R>
    where
        R: prost::Message + Default,
    {
        RequestAll::new(self.channel.request_spec(envelope(method, message)).with_decoder(R::decode))
    }
}

/// An incoming call, whose message is not yet decoded.
#[derive(Debug, Clone)]
pub struct Call {
    from: Caller,
    envelope: Envelope,
}

impl Call {
    fn new(from: Caller, payload: Bytes) -> Result<Self, Missed> {
        match Envelope::decode(payload) {
            Ok(envelope) => Ok(Self { from, envelope }),
            Err(error) => Err(Missed::Invalid { from, method: String::new(), error }),
        }
    }

    /// Returns the method's name in the contract.
    #[must_use]
    pub fn method(&self) -> &str {
        &self.envelope.method
    }

    /// Decodes the call's message, and returns it with the caller.
    ///
    /// # Errors
    /// [`Missed::Invalid`] if it is not an `M`.
    pub fn read<M: prost::Message + Default>(self) -> Result<(Caller, M), Missed> {
        let Self { from, envelope: Envelope { method, body } } = self;
        match M::decode(body) {
            Ok(message) => Ok((from, message)),
            Err(error) => Err(Missed::Invalid { from, method, error }),
        }
    }

    /// Converts the call into a report of an unknown method.
    #[must_use]
    pub fn unknown(self) -> Missed {
        Missed::Unknown { from: self.from, method: self.envelope.method }
    }
}

/// The server side of a service. Generated code implements it for a wrapper of the handler.
pub trait Service: Send + Sync + 'static {
    /// Handles a one-way call. Such calls are handled one at a time, in order.
    fn told(&self, call: Call) -> impl Future<Output = Result<(), Missed>> + Send {
        std::future::ready(Err(call.unknown()))
    }

    /// Handles a call that expects a reply. The future is dropped if the caller cancels.
    fn asked(&self, call: Call) -> impl Future<Output = Result<Bytes, Failure>> + Send {
        std::future::ready(Err(call.unknown().into()))
    }

    /// Handles a report of lost, unknown or invalid calls.
    fn missed(&self, missed: Missed);
}

/// Encodes a reply.
#[must_use]
pub fn reply(message: &impl prost::Message) -> Bytes {
    message.encode_to_vec().into()
}

/// Starts accepting calls in a channel, and returns a future that serves them until the mesh is left.
/// Dropping the future ends the service. It counts as a handle of the mesh.
///
/// A channel has one service: a later one takes over its requests.
pub fn serve<S: Service>(channel: &Channel, service: S) -> impl Future<Output = ()> + Send + use<S> {
    let calls = channel.subscribe();
    let requests = channel.requests();
    let driver = channel.driver().clone();
    let service = Arc::new(service);
    async move {
        tokio::join!(
            handle_one_way_calls(&*service, calls, &driver),
            handle_requests(&service, requests, &driver)
        );
    }
}

/// Handles one-way calls sequentially, which preserves their order.
async fn handle_one_way_calls<S: Service>(service: &S, mut calls: Subscription, driver: &DriverHandle) {
    let mut lookup = NameLookup::new();
    while let Some(incoming) = calls.next().await {
        let call = match incoming {
            Incoming::Message(message) => {
                let name = lookup.name_of(driver, message.from).await;
                Call::new(Caller { node: message.from, name }, message.payload)
            }
            Incoming::Gap(gap) => Err(Missed::Gap(gap)),
            Incoming::Lagged(missed) => Err(Missed::Lagged(missed)),
            Incoming::Incomplete(report) => Err(Missed::Incomplete(report)),
        };
        let handled = match call {
            Ok(call) => service.told(call).await,
            Err(missed) => Err(missed),
        };
        if let Err(missed) = handled {
            service.missed(missed);
        }
    }
}

/// Handles requests concurrently, up to the channel's limit of pending requests.
async fn handle_requests<S: Service>(service: &Arc<S>, mut requests: Requests, driver: &DriverHandle) {
    let mut answers = JoinSet::new();
    loop {
        tokio::select! {
            request = requests.next() => match request {
                Some(request) => drop(answers.spawn(answer(service.clone(), request, driver.clone()))),
                None => break,
            },
            Some(_) = answers.join_next() => {}
        }
    }
    while answers.join_next().await.is_some() {}
}

async fn answer<S: Service>(service: Arc<S>, mut request: IncomingRequest, driver: DriverHandle) {
    // Each request has its own wait budget, so an unknown caller delays only its own requests.
    let name = NameLookup::new().name_of(&driver, request.from).await;
    let caller = Caller { node: request.from, name };
    let handled = match Call::new(caller, std::mem::take(&mut request.payload)) {
        Ok(call) => tokio::select! {
            handled = service.asked(call) => handled,
            () = request.cancelled() => return,
        },
        Err(missed) => Err(missed.into()),
    };
    let replied = match handled {
        Ok(reply) => request.reply(reply).await,
        Err(Failure(reason)) => request.fail(reason).await,
    };
    if let Err(error) = replied {
        tracing::debug!(%error, "a reply did not arrive");
    }
}
