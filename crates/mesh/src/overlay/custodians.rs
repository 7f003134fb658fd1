//! The search for a custodian. A node dials further members when none of its neighbors can take custody of
//! its messages.

use peerchannel_wire::{LinkKind, NodeId};

use super::candidate::Source;
use super::maintain::DIALS_MAX;
use super::{Env, Overlay};
use crate::membership::is_present;
use crate::time::Time;

impl Overlay {
    /// Queries the resolvers and dials further nodes in search of a custodian. Normal neighbor maintenance
    /// may never find one, because transient members can fill all of this node's neighbor slots.
    pub(crate) fn discover_custodians(&mut self, env: &mut Env<'_>, now: Time) {
        if env.cx.is_closing() || env.cx.is_suspended() {
            return;
        }
        if !self.resolving {
            self.resolve(env.cx, now);
        }
        self.passive.hurry(now);
        // A known member can be unreachable too, if the one-shot publisher that connected it has left. The
        // longest-running member is the likeliest custodian.
        let free =
            |node| !env.links.reaches(node) && !env.policy.avoids(node) && !self.skips_suspended(env, node);
        let dialable = |node| free(node) && self.passive.may_dial(node, now);
        let members = env
            .membership
            .members()
            .iter()
            .filter(|member| is_present(member) && dialable(member.record.facts().node));
        let oldest = members
            .min_by_key(|member| member.record.facts().epoch)
            .and_then(|member| member.record.address());
        if let Some(address) = &oldest {
            self.add_candidate(env, now, address, Source::Referral);
        }
        self.dial_one(env, now, |node, _| oldest.as_ref().is_some_and(|oldest| oldest.node() == node));
        self.dial_one(env, now, |_, known| !known);
        self.dial_one(env, now, |_, _| true);
    }

    /// Dials a random candidate for which `wanted` returns `true`. `wanted` gets the candidate's id and
    /// whether it is a known member.
    fn dial_one(&mut self, env: &mut Env<'_>, now: Time, wanted: impl Fn(NodeId, bool) -> bool) {
        let skip = |node| {
            env.links.reaches(node)
                || env.policy.avoids(node)
                || !wanted(node, env.membership.members().is_alive(node))
        };
        if self.passive.dialing() < DIALS_MAX
            && let Some(key) = self.passive.eligible(1, now, &mut env.cx.rng, skip).pop()
        {
            self.dial(env, now, key, LinkKind::Near);
        }
    }
}
