//! The commands that handles send to the driver, and their replies.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{BanError, Filter, History, MetadataTooLong, Priority, Reader};
use peerchannel_security::StretchedPassword;
use peerchannel_wire::{
    Attributes, ChannelName, Channels, Diagnostics, MemberName, NodeId, Revocation, Sequence, StreamId,
};
use tokio::sync::{mpsc, oneshot, watch};

use super::certificate_files::Reloader;
use super::durable::Receipt;
use super::invite::Invitation;
use super::permissions::ExpulsionStore;
use super::reachability::NetworkProbe;
use crate::dispatch::{Prelude, QueueReceiver};
use crate::net::LocalNode;
use crate::net::PeerRoute;
use crate::types::{
    Ban, DeliveryError, DirectError, ExpelError, Incoming, InviteError, Left, MemberInfo, MeshSize,
    MeshStats, PublishError, Reached, Status,
};

/// The nodes of an expelled name, and the store that has yet to write the expulsion.
type Expelled = Result<(Vec<NodeId>, Arc<ExpulsionStore>), ExpelError>;

/// A request from a handle to the driver.
pub(crate) enum Command {
    /// Publishes a message.
    Publish(PublishRequest),
    /// Starts a subscription with history.
    History {
        channels: Channels,
        /// Size of the largest message that the subscription accepts, in bytes.
        largest: usize,
        lossless: bool,
        history: History,
        /// Whether the cursor to resume from belongs to a subscription to latest values.
        resumes_latest: bool,
        grace: Option<Duration>,
        /// Whether the subscription yields this node's own messages even if the node's echo is off.
        echo: bool,
        reply: oneshot::Sender<Started>,
    },
    /// Counts the members that have a message published by this node.
    CountMembersWith {
        channel: ChannelName,
        sequence: Sequence,
        within: Duration,
        reply: oneshot::Sender<Result<Reached, DeliveryError>>,
    },
    /// Sends a direct message.
    Direct { to: NodeId, payload: Bytes, reply: oneshot::Sender<Result<(), DirectError>> },
    /// Returns a route to a member. Set `silent` if the member did not answer on the known route; the driver
    /// then uses hole punching.
    Reach {
        member: NodeId,
        silent: bool,
        reply: oneshot::Sender<Result<PeerRoute, peerchannel_mesh::DirectError>>,
    },
    /// Replaces the propagation filter of the mesh or of one channel, and replies once it is in effect.
    SetFilter { channel: Option<ChannelName>, filter: Option<Box<dyn Filter>>, reply: oneshot::Sender<()> },
    /// Sets a channel's priority, and replies once it is in effect.
    SetPriority { channel: ChannelName, priority: Priority, reply: oneshot::Sender<()> },
    /// Makes this node a custodian of a channel.
    TakeCustody(ChannelName),
    /// Queries the resolvers and tries to open one more link.
    Refresh,
    /// Moves this node to a higher epoch.
    RenewEpoch,
    /// Suspends this node: it closes its links but remains a member.
    Suspend,
    /// Ends a suspension.
    Resume,
    /// Sets the metadata that all members see for this node.
    SetMetadata { metadata: Bytes, reply: oneshot::Sender<Result<(), MetadataTooLong>> },
    /// Leaves the mesh, after which the driver ends. If a duration is given, it replaces the configured
    /// timeout for handing messages to a custodian.
    Leave(Option<Duration>),
    /// Lists the members.
    Members(oneshot::Sender<Vec<MemberInfo>>),
    /// Returns the size of the mesh.
    Size(oneshot::Sender<MeshSize>),
    /// Returns this node's status.
    Status(oneshot::Sender<Status>),
    /// Prepares a test of UDP connectivity to the hosts that this node knows.
    ProbeNetwork(oneshot::Sender<NetworkProbe>),
    /// Creates a ticket.
    Invite { invitation: Invitation, reply: oneshot::Sender<Result<String, InviteError>> },
    /// Bans a node for a period.
    Ban { node: NodeId, lasts: Duration, reply: oneshot::Sender<Result<(), BanError>> },
    /// Lifts a ban, and replies whether there was one.
    Unban { node: NodeId, reply: oneshot::Sender<bool> },
    /// Lists the bans in effect.
    Bans(oneshot::Sender<Vec<Ban>>),
    /// Switches to a new password, and also accepts the previous one for `overlap`.
    ChangePassword { password: StretchedPassword, overlap: Duration, reply: oneshot::Sender<()> },
    /// Revokes a ticket's grant, and notifies the other members.
    Revoke { revocation: Revocation, reply: oneshot::Sender<()> },
    /// Returns the reloader of the certificate files, if the mesh uses certificates.
    Reloader(oneshot::Sender<Option<Arc<Reloader>>>),
    /// Expels a name. Replies with its nodes, and with the store that the caller must flush.
    Expel { name: MemberName, reply: oneshot::Sender<Expelled> },
    /// Lists the expelled names.
    Expelled(oneshot::Sender<Vec<MemberName>>),
    /// Returns the node that the mesh is joined on.
    Node(oneshot::Sender<LocalNode>),
    /// Returns the statistics.
    Stats(oneshot::Sender<MeshStats>),
    /// Returns a report of links and counters.
    Diagnostics(oneshot::Sender<Diagnostics>),
    /// Returns the positions of the streams in the given channels.
    Positions { channels: Channels, reply: oneshot::Sender<HashMap<StreamId, Sequence>> },
}

