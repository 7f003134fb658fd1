//! The methods of [`Mesh`] that report on its message store, links and counters.

use peerchannel_store::{Store, StoreError, Usage};
use peerchannel_wire::{Channels, NodeId};

use super::Mesh;
use crate::api::Inspector;
use crate::archive::LocalStore;
use crate::driver::Command;
use crate::host::Archives;
use crate::replay::{list_channels, purged};
use crate::types::{ChannelList, Gap, Left, MeshStats, NetworkReport, Status};

/// The message store and diagnostics.
impl Mesh {
    /// Waits until the [outbox](crate::Join::store) is empty: each of its messages has reached a custodian,
    /// and also an archive if the mesh has one for the channel. Returns at once without a store. The call
    /// does not wait for messages that the outbox has deferred to a later run of the program;
    /// [`store_usage`](Self::store_usage) counts them. Cancel safe.
    ///
    /// # Errors
    /// [`Left`]. The next run sends the remaining messages.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann)]
    /// # use peerchannel::{Incoming, Mesh};
    /// # let folder = tempfile::tempdir()?;
    /// let mut readings = ann.channel("readings").subscribe();
    /// let at_ann = format!("static:{}", ann.local_address());
    /// let join = Mesh::join("kitchen").open().listen(loopback).resolver(at_ann);
    /// let sensor = join.outbox(&folder).await?;
    ///
    /// sensor.channel("readings").publish("21").await?;
    /// sensor.flush_outbox().await?;
    /// sensor.leave().await;
    /// assert_eq!(readings.next().await.and_then(Incoming::message).expect("a message").text(), "21");
    /// # Ok(()) }
    /// ```
    pub async fn flush_outbox(&self) -> Result<(), Left> {
        let parts = self.driver.parts();
        match parts.outbox() {
            Some(outbox) => outbox.flushed(parts.host()).await,
            None => Ok(()),
        }
    }

    /// Returns the archives that the [outbox](crate::Join::store) is waiting for. If one of them has been
    /// shut down for good, pass its id to
    /// [`StoreOptions::forget_archive`](crate::StoreOptions::forget_archive) in the next run.
    #[must_use]
    pub fn awaited_archives(&self) -> Vec<crate::types::StoreId> {
        self.driver.parts().awaited_archives()
    }

    /// Returns whether an archive keeps any of `channels`: this node, another member, or one that has recently
    /// stopped and may return. An archive of release 0.2.0 counts for every channel.
    #[must_use]
    pub fn has_archive_for(&self, channels: &Channels) -> bool {
        self.driver.host().knows_archive(channels)
    }

    /// Lists those of `channels` that have messages or latest values, in the archives or in the memory of nearby
    /// members. It omits channels that this member may not read, and those with only best-effort messages.
    ///
    /// It asks the members that are known now, so call [`wait_members`](Self::wait_members) first. A member that does
    /// not answer delays the result by 10 s. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// use peerchannel::channel::Channels;
    ///
    /// ann.channel("sensors/hall").publish("21.5").await?.committed().await?;
    /// let list = bob.list_channels(&Channels::Matching("sensors/#".parse()?)).await?;
    /// assert_eq!((list.channels[0].name.as_str(), list.channels[0].messages), ("sensors/hall", 1));
    /// # Ok(()) }
    /// ```
    pub async fn list_channels(&self, channels: &Channels) -> Result<ChannelList, Left> {
        let host = self.driver.host();
        let list = list_channels(host, channels).await;
        if host.has_left() { Err(Left) } else { Ok(list) }
    }

    /// Returns the time by the [clock](crate::Join::wall_clock) with which this node dates its messages.
    #[must_use]
    pub fn wall_time(&self) -> std::time::SystemTime {
        self.driver.registry().clock().now()
    }

