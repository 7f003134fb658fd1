//! Detection of peers that were restored from a backup or cloned, and sending of *epoch notices* to them. An
//! epoch notice informs a peer that the mesh knows of another join with the peer's identity.
//!
//! A notice goes straight to the affected peer if there is a link to it, and is flooded otherwise. The module
//! `recovery` decides how that peer reacts (docs/protocol.md section 3.12).

use std::collections::VecDeque;
use std::time::Duration;

use peerchannel_wire::{
    Epoch, EpochNotice, Extension, Features, JoinState, LinkPurpose, Member, MemberRecord, MemberStatus,
    NodeId,
};

use super::recovery::UNSIGNED_EPOCH_MAX;
use super::{Env, Epochs};
use crate::input::LinkId;
use crate::links::{Link, LinkState, Links};
use crate::membership::{TOMBSTONE_LIFETIME, share_epoch};
use crate::time::Time;

/// Time for which this node remembers an epoch notice that it has forwarded, in order to suppress duplicates.
/// The value is longer than a flood takes to cross the mesh.
const WINDOW: Duration = Duration::from_secs(10);

/// Maximum number of epoch notices that this node forwards per [`WINDOW`] (a guess). Each notice holds at
/// most one member record of 4 KiB.
const FORWARDED_MAX: usize = 256;

/// Maximum number of epoch notices per [`WINDOW`] that one neighbor may send, or cause this node to send. The
/// limit keeps a single neighbor from using up `FORWARDED_MAX`, the limit for all neighbors together.
const PER_LINK_MAX: usize = 32;

/// The notices that were forwarded recently, oldest first.
#[derive(Debug, Default)]
pub(crate) struct NoticeFilter(VecDeque<(Time, EpochNotice)>);

impl NoticeFilter {
    /// Returns whether to forward an epoch notice, and if so remembers it in order to suppress duplicates.
    /// Remembered notices are never evicted early, so a flooded notice cannot circulate forever.
    fn admit(&mut self, now: Time, notice: &EpochNotice) -> bool {
        self.0.retain(|(at, _)| now.since(*at) < WINDOW);
        let admitted = self.0.len() < FORWARDED_MAX && self.0.iter().all(|(_, seen)| seen != notice);
        if admitted {
            self.0.push_back((now, notice.clone()));
        }
        admitted
    }
}

impl Epochs {
    /// Checks the peer's handshake record for a stale epoch, and sends the peer an epoch notice if it is
    /// stale. Returns `true` if the link must be refused.
    pub(crate) fn reject_stale_join(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        id: LinkId,
        record: &MemberRecord,
        joining: bool,
    ) -> bool {
        let (peer, epoch) = (record.facts().node, record.facts().epoch);

        let Some(link) = env.links.get(id).filter(|link| link.purpose == LinkPurpose::Neighbor) else {
            return false;
        };
        let recovers = link.features.contains(Features::EPOCH_RECOVERY);
        let known = env.membership.members().get(peer);
        let supersedes =
            |known: &&Member| known.record.facts().epoch > epoch || share_epoch(&known.record, record);
        let notice = if let Some(known) = known.filter(supersedes) {
            describe(known)
        } else {
            // An established node is accepted in its current epoch, unless that epoch was retired.
            let retired = env.broadcast.streams().is_retired(peer, epoch);
            // A node that is still joining cannot have published in this epoch long ago.
            let long_ago = |at| now.since(at) >= TOMBSTONE_LIFETIME;
            let reused =
                known.is_none() && env.broadcast.streams().highest_epoch(peer, long_ago) == Some(epoch);
            let stale = |highest: &Epoch| retired || (joining && (*highest > epoch || reused));
            let Some(highest) = self.remembered_epoch(env, peer).filter(stale) else { return false };
            EpochNotice::unsigned(peer, highest)
        };
        self.send_notice(env, id, &notice);
        if notice.state() == JoinState::Listed {
            self.route_notice(env, now, Some(id), &EpochNotice::signed(record.clone(), JoinState::Running));
        }
        recovers
    }

    /// Handles a newly accepted link. If this node also has a link to the same identity in a lower epoch,
    /// notifies the process on that older link that it was replaced.
    pub(crate) fn announce_replacement(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        id: LinkId,
        record: &MemberRecord,
    ) {
        let facts = record.facts();
        self.recovery.note_link(now, facts.node, id);
        let is_older =
            |link: &&Link| link.id != id && link.peer == facts.node && link.epoch < Some(facts.epoch);
        let older = env.links.flooding().find(is_older).map(|link| link.id);
        if let Some(older) = older {
            self.send_notice(env, older, &EpochNotice::signed(record.clone(), JoinState::Running));
        }
    }

