//! What a publisher can learn about a message after it was accepted.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use peerchannel_wire::{Epoch, Sequence};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::driver::{Accepted, Command, DriverHandle, Durable, ask};
use crate::types::{CommitError, DeliveryError, Left, Reached, StoredError};

/// An accepted message of this node.
///
/// If the node [rejoins](crate::MeshEvent::Rejoined) before the message is committed, receivers see
/// another epoch and sequence than these. The methods still refer to the same message.
#[derive(Clone)]
#[non_exhaustive]
pub struct Published {
    /// This node's epoch.
    pub epoch: Epoch,
    /// The message's number in the channel; zero if the propagation filter kept it on this
    /// node, or if it waits in the [outbox](crate::Join::store) and has no number yet.
    pub sequence: Sequence,
    accepted: Accepted,
    // Weak: to remember a message is not to take part.
    commands: mpsc::WeakSender<Command>,
    durable: Weak<Durable>,
}

/// How long [`Published::delivered`] waits for members that do not have the message.
const DELIVERED_WITHIN: Duration = Duration::from_secs(10);

// As for `DriverHandle`.
impl std::panic::UnwindSafe for Published {}
impl std::panic::RefUnwindSafe for Published {}

impl Published {
    pub(super) fn new(accepted: Accepted, driver: &DriverHandle) -> Self {
        let (epoch, sequence) = (accepted.published.stream.epoch, accepted.published.sequence);
        Self {
            epoch,
            sequence,
            accepted,
            commands: driver.weak_commands(),
            durable: Arc::downgrade(driver.durable()),
        }
    }

    /// Waits until the message is *committed*: a custodian, which is another long-running member
    /// ([`Join::role`](crate::Join::role)), has it, so this node may exit. While there is none this keeps
    /// waiting; add a timeout if needed. Returns at once for a message that the propagation filter kept on
    /// this node. Cancel safe.
    ///
    /// # Errors
    /// [`CommitError::Left`] if this node left the mesh first.
    pub async fn committed(&self) -> Result<(), CommitError> {
        let sent = self.accepted.sent().await.map_err(|Left| CommitError::Left)?;
        let Some(mut commitment) = sent.commitment.clone() else { return Ok(()) };
        match commitment.wait_for(|commitment| commitment.through >= sent.position).await {
            Ok(_) => Ok(()),
            Err(_) => Err(CommitError::Left),
        }
    }

    /// Waits up to 10 s until every member has the message, and returns how many do.
    ///
    /// ```no_run
    /// # async fn example(mesh: peerchannel::Mesh) -> peerchannel::Result<()> {
    /// let published = mesh.channel("chat").publish("hello").await?;
    /// println!("{}", published.delivered().await?); // reached 12 of 12
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// This queries the members, at a cost of about 90 bytes each. Members have messages in order, so for a
    /// series it is enough to ask about the last. See [`delivered_within`](Self::delivered_within).
    /// Cancel safe.
    ///
    /// # Errors
    /// [`DeliveryError`].
    pub async fn delivered(&self) -> Result<Reached, DeliveryError> {
        self.delivered_within(DELIVERED_WITHIN).await
    }

    /// Like [`delivered`](Self::delivered), with a custom timeout. With zero it does not wait even for the
    /// first answers.
    ///
    /// A member has the message when its node does, whether or not the application has read it. While this
    /// node has no neighbor the message is held for the first one, and this waits. Cancel safe.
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
        let (channel, sequence) = (sent.published.stream.channel.clone(), sent.position);
        ask(&self.commands, |reply| Command::CountMembersWith { channel, sequence, within, reply }).await?
    }

    /// Waits until `copies` [archives](crate::Join::store) have synced the message to disk. This node
    /// counts if it archives the channel itself. While there are too few this keeps waiting; see
    /// [`stored_within`](Self::stored_within). Cancel safe.
    ///
    /// For throughput, publish many messages and await their receipts afterwards: they share syncs.
    ///
    /// ```no_run
    /// # async fn example(mesh: peerchannel::Mesh) -> peerchannel::Result<()> {
    /// mesh.channel("orders").publish("2 teapots").await?.stored(2).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`StoredError`].
    pub async fn stored(&self, copies: usize) -> Result<(), StoredError> {
        self.stored_within(copies, Duration::MAX).await
    }

    /// Like [`stored`](Self::stored) with a time limit. Cancel safe.
    ///
    /// # Errors
    /// [`StoredError::TimedOut`] says how many archives have confirmed, and what is known of the others.
    pub async fn stored_within(&self, copies: usize, within: Duration) -> Result<(), StoredError> {
        let durable = self.durable.upgrade().ok_or(Left)?;
        durable.receipts().stored(durable.host(), &self.accepted, copies, within).await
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

/// A message sent outside the reliable sequence. Its delivery is not tracked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sent {
    /// This node's epoch.
    pub epoch: Epoch,
    /// The message's number in the channel and lane.
    pub sequence: Sequence,
}

impl Sent {
    pub(super) const fn new(accepted: &Accepted) -> Self {
        Self { epoch: accepted.published.stream.epoch, sequence: accepted.published.sequence }
    }
}
