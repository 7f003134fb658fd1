//! [`Publisher`], the send-only half of a channel.

use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::{ChannelName, NameError};

use super::channel::{Channel, Publish};
use super::published::{Published, Sent};
use crate::types::PublishError;

impl Channel {
    /// Returns the send-only half: a handle that can publish, but not subscribe or accept streams. The
    /// receive-only half is a [`subscription`](Self::subscribe).
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// let log = ann.channel("log").publisher();
    /// let published = tokio::spawn(async move { log.publish("started").await }).await??;
    /// assert_eq!(published.sequence.get(), 1);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn publisher(&self) -> Publisher {
        Publisher::new(self.clone())
    }
}

/// A send-only handle of a channel. Cheap to clone; counts as a handle of the mesh.
///
/// Created by [`Channel::publisher`]. Its receive-only counterpart is a
/// [`Subscription`](crate::Subscription).
#[derive(Debug, Clone)]
pub struct Publisher {
    channel: Channel,
}

impl Publisher {
    pub(crate) const fn new(channel: Channel) -> Self {
        Self { channel }
    }

    /// Returns the channel's name.
    ///
    /// # Errors
    /// [`NameError`] if the name is invalid.
    pub const fn name(&self) -> Result<&ChannelName, &NameError> {
        self.channel.name()
    }

    /// See [`Channel::publish`].
    ///
    /// # Errors
    /// [`PublishError`].
    pub async fn publish(&self, payload: impl Into<Bytes> + Send) -> Result<Published, PublishError> {
        self.channel.publish(payload).await
    }

    /// See [`Channel::message`].
    pub fn message(&self, payload: impl Into<Bytes>) -> Publish {
        self.channel.message(payload)
    }

    /// See [`Channel::try_publish`].
    ///
    /// # Errors
    /// [`PublishError`].
    pub async fn try_publish(&self, payload: impl Into<Bytes> + Send) -> Result<Published, PublishError> {
        self.channel.try_publish(payload).await
    }

    /// See [`Channel::publish_keyed`].
    ///
    /// # Errors
    /// [`PublishError`].
    pub async fn publish_keyed(
        &self,
        key: impl Into<Bytes> + Send,
        payload: impl Into<Bytes> + Send,
    ) -> Result<Published, PublishError> {
        self.channel.publish_keyed(key, payload).await
    }

    /// See [`Channel::publish_hop_limited`].
    ///
    /// # Errors
    /// [`PublishError`].
    pub async fn publish_hop_limited(
        &self,
        hops: u32,
        payload: impl Into<Bytes> + Send,
    ) -> Result<Sent, PublishError> {
        self.channel.publish_hop_limited(hops, payload).await
    }

    /// Publishes a hop-limited message; see [`publish_hop_limited`](Self::publish_hop_limited).
    ///
    /// # Errors
    /// [`PublishError`].
    #[deprecated(since = "0.3.0", note = "renamed to `publish_hop_limited`")]
    pub async fn publish_within(
        &self,
        hops: u32,
        payload: impl Into<Bytes> + Send,
    ) -> Result<Sent, PublishError> {
        self.publish_hop_limited(hops, payload).await
    }

    /// See [`Channel::publish_volatile_for`].
    ///
    /// # Errors
    /// [`PublishError`].
    pub async fn publish_volatile_for(
        &self,
        lifetime: Duration,
        key: impl Into<Bytes> + Send,
        payload: impl Into<Bytes> + Send,
    ) -> Result<Sent, PublishError> {
        self.channel.publish_volatile_for(lifetime, key, payload).await
    }

    /// See [`Channel::publish_volatile`].
    ///
    /// # Errors
    /// [`PublishError`].
    pub async fn publish_volatile(
        &self,
        key: impl Into<Bytes> + Send,
        payload: impl Into<Bytes> + Send,
    ) -> Result<Sent, PublishError> {
        self.channel.publish_volatile(key, payload).await
    }
}
