//! The entry point to a running driver, shared by all public handles of a mesh.

use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use peerchannel_mesh::{Filter, PublishError as Rejection, Unsent};
use peerchannel_store::{OutboxEntry, OutboxMessage};
use peerchannel_wire::limits::SEAL_OVERHEAD_MAX;
use peerchannel_wire::{ChannelName, Channels, MemberName, NodeId};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use super::command::{Accepted, Command, PublishLane, PublishRequest, WhenBusy};
use super::durable::Durable;
use super::host::{MeshInfo, Readiness, SharedCore, cooperate};
use super::publish::PUBLISHERS_MAX;
use super::requester::Requester;
use crate::dispatch::{QueueReceiver, Registry};
use crate::net::Listeners;
use crate::types::{HintLog, Incoming, Incomplete, Left, PublishError};

/// A counted reference to a driver, which stops when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct DriverHandle {
    inner: Arc<Inner>,
}

// The public handles were unwind safe in release 0.1.0. The store's trait objects lack that marker, but they
// never run a caller's code, so a caller's panic cannot leave them half updated.
impl UnwindSafe for DriverHandle {}
impl RefUnwindSafe for DriverHandle {}

/// A reference to a driver that does not keep the mesh joined.
pub(super) struct WeakHandle(Weak<Inner>);

impl WeakHandle {
    pub(super) fn upgrade(&self) -> Option<DriverHandle> {
        self.0.upgrade().map(|inner| DriverHandle { inner })
    }
}

/// The state that a driver shares with its handles.
pub(super) struct Shared {
    pub(super) info: Arc<MeshInfo>,
    pub(super) commands: mpsc::Sender<Command>,
    /// Weak, so that leaving frees the retained messages even while handles exist.
    pub(super) core: Weak<SharedCore>,
    pub(super) registry: Arc<Registry>,
    pub(super) listeners: Arc<Listeners>,
    pub(super) readiness: watch::Receiver<Readiness>,
    pub(super) durable: Arc<Durable>,
}

struct Inner {
    shared: Shared,
    publishers: Semaphore,
    /// Permits for publishes in channels with background priority. These publishes have their own semaphore,
    /// so that other publishes never queue behind them.
    background: Semaphore,
    requester: Requester,
    hints: HintLog,
}

impl DriverHandle {
    pub(super) fn new(shared: Shared) -> Self {
        let [publishers, background] = [PUBLISHERS_MAX; 2].map(Semaphore::new);
        let requester =
            Requester::new(shared.commands.downgrade(), shared.core.clone(), shared.listeners.clone());
        let inner = Arc::new(Inner { shared, publishers, background, requester, hints: HintLog::default() });
        inner.shared.durable.writes().attach(WeakHandle(Arc::downgrade(&inner)));
        Self { inner }
    }

    /// Opens the queue of a subscription. If this member may read none of `channels`, it yields only a report.
    pub(crate) fn messages(&self, channels: &Channels, largest: usize) -> QueueReceiver<Incoming> {
        // The subscription applies the exact limit once it has the plaintext.
        let largest = largest.saturating_add(self.durable().sealing().map_or(0, |_| SEAL_OVERHEAD_MAX));
        match self.info().rights.check_read(channels) {
            Ok(()) => self.registry().messages(channels, largest),
            Err(missing) => self.registry().failed(Incomplete::forbidden(channels.name().cloned(), missing)),
        }
    }

    pub(crate) fn hints(&self) -> &HintLog {
        &self.inner.hints
    }

    /// Queues a command. Cancel safe.
    pub(crate) async fn command(&self, command: Command) -> Result<(), Left> {
        self.shared().commands.send(command).await.map_err(|_| Left)
    }

    /// Queues a command and waits for its reply. Dropping the future does not withdraw a queued command.
    pub(crate) async fn ask<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Result<T, Left> {
        let (reply, answer) = oneshot::channel();
        self.command(command(reply)).await?;
        answer.await.map_err(|_| Left)
    }

    /// Replaces the filter of a channel or of the mesh, and waits until the driver has applied it. Without
    /// the wait, a later publish could call the core directly and overtake the queued filter change.
    pub(crate) async fn replace_filter(
        &self,
        channel: Option<ChannelName>,
        filter: Option<Box<dyn Filter>>,
    ) -> Result<(), Left> {
        self.ask(|reply| Command::SetFilter { channel, filter, reply }).await
    }

