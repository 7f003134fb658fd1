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
use super::request::{Question, Request, RequestAll, RequestAny, Requests};
use super::streams::Streams;
use super::subscription::Subscription;
use super::typed::TypedChannel;
use crate::driver::{Accepted, Command, DriverHandle, PublishLane, WhenBusy, approach};
use crate::net::{MemberStream, stream};
use crate::types::{Incomplete, Left, PublishError, StreamError};

/// A named path inside a mesh. Cheap to clone; counts as a handle of the mesh.
///
/// Channels need no set-up: whoever publishes or subscribes under a name uses it. Names are
/// 1 to 127 bytes of UTF-8, case-sensitive. A channel of a name that cannot be used fails at
/// every publish, and its subscriptions yield the cause as [`Incomplete`] and end.
/// [`Mesh::try_channel`](crate::Mesh::try_channel) checks the name first.
#[derive(Clone)]
pub struct Channel {
    driver: DriverHandle,
    name: Result<ChannelName, NameError>,
    // Bytes of the largest message that is published or taken by this handle.
    largest: usize,
}

impl Channel {
    pub(crate) const fn new(driver: DriverHandle, name: Result<ChannelName, NameError>) -> Self {
        Self { driver, name, largest: usize::MAX }
    }

    /// Limits the messages of this handle to so many bytes each: it publishes no larger ones, and
    /// its subscriptions report each larger one as a [`Gap`](crate::Gap) instead of yielding it
    /// (of volatile and local messages, which may get lost anyway, larger ones are left out). Other
    /// handles of the channel are not concerned. Default:
    /// [`max_message`](crate::MeshConfig::max_message) for what is published,
    /// [`hold_back_bytes`](crate::MeshConfig::hold_back_bytes) for what is taken.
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

    /// This channel with messages of one type, which a [`Codec`] converts to and from bytes.
    #[must_use]
    pub const fn with_codec<T, C: Codec<T>>(self) -> TypedChannel<T, C> {
        TypedChannel::new(self)
    }

    /// This channel with messages of a serde type as JSON.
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

    /// This channel with messages of a serde type as CBOR.
    #[cfg(feature = "cbor")]
    #[must_use]
    pub const fn cbor<T>(self) -> TypedChannel<T, super::Cbor> {
        TypedChannel::new(self)
    }

    /// The output half: a handle that can publish, and neither subscribe nor take streams. For the
    /// other half take a [`subscription`](Self::subscribe): it cannot publish.
    #[must_use]
    pub fn publisher(&self) -> Publisher {
        Publisher::new(self.clone())
    }

