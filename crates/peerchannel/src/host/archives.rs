//! Lookup of the other archives in the member table, and of the channels that each may store. No I/O.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::time::Duration;

use peerchannel_mesh::Node;
use peerchannel_wire::{ChannelName, Channels, Epoch, MemberRecord, MemberStatus, NodeId};

/// Threshold up to which this node reads from all archives, regardless of the channels that they advertise.
/// Reading from all is useful because an archive may still hold messages of channels that it stored in the
/// past.
pub(crate) const FEW_ARCHIVES: usize = 16;

/// A snapshot of the archives that are alive, or were until recently.
#[derive(Debug, Default)]
pub(crate) struct Archives {
    live: Vec<Archive>,
    /// Archives that have failed, left or suspended. An archive is omitted if its store has since reappeared
    /// under another node id.
    absent: Vec<Archive>,
}

/// Returns the age by which every known archive of a channel has evicted a message, if they all have such a limit.
pub(super) fn age_limit(core: &Node, channel: &ChannelName) -> Option<Duration> {
    let archives = Archives::of(core);
    let channels = Channels::One(channel.clone());
    let own = core.own_record().filter(|record| record.is_archive());
    let own = own.map(|record| Archive { record: record.clone(), status: MemberStatus::Alive });
    let keeping = archives.all(&channels).chain(own.iter().filter(|own| own.may_store(&channels)));
    let limits = keeping.map(|archive| archive.record.archive_scope()?.age_limit(channel));
    limits.collect::<Option<Vec<_>>>()?.into_iter().max()
}

#[derive(Debug, Clone)]
pub(crate) struct Archive {
    record: MemberRecord,
    status: MemberStatus,
}

impl Archives {
    pub(crate) fn of(core: &Node) -> Self {
        let mut archives = Self::default();
        for (node, status) in core.archives() {
            let Some(record) = core.record_of(node) else { continue };
            let archive = Archive { record: record.clone(), status };
            if archive.is_live() {
                archives.live.push(archive);
            } else {
                archives.absent.push(archive);
            }
        }
        // Archives of release 0.2.0 name no store, so any of them stands in for another.
        let own = core.own_record().filter(|record| record.is_archive());
        let own = own.map(|record| Archive { record: record.clone(), status: MemberStatus::Alive });
        let stores: BTreeSet<_> = archives.live.iter().chain(&own).map(Archive::store).collect();
        archives.absent.retain(|archive| !stores.contains(&archive.store()));
        archives
    }

    pub(crate) fn without(mut self, stores: &[NonZeroU64]) -> Self {
        for archives in [&mut self.live, &mut self.absent] {
            archives.retain(|archive| archive.store().is_none_or(|store| !stores.contains(&store)));
        }
        self
    }

    pub(crate) fn without_absent(mut self, stores: &[NonZeroU64]) -> Self {
        self.absent.retain(|archive| archive.store().is_none_or(|store| !stores.contains(&store)));
        self
    }

    pub(crate) fn live(&self, channels: &Channels) -> impl Iterator<Item = &Archive> {
        self.live.iter().filter(|archive| archive.may_store(channels))
    }

    pub(crate) fn absent(&self, channels: &Channels) -> impl Iterator<Item = &Archive> {
        self.absent.iter().filter(|archive| archive.may_store(channels))
    }

    pub(crate) fn all(&self, channels: &Channels) -> impl Iterator<Item = &Archive> {
        self.absent(channels).chain(self.live(channels))
    }
}

impl Archive {
    pub(crate) fn describe(&self) -> peerchannel_catchup::Archive {
        let mut described = peerchannel_catchup::Archive::default();
        described.member = Some(self.node());
        described.store = self.store();
        described.channels = self.declared_channels().map(<[_]>::to_vec);
        described.is_live = self.is_live();
        described.has_left = self.status == MemberStatus::Left;
        described
    }

    fn is_live(&self) -> bool {
        self.status == MemberStatus::Alive && !self.record.facts().suspended
    }

    pub(crate) fn may_store(&self, channels: &Channels) -> bool {
        self.declared_channels().is_none_or(|kept| kept.iter().any(|kept| kept.may_overlap(channels)))
    }

    /// Returns the channels that the archive stores, if its record lists them.
    pub(crate) fn declared_channels(&self) -> Option<&[Channels]> {
        self.record.archive_scope().map(|scope| &scope.channels[..]).filter(|channels| !channels.is_empty())
    }

    pub(crate) fn store(&self) -> Option<NonZeroU64> {
        self.record.archive_scope().map(|scope| scope.store)
    }

    pub(crate) fn node(&self) -> NodeId {
        self.record.facts().node
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.record.facts().epoch
    }
}