    /// Handles two processes that use the same identity and epoch. Gossip cannot decide which of their
    /// records is newer, so this node sends an epoch notice to the process that it saw second.
    pub(crate) fn on_instance_conflict(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        known: &Member,
    ) {
        if self.allows_notice(env.links, now, from) {
            self.route_notice(env, now, None, &describe(known));
        }
    }

    /// Sends `node` a notice that its identity has used a higher epoch than its current `epoch`.
    ///
    /// This method covers the case in which this node no longer has a member record from the higher epoch. It
    /// knows of that epoch only from streams or messages that it still stores.
    pub(crate) fn report_remembered_epoch(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        node: NodeId,
        epoch: Epoch,
    ) {
        if node != env.cx.me.node
            && env.membership.members().get(node).is_none_or(|known| known.record.facts().epoch <= epoch)
            && let Some(highest) = self.remembered_epoch(env, node).filter(|highest| *highest > epoch)
            && self.allows_notice(env.links, now, from)
        {
            self.route_notice(env, now, None, &EpochNotice::unsigned(node, highest));
        }
    }

    pub(crate) fn on_epoch_notice(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        notice: EpochNotice,
    ) {
        let Some(link) = env.links.get(from) else { return };
        if !link.features.contains(Features::EPOCH_RECOVERY) {
            return env.cx.report_violation(from, "an epoch notice on a link without its feature");
        }
        let (peer, handshake, floods) =
            (link.peer, link.state == LinkState::Connecting, link.carries_floods());
        if !self.allows_notice(env.links, now, from) {
            return;
        }
        if notice.node() != env.cx.me.node {
            if floods {
                self.route_notice(env, now, Some(from), &notice);
            }
            return;
        }
        if notice.state() == JoinState::Listed && notice.epoch() > env.cx.me.epoch {
            self.recovery.note_listed(peer, from);
        }
        // A flooded notice may describe the current join, unless it arrives before the baseline.
        let refused = handshake || !env.broadcast.knows_baseline();
        if notice.record().is_some() || notice.epoch() > env.cx.me.epoch || refused {
            self.verify_notice(env, now, notice);
        }
    }

    /// Checks whether a gossiped record with this node's id comes from another join of the same identity.
    /// Peers on older releases send no epoch notices, so their gossip is the only way to learn of such a join
    /// from them.
    pub(crate) fn on_own_statement(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, member: &Member) {
        let shared = env.membership.record().is_some_and(|own| share_epoch(own, &member.record));
        if (shared || member.record.facts().epoch > env.cx.me.epoch)
            && self.allows_notice(env.links, now, from)
        {
            self.verify_notice(env, now, describe(member));
        }
    }

    /// Returns the highest epoch of `node` that appears in the local stream table or retained messages.
    /// Returns `None` if that epoch is too high to report in an unsigned epoch notice.
    fn remembered_epoch(&self, env: &Env<'_>, node: NodeId) -> Option<Epoch> {
        let highest =
            env.broadcast.streams().highest_epoch(node, |_| true).max(env.store.highest_epoch(node));
        highest.filter(|epoch| epoch.get() <= UNSIGNED_EPOCH_MAX)
    }

    fn allows_notice(&mut self, links: &Links, now: Time, id: LinkId) -> bool {
        links.get(id).is_some_and(|link| self.notice_limits.of_mut(link).take(now, PER_LINK_MAX, WINDOW))
    }

    fn route_notice(&mut self, env: &mut Env<'_>, now: Time, except: Option<LinkId>, notice: &EpochNotice) {
        if !self.notices.admit(now, notice) {
            return;
        }
        // A link to the process that the notice describes does not lead to its addressee.
        let described = notice.record().is_some_and(|record| {
            env.membership.members().get(notice.node()).map(|member| &member.record) == Some(record)
        });
        let direct = env.links.flooding().find(|link| link.peer == notice.node() && !described);
        let links = direct.map_or_else(|| env.links.flooding_ids(), |link| vec![link.id]);
        for id in links.into_iter().filter(|id| Some(*id) != except) {
            self.send_notice(env, id, notice);
        }
    }

    fn send_notice(&mut self, env: &mut Env<'_>, id: LinkId, notice: &EpochNotice) {
        if env.links.get(id).is_some_and(|link| link.features.contains(Features::EPOCH_RECOVERY)) {
            env.cx.send_control(id, Extension::EpochNotice(notice.clone()).to_frame());
        }
    }

    pub(crate) fn forget_link(&mut self, id: LinkId) {
        self.notice_limits.remove(id);
    }
}

fn describe(member: &Member) -> EpochNotice {
    let state = if member.status == MemberStatus::Alive { JoinState::Listed } else { JoinState::Ended };
    EpochNotice::signed(member.record.clone(), state)
}
