//! The methods of [`Channel`] that change its settings, or convert it to a typed or send-only handle.

use std::time::Duration;

use peerchannel_mesh::{Filter, Priority};
use peerchannel_wire::{ChannelName, NameError};

use super::Channel;
use crate::driver::Command;
use crate::types::Left;

/// Settings and conversions.
impl Channel {
    /// Returns the channel's name.
    ///
    /// # Errors
    /// [`NameError`] if the name is invalid.
    pub const fn name(&self) -> Result<&ChannelName, &NameError> {
        self.name.as_ref()
    }

    /// Sets the maximum message size of this handle, in bytes. The handle refuses to publish a larger
    /// message, and its subscriptions report each larger incoming message as a [`Gap`](crate::Gap). Larger
    /// volatile and hop-limited messages are skipped without a report, because they are best effort. Other
    /// handles of the channel are not affected. Default: [`max_message`](crate::MeshConfig::max_message) for
    /// publishing, [`hold_back_bytes`](crate::MeshConfig::hold_back_bytes) for receiving.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use peerchannel::Incoming;
    /// let mut inbox = bob.channel("chat").max_message(4096).subscribe();
    /// ann.channel("chat").publish(vec![0; 5000]).await?;
    /// assert!(matches!(inbox.next().await, Some(Incoming::Gap(_))));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub const fn max_message(mut self, bytes: usize) -> Self {
        self.largest = bytes;
        self
    }

    /// Sets this channel's propagation filter for the whole node. It works like the mesh's filter
    /// ([`Mesh::set_filter`](crate::Mesh::set_filter)), and both apply: a message is delivered here only if
    /// both allow it, and forwarded only if both allow it.
    ///
    /// Returns once the filter is in effect.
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
    /// bob.channel("chat").set_filter(no_ads).await?;
    /// let mut inbox = bob.channel("chat").subscribe();
    /// ann.channel("chat").publish("[ad] buy more tea").await?;
    /// ann.channel("chat").publish("hello").await?;
    ///
    /// let message = inbox.next().await.and_then(Incoming::message).expect("a message");
    /// assert_eq!(message.text(), "hello");
    /// # Ok(()) }
    /// ```
    pub async fn set_filter(&self, filter: impl Filter + 'static) -> Result<(), Left> {
        self.warn_of_pattern();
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

    /// Sets the priority of this node's messages in the channel relative to its other channels, from the next
    /// message on. [`Priority::Background`] yields to other traffic, on this node and on every link to the
    /// subscribers, so a backup does not delay a chat. Background messages do not yield to messages above 32
    /// KiB, because both use the same traffic class on a link. Each publisher sets the priority of its own
    /// messages.
    ///
    /// Returns once the priority is in effect.
    ///
    /// Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`Left`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// use peerchannel::channel::Priority;
    ///
    /// let backups = ann.channel("backups");
    /// backups.set_priority(Priority::Background).await?;
    /// backups.publish(vec![0; 10_000]).await?.committed().await?;
    /// # Ok(()) }
    /// ```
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

    /// Makes this node's messages in the channel a *live feed*, such as a camera's frames, or ordinary messages again
    /// with `None`.
    ///
    /// No reader slows a live feed down. A member on a slow line gets recent messages, in order, and a
    /// [gap](crate::Incoming::Gap) for those that would delay them by more than about `delay`, plus the time that its line
    /// needs for the messages in flight. The same happens to all members, archives included, if this node's uplink is too
    /// slow. A subscription with history still waits for what an archive has. One that is read too slowly drops its oldest
    /// items only when its queue is full, as in any channel.
    ///
    /// A skipped message counts as committed, and may be the last value of a key, or one that was published before this
    /// call. So give a live feed a channel of its own.
    ///
    /// Choose several seconds: with less, a fast reader may skip a message that came by way of a slow one. Members of
    /// releases up to 0.4.0 skip nothing until messages have left retention.
    ///
    /// Returns once the setting is in effect. Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`Left`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// use std::time::Duration;
    ///
    /// let camera = ann.channel("camera");
    /// camera.set_max_delay(Some(Duration::from_secs(4))).await?;
    /// camera.publish(vec![0; 20_000]).await?;
    /// # Ok(()) }
    /// ```
    pub async fn set_max_delay(&self, delay: Option<Duration>) -> Result<(), Left> {
        // A channel with an invalid name carries no messages.
        let Ok(channel) = self.name.clone() else { return Ok(()) };
        self.driver.ask(|reply| Command::SetMaxDelay { channel, delay, reply }).await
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

    /// Makes [`Mesh::flush`](crate::Mesh::flush) and [`flush_and_leave`](crate::Mesh::flush_and_leave) ignore this
    /// channel's uncommitted messages. It is for a component that exchanges notices of its own and reports its own
    /// failures, as file transfers and consumer groups do.
    pub fn exempt_from_flush(&self) {
        if let Ok(name) = &self.name {
            self.driver.host().flush().exempt(name.clone());
        }
    }

    async fn replace_filter(&self, filter: Option<Box<dyn Filter>>) -> Result<(), Left> {
        match &self.name {
            Ok(name) => self.driver.replace_filter(Some(name.clone()), filter).await,
            // A channel with an invalid name carries no messages.
            Err(_) => Ok(()),
        }
    }
}
