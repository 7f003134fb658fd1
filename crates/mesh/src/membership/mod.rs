//! Group membership and failure detection.
//!
//! Owns the member table, this node's signed record, the certificates of members, the gossip queues and
//! the suspects. Changes spread by gossip, and range-based anti-entropy repairs what gossip missed (Demers
//! et al., PODC 1987). A lost link starts a suspicion that indirect probes or the member itself can refute
//! (SWIM, Das et al., DSN 2002; Lifeguard, Dadgar et al., 2018). See docs/protocol.md sections 3.10 and 5.
//!
//! # Invariants
//! - Every record in the table has a verified signature.
//! - Statements are ordered by epoch, incarnation and status. Only a member raises its own incarnation.
//! - Above `Config::members_max` the table is a uniform sample, plus the neighbors.
//! - A neighbor is never a suspect.

mod anti_entropy;
mod certificates;
mod clients;
mod digest_ranges;
mod doubts;
mod flap_damping;
mod former;
mod gossip;
mod members;
mod own_record;
mod peer;
mod presence;
mod probes;
mod range_sums;
mod rumor;
mod snapshot;
mod suspicion;
mod table;
mod vouches;

use std::collections::VecDeque;
use std::num::NonZeroU32;

use bytes::Bytes;
use peerchannel_wire::{ArchiveScope, Epoch, Member, MemberRecord, NodeId, WebSocketUrl};

use self::certificates::Certificates;
pub(crate) use self::certificates::Certification;
use self::flap_damping::JustFailed;
use self::former::FormerPublishers;
use self::gossip::GossipQueue;
pub use self::members::MemberView;
use self::members::Members;
pub(crate) use self::members::{TOMBSTONE_LIFETIME, is_present, share_epoch};
pub use self::own_record::MetadataTooLong;
use self::own_record::Refuting;
pub(crate) use self::own_record::instance_of;
use self::peer::Peer;
use self::presence::Withheld;
use self::rumor::Rumors;
use self::snapshot::Snapshot;
use self::suspicion::Suspects;
use crate::context::{Context, Depth, Leaving, Timer, TokenBucket, check_bound};
use crate::input::LinkId;
use crate::links::{LINKS_MAX, Links, PerLink};
use crate::time::Time;

/// The member table of this node, with its gossip and failure detection state.
#[derive(Debug)]
pub(crate) struct Membership {
    members: Members,
    /// The latest signed record of this node.
    record: Option<MemberRecord>,
    incarnation: u32,
    instance: NonZeroU32,
    metadata: Bytes,
    /// Whether this node stores messages on disk and serves them.
    archive: bool,
    scope: Option<ArchiveScope>,
    websocket_url: Option<Box<WebSocketUrl>>,
    /// Whether another node has dialed this one.
    dialable: bool,
    /// When this node's record last changed.
    own_changed: Time,
    refuting: Refuting,
    certificates: Certificates,
    former: FormerPublishers,
    /// Whether the application was notified that the initial member table is complete.
    synced: bool,
    /// The state of the initial member table download. `None` before the first link, and once the table is
    /// complete.
    snapshot: Option<Snapshot>,
    /// Whether this node has its baseline (the stream positions at its join). Also `true` if the node has
    /// stopped waiting for a baseline because it found no earlier member to supply one.
    knows_baseline: bool,
    /// Whether this node appears to be the first member of the mesh. If so, it has no member table to
    /// download.
    is_founder: bool,
    rumors: Rumors,
    withheld: Withheld,
    suspects: Suspects,
    just_failed: JustFailed,
    /// Rate limit on the departures of unknown members that comparisons bring, shared by all neighbors.
    compared_departures: TokenBucket,
    gossip: PerLink<GossipQueue>,
    peers: PerLink<Peer>,
    events: VecDeque<MembershipEvent>,
}

/// References to the other components that a method of [`Membership`] needs.
pub(crate) struct Env<'a> {
    pub(crate) cx: &'a mut Context,
    pub(crate) links: &'a Links,
}

/// Builds an [`Env`] by borrowing the fields of the same names from a struct.
macro_rules! membership_env {
    ($owner:expr) => {
        $crate::membership::Env { cx: &mut $owner.cx, links: &$owner.links }
    };
}
pub(crate) use membership_env;

