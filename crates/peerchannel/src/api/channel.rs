//! Channels: named paths inside a mesh.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{Filter, Priority, PublishError as Rejection, VOLATILE_LIFETIME};
use peerchannel_wire::{ChannelName, Channels, NameError, NodeId};
use tokio::sync::mpsc;

use super::codec::Codec;
use super::published::{Published, Sent};
use super::publisher::Publisher;
use super::request::{Request, RequestAll, RequestAny, RequestSpec, Requests};
use super::streams::Streams;
use super::subscription::Subscription;
use super::typed::TypedChannel;
use crate::driver::{Accepted, Command, DriverHandle, PublishLane, WhenBusy, approach};
use crate::net::{MemberStream, stream};
use crate::types::{Incomplete, Left, PublishError, StreamError};

/// A named path inside a mesh. Cheap to clone; counts as a handle of the mesh.
///
/// Channels need no setup: a channel exists as soon as it is published or subscribed to. Names are 1 to 127
/// bytes of UTF-8, case-sensitive. If the name is invalid, every publish fails, and subscriptions yield the
/// cause as [`Incomplete`] and end. [`Mesh::try_channel`](crate::Mesh::try_channel) checks the name first.
#[derive(Clone)]
pub struct Channel {
    driver: DriverHandle,
    name: Result<ChannelName, NameError>,
    // Maximum size in bytes of a message that this handle publishes or receives.
    largest: usize,
}

impl Channel {
    pub(crate) const fn new(driver: DriverHandle, name: Result<ChannelName, NameError>) -> Self {
        Self { driver, name, largest: usize::MAX }
    }

    /// Sets the maximum message size of this handle, in bytes. It publishes no larger messages, and its
    /// subscriptions report each larger one as a [`Gap`](crate::Gap) (larger volatile and local messages,
    /// which are best effort, are skipped). Other handles of the channel are not affected. Default:
    /// [`max_message`](crate::MeshConfig::max_message) for publishing,
    /// [`hold_back_bytes`](crate::MeshConfig::hold_back_bytes) for receiving.
    ///
    /// ```no_run
    /// # async fn example(mesh: peerchannel::Mesh) {
    /// // Whoever publishes a film here, the chat does not have to hold it.
    /// let inbox = mesh.channel("chat").max_message(4096).subscribe();
    /// # }
    /// ```
    #[must_use]
    pub const fn max_message(mut self, bytes: usize) -> Self {
        self.largest = bytes;
        self
    }

    /// Converts this handle to a typed channel, whose messages are encoded and decoded by a [`Codec`].
    #[must_use]
    pub const fn with_codec<T, C: Codec<T>>(self) -> TypedChannel<T, C> {
        TypedChannel::new(self)
    }

    /// Converts this handle to a typed channel that encodes a serde type as JSON.
    ///
    /// ```no_run
    /// # async fn example(mesh: peerchannel::Mesh) -> peerchannel::Result<()> {
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct Reading { celsius: f32 }
    ///
    /// mesh.channel("attic").json().publish(&Reading { celsius: 21.5 }).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[cfg(feature = "json")]
    #[must_use]
    pub const fn json<T>(self) -> TypedChannel<T, super::Json> {
        TypedChannel::new(self)
    }

    /// Converts this handle to a typed channel that encodes a serde type as CBOR.
    #[cfg(feature = "cbor")]
    #[must_use]
    pub const fn cbor<T>(self) -> TypedChannel<T, super::Cbor> {
        TypedChannel::new(self)
    }

    /// Returns the send-only half: a handle that can publish, but not subscribe or accept streams. The
    /// receive-only half is a [`subscription`](Self::subscribe).
    #[must_use]
    pub fn publisher(&self) -> Publisher {
        Publisher::new(self.clone())
    }

