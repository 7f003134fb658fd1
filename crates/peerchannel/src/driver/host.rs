//! What the background tasks of a mesh may use. None of it keeps the mesh joined.

use std::sync::{Arc, Weak};

use peerchannel_mesh::{Node, Time};
use peerchannel_security::{AdmissionRule, Certification};
use peerchannel_store::Store;
use peerchannel_wire::{Epoch, MemberStatus, NodeId};
use tokio::sync::{mpsc, watch};

use super::command::Command;
use super::info::{MeshInfo, Readiness};
use super::shared::SharedCore;
use crate::dispatch::Registry;
use crate::types::Left;

/// Most other archives that a node reads from or asks for receipts (a guess: three copies are usual).
const ARCHIVES_MAX: usize = 16;

/// A mesh as its background tasks see it.
pub(crate) struct Host {
    pub(super) info: Arc<MeshInfo>,
    pub(super) core: Weak<SharedCore>,
    pub(super) commands: mpsc::WeakSender<Command>,
    pub(super) registry: Arc<Registry>,
    pub(super) readiness: watch::Receiver<Readiness>,
    /// Changes when a neighbor or an archive comes or goes.
    pub(super) peers: watch::Receiver<()>,
    pub(super) config: peerchannel_mesh::Config,
    /// Only where the mesh asks for certificates.
    pub(super) certification: Option<Certification>,
    pub(super) rule: Option<AdmissionRule>,
    /// This node's store, if it archives any channel.
    pub(super) archive: Option<Arc<Store>>,
}

impl Host {
    pub(super) fn core(&self) -> Result<Arc<SharedCore>, Left> {
        self.core.upgrade().ok_or(Left)
    }

    /// A call of the core that produces no output.
    pub(super) fn with<T>(&self, call: impl FnOnce(&mut Node, Time) -> T) -> Result<T, Left> {
        Ok(self.core()?.with(call))
    }

    pub(super) fn is_online(&self) -> bool {
        self.readiness.borrow().online
    }

    /// The other archives that are alive, with their joins.
    pub(super) fn archives(&self) -> Vec<(NodeId, Epoch)> {
        let alive = |core: &mut Node, _| {
            let alive = core.archives().filter(|(_, status)| *status == MemberStatus::Alive);
            let facts = alive.filter_map(|(node, _)| Some(core.record_of(node)?.facts()));
            facts
                .filter(|facts| !facts.suspended)
                .map(|facts| (facts.node, facts.epoch))
                .take(ARCHIVES_MAX)
                .collect()
        };
        self.with(alive).unwrap_or_default()
    }

    /// Whether the mesh has an archive, even one that has failed and may come back.
    pub(super) fn knows_archive(&self) -> bool {
        let other = |core: &mut Node, _| core.archives().any(|(_, status)| status != MemberStatus::Left);
        self.archive.is_some() || self.with(other).unwrap_or(false)
    }

    pub(super) fn neighbors(&self) -> Vec<NodeId> {
        self.with(|core, _| core.neighbors().map(|neighbor| neighbor.node).collect()).unwrap_or_default()
    }

    pub(super) fn knows_members(&self) -> bool {
        self.readiness.borrow().members_known
    }

    /// Waits until this node knows the members and where the streams stand. Cancel safe.
    pub(super) async fn settled(&self) -> Result<(), Left> {
        // The core has no event for the second, which follows the first neighbor within moments.
        const POLL: std::time::Duration = std::time::Duration::from_millis(10);
        // A neighbor of release 0.1.0 may never complete the table of members.
        const POLLS_FOR_MEMBERS: u32 = 200;
        for polls in 0.. {
            let members_known = self.knows_members() || polls >= POLLS_FOR_MEMBERS;
            if members_known && self.with(|core, _| core.knows_baseline())? {
                break;
            }
            self.readiness.clone().wait_for(|readiness| readiness.online).await.map_err(|_| Left)?;
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }
}
