//! Dials beyond the present neighbors when none of them can take custody of messages.

use peerchannel_wire::{LinkKind, NodeId};

use super::candidate::Source;
use super::maintain::DIALS_MAX;
use crate::membership::is_present;
use crate::node::Node;
use crate::time::Time;

impl Node {
    /// Transient nodes can satisfy each other's need for neighbors: look for members outside of them.
    pub(crate) fn discover_custodians(&mut self, now: Time) {
        if self.is_closing() || self.is_suspended_inner() {
            return;
        }
        if !self.resolving {
            self.resolve(now);
        }
        self.candidates.hurry(now);
        // A known member can be cut off too, when the one-shot publisher that led to it has left. The
        // longest-running one is the likeliest custodian.
        let free = |node| !self.links.reaches(node) && !self.avoids(node) && !self.leaves_alone(node);
        let dialable = |node| free(node) && self.candidates.may_dial(node, now);
        let members =
            self.members.iter().filter(|member| is_present(member) && dialable(member.record.facts().node));
        let oldest = members
            .min_by_key(|member| member.record.facts().epoch)
            .and_then(|member| member.record.address());
        if let Some(address) = &oldest {
            self.hear_of(now, address, Source::Hearsay);
        }
        self.dial_one(now, |node, _| oldest.as_ref().is_some_and(|oldest| oldest.node() == node));
        self.dial_one(now, |_, known| !known);
        self.dial_one(now, |_, _| true);
    }

    /// Dials a random candidate that is `wanted`, given its id and whether it is a known member.
    fn dial_one(&mut self, now: Time, wanted: impl Fn(NodeId, bool) -> bool) {
        let (links, members, bans, avoided) = (&self.links, &self.members, &self.bans, &self.avoided);
        let skip = |node| {
            links.reaches(node)
                || bans.has(node)
                || avoided.has(node)
                || !wanted(node, members.is_alive(node))
        };
        if self.candidates.dialing() < DIALS_MAX
            && let Some(key) = self.candidates.eligible(1, now, &mut self.chance, skip).pop()
        {
            self.dial(now, key, LinkKind::Near);
        }
    }
}
