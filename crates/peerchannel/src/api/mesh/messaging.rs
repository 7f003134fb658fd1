//! The methods of [`Mesh`] for channels, subscriptions, direct messages and filters.

use bytes::Bytes;
use peerchannel_mesh::Filter;
use peerchannel_wire::{ChannelName, ChannelPattern, Channels, NameError, NodeId, PatternError};
use tokio::sync::oneshot;

use super::Mesh;
use crate::api::{Channel, Directs, Subscription, TypedChannel};
use crate::driver::Command;
use crate::types::{DirectError, Left};

/// Sending and receiving messages.
impl Mesh {
    /// Returns a channel of this mesh by name: 1 to 127 bytes of UTF-8, case-sensitive. Nothing is sent, and
    /// the channel need not exist. With an invalid name every publish fails, so use
    /// [`try_channel`](Self::try_channel) for names from outside the program. Subscribers and listeners
    /// match the name in any Unicode normalization form.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use peerchannel::Incoming;
    /// let mut inbox = bob.channel("chat").subscribe();
    /// ann.channel("news").publish("not for this subscription").await?;
    /// ann.channel("chat").publish("hello").await?;
    ///
    /// let message = inbox.next().await.and_then(Incoming::message).expect("a message");
    /// assert_eq!(message.text(), "hello");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn channel(&self, name: impl AsRef<str>) -> Channel {
        Channel::new(self.driver.clone(), ChannelName::new(name.as_ref()))
    }

    /// Returns a channel of this mesh after validating its name.
    ///
    /// # Errors
    /// [`NameError`] if the name is invalid.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann)]
    /// assert!(ann.try_channel("chat").is_ok());
    /// assert!(ann.try_channel("").is_err());
    /// # Ok(()) }
    /// ```
    pub fn try_channel(&self, name: impl AsRef<str>) -> Result<Channel, NameError> {
        Ok(Channel::new(self.driver.clone(), Ok(ChannelName::new(name.as_ref())?)))
    }

    /// Returns a typed channel that carries protobuf messages of one type.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// use peerchannel::typed::TypedIncoming;
    ///
    /// #[derive(Clone, PartialEq, prost::Message)]
    /// struct Order {
    ///     #[prost(uint32, tag = "1")]
    ///     cups: u32,
    /// }
    ///
    /// let mut orders = bob.channel_of::<Order>("orders").subscribe();
    /// ann.channel_of("orders").publish(&Order { cups: 2 }).await?;
    /// assert!(matches!(orders.next().await, Some(TypedIncoming::Message { body: Order { cups: 2 }, .. })));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn channel_of<T: prost::Message + Default>(&self, name: impl AsRef<str>) -> TypedChannel<T> {
        TypedChannel::new(self.channel(name))
    }

    /// Subscribes to the messages of every channel; see [`Channel::subscribe`]. It gets no gap for the old progress of
    /// consumer groups (`$groups/…`), which members drop.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use peerchannel::Incoming;
    /// let mut everything = bob.subscribe_all();
    /// ann.channel("news").publish("hello").await?;
    ///
    /// let message = everything.next().await.and_then(Incoming::message).expect("a message");
    /// assert_eq!(message.channel.as_str(), "news");
    /// # Ok(()) }
    /// ```
    pub fn subscribe_all(&self) -> Subscription {
        Subscription::open(&self.driver, Ok(Channels::All), usize::MAX)
    }

    /// Subscribes to the channels that match a pattern with MQTT's wildcards; see [`ChannelPattern`].
    /// [History](Subscription::history), latest values and cursors work as for one channel.
    ///
    /// # Errors
    /// [`PatternError`] says what is wrong with the pattern.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use peerchannel::Incoming;
    /// let mut readings = bob.subscribe_matching("sensors/+/temperature")?;
    /// ann.channel("sensors/attic/humidity").publish("40").await?;
    /// ann.channel("sensors/attic/temperature").publish("21").await?;
    ///
    /// let reading = readings.next().await.and_then(Incoming::message).expect("a message");
    /// assert_eq!(reading.channel.as_str(), "sensors/attic/temperature");
    /// # Ok(()) }
    /// ```
    pub fn subscribe_matching(&self, pattern: impl AsRef<str>) -> Result<Subscription, PatternError> {
        let channels = Channels::Matching(ChannelPattern::new(pattern.as_ref())?);
        self.driver.hints().check(&channels);
        Ok(Subscription::open(&self.driver, Ok(channels), usize::MAX))
    }

    /// Sends a message of at most 32 KiB to one member, and waits until that member's node has acknowledged
    /// the message. A member behind a NAT is reached by hole punching, which is coordinated through the mesh.
    /// Dropping the future does not recall the message.
    ///
    /// # Errors
    /// [`DirectError`], whose cause indicates whether the message may have arrived anyway.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// use peerchannel::direct::IncomingDirect;
    ///
    /// let mut directs = bob.directs();
    /// ann.send_direct(bob.node_id(), "only for you").await?;
    ///
    /// let Some(IncomingDirect::Direct(direct)) = directs.next().await else { panic!("no message") };
    /// assert_eq!(direct.from, ann.node_id());
    /// assert_eq!(direct.payload, "only for you");
    /// # Ok(()) }
    /// ```
    pub async fn send_direct(&self, to: NodeId, payload: impl Into<Bytes> + Send) -> Result<(), DirectError> {
        let (reply, answer) = oneshot::channel();
        self.driver.command(Command::Direct { to, payload: payload.into(), reply }).await?;
        answer.await.map_err(|_| Left)?
    }

    /// Subscribes to direct messages to this node.
    pub fn directs(&self) -> Directs {
        Directs::new(self.driver.registry().directs(), self.driver.clone(), Ok(Channels::All))
    }

    /// Sets the propagation filter, which decides once per message whether it is delivered here and whether
    /// it is forwarded. Without a filter, every message is delivered and forwarded. A channel may have an
    /// additional filter ([`Channel::set_filter`]).
    ///
    /// Returns once the filter is in effect for everything published later. The filter blocks the mesh and
    /// its publishers while it runs, so it must not publish or wait for a task that does.
    ///
    /// Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`Left`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use peerchannel::Incoming;
    /// use peerchannel::filter::{FilterView, Verdict};
    ///
    /// let no_ads = |message: &FilterView<'_>| {
    ///     if message.payload.starts_with(b"[ad]") { Verdict::Remote } else { Verdict::LocalAndRemote }
    /// };
    /// bob.set_filter(no_ads).await?;
    /// let mut inbox = bob.channel("chat").subscribe();
    /// ann.channel("chat").publish("[ad] buy more tea").await?;
    /// ann.channel("chat").publish("hello").await?;
    ///
    /// let message = inbox.next().await.and_then(Incoming::message).expect("a message");
    /// assert_eq!(message.text(), "hello");
    /// # Ok(()) }
    /// ```
    pub async fn set_filter(&self, filter: impl Filter + 'static) -> Result<(), Left> {
        self.driver.replace_filter(None, Some(Box::new(filter))).await
    }

    /// Removes the propagation filter. Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn clear_filter(&self) -> Result<(), Left> {
        self.driver.replace_filter(None, None).await
    }
}