    /// Returns the messages that are gone from every archive because their channel was purged up to a later time than
    /// `since_ms`, each with that time. `None` means no such purge, or a missing answer. For consumer groups.
    #[doc(hidden)]
    pub async fn purged(&self, channels: &Channels, since_ms: u64) -> Option<Vec<(Gap, u64)>> {
        purged(self.driver.host(), channels, since_ms).await
    }

    /// Returns whether this node is [standalone](crate::Join::standalone).
    #[must_use]
    pub fn is_standalone(&self) -> bool {
        self.driver.host().is_standalone()
    }

    /// Returns the size of the largest message that this node can publish, in bytes; see
    /// [`max_message`](crate::MeshConfig::max_message).
    #[must_use]
    pub fn max_message(&self) -> usize {
        self.driver.info().max_message()
    }

    /// Returns the number of channels in which this node can publish until it rejoins: half of
    /// [`streams_max`](crate::MeshConfig::streams_max), and at most 32,768 while a neighbor runs release 0.4.0 or an
    /// earlier one. Returns 0 once this node has left.
    #[must_use]
    pub fn channels_max(&self) -> usize {
        self.driver.host().members().channels_max()
    }

    /// Returns how much this node's [store](crate::Join::store) holds, or `None` without a store.
    /// Cancel safe.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be read, or the mesh was left.
    pub async fn store_usage(&self) -> Result<Option<Usage>, StoreError> {
        let Some(store) = self.driver.parts().store() else { return Ok(None) };
        store.writer().read(Store::usage).await.map(Some)
    }

    /// Returns the size and health of this node's [store](crate::Join::store), or `None` without a store.
    #[must_use]
    pub fn store_status(&self) -> Option<crate::types::StoreStatus> {
        self.driver.parts().store().map(LocalStore::status)
    }

    /// Returns whether this node is an archive that holds messages of which no other running archive has a complete
    /// copy. They are unavailable while it is stopped, and lost with its folder.
    #[must_use]
    pub fn has_only_copy(&self) -> bool {
        // Without a neighbor, this node cannot tell which members have failed.
        let archives =
            if self.is_online() { self.driver.host().members().archives() } else { Archives::default() };
        self.driver.parts().store().is_some_and(|store| store.has_only_copy(&archives))
    }

    /// Sets or renews the holds of this node's store, if it has one. For the MQTT listener.
    #[doc(hidden)]
    pub fn hold(&self, holds: std::sync::Arc<dyn peerchannel_store::Holds>, known_until_ms: u64) {
        if let Some(store) = self.driver.parts().store() {
            store.writer().hold(holds, known_until_ms);
        }
    }

    /// Returns this node's links, addresses and resolvers. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// let status = ann.status().await?;
    /// assert!(status.online);
    /// assert_eq!(status.neighbors[0].node, bob.node_id());
    /// # Ok(()) }
    /// ```
    pub async fn status(&self) -> Result<Status, Left> {
        self.driver.ask(Command::Status).await
    }

    /// Returns this node's statistics, counted since it joined the mesh. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// ann.channel("chat").publish(vec![0; 1000]).await?.committed().await?;
    /// assert!(bob.stats().await?.bytes_in > 1000);
    /// # Ok(()) }
    /// ```
    pub async fn stats(&self) -> Result<MeshStats, Left> {
        self.driver.ask(Command::Stats).await
    }

    /// Returns a reader of a member's links and counters; the member may be this node. No request is sent
    /// until a report is read.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// let report = ann.inspect(bob.node_id()).report().await?;
    /// assert_eq!(report.links.len(), 1);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn inspect(&self, member: NodeId) -> Inspector {
        Inspector::new(self.driver.clone(), member)
    }

    /// Tests UDP connectivity to the mesh's directory services, relays and a few members, and classifies the
    /// NAT in front of this node. Takes about 2 s if one of these hosts does not answer. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn probe_network(&self) -> Result<NetworkReport, Left> {
        Ok(self.driver.ask(Command::ProbeNetwork).await?.run().await)
    }
}
