//! Receipts for published messages: commitment, delivery and storage.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use peerchannel_runtime::time::{Instant, timeout};
use peerchannel_wire::{Epoch, Sequence};
use tokio::sync::mpsc;

use crate::driver::{Command, DriverHandle, Parts, ask};
use crate::host::Accepted;
use crate::types::{CommitError, DeliveryError, Left, Reached, StoredError};
use crate::values::KeyedWrite;

/// The receipt for a message that this node has published.
///
/// If the node [rejoins](crate::MeshEvent::Rejoined) before the message is committed, receivers see a
/// different epoch and sequence number. The methods still refer to the same message.
#[derive(Clone)]
#[non_exhaustive]
pub struct Published {
    /// This node's epoch when it published the message.
    pub epoch: Epoch,
    /// The message's sequence number in the channel. It is zero if the propagation filter kept the message on
    /// this node, or if the message waits in the [outbox](crate::Join::store) and has no number yet.
    pub sequence: Sequence,
    accepted: Accepted,
    // Set only for a keyed message.
    write: Option<KeyedWrite>,
    // Weak, so that a receipt does not keep the mesh joined.
    commands: mpsc::WeakSender<Command>,
    parts: Weak<Parts>,
}

/// Default timeout of [`Published::delivered`].
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);

// Unwind safe for the same reason as `DriverHandle`.
impl std::panic::UnwindSafe for Published {}
impl std::panic::RefUnwindSafe for Published {}

impl Published {
    pub(super) fn new((accepted, write): (Accepted, Option<KeyedWrite>), driver: &DriverHandle) -> Self {
        let epoch = accepted.published.stream.epoch;
        let sequence = accepted.published.sequence;
        Self {
            epoch,
            sequence,
            accepted,
            write,
            commands: driver.weak_commands(),
            parts: Arc::downgrade(driver.parts()),
        }
    }

    /// Waits until the message is *committed*, which means that a custodian has it. A custodian is another
    /// member that expects to keep running ([`Join::role`](crate::Join::role)), so this node may then exit.
    ///
    /// Without a custodian this waits indefinitely; add a timeout if needed. Returns at once for a message
    /// that the propagation filter kept on this node. Cancel safe.
    ///
    /// For a [keyed value](crate::Channel::publish_keyed) this method also asks the archives and neighbors
    /// for the key's previous value. If that value has a later timestamp, it would win, so this node
    /// republishes the new value.
    ///
    /// # Errors
    /// [`CommitError`] if this node left the mesh first, or lost its right to the channel.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use peerchannel::Incoming;
    /// let mut inbox = bob.channel("chat").subscribe();
    /// ann.channel("chat").publish("good night").await?.committed().await?;
    /// drop(ann); // even a crash cannot lose the message now
    ///
    /// let message = inbox.next().await.and_then(Incoming::message).expect("a message");
    /// assert_eq!(message.text(), "good night");
    /// # Ok(()) }
    /// ```
    pub async fn committed(&self) -> Result<(), CommitError> {
        self.write.as_ref().inspect(|write| write.note_awaited());
        self.accepted.committed().await?;
        let Some(write) = &self.write else { return Ok(()) };
        let checked = async { self.checked(write, 0).await?.committed().await.map_err(|_| Left) };
        if checked.await.is_ok() || write.unopposed().is_some() { Ok(()) } else { Err(CommitError::Left) }
    }

    /// Waits up to 10 s until every member has the message, and returns how many do.
    ///
    /// This queries the members, at a cost of about 90 bytes per member. Members receive messages in order,
    /// so for a series it is enough to call this on the last message. See
    /// [`delivered_within`](Self::delivered_within). Cancel safe.
    ///
    /// # Errors
    /// [`DeliveryError`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// let reached = ann.channel("chat").publish("hello").await?.delivered().await?;
    /// assert_eq!(reached.to_string(), "reached 1 of 1");
    /// # Ok(()) }
    /// ```
    pub async fn delivered(&self) -> Result<Reached, DeliveryError> {
        self.delivered_within(DELIVERY_TIMEOUT).await
    }

    /// Counts members like [`delivered`](Self::delivered), with a custom timeout. With a timeout of zero, it
    /// waits for no answers.
    ///
    /// A member has the message when its node does, whether or not the application has read it. While this
    /// node has no neighbor, it buffers the message, and this call waits. Cancel safe.
    ///
    /// # Errors
    /// [`DeliveryError`].
    pub async fn delivered_within(&self, within: Duration) -> Result<Reached, DeliveryError> {
        let began = Instant::now();
        let Ok(sent) = timeout(within, self.accepted.sent()).await else {
            return Ok(Reached { members: 0, of: 0 });
        };
        let sent = sent?;
        let within =
            if self.accepted.queued.is_some() { within.saturating_sub(began.elapsed()) } else { within };
        let channel = sent.published.stream.channel.clone();
        let sequence = sent.position;
        let count =
            ask(&self.commands, |reply| Command::CountMembersWith { channel, sequence, within, reply });
        tokio::select! {
            biased;
            () = sent.dropped() => Err(DeliveryError::Forbidden),
            reached = count => reached?,
        }
    }

