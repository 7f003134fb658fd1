//! The `membership` files.

mod anti_entropy;
mod certificates;
mod flap_damping;
mod gossip;
mod members;
mod own_record;
mod peer;
mod presence;
mod range_sums;
mod rumor;
mod suspicion;
mod table;

use peerchannel_wire::{Epoch, Member, NodeId};

pub(crate) use self::certificates::{Certification, Certified};
pub(crate) use self::flap_damping::JustFailed;
pub(crate) use self::gossip::Debt;
pub use self::members::MemberView;
pub(crate) use self::members::{Members, TOMBSTONE_LIFETIME, is_present, share_epoch, takes_break};
pub use self::own_record::MetadataTooLong;
pub(crate) use self::own_record::{Refuting, instance_of};
pub(crate) use self::peer::Peer;
pub(crate) use self::presence::Withheld;
pub(crate) use self::range_sums::Range;
pub(crate) use self::rumor::Rumors;
pub(crate) use self::suspicion::Suspects;
use crate::context::{Depth, Leaving, Timer, check_bound};
use crate::input::LinkId;
use crate::links::LINKS_MAX;
use crate::node::Node;

impl Node {
    /// Stops a debug build if an invariant does not hold.
    pub(crate) fn check_membership(&self, depth: Depth) {
        check_bound("members", self.members.len(), 2 * self.config.members_max + LINKS_MAX);
        check_bound("suspects", self.suspects.len(), self.members.len());
        debug_assert!(
            self.links.flooding().all(|link| self.suspects.is_none_of(link.peer)),
            "a neighbor is a suspect"
        );
        if depth == Depth::Full {
            self.members.check();
            self.suspects.check();
            self.gossip.check(&self.links);
            self.member_peers.check(&self.links);
            for timer in self.timers.iter() {
                let stands = match &timer {
                    Timer::Suspect(node) => !self.suspects.is_none_of(*node),
                    Timer::Probe(nonce, node) => self.suspects.asks(*nonce, *node),
                    _ => true,
                };
                debug_assert!(stands || self.leaving == Leaving::Done, "a deadline for nothing: {timer:?}");
            }
        }
    }
}

/// What this component reports to `node`, which routes it to other components.
#[derive(Debug)]
pub(crate) enum MembershipEvent {
    /// A member's status or record changed.
    Changed(Member),
    /// A member was declared failed, while `alive` others remain.
    Failed { node: NodeId, alive: usize },
    /// The member table is up to date for the first time in this join.
    Synced,
    /// Another member has a link to a suspect, so it may be worth dialing.
    SuspectVouched,
    /// The certificate in a member's record was accepted.
    Certified(NodeId),
    /// A neighbor sent a record of a member's current epoch. `joined` is set if that join is news.
    EpochSeen { link: LinkId, node: NodeId, epoch: Epoch, joined: bool },
    /// A neighbor sent a record in the epoch of `known` that another process signed.
    InstanceConflict { link: LinkId, known: Member },
    /// A neighbor sent a record of this node's own identity.
    OwnRecordSeen { link: LinkId, member: Member },
}
