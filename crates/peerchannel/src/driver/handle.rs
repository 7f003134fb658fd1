//! The entry point to a running driver, shared by all public handles of a mesh.

use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use peerchannel_mesh::Filter;
use peerchannel_wire::limits::SEAL_OVERHEAD_MAX;
use peerchannel_wire::{ChannelName, Channels, MemberName, NodeId};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

use super::command::Command;
use super::parts::Parts;
use crate::dispatch::{QueueReceiver, Registry};
use crate::host::{Host, MeshInfo};
use crate::net::Listeners;
use crate::requests::Requester;
use crate::types::{HintLog, Incoming, Incomplete, Left};

/// A counted reference to a driver, which stops when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct DriverHandle {
    inner: Arc<Inner>,
}

// The public handles were unwind safe in release 0.1.0. The store's trait objects lack that marker, but they
// never run a caller's code, so a caller's panic cannot leave them half updated.
impl UnwindSafe for DriverHandle {}
impl RefUnwindSafe for DriverHandle {}

struct Inner {
    commands: mpsc::Sender<Command>,
    listeners: Arc<Listeners>,
    parts: Arc<Parts>,
    requester: Requester,
    hints: HintLog,
    runtime: Handle,
}

impl DriverHandle {
    pub(super) fn new(commands: mpsc::Sender<Command>, listeners: Arc<Listeners>, parts: Arc<Parts>) -> Self {
        let requester = Requester::new(parts.host().clone(), listeners.clone());
        let hints = HintLog::default();
        Self {
            inner: Arc::new(Inner {
                commands,
                listeners,
                parts,
                requester,
                hints,
                runtime: Handle::current(),
            }),
        }
    }

    /// Runs a task on the driver's runtime. The caller may have none.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.inner.runtime.spawn(task);
    }

    /// Opens the queue of a subscription. If this member may read none of `channels`, it yields only a report.
    pub(crate) fn messages(&self, channels: &Channels, largest: usize) -> QueueReceiver<Incoming> {
        // The subscription applies the exact limit once it has the plaintext.
        let largest = largest.saturating_add(self.parts().sealing().map_or(0, |_| SEAL_OVERHEAD_MAX));
        match self.info().rights().check_read(channels) {
            Ok(()) => self.registry().messages(channels, largest),
            Err(missing) => self.registry().failed(Incomplete::forbidden(channels.name().cloned(), missing)),
        }
    }

    pub(crate) fn hints(&self) -> &HintLog {
        &self.inner.hints
    }

    /// Queues a command. Cancel safe.
    pub(crate) async fn command(&self, command: Command) -> Result<(), Left> {
        self.inner.commands.send(command).await.map_err(|_| Left)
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

    /// Returns whether the caller is a filter that could deadlock if it took the core's lock.
    pub(crate) fn is_reentered(&self) -> bool {
        self.host().members().is_reentered()
    }

    /// Waits until the driver has stopped and released the node. Cancel safe.
    pub(crate) async fn stopped(&self) {
        self.inner.commands.closed().await;
    }

    /// Returns a command sender that does not keep the mesh joined.
    pub(crate) fn weak_commands(&self) -> mpsc::WeakSender<Command> {
        self.inner.commands.downgrade()
    }

    /// Returns a member's display name. Returns `None` if the name is unknown but may still arrive, and an
    /// empty name if it will never arrive. No name is known to a filter that cannot take the core's lock.
    pub(crate) fn name_of(&self, node: NodeId) -> Option<MemberName> {
        if self.is_reentered() {
            return None;
        }
        let members = self.host().members();
        members.name_of(node).or_else(|| (!members.are_complete()).then(MemberName::default))
    }

    pub(crate) fn info(&self) -> &MeshInfo {
        self.host().info()
    }

    pub(crate) fn registry(&self) -> &Registry {
        self.host().registry()
    }

    pub(crate) fn listeners(&self) -> &Listeners {
        &self.inner.listeners
    }

    pub(crate) fn host(&self) -> &Arc<Host> {
        self.inner.parts.host()
    }

    pub(crate) fn parts(&self) -> &Arc<Parts> {
        &self.inner.parts
    }

    pub(crate) fn requester(&self) -> &Requester {
        &self.inner.requester
    }
}

/// This is the public `Debug` output of `Mesh`, and part of that of `Channel`.
impl fmt::Debug for DriverHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let info = self.info();
        let epoch = info.epoch().get();
        write!(f, "Mesh({}, {}@{epoch})", info.mesh_name(), info.node().short())
    }
}
