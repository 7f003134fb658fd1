//! [`Host`], the handle through which background tasks access their mesh without keeping it joined.

mod archives;
mod checked_mutex;
mod cooperate;
mod info;
mod member;
mod member_link;
mod offers;
mod records;
mod shared;

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use peerchannel_mesh::{Node, Time};
use peerchannel_security::{AdmissionRule, Certification, HistoryTrust};
use peerchannel_store::Store;
use peerchannel_wire::{
    ChannelName, Channels, MemberName, MemberStatus, NodeId, Rights, Sequence, StreamId, Watermark,
};
use tokio::sync::{mpsc, watch};

pub(crate) use self::archives::Archive;
pub(crate) use self::archives::Archives;
pub(crate) use self::archives::FEW_ARCHIVES;
pub(crate) use self::cooperate::cooperate;
pub(crate) use self::info::MeshInfo;
pub(crate) use self::info::Readiness;
pub(crate) use self::member::MemberSource;
pub(crate) use self::member_link::connect_to_member;
pub(crate) use self::records::FormerRecords;
pub(crate) use self::shared::SharedCore;
use super::command::{Command, ask};
use crate::dispatch::Registry;
use crate::types::Left;

/// Counters of events that can make live delivery miss messages. After such an event, an archive may have
/// messages that this node lacks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Disruptions {
    /// Number of times this node came online.
    pub(crate) connects: u64,
    /// Number of events other than coming online that may have made this node miss messages: an archive
    /// appeared or changed, this node was paused, or it lost track of a stream.
    pub(crate) others: u64,
}

/// The handle through which background tasks access their mesh.
pub(crate) struct Host {
    pub(crate) info: Arc<MeshInfo>,
    pub(crate) core: Weak<SharedCore>,
    pub(crate) commands: mpsc::WeakSender<Command>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) readiness: watch::Receiver<Readiness>,
    /// Notified when a neighbor connects, or an archive appears, changes or disappears.
    pub(crate) peers: watch::Receiver<()>,
    pub(crate) disruptions: watch::Receiver<Disruptions>,
    pub(crate) config: peerchannel_mesh::Config,
    /// `None` unless the mesh requires certificates.
    pub(crate) certification: Option<Certification>,
    pub(crate) history_trust: HistoryTrust,
    pub(crate) former_records: FormerRecords,
    pub(crate) rule: Option<AdmissionRule>,
    /// This node's store, if it archives any channel.
    pub(crate) archive: Option<Arc<Store>>,
    /// How far this node's archive has copied each other archive. Each entry has the channels of one local
    /// storage rule, and the watermark reached in the other archive.
    pub(crate) copied: watch::Sender<Vec<(Channels, Watermark)>>,
}

impl Host {
    pub(crate) fn core(&self) -> Result<Arc<SharedCore>, Left> {
        self.core.upgrade().ok_or(Left)
    }

    /// Calls the core. The call must not produce outputs, because the driver is not woken.
    pub(crate) fn with<T>(&self, call: impl FnOnce(&mut Node, Time) -> T) -> Result<T, Left> {
        Ok(self.core()?.with(call))
    }

    /// Returns the wall-clock time, in milliseconds since the Unix epoch.
    pub(crate) fn now_ms(&self) -> u64 {
        self.registry.clock().now_ms()
    }

    /// Returns whether members may have limited rights, so that every message needs its publisher's certificate.
    pub(crate) fn has_restricted(&self) -> bool {
        self.certification.as_ref().is_some_and(Certification::has_restricted)
    }

    /// Returns the rights of a member or a former publisher. Before any limits are known, everybody has all.
    pub(crate) fn rights_of(&self, node: NodeId) -> Option<Rights> {
        if node == self.info.node {
            return Some(self.info.rights.clone());
        }
        if !self.has_restricted() {
            return Some(Rights::ALL);
        }
        let current = self.with(|core, _| Some(core.record_of(node)?.rights().clone())).ok().flatten();
        current.or_else(|| Some(self.former_records.get(node)?.record.rights().clone()))
    }

    pub(crate) fn expelled_through(&self, name: &MemberName) -> Option<u64> {
        self.certification.as_ref()?.expelled_through(name)
    }

