//! What handles ask of the driver.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{BanError, Filter, History, MetadataTooLong, Priority, Reader};
use peerchannel_security::StretchedPassword;
use peerchannel_wire::{ChannelName, Channels, Diagnostics, NodeId, Revocation, Sequence, StreamId};
use tokio::sync::{mpsc, oneshot, watch};

use super::certificate_files::Reloader;
use super::durable::Receipt;
use super::invite::Invitation;
use super::reachability::NetworkProbe;
use crate::dispatch::{Prelude, QueueReceiver};
use crate::net::PeerRoute;
use crate::types::{
    Ban, DeliveryError, DirectError, Incoming, InviteError, Left, MemberInfo, MeshSize, MeshStats,
    PublishError, Reached, Status,
};

/// An order or a question of a handle.
pub(crate) enum Command {
    /// Publish a message.
    Publish(PublishOrder),
    /// Begin a subscription with history.
    History {
        channels: Channels,
        /// Bytes of the largest message it takes.
        largest: usize,
        lossless: bool,
        history: History,
        /// The cursor is that of a subscription to latest values.
        resumes_latest: bool,
        reply: oneshot::Sender<Begun>,
    },
    /// How many have a message of this node?
    CountMembersWith {
        channel: ChannelName,
        sequence: Sequence,
        within: Duration,
        reply: oneshot::Sender<Result<Reached, DeliveryError>>,
    },
    /// Send a direct message.
    Direct { to: NodeId, payload: Bytes, reply: oneshot::Sender<Result<(), DirectError>> },
    /// How can a member be reached? One that did not answer there has to be brought together with this node.
    Reach {
        member: NodeId,
        silent: bool,
        reply: oneshot::Sender<Result<PeerRoute, peerchannel_mesh::DirectError>>,
    },
    /// Replace the propagation filter of the mesh or of one channel, and say when that is done.
    SetFilter { channel: Option<ChannelName>, filter: Option<Box<dyn Filter>>, reply: oneshot::Sender<()> },
    /// Set how a channel's messages stand to others, and say when that is done.
    SetPriority { channel: ChannelName, priority: Priority, reply: oneshot::Sender<()> },
    /// Be a custodian of a channel.
    TakeCustody(ChannelName),
    /// Ask the resolvers and try one more link.
    Refresh,
    /// Take a break.
    Suspend,
    /// End it.
    Resume,
    /// Say something of this node to all members.
    SetMetadata { metadata: Bytes, reply: oneshot::Sender<Result<(), MetadataTooLong>> },
    /// Say goodbye; the driver ends when that is done. With a timeout, look for a custodian that long.
    Leave(Option<Duration>),
    /// Who is there?
    Members(oneshot::Sender<Vec<MemberInfo>>),
    /// How many are there?
    Size(oneshot::Sender<MeshSize>),
    /// How is this node?
    Status(oneshot::Sender<Status>),
    /// Prepare a test of UDP to the hosts that this node knows.
    ProbeNetwork(oneshot::Sender<NetworkProbe>),
    /// A ticket, please.
    Invite { invitation: Invitation, reply: oneshot::Sender<Result<String, InviteError>> },
    /// Have nothing to do with a node for a while.
    Ban { node: NodeId, lasts: Duration, reply: oneshot::Sender<Result<(), BanError>> },
    /// End that; was there a ban?
    Unban { node: NodeId, reply: oneshot::Sender<bool> },
    /// Who is banned?
    Bans(oneshot::Sender<Vec<Ban>>),
    /// Prove another password, and accept the former one for a while.
    ChangePassword { password: StretchedPassword, overlap: Duration, reply: oneshot::Sender<()> },
    /// Admit nobody by a ticket any more, and tell the others.
    Revoke { revocation: Revocation, reply: oneshot::Sender<()> },
    /// Who reads the files with certificates, if the mesh has any?
    Reloader(oneshot::Sender<Option<Arc<Reloader>>>),
    /// What was counted?
    Stats(oneshot::Sender<MeshStats>),
    /// Report links and counters.
    Diagnostics(oneshot::Sender<Diagnostics>),
    /// Where the streams of some channels stand.
    Positions { channels: Channels, reply: oneshot::Sender<HashMap<StreamId, Sequence>> },
}

/// Asks the driver without keeping the mesh joined while the answer is awaited.
pub(crate) async fn ask<T>(
    driver: &mpsc::WeakSender<Command>,
    question: impl FnOnce(oneshot::Sender<T>) -> Command,
) -> Result<T, Left> {
    let (reply, answer) = oneshot::channel();
    driver.upgrade().ok_or(Left)?.send(question(reply)).await.map_err(|_| Left)?;
    answer.await.map_err(|_| Left)
}

/// A subscription that waits for its history.
pub(crate) struct Begun {
    /// What comes first, if the history is replayed from other members.
    pub(crate) prelude: Prelude<Incoming>,
    pub(crate) receiver: QueueReceiver<Incoming>,
    /// Where it stands before its first item, once that is there.
    pub(crate) start: Arc<OnceLock<Reader>>,
}

/// A message to publish.
pub(crate) struct PublishOrder {
    pub(crate) channel: ChannelName,
    pub(crate) payload: Bytes,
    pub(crate) lane: PublishLane,
    pub(crate) when_busy: WhenBusy,
    /// Closed when the caller no longer waits: the message is then not published.
    pub(crate) reply: oneshot::Sender<Result<Accepted, PublishError>>,
}

/// By which way to publish.
#[derive(Debug, Clone)]
pub(crate) enum PublishLane {
    /// An empty key is none.
    Reliable {
        key: Bytes,
    },
    Local {
        hops: u32,
    },
    Volatile {
        key: Bytes,
        lifetime: Duration,
    },
}

/// What to do while the mesh is busy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WhenBusy {
    /// Wait, in order.
    Wait,
    /// Fail at once.
    Fail,
}

/// The driver's answer to a publish.
#[derive(Debug, Clone)]
pub(crate) struct Accepted {
    pub(crate) published: peerchannel_mesh::Published,
    /// Its number in the channel, counted across rejoins. Commitments and counts use this.
    pub(crate) position: Sequence,
    /// How far the channel's own messages are committed; `None` outside the reliable lane.
    pub(crate) commitment: Option<watch::Receiver<Commitment>>,
    /// The write of the message to this node's outbox.
    pub(crate) synced: Option<Receipt>,
    /// If the message waits in the outbox: its real number and commitment, once it has them.
    pub(crate) queued: Option<watch::Receiver<Option<Accepted>>>,
}

impl Accepted {
    /// A message that nobody commits.
    pub(crate) const fn untracked(published: peerchannel_mesh::Published) -> Self {
        Self { position: published.sequence, published, commitment: None, synced: None, queued: None }
    }

    /// The message as the core has accepted it, which may have to wait for the outbox. Cancel safe.
    pub(crate) async fn sent(&self) -> Result<Cow<'_, Self>, Left> {
        let Some(mut queued) = self.queued.clone() else { return Ok(Cow::Borrowed(self)) };
        let sent = queued.wait_for(Option::is_some).await.map_err(|_| Left)?.clone();
        sent.map(Cow::Owned).ok_or(Left)
    }
}

/// How far the own messages of a channel are committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Commitment {
    pub(crate) through: Sequence,
}
