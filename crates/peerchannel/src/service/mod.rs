//! Services: contracts whose methods reach every member, or ask one.
//!
//! A contract is a protobuf service. The crate `peerchannel-build` makes a proxy of it, whose methods
//! call the other members, and a trait for what this node does when it is called:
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
//! A service has a channel, by default that of its full name. Calls without a reply are messages in
//! it, so each handler gets them exactly once and in their caller's order, or is told what it missed;
//! those with one are [requests](crate::Channel::request). Members that have another release of the
//! contract ignore what they do not know.
//!
//! What follows is what the generated code is made of. Of it a handler sees [`Caller`], [`Failure`]
//! and [`Missed`].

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

/// Includes what `peerchannel-build` made of a protobuf package, in a module of its own:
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

/// Who calls.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Caller {
    /// The member, proved as the author of a message or the other end of a request.
    pub node: NodeId,
    /// The name it shows; not unique. A call waits some seconds for it at most, then it is empty.
    pub name: MemberName,
}

impl fmt::Display for Caller {
    /// The name, or the short id if there is none, safe for a terminal.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Author { name: &self.name, node: self.node }.fmt(f)
    }
}

/// Why a call has no reply: a text, which the caller gets as
/// [`RequestError::Failed`](crate::RequestError::Failed). Any error becomes one by `?`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure(String);

impl Failure {
    /// A failure of this text.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }
}

impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

/// Calls that a handler does not get.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum Missed {
    /// They cannot be had any more.
    #[error("{0}")]
    Gap(Gap),
    /// The handler was too slow: so many were dropped.
    #[error("{0} calls were dropped because the handler is too slow")]
    Lagged(u64),
    /// The method is not in this release of the contract.
    #[error("{from} calls {method:?}, which this release of the service does not have")]
    Unknown {
        /// Who called.
        from: Caller,
        /// The method's name.
        method: String,
    },
    /// The message is not of the type that it should be.
    #[error("{from} calls {method:?} with a message that cannot be decoded: {error}")]
    Invalid {
        /// Who called.
        from: Caller,
        /// The method's name; empty if not even that could be read.
        method: String,
        /// What is wrong.
        error: prost::DecodeError,
    },
    /// Calls may be missing that no gap names.
    #[error("{0}")]
    Incomplete(Incomplete),
}

impl Missed {
    /// Writes it to the log: lost calls as a warning, those of other releases for debugging.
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

/// What travels: in a message, or as a request.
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

/// The calling end of a service: what a generated proxy wraps.
#[derive(Debug, Clone)]
pub struct Proxy {
    channel: Channel,
}

impl Proxy {
    /// The service in this channel.
    #[must_use]
    pub const fn new(channel: Channel) -> Self {
        Self { channel }
    }

    /// Calls a method of every member.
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
        Request::new(member, self.channel.question(envelope(method, message)).of(R::decode))
    }

    /// Calls a method of whoever answers first; see [`Channel::request_any`].
    pub fn ask_any<R>(&self, method: &str, message: &impl prost::Message) -> RequestAny<R>
    where
        R: prost::Message + Default,
    {
        RequestAny::new(self.channel.question(envelope(method, message)).of(R::decode))
    }

    /// Calls a method of every member and gathers the replies; see [`Channel::request_all`].
    pub fn ask_all<R>(&self, method: &str, message: &impl prost::Message) -> RequestAll<R>
    where
        R: prost::Message + Default,
    {
        RequestAll::new(self.channel.question(envelope(method, message)).of(R::decode))
    }
}

/// A call at the node that is called.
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

    /// The method's name in the contract.
    #[must_use]
    pub fn method(&self) -> &str {
        &self.envelope.method
    }

    /// Who calls, and with what.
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

    /// What becomes of a call of a method that is not there.
    #[must_use]
    pub fn unknown(self) -> Missed {
        Missed::Unknown { from: self.from, method: self.envelope.method }
    }
}

/// The called end of a service: what a generated handler is wrapped in.
pub trait Service: Send + Sync + 'static {
    /// A call without a reply. The next one waits until it is handled.
    fn told(&self, call: Call) -> impl Future<Output = Result<(), Missed>> + Send {
        std::future::ready(Err(call.unknown()))
    }

    /// A call with a reply. Dropped when the caller does not wait any more.
    fn asked(&self, call: Call) -> impl Future<Output = Result<Bytes, Failure>> + Send {
        std::future::ready(Err(call.unknown().into()))
    }

    /// Calls that are lost, or not of this release.
    fn missed(&self, missed: Missed);
}

/// A reply as it travels.
#[must_use]
pub fn reply(message: &impl prost::Message) -> Bytes {
    message.encode_to_vec().into()
}

/// Serves the calls of others in a channel, from now on and until the mesh is left: what the future
/// does that is returned. Dropping it ends the service. It counts as a handle of the mesh.
///
/// One service for each channel: a later one takes over its requests.
pub fn serve<S: Service>(channel: &Channel, service: S) -> impl Future<Output = ()> + Send + use<S> {
    let (told, asked, driver) = (channel.subscribe(), channel.requests(), channel.driver().clone());
    let service = Arc::new(service);
    async move {
        tokio::join!(be_told(&*service, told, &driver), be_asked(&service, asked, &driver));
    }
}

/// One after the other, which keeps their order.
async fn be_told<S: Service>(service: &S, mut told: Subscription, driver: &DriverHandle) {
    let mut lookup = NameLookup::new();
    while let Some(incoming) = told.next().await {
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

/// Side by side: as many as a channel has requests at a time.
async fn be_asked<S: Service>(service: &Arc<S>, mut asked: Requests, driver: &DriverHandle) {
    let mut answers = JoinSet::new();
    loop {
        tokio::select! {
            request = asked.next() => match request {
                Some(request) => drop(answers.spawn(answer(service.clone(), request, driver.clone()))),
                None => break,
            },
            Some(_) = answers.join_next() => {}
        }
    }
    while answers.join_next().await.is_some() {}
}

async fn answer<S: Service>(service: Arc<S>, mut request: IncomingRequest, driver: DriverHandle) {
    // Whoever is not known yet keeps nobody waiting but itself.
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