    /// Sets the propagation filter of this channel, for all of this node. It decides as that of the
    /// mesh does ([`Mesh::set_filter`](crate::Mesh::set_filter)), beside which it has its say: a message
    /// is delivered here only if both say so, and passed on only if both say so.
    ///
    /// Returns when it is in use.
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
    /// Cancel safe: it is done or not begun.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn set_filter(&self, filter: impl Filter + 'static) -> Result<(), Left> {
        self.replace_filter(Some(Box::new(filter))).await
    }

    /// Removes the propagation filter of this channel; that of the mesh stays.
    ///
    /// Cancel safe: it is done or not begun.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn clear_filter(&self) -> Result<(), Left> {
        self.replace_filter(None).await
    }

    async fn replace_filter(&self, filter: Option<Box<dyn Filter>>) -> Result<(), Left> {
        match &self.name {
            Ok(name) => self.driver.replace_filter(Some(name.clone()), filter).await,
            // Nothing is ever published there.
            Err(_) => Ok(()),
        }
    }

    /// Sets how what this node publishes in the channel stands to what it publishes in others, from the
    /// next message on. [`Priority::Background`] waits for all else, here and on every link to its
    /// readers, but for messages above 32 KiB, with which it shares a lane: a backup does not delay the chat beside it. Each origin says so of its own messages.
    ///
    /// Returns when it is in use.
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
    /// Cancel safe: it is done or not begun.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn set_priority(&self, priority: Priority) -> Result<(), Left> {
        match &self.name {
            Ok(name) => {
                let channel = name.clone();
                self.driver.ask(|reply| Command::SetPriority { channel, priority, reply }).await
            }
            // Nothing is ever published there.
            Err(_) => Ok(()),
        }
    }

    /// Makes this node a custodian of this channel, whatever its [role](crate::Join::role): for a
    /// short-lived program to which the channel's messages are addressed. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn take_custody(&self) -> Result<(), Left> {
        let Ok(name) = &self.name else { return Ok(()) };
        self.driver.command(Command::TakeCustody(name.clone())).await
    }

    /// The channel's name.
    ///
    /// # Errors
    /// [`NameError`] if the name that was given cannot be used.
    pub const fn name(&self) -> Result<&ChannelName, &NameError> {
        self.name.as_ref()
    }

    /// Publishes a message to every member of the mesh: each gets it exactly once and in the
    /// order of this node, or is told exactly what it missed.
    ///
    /// Returns when the message is *accepted*: numbered, retained, on its way. Waits while
    /// members that keep up have not taken enough of what was published before: those are the
    /// ones that take 64 KiB/s, wherever they are in the mesh. Callers that wait are served in
    /// their order. Without a neighbor yet, messages are held for the first
    /// one, up to `held_alone_bytes`; or, with a [store](crate::Join::store), synced to its outbox.
    ///
    /// Cancel safe: a message whose future is dropped before it returned either was accepted
    /// or is not published at all.
    ///
    /// # Errors
    /// [`PublishError`]; a message over the limit names it.
    pub async fn publish(&self, payload: impl Into<Bytes> + Send) -> Result<Published, PublishError> {
        let lane = PublishLane::Reliable { key: Bytes::new() };
        let accepted = self.order(payload.into(), lane, WhenBusy::Wait).await?;
        Ok(Published::new(accepted, &self.driver))
    }

    /// Like [`publish`](Self::publish), but fails at once where that would wait. Cancel safe, as that.
    ///
    /// # Errors
    /// [`PublishError::Rejected`] with `Busy` where `publish` would wait.
    pub async fn try_publish(&self, payload: impl Into<Bytes> + Send) -> Result<Published, PublishError> {
        let lane = PublishLane::Reliable { key: Bytes::new() };
        let accepted = self.order(payload.into(), lane, WhenBusy::Fail).await?;
        Ok(Published::new(accepted, &self.driver))
    }

    /// Publishes the value of a key: a message like any other, and members remember the last one
    /// of each key for those who come later and ask for [`History::Latest`](crate::History::Latest).
    /// An empty payload deletes the value.
    ///
    /// Of two members that set the same key the one with the later publish time wins. Keys have 1 to
    /// 64 bytes; an empty one is none. Values take at most an eighth of what members retain of the
    /// mesh (8 MiB by default): beyond, those that did not change for longest are forgotten.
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
        let lane = PublishLane::Reliable { key: key.into() };
        let accepted = self.order(payload.into(), lane, WhenBusy::Wait).await?;
        Ok(Published::new(accepted, &self.driver))
    }

    /// Publishes a message to the nodes within `hops` links only; 0 is this node alone (which
    /// it reaches with echo on), 64 the most. Best effort: not numbered among the reliable
    /// ones, not repaired. At most 32 KiB.
    ///
    /// Cancel safe: a message whose future is dropped was sent, or is not.
    ///
    /// # Errors
    /// [`PublishError`].
    pub async fn publish_within(
        &self,
        hops: u32,
        payload: impl Into<Bytes> + Send,
    ) -> Result<Sent, PublishError> {
        let accepted = self.order(payload.into(), PublishLane::Local { hops }, WhenBusy::Wait).await?;
        Ok(Sent::new(&accepted))
    }

    /// Publishes a value that is only worth something now, as a cursor or a meter reading:
    /// at most once, unordered, never queued; of one key only the latest is delivered. It is
    /// forwarded for at most a second. Must fit into a datagram, about 1 KiB; keys have at
    /// most 64 bytes. Cancel safe: a value whose future is dropped was sent, or is not.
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

    /// Like [`publish_volatile`](Self::publish_volatile) with a lifetime of one's own.
    ///
    /// Cancel safe, as that.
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
        let accepted = self.order(payload.into(), lane, WhenBusy::Wait).await?;
        Ok(Sent::new(&accepted))
    }

    /// Subscribes to the channel: from here on every message of it, in its author's order.
    /// What came within a second of the join and nobody heard goes to the first subscription
    /// that would have.
    ///
    /// [`Subscription::history`] lets it begin earlier.
    pub fn subscribe(&self) -> Subscription {
        let registry = self.driver.registry();
        let receiver = match &self.name {
            Ok(name) => registry.messages(&Channels::named(name.clone()), self.largest),
            Err(error) => registry.failed(Incomplete::invalid_channel(error.clone())),
        };
        Subscription::new(receiver, self.driver.clone(), self.name.clone().map(Channels::named))
    }

    /// Opens a stream of bytes to one member: for a file, a call, a protocol of the application's
    /// own. Returns when the member's application has it, from its [`streams`](Self::streams) of
    /// this channel.
    ///
    /// It uses the connection there is, else one made for it; a member behind a router is asked to let
    /// this node in, which takes a second and some round trips through the mesh. At most 32 links and streams share
    /// a connection.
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

    /// Takes the streams that others open to this node in this channel. Nobody can open one
    /// before; a later call takes over from an earlier one.
    pub fn streams(&self) -> Streams {
        let opened = match &self.name {
            Ok(name) => self.driver.listeners().accept_streams(name),
            Err(_) => ended(),
        };
        Streams::new(opened, self.driver.clone())
    }

    /// Asks one member, and returns its reply: at most 1 MiB each way, within 10 s unless
    /// [`within`](Request::within) says otherwise.
    ///
    /// The member's application must take [`requests`](Self::requests) of this channel. It is reached
    /// as by [`open_stream`](Self::open_stream), and asked by this node at most 8 times at once: others
    /// wait for their turn. Dropping the future cancels the request, and whoever answers is told.
    ///
    /// # Errors
    /// [`RequestError`](crate::RequestError); its
    /// [`may_have_arrived`](crate::RequestError::may_have_arrived) says whether to be careful with
    /// asking again.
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
        Request::new(member, self.question(payload))
    }

    /// Asks the members that are known here, one after the other in random order, until one replies:
    /// for what each of them can answer. The next is asked when one fails or is silent for a quarter
    /// of the time, so that several may have handled the request.
    ///
    /// # Errors
    /// [`RequestError`](crate::RequestError): the most informative one, if all fail.
    pub fn request_any(&self, payload: impl Into<Bytes>) -> RequestAny {
        RequestAny::new(self.question(payload))
    }

    /// Asks every other member that is known here, 32 at a time, and returns who replied what and who
    /// failed; with a [`quorum`](RequestAll::quorum) as soon as so many replied. Each of them is
    /// reached for it: of hundreds, better ask by a message.
    ///
    /// # Errors
    /// [`RequestError`](crate::RequestError): there is no quorum, or the mesh was left.
    pub fn request_all(&self, payload: impl Into<Bytes>) -> RequestAll {
        RequestAll::new(self.question(payload))
    }

    pub(crate) fn question(&self, payload: impl Into<Bytes>) -> Question<Bytes> {
        Question::new(self.clone(), payload.into())
    }

    /// Takes the requests of others in this channel. Nobody answers them before; a later call takes
    /// over from an earlier one. See [`request`](Self::request) for an example.
    pub fn requests(&self) -> Requests {
        let arrived = match &self.name {
            Ok(name) => self.driver.listeners().accept_requests(name),
            Err(_) => ended(),
        };
        Requests::new(arrived, self.driver.clone())
    }

    pub(crate) const fn driver(&self) -> &DriverHandle {
        &self.driver
    }

    async fn order(
        &self,
        payload: Bytes,
        lane: PublishLane,
        when_busy: WhenBusy,
    ) -> Result<Accepted, PublishError> {
        let channel = self.name.clone()?;
        if payload.len() > self.largest {
            return Err(Rejection::TooLarge { size: payload.len(), limit: self.largest }.into());
        }
        self.driver.publish(channel, payload, lane, when_busy).await
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { driver, name, largest } = self;
        f.debug_struct("Channel").field("mesh", driver).field("name", name).field("largest", largest).finish()
    }
}

/// A receiver that yields nothing, for a channel whose name is invalid.
fn ended<T>() -> mpsc::Receiver<T> {
    mpsc::channel(1).1
}
