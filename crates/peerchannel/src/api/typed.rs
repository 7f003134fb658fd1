//! Typed channels: values of one type instead of bytes.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use peerchannel_mesh::History;
use peerchannel_wire::Cursor;

use super::channel::{Channel, Publish};
use super::codec::{Codec, Protobuf};
use super::published::{Published, Sent};
use super::start::Start;
use super::subscription::Subscription;
use crate::types::{Gap, HistoryError, Incoming, Incomplete, Message, PublishError};

impl Channel {
    /// Converts this handle to a typed channel, whose messages are encoded and decoded by a [`Codec`].
    #[must_use]
    pub const fn with_codec<T, C: Codec<T>>(self) -> TypedChannel<T, C> {
        TypedChannel::new(self)
    }

    /// Converts this handle to a typed channel that encodes a serde type as JSON.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// use peerchannel::typed::TypedIncoming;
    ///
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct Order {
    ///     cups: u32,
    /// }
    ///
    /// let mut orders = bob.channel("orders").json::<Order>().subscribe();
    /// ann.channel("orders").json().publish(&Order { cups: 2 }).await?;
    /// assert!(matches!(orders.next().await, Some(TypedIncoming::Message { body: Order { cups: 2 }, .. })));
    /// # Ok(()) }
    /// ```
    #[cfg(feature = "json")]
    #[must_use]
    pub const fn json<T>(self) -> TypedChannel<T, crate::api::Json> {
        TypedChannel::new(self)
    }

    /// Converts this handle to a typed channel that encodes a serde type as CBOR.
    #[cfg(feature = "cbor")]
    #[must_use]
    pub const fn cbor<T>(self) -> TypedChannel<T, crate::api::Cbor> {
        TypedChannel::new(self)
    }
}

impl Subscription {
    /// Converts this subscription, such as one to a [pattern](crate::Mesh::subscribe_matching), to one whose messages
    /// a [`Codec`] decodes.
    pub const fn with_codec<T, C: Codec<T>>(self) -> TypedSubscription<T, C> {
        TypedSubscription { subscription: self, of: PhantomData }
    }
}

/// A channel whose messages are of one type, encoded as protobuf or by another [`Codec`].
///
/// Other members can publish any payload, so a message that is not a `T` is yielded as
/// [`TypedIncoming::Invalid`].
pub struct TypedChannel<T, C = Protobuf> {
    channel: Channel,
    of: PhantomData<fn() -> (T, C)>,
}

impl<T, C> TypedChannel<T, C> {
    pub(crate) const fn new(channel: Channel) -> Self {
        Self { channel, of: PhantomData }
    }
}

impl<T, C: Codec<T>> TypedChannel<T, C> {
    /// Publishes a message; see [`Channel::publish`].
    ///
    /// # Errors
    /// [`PublishError`]; for an oversized message it gives the limit.
    pub async fn publish(&self, message: &T) -> Result<Published, PublishError> {
        self.channel.publish(Self::encode(message)?).await
    }

    /// Begins a message that can have a key, an id and headers; see [`Channel::message`]. Awaiting it also reports
    /// if the codec could not encode it.
    ///
    /// It never deletes its key. For that, publish an empty value in the [`untyped`](Self::untyped) channel.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// use peerchannel::channel::Start;
    /// use peerchannel::typed::TypedIncoming;
    ///
    /// ann.channel_of::<bool>("valves").message(&false).key("boiler").await?.committed().await?;
    ///
    /// let mut valves = bob.channel_of::<bool>("valves").subscribe().start(Start::latest()).await?;
    /// assert!(matches!(valves.next_in_history().await, Some(TypedIncoming::Message { body: false, .. })));
    /// # Ok(()) }
    /// ```
    pub fn message(&self, message: &T) -> Publish {
        match C::encode(message) {
            Ok(payload) if payload.is_empty() => self.channel.message(C::PADDED_EMPTY),
            Ok(payload) => self.channel.message(payload),
            Err(error) => self.channel.message(Bytes::new()).unencodable(error.to_string()),
        }
    }

    /// Publishes a message only to nearby nodes; see [`Channel::publish_hop_limited`].
    ///
    /// # Errors
    /// [`PublishError`].
    pub async fn publish_hop_limited(&self, hops: u32, message: &T) -> Result<Sent, PublishError> {
        self.channel.publish_hop_limited(hops, Self::encode(message)?).await
    }

    /// Publishes a short-lived value; see [`Channel::publish_volatile`].
    ///
    /// # Errors
    /// [`PublishError`].
    pub async fn publish_volatile(
        &self,
        key: impl Into<Bytes> + Send,
        message: &T,
    ) -> Result<Sent, PublishError> {
        self.channel.publish_volatile(key, Self::encode(message)?).await
    }