    /// Publishes a message, through the outbox if there is one.
    pub(crate) async fn publish(
        &self,
        channel: ChannelName,
        payload: Bytes,
        lane: PublishLane,
        when_busy: WhenBusy,
    ) -> Result<Accepted, PublishError> {
        let (Some(outbox), PublishLane::Reliable { key, attributes }) =
            (self.durable().publish_outbox(), &lane)
        else {
            return self.publish_live(channel, payload, lane, when_busy).await;
        };
        let entry = OutboxEntry {
            channel: channel.clone(),
            key: key.clone(),
            payload: payload.clone(),
            sent_as: None,
        };
        let message = OutboxMessage::new(entry, attributes.clone(), None);
        // Boxed, so that a node without a store does not pay for the size of this future.
        let live = self.publish_live(channel, payload, lane, when_busy);
        Box::pin(outbox.publish(self.durable().host(), message, when_busy, live)).await
    }

    /// Publishes directly into the core if possible, otherwise through the driver.
    async fn publish_live(
        &self,
        channel: ChannelName,
        payload: Bytes,
        lane: PublishLane,
        when_busy: WhenBusy,
    ) -> Result<Accepted, PublishError> {
        if let PublishLane::Reliable { key, attributes } = &lane {
            cooperate().await;
            let message = Unsent::new(key.clone(), payload.clone()).with_attributes(attributes.clone());
            if let Some(result) = self.publish_now(&channel, message) {
                return result;
            }
        }
        // Held until the reply arrives. It bounds the publishers that wait in the driver, and the fair
        // semaphore keeps them in call order.
        let permits =
            if self.is_background(&channel) { &self.inner.background } else { &self.inner.publishers };
        let _permit = match when_busy {
            // The semaphore is never closed.
            WhenBusy::Wait => permits.acquire().await.map_err(|_| Left)?,
            WhenBusy::Fail => permits.try_acquire().map_err(|_| Rejection::Busy)?,
        };
        self.ask(|reply| Command::Publish(PublishRequest { channel, payload, lane, when_busy, reply }))
            .await?
    }

    /// Publishes a reliable message unless another publisher is waiting or the core is busy.
    pub(crate) fn publish_now(
        &self,
        channel: &ChannelName,
        message: Unsent,
    ) -> Option<Result<Accepted, PublishError>> {
        let waits = |permits: &Semaphore| permits.available_permits() < PUBLISHERS_MAX;
        if waits(&self.inner.publishers) || (waits(&self.inner.background) && self.is_background(channel)) {
            return None;
        }
        let Some(core) = self.shared().core.upgrade() else { return Some(Err(Left.into())) };
        match core.publish_now(channel, message) {
            Err(Rejection::Busy) => None,
            result => Some(result.map_err(Into::into)),
        }
    }

    /// Returns whether the caller is a filter that could deadlock if it took the core's lock.
    pub(crate) fn is_reentered(&self) -> bool {
        self.shared().core.upgrade().is_some_and(|core| !core.admit_caller())
    }

    fn is_background(&self, channel: &ChannelName) -> bool {
        self.shared().core.upgrade().is_some_and(|core| core.is_background(channel))
    }

    /// Waits until a condition holds. Cancel safe.
    pub(crate) async fn wait_for(&self, holds: impl Fn(&Readiness) -> bool) -> Result<(), Left> {
        let mut readiness = self.shared().readiness.clone();
        readiness.wait_for(holds).await.map(|_| ()).map_err(|_| Left)
    }

    /// Waits until the driver has stopped and released the node. Cancel safe.
    pub(crate) async fn stopped(&self) {
        self.shared().commands.closed().await;
    }

    /// Returns a command sender that does not keep the mesh joined.
    pub(crate) fn weak_commands(&self) -> mpsc::WeakSender<Command> {
        self.shared().commands.downgrade()
    }

    /// Returns a member's display name. Returns `None` if the name is unknown but may still arrive, and an
    /// empty name if it will never arrive. No name is known to a filter that cannot take the core's lock.
    pub(crate) fn name_of(&self, node: NodeId) -> Option<MemberName> {
        let Some(core) = self.shared().core.upgrade() else { return Some(MemberName::default()) };
        if !core.admit_caller() {
            return None;
        }
        core.name_of(node).or_else(|| (!core.members_complete()).then(MemberName::default))
    }

    pub(crate) fn readiness(&self) -> Readiness {
        *self.shared().readiness.borrow()
    }

    pub(crate) fn info(&self) -> &MeshInfo {
        &self.shared().info
    }

    pub(crate) fn registry(&self) -> &Registry {
        &self.shared().registry
    }

    pub(crate) fn listeners(&self) -> &Listeners {
        &self.shared().listeners
    }

    pub(crate) fn durable(&self) -> &Arc<Durable> {
        &self.shared().durable
    }

    pub(crate) fn requester(&self) -> &Requester {
        &self.inner.requester
    }

    fn shared(&self) -> &Shared {
        &self.inner.shared
    }
}

/// This is the public `Debug` output of `Mesh`, and part of that of `Channel`.
impl fmt::Debug for DriverHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let info = self.info();
        let epoch = info.epoch.borrow().get();
        write!(f, "Mesh({}, {}@{epoch})", info.mesh_name, info.node.short())
    }
}