/// Sends a command and waits for its reply, without keeping the mesh joined in the meantime.
pub(crate) async fn ask<T>(
    driver: &mpsc::WeakSender<Command>,
    command: impl FnOnce(oneshot::Sender<T>) -> Command,
) -> Result<T, Left> {
    let (reply, answer) = oneshot::channel();
    driver.upgrade().ok_or(Left)?.send(command(reply)).await.map_err(|_| Left)?;
    answer.await.map_err(|_| Left)
}

/// A subscription that waits for its history.
pub(crate) struct Started {
    /// The history items to yield before live messages. Used only if a replay task streams the history from
    /// other members.
    pub(crate) prelude: Prelude<Incoming>,
    pub(crate) receiver: QueueReceiver<Incoming>,
    /// The subscription's read position before its first item. It is set before that item becomes available.
    pub(crate) start: Arc<OnceLock<Reader>>,
}

/// A message to publish.
pub(crate) struct PublishRequest {
    pub(crate) channel: ChannelName,
    pub(crate) payload: Bytes,
    pub(crate) lane: PublishLane,
    pub(crate) when_busy: WhenBusy,
    /// The channel for the result. If the caller stops waiting, the channel closes and the message is not
    /// published.
    pub(crate) reply: oneshot::Sender<Result<Accepted, PublishError>>,
}

/// The delivery mode of a message.
#[derive(Debug, Clone)]
pub(crate) enum PublishLane {
    /// Delivery in order and exactly once. An empty `key` means that the message has no key.
    Reliable {
        key: Bytes,
        attributes: Attributes,
    },
    Local {
        hops: u32,
    },
    Volatile {
        key: Bytes,
        lifetime: Duration,
    },
}

/// The behavior of a publish under backpressure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WhenBusy {
    /// Waits, in call order.
    Wait,
    /// Fails at once.
    Fail,
}

/// A message that was accepted for publishing.
#[derive(Debug, Clone)]
pub(crate) struct Accepted {
    pub(crate) published: peerchannel_mesh::Published,
    /// The message's number in its channel. Unlike the sequence number, it does not restart when the node
    /// rejoins. Commit tracking and delivery counts identify the message by this number.
    pub(crate) position: Sequence,
    /// The commit progress of this node's messages in the channel; `None` outside the reliable lane.
    pub(crate) commitment: Option<Arc<watch::Receiver<Commitment>>>,
    /// The receipt for the write of the message to this node's outbox.
    pub(crate) synced: Option<Receipt>,
    /// For a message that is queued in the outbox, a receiver for the final result. The result is set once
    /// the core accepts the message.
    pub(crate) queued: Option<watch::Receiver<Option<Accepted>>>,
}

impl Accepted {
    /// Creates the result for a message whose commitment is not tracked.
    pub(crate) const fn untracked(published: peerchannel_mesh::Published) -> Self {
        Self { position: published.sequence, published, commitment: None, synced: None, queued: None }
    }

    /// Returns the result of the core accepting this message. If the message is still queued in the outbox,
    /// waits until the core accepts it. Cancel safe.
    pub(crate) async fn sent(&self) -> Result<Cow<'_, Self>, Left> {
        let Some(mut queued) = self.queued.clone() else { return Ok(Cow::Borrowed(self)) };
        let sent = queued.wait_for(Option::is_some).await.map_err(|_| Left)?.clone();
        sent.map(Cow::Owned).ok_or(Left)
    }
}

/// The position up to which this node's messages in a channel are committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Commitment {
    pub(crate) through: Sequence,
}