    /// Subscribes; see [`Channel::subscribe`].
    pub fn subscribe(&self) -> TypedSubscription<T, C> {
        self.channel.subscribe().with_codec()
    }

    /// Returns the underlying channel of bytes.
    #[must_use]
    pub const fn untyped(&self) -> &Channel {
        &self.channel
    }

    fn encode(message: &T) -> Result<Bytes, PublishError> {
        C::encode(message).map_err(|error| PublishError::Encode(error.to_string()))
    }
}

impl<T, C> Clone for TypedChannel<T, C> {
    fn clone(&self) -> Self {
        Self { channel: self.channel.clone(), of: PhantomData }
    }
}

impl<T, C> fmt::Debug for TypedChannel<T, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TypedChannel").field(&self.channel).finish()
    }
}

/// An item of a typed subscription: a message or a loss report.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum TypedIncoming<T, E = prost::DecodeError> {
    /// A message.
    Message {
        /// The decoded body.
        body: T,
        /// The raw message, with its publisher, time and sequence.
        message: Message,
    },
    /// A message that is not a `T`.
    Invalid {
        /// The raw message.
        message: Message,
        /// The decoding error.
        error: E,
    },
    /// A range of messages that the node has given up on. A message that turns up later may still be
    /// delivered, once.
    Gap(Gap),
    /// The number of oldest items that were dropped because this subscription was read too slowly.
    Lagged(u64),
    /// Messages may be missing, and the node cannot identify them.
    Incomplete(Incomplete),
}

/// A subscription to a typed channel.
#[must_use = "a subscription that is dropped receives nothing"]
pub struct TypedSubscription<T, C = Protobuf> {
    subscription: Subscription,
    of: PhantomData<fn() -> (T, C)>,
}

impl<T, C: Codec<T>> TypedSubscription<T, C> {
    /// Waits for the next item; `None` once this node has left the mesh and everything was read.
    ///
    /// Cancel safe: dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<TypedIncoming<T, C::Error>> {
        self.subscription.next().await.map(typed::<T, C>)
    }

    /// Returns the next item if one is ready.
    pub fn try_next(&mut self) -> Option<TypedIncoming<T, C::Error>> {
        self.subscription.try_next().map(typed::<T, C>)
    }

    /// Waits for the next item of the history; see [`Subscription::next_in_history`]. Cancel safe.
    pub async fn next_in_history(&mut self) -> Option<TypedIncoming<T, C::Error>> {
        self.subscription.next_in_history().await.map(typed::<T, C>)
    }

    /// Applies backpressure instead of dropping messages; see [`Subscription::lossless`].
    pub fn lossless(self) -> Self {
        Self { subscription: self.subscription.lossless(), of: PhantomData }
    }

    /// Closes the subscription to new messages; see [`Subscription::close`].
    pub fn close(&mut self) {
        self.subscription.close();
    }

    /// Makes the subscription begin at `start`; see [`Subscription::start`].
    ///
    /// Among latest values, a deleted key is a message with an empty payload, whatever the codec makes of that.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub async fn start(self, start: Start) -> Result<Self, HistoryError> {
        Ok(self.subscription.start(start).await?.with_codec())
    }

    /// Shorthand for a start with `history.into()`; see [`start`](Self::start).
    ///
    /// # Errors
    /// [`HistoryError`].
    pub async fn history(self, history: History) -> Result<Self, HistoryError> {
        self.start(history.into()).await
    }

    /// Returns the read position; see [`Subscription::cursor`].
    #[must_use]
    pub fn cursor(&self) -> Option<Cursor> {
        self.subscription.cursor()
    }

    /// Returns the underlying subscription to bytes.
    pub const fn untyped(&self) -> &Subscription {
        &self.subscription
    }
}

impl<T, C: Codec<T>> Stream for TypedSubscription<T, C> {
    type Item = TypedIncoming<T, C::Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let item = ready!(Pin::new(&mut self.subscription).poll_next(context));
        Poll::Ready(item.map(typed::<T, C>))
    }
}

impl<T, C> fmt::Debug for TypedSubscription<T, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TypedSubscription").field(&self.subscription).finish()
    }
}

fn typed<T, C: Codec<T>>(item: Incoming) -> TypedIncoming<T, C::Error> {
    match item {
        Incoming::Message(message) => match C::decode(message.payload.clone()) {
            Ok(body) => TypedIncoming::Message { body, message },
            Err(error) => TypedIncoming::Invalid { message, error },
        },
        Incoming::Gap(gap) => TypedIncoming::Gap(gap),
        Incoming::Lagged(missed) => TypedIncoming::Lagged(missed),
        Incoming::Incomplete(report) => TypedIncoming::Incomplete(report),
    }
}