    pub(crate) fn is_online(&self) -> bool {
        self.readiness.borrow().online
    }

    pub(crate) fn archives(&self) -> Archives {
        self.with(|core, _| Archives::of(core)).unwrap_or_default()
    }

    /// Returns the other live archives that may store a channel.
    pub(crate) fn archives_of(&self, channel: &ChannelName) -> Vec<NodeId> {
        self.archives().live(&Channels::One(channel.clone())).map(Archive::node).collect()
    }

    pub(crate) const fn is_standalone(&self) -> bool {
        self.config.standalone
    }

    /// Returns whether this node needs no neighbor to empty its outbox: it is standalone, and archives every channel.
    pub(crate) fn is_own_archive(&self) -> bool {
        let keeps_all = |store: &Arc<Store>| store.rules().channels().any(|kept| *kept == Channels::All);
        self.is_standalone() && self.archive.as_ref().is_some_and(keeps_all)
    }

    /// Waits until this node can look for history: it has [settled](Self::settled), or is standalone and offline.
    pub(crate) async fn can_replay(&self) -> Result<(), Left> {
        let mut readiness = self.readiness.clone();
        tokio::select! {
            biased;
            settled = self.settled() => settled,
            alone = readiness.wait_for(|readiness| !readiness.online), if self.is_standalone() => {
                alone.map(drop).map_err(|_| Left)
            }
        }
    }

    /// Returns whether any archive may store `channels`: this node, a live archive, or one that may return.
    pub(crate) fn knows_archive(&self, channels: &Channels) -> bool {
        self.keeps(channels) || self.archives().all(channels).next().is_some()
    }

    /// Returns whether this node or one of `archives` declares that it stores all of `channels`.
    pub(crate) fn is_covered<'a>(
        &self,
        mut archives: impl Iterator<Item = &'a Archive>,
        channels: &Channels,
    ) -> bool {
        let mut own = self.archive.iter().flat_map(|store| store.rules().channels());
        own.any(|kept| kept.covers(channels))
            || archives.any(|archive| {
                archive.declared_channels().into_iter().flatten().any(|kept| kept.covers(channels))
            })
    }

    /// Returns whether this node archives any of `channels`.
    pub(crate) fn keeps(&self, channels: &Channels) -> bool {
        self.archive.iter().flat_map(|store| store.rules().channels()).any(|kept| kept.may_overlap(channels))
    }

    /// Returns this node's position in each stream of `channels`. When this method returns, all messages up
    /// to these positions have been passed to the subscriptions.
    pub(crate) async fn delivered(&self, channels: &Channels) -> Result<HashMap<StreamId, Sequence>, Left> {
        ask(&self.commands, |reply| Command::Positions { channels: channels.clone(), reply }).await
    }

    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.with(|core, _| core.member(node).is_some_and(|member| member.status == MemberStatus::Alive))
            == Ok(true)
    }

    pub(crate) fn neighbors(&self) -> Vec<NodeId> {
        self.with(|core, _| core.neighbors().map(|neighbor| neighbor.node).collect()).unwrap_or_default()
    }

    pub(crate) fn knows_members(&self) -> bool {
        self.readiness.borrow().members_known
    }

    /// Waits until this node has received the member table and its baseline, which is the position of each
    /// stream when it joined. Cancel safe.
    pub(crate) async fn settled(&self) -> Result<(), Left> {
        // The core has no event for the baseline, which arrives shortly after the first neighbor connects.
        const POLL: std::time::Duration = std::time::Duration::from_millis(10);
        // A neighbor of release 0.1.0 may never complete the table of members.
        const POLLS_FOR_MEMBERS: u32 = 200;
        for polls in 0.. {
            let members_known = self.knows_members() || polls >= POLLS_FOR_MEMBERS;
            if members_known && self.with(|core, _| core.knows_baseline())? {
                break;
            }
            self.readiness.clone().wait_for(|readiness| readiness.online).await.map_err(|_| Left)?;
            peerchannel_runtime::time::sleep(POLL).await;
        }
        Ok(())
    }
}