    /// Sets this channel's propagation filter for the whole node. It works like the mesh's filter
    /// ([`Mesh::set_filter`](crate::Mesh::set_filter)), and both apply: a message is delivered here only if
    /// both allow it, and forwarded only if both allow it.
    ///
    /// Returns once it is in effect.
    ///
    /// ```no_run
    /// # async fn example(mesh: peerchannel::Mesh) -> peerchannel::Result<()> {
    /// use peerchannel::{FilterView, Verdict};
    ///
    /// let chat = mesh.channel("chat");
    /// chat.set_filter(|message: &FilterView<'_>| match message.payload.starts_with(b"[ad]") {
    ///     true => Verdict::None,
    ///     false => Verdict::LocalAndRemote,
    /// })
    /// .await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn set_filter(&self, filter: impl Filter + 'static) -> Result<(), Left> {
        self.replace_filter(Some(Box::new(filter))).await
    }

    /// Removes this channel's propagation filter; the mesh's filter stays.
    ///
    /// Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn clear_filter(&self) -> Result<(), Left> {
        self.replace_filter(None).await
    }

    async fn replace_filter(&self, filter: Option<Box<dyn Filter>>) -> Result<(), Left> {
        match &self.name {
            Ok(name) => self.driver.replace_filter(Some(name.clone()), filter).await,
            // A channel with an invalid name carries no messages.
            Err(_) => Ok(()),
        }
    }

    /// Sets the priority of this node's messages in the channel relative to its other channels, from the
    /// next message on. [`Priority::Background`] yields to all other traffic, here and on every link to the
    /// subscribers, except to messages above 32 KiB, with which it shares a lane. A backup thus does not
    /// delay a chat. Each publisher sets the priority of its own messages.
    ///
    /// Returns once it is in effect.
    ///
    /// ```no_run
    /// # async fn example(mesh: peerchannel::Mesh) -> peerchannel::Result<()> {
    /// let logs = mesh.channel("logs");
    /// logs.set_priority(peerchannel::Priority::Background).await?;
    /// logs.publish("nobody waits for this").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn set_priority(&self, priority: Priority) -> Result<(), Left> {
        match &self.name {
            Ok(name) => {
                let channel = name.clone();
                self.driver.ask(|reply| Command::SetPriority { channel, priority, reply }).await
            }
            // A channel with an invalid name carries no messages.
            Err(_) => Ok(()),
        }
    }

    /// Makes this node a custodian of this channel, regardless of its [role](crate::Join::role). Use it in a
    /// short-lived program that is the intended recipient of the channel's messages. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn take_custody(&self) -> Result<(), Left> {
        let Ok(name) = &self.name else { return Ok(()) };
        self.driver.command(Command::TakeCustody(name.clone())).await
    }

    /// Returns the channel's name.
    ///
    /// # Errors
    /// [`NameError`] if the name is invalid.
    pub const fn name(&self) -> Result<&ChannelName, &NameError> {
        self.name.as_ref()
    }

    /// Publishes a message to every member of the mesh. Each receives it exactly once and in this node's
    /// order, or gets a loss report.
    ///
    /// Returns when the message is *accepted*: numbered, retained and queued for sending. It applies
    /// backpressure, waiting while members that keep up (those that read 64 KiB/s, anywhere in the mesh) are
    /// too far behind. Waiting callers are served in order. While there is no neighbor, messages are buffered
    /// for the first one, up to `held_alone_bytes`, or with a [store](crate::Join::store) synced to its
    /// outbox.
    ///
    /// Cancel safe: if the future is dropped, the message was either accepted or is not published at all.
    ///
    /// # Errors
    /// [`PublishError`]; for an oversized message it gives the limit.
    pub async fn publish(&self, payload: impl Into<Bytes> + Send) -> Result<Published, PublishError> {
        let lane = PublishLane::Reliable { key: Bytes::new() };
        let accepted = self.submit(payload.into(), lane, WhenBusy::Wait).await?;
        Ok(Published::new((accepted, None), &self.driver))
    }

    /// Publishes like [`publish`](Self::publish), but fails immediately under backpressure.
    ///
    /// Cancel safe: if the future is dropped, the message was either accepted or is not published at all.
    ///
    /// # Errors
    /// [`PublishError::Rejected`] with `Busy` where `publish` would wait.
    pub async fn try_publish(&self, payload: impl Into<Bytes> + Send) -> Result<Published, PublishError> {
        let lane = PublishLane::Reliable { key: Bytes::new() };
        let accepted = self.submit(payload.into(), lane, WhenBusy::Fail).await?;
        Ok(Published::new((accepted, None), &self.driver))
    }

    /// Publishes the value of a key. It is an ordinary message, but members also retain the last one of each
    /// key for late joiners that ask for [`History::Latest`](crate::History::Latest). An empty payload
    /// deletes the value.
    ///
    /// If two members set the same key, the later publish time wins. Keys have 1 to 64 bytes; an empty key
    /// means no key. Values use at most 5/8 of the mesh's retention (40 MiB by default), beyond which the
    /// least recently changed are evicted.
    ///
    /// A value gets a later timestamp than the one it replaces, even if that is ahead of this node's clock.
    /// To find such timestamps, the first call in a channel after connecting queries the archives and
    /// neighbors, and a call within 3 s of the join waits up to that long for a neighbor.
    /// [`stored`](Published::stored) and [`committed`](Published::committed) verify the timestamp, and
    /// republish the value if it lost to one that existed before this call. Subscribers to all messages then
    /// receive it twice.
    ///
    /// ```no_run
    /// # async fn example(mesh: peerchannel::Mesh) -> peerchannel::Result<()> {
    /// use peerchannel::History;
    ///
    /// let positions = mesh.channel("positions");
    /// positions.publish_keyed("ann", "52.5,13.4").await?;
    ///
    /// // Somebody who joins an hour later begins with where everybody is:
    /// let mut inbox = positions.subscribe().history(History::Latest).await?;
    /// # let _ = inbox.next().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Cancel safe, as [`publish`](Self::publish).
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    pub async fn publish_keyed(
        &self,
        key: impl Into<Bytes> + Send,
        payload: impl Into<Bytes> + Send,
    ) -> Result<Published, PublishError> {
        let (key, payload) = (key.into(), payload.into());
        if key.is_empty() {
            return self.publish(payload).await;
        }
        let key = (self.checked_name(&payload)?.clone(), key);
        let written = self.driver.durable().writes().publish(&self.driver, key, payload).await?;
        Ok(Published::new(written, &self.driver))
    }

    /// Publishes like [`publish_keyed`](Self::publish_keyed), but from synchronous code such as a language
    /// binding. It needs no runtime context, and briefly takes the mesh's lock. A [`Filter`] runs under that
    /// lock, so calling this from one deadlocks.
    ///
    /// Returns `None`, and publishes nothing, if the message cannot be accepted at once: under backpressure,
    /// while other publishers wait, and always with an outbox. Fall back to `publish_keyed` in that case.
    ///
    /// It does not wait for the values of other members. If an existing value turns out to have a later
    /// timestamp, this one is republished.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    pub fn publish_now(&self, key: &Bytes, payload: &Bytes) -> Result<Option<Published>, PublishError> {
        let channel = self.checked_name(payload)?;
        if self.driver.durable().outbox().is_some() {
            return Ok(None);
        }
        let written = if key.is_empty() {
            self.driver.publish_now(channel, key, payload).transpose()?.map(|accepted| (accepted, None))
        } else {
            self.driver.durable().writes().publish_now(&self.driver, (channel, key), payload)?
        };
        Ok(written.map(|written| Published::new(written, &self.driver)))
    }

    /// Publishes a message only to the nodes within `hops` links, at most 64. With 0 it reaches only this
    /// node, if echo is on. Best effort: the message is outside the reliable sequence and is not repaired.
    /// At most 32 KiB.
    ///
    /// Cancel safe: if the future is dropped, the message was either sent or is not sent at all.
    ///
    /// # Errors
    /// [`PublishError`].
    pub async fn publish_within(
        &self,
        hops: u32,
        payload: impl Into<Bytes> + Send,
    ) -> Result<Sent, PublishError> {
        let accepted = self.submit(payload.into(), PublishLane::Local { hops }, WhenBusy::Wait).await?;
        Ok(Sent::new(&accepted))
    }

    /// Publishes a short-lived value, such as a pointer position or a meter reading: at most once, unordered
    /// and never queued. Only the latest value of a key is delivered, and it is forwarded for at most a
    /// second. It must fit into a datagram, about 1 KiB; keys have at most 64 bytes. Cancel safe: if the
    /// future is dropped, the value was either sent or is not sent at all.
    ///
    /// # Errors
    /// [`PublishError::DatagramTooLarge`] names the limit.
    pub async fn publish_volatile(
        &self,
        key: impl Into<Bytes> + Send,
        payload: impl Into<Bytes> + Send,
    ) -> Result<Sent, PublishError> {
        self.publish_volatile_for(VOLATILE_LIFETIME, key, payload).await
    }

    /// Publishes like [`publish_volatile`](Self::publish_volatile), with a custom lifetime.
    ///
    /// Cancel safe: if the future is dropped, the value was either sent or is not sent at all.
    ///
    /// # Errors
    /// [`PublishError::DatagramTooLarge`] names the limit.
    pub async fn publish_volatile_for(
        &self,
        lifetime: Duration,
        key: impl Into<Bytes> + Send,
        payload: impl Into<Bytes> + Send,
    ) -> Result<Sent, PublishError> {
        let lane = PublishLane::Volatile { key: key.into(), lifetime };
        let accepted = self.submit(payload.into(), lane, WhenBusy::Wait).await?;
        Ok(Sent::new(&accepted))
    }

    /// Subscribes to the channel: yields every message from now on, in its publisher's order. Messages that
    /// arrived within a second of the join and had no subscriber go to the first matching subscription.
    ///
    /// Use [`Subscription::history`] to start earlier.
    pub fn subscribe(&self) -> Subscription {
        let registry = self.driver.registry();
        let receiver = match &self.name {
            Ok(name) => registry.messages(&Channels::named(name.clone()), self.largest),
            Err(error) => registry.failed(Incomplete::invalid_channel(error.clone())),
        };
        Subscription::new(receiver, self.driver.clone(), self.name.clone().map(Channels::named))
    }

    /// Opens a byte stream to one member, for a file, a call or a custom protocol. Returns once the member's
    /// application has accepted it from its [`streams`](Self::streams) of this channel.
    ///
    /// It uses the existing connection, or opens one. Reaching a member behind a NAT needs an introduction,
    /// which takes a second and a few round trips through the mesh. At most 32 links and streams share a
    /// connection.
    ///
    /// Cancel safe: a stream that was opened meanwhile is closed.
    ///
    /// # Errors
    /// [`StreamError`].
    ///
    /// ```no_run
    /// # async fn example(mesh: peerchannel::Mesh, bob: peerchannel::NodeId) -> Result<(), Box<dyn std::error::Error>> {
    /// use tokio::io::AsyncWriteExt as _;
    ///
    /// let mut stream = mesh.channel("letters").open_stream(bob).await?;
    /// stream.write_all(b"for you alone, however long it is").await?;
    /// stream.finish().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn open_stream(&self, member: NodeId) -> Result<MemberStream, StreamError> {
        let channel = self.name.clone()?;
        stream::open(approach(&self.driver.weak_commands(), member).await?, &channel).await
    }

    /// Accepts the streams that other members open to this node in this channel. Until this is called, they
    /// are refused. A later call replaces an earlier one.
    pub fn streams(&self) -> Streams {
        let opened = match &self.name {
            Ok(name) => self.driver.listeners().accept_streams(name),
            Err(_) => closed_receiver(),
        };
        Streams::new(opened, self.driver.clone())
    }

    /// Sends a request to one member and returns its reply: at most 1 MiB each way, with a timeout of 10 s
    /// unless [`within`](Request::within) sets another.
    ///
    /// The member's application must accept [`requests`](Self::requests) in this channel. It is reached as
    /// by [`open_stream`](Self::open_stream). This node has at most 8 requests in flight per member; further
    /// ones wait. Dropping the future cancels the request and notifies the responder.
    ///
    /// # Errors
    /// [`RequestError`](crate::RequestError); its
    /// [`may_have_arrived`](crate::RequestError::may_have_arrived) tells whether a retry could repeat the
    /// request's effect.
    ///
    /// ```no_run
    /// # async fn example(mesh: peerchannel::Mesh, bob: peerchannel::NodeId) -> peerchannel::Result<()> {
    /// let clock = mesh.channel("clock");
    /// let reply = clock.request(bob, "what time is it?").await?;
    ///
    /// // Whoever answers first:
    /// let reply = clock.request_any("what time is it?").await?;
    /// println!("{} says {:?}", reply.from, reply.body);
    ///
    /// // Three of all members, or an error after a second:
    /// let three = clock.request_all("what time is it?").quorum(3).within(std::time::Duration::from_secs(1)).await?;
    ///
    /// // And the other side, at every member that has a clock:
    /// let mut requests = clock.requests();
    /// while let Some(request) = requests.next().await {
    ///     request.reply("half past ten").await.ok(); // whoever asked may have left
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn request(&self, member: NodeId, payload: impl Into<Bytes>) -> Request {
        Request::new(member, self.request_spec(payload))
    }

    /// Sends a request to the known members, one after the other in random order, until one replies. Use it
    /// for requests that any member can answer. The next member is tried when one fails or is silent for a
    /// quarter of the timeout, so several may handle the request.
    ///
    /// # Errors
    /// [`RequestError`](crate::RequestError): the most informative one, if all fail.
    pub fn request_any(&self, payload: impl Into<Bytes>) -> RequestAny {
        RequestAny::new(self.request_spec(payload))
    }

    /// Sends a request to every other known member, 32 at a time, and returns the replies and failures. With
    /// a [`quorum`](RequestAll::quorum) it returns as soon as that many have replied. It needs a connection
    /// to each member, so with hundreds of members prefer publishing a message.
    ///
    /// # Errors
    /// [`RequestError`](crate::RequestError): the quorum was not reached, or this node left the mesh.
    pub fn request_all(&self, payload: impl Into<Bytes>) -> RequestAll {
        RequestAll::new(self.request_spec(payload))
    }

    pub(crate) fn request_spec(&self, payload: impl Into<Bytes>) -> RequestSpec<Bytes> {
        RequestSpec::new(self.clone(), payload.into())
    }

    /// Accepts other members' requests in this channel. Until this is called, they are refused. A later call
    /// replaces an earlier one.
    pub fn requests(&self) -> Requests {
        let arrived = match &self.name {
            Ok(name) => self.driver.listeners().accept_requests(name),
            Err(_) => closed_receiver(),
        };
        Requests::new(arrived, self.driver.clone())
    }

    pub(crate) const fn driver(&self) -> &DriverHandle {
        &self.driver
    }

    async fn submit(
        &self,
        payload: Bytes,
        lane: PublishLane,
        when_busy: WhenBusy,
    ) -> Result<Accepted, PublishError> {
        let channel = self.checked_name(&payload)?.clone();
        self.driver.publish(channel, payload, lane, when_busy).await
    }

    /// Returns the channel's name, if it is valid and `payload` is within the handle's size limit.
    fn checked_name(&self, payload: &Bytes) -> Result<&ChannelName, PublishError> {
        let channel = self.name.as_ref().map_err(Clone::clone)?;
        if payload.len() > self.largest {
            return Err(Rejection::TooLarge { size: payload.len(), limit: self.largest }.into());
        }
        Ok(channel)
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { driver, name, largest } = self;
        f.debug_struct("Channel").field("mesh", driver).field("name", name).field("largest", largest).finish()
    }
}

/// Returns a closed receiver, for a channel whose name is invalid.
fn closed_receiver<T>() -> mpsc::Receiver<T> {
    mpsc::channel(1).1
}