impl Membership {
    pub(crate) fn new(cx: &Context, instance: NonZeroU32) -> Self {
        Self {
            members: Members::new(cx.me.mesh, cx.config.members_max),
            record: None,
            incarnation: 0,
            instance,
            metadata: Bytes::default(),
            archive: false,
            scope: None,
            websocket_url: None,
            dialable: false,
            own_changed: cx.started,
            refuting: Refuting::default(),
            certificates: Certificates::default(),
            former: FormerPublishers::default(),
            synced: false,
            knows_baseline: false,
            is_founder: false,
            snapshot: None,
            rumors: Rumors::default(),
            withheld: Withheld::default(),
            suspects: Suspects::default(),
            just_failed: JustFailed::default(),
            compared_departures: TokenBucket::default(),
            gossip: PerLink::default(),
            peers: PerLink::default(),
            events: VecDeque::default(),
        }
    }

    /// Asserts the invariants in debug builds.
    pub(crate) fn check(&self, env: &Env<'_>, depth: Depth) {
        check_bound("members", self.members.len(), 2 * env.cx.config.members_max + LINKS_MAX);
        check_bound("suspects", self.suspects.len(), self.members.len());
        debug_assert!(
            env.links.flooding().all(|link| self.suspects.is_unsuspected(link.peer)),
            "a neighbor is a suspect"
        );
        if depth == Depth::Full {
            self.members.check();
            self.suspects.check();
            self.gossip.check(env.links);
            self.peers.check(env.links);
            for timer in env.cx.timers.iter() {
                let stands = match &timer {
                    Timer::Suspect(node) => !self.suspects.is_unsuspected(*node),
                    Timer::Probe(nonce, node) => self.suspects.asks(*nonce, *node),
                    _ => true,
                };
                debug_assert!(stands || env.cx.leaving == Leaving::Done, "a deadline for nothing: {timer:?}");
            }
        }
    }

    pub(crate) fn poll_event(&mut self) -> Option<MembershipEvent> {
        self.events.pop_front()
    }

    pub(crate) const fn members(&self) -> &Members {
        &self.members
    }

    /// Returns the record and status of a member or a former publisher.
    pub(crate) fn statement_of(&self, node: NodeId) -> Option<&Member> {
        self.members.get(node).or_else(|| self.former.get(node))
    }

    pub(crate) const fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    pub(crate) const fn record(&self) -> Option<&MemberRecord> {
        self.record.as_ref()
    }

    pub(crate) const fn metadata(&self) -> &Bytes {
        &self.metadata
    }

    pub(crate) const fn is_dialable(&self) -> bool {
        self.dialable
    }

    pub(crate) const fn is_synced(&self) -> bool {
        self.synced
    }

    /// Returns whether this node has at least as many neighbors as there are other members.
    pub(crate) fn are_all_neighbors(&self, links: &Links) -> bool {
        // For a while, a joining node knows only its first neighbors.
        let informed = self.is_synced() && self.members().is_complete();
        informed && (1..=links.flooding().count()).contains(&self.members().alive())
    }
}

/// An event that the `node` module routes to other components.
#[derive(Debug)]
pub(crate) enum MembershipEvent {
    /// A member's status or record changed.
    Changed(Member),
    /// The member `node` was declared failed. `alive` is the number of other members that remain.
    Failed { node: NodeId, alive: usize },
    /// The member table has become complete for the first time since this node joined.
    Synced,
    /// Another member reported that it has a link to a member that this node suspects of having failed. The
    /// suspected member may therefore be worth dialing.
    SuspectVouched,
    /// The record of a former publisher, or the note of its expulsion, was evicted.
    RecordForgotten(NodeId),
    /// The certificate in a member's record was accepted.
    Certified(NodeId),
    /// The neighbor on `link` sent a record of the member `node`, and the record's epoch is the latest that
    /// this node knows. `joined` is set if the record shows that the member has just joined or returned.
    EpochSeen { link: LinkId, node: NodeId, epoch: Epoch, joined: bool },
    /// A neighbor sent a member record that has the same node id and epoch as the stored record `known`, but
    /// was signed by a different process.
    InstanceConflict { link: LinkId, known: Member },
    /// A neighbor sent a record of this node's own identity.
    OwnRecordSeen { link: LinkId, member: Member },
}

#[cfg(test)]
mod tests;