    /// Waits until `copies` [archives](crate::Join::store) have synced the message to disk. This node counts
    /// if it archives the channel itself. With too few archives this waits indefinitely; see
    /// [`stored_within`](Self::stored_within). Cancel safe.
    ///
    /// A [keyed value](crate::Channel::publish_keyed) must also supersede the previous value of its key in
    /// these archives. If the previous value has a later timestamp, this node republishes the new value with
    /// a still later one.
    ///
    /// For throughput, publish many messages and await their receipts afterwards: they share syncs.
    ///
    /// # Errors
    /// [`StoredError`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann)]
    /// # use peerchannel::Mesh;
    /// # let folder = tempfile::tempdir()?;
    /// let at_ann = format!("static:{}", ann.local_address());
    /// let archive = Mesh::join("kitchen").open().listen(loopback).resolver(at_ann).store(&folder).await?;
    /// # ann.wait_members().await?;
    ///
    /// ann.channel("orders").publish("2 teapots").await?.stored(1).await?;
    /// assert!(archive.store_status().expect("a store").syncs > 0);
    /// # archive.leave().await;
    /// # Ok(()) }
    /// ```
    pub async fn stored(&self, copies: usize) -> Result<(), StoredError> {
        self.stored_within(copies, Duration::MAX).await
    }

    /// Waits like [`stored`](Self::stored), with a timeout. Cancel safe.
    ///
    /// # Errors
    /// [`StoredError`]. `TimedOut` reports how many archives have confirmed, and what is known of the others.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use std::time::Duration;
    /// use peerchannel::error::StoredError;
    ///
    /// // This mesh has no archive.
    /// let published = ann.channel("orders").publish("2 teapots").await?;
    /// let outcome = published.stored_within(1, Duration::from_millis(50)).await;
    /// assert!(matches!(outcome, Err(StoredError::TimedOut { stored: 0, .. })));
    /// # Ok(()) }
    /// ```
    pub async fn stored_within(&self, copies: usize, within: Duration) -> Result<(), StoredError> {
        let parts = self.parts.upgrade().ok_or(Left)?;
        let began = Instant::now();
        let write = if copies > 0 { self.write.as_ref() } else { None };
        if let Some(write) = write {
            write.note_awaited();
        }
        parts.receipts().stored(parts.host(), &self.accepted, copies, within).await?;
        let rest = || within.saturating_sub(began.elapsed());
        if let Some(sealing) = parts.sealing()
            && parts.host().info().sealed().contains(&self.accepted.published.stream.channel)
        {
            sealing.deposit(copies, rest()).await?;
        }
        let Some(write) = write else { return Ok(()) };
        let Ok(checked) = timeout(rest(), self.checked(write, copies)).await else {
            let stored = write.archives_checked();
            return Err(StoredError::TimedOut { stored, wanted: copies, archives: copies, failure: None });
        };
        parts.receipts().stored(parts.host(), &checked?, copies, rest()).await
    }

    /// Ensures that a keyed write supersedes the key's previous values. `archives` is the number of archives
    /// to compare timestamps with. Returns the original message, or a republished copy if a later timestamp
    /// was needed.
    async fn checked(&self, write: &KeyedWrite, archives: usize) -> Result<Accepted, Left> {
        match write.checked(archives) {
            Some(message) => Ok(message),
            None => self.parts.upgrade().ok_or(Left)?.writes().checked(write, archives).await,
        }
    }
}

impl fmt::Debug for Published {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let channel = &self.accepted.published.stream.channel;
        let mut fields = f.debug_struct("Published");
        fields
            .field("epoch", &self.epoch)
            .field("sequence", &self.sequence)
            .field("channel", channel)
            .finish_non_exhaustive()
    }
}

/// The identity of a best-effort (hop-limited or volatile) message that this node has sent. Its delivery is
/// not tracked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sent {
    /// This node's epoch when it sent the message.
    pub epoch: Epoch,
    /// The message's number in the channel and lane.
    pub sequence: Sequence,
}

impl Sent {
    pub(super) const fn new(accepted: &Accepted) -> Self {
        Self { epoch: accepted.published.stream.epoch, sequence: accepted.published.sequence }
    }
}
