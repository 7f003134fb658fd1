//! Liveness probes, which find failed members that no neighbor is left to report.
//!
//! If a member fails together with all its neighbors, nobody sees a link break. So each node periodically
//! checks one random member that it has no link to. It dials a member known to be dialable, and suspects it
//! if the dial fails, so that its neighbors can vouch for it. Other members get a flooded probe directly, at
//! a rate of one a minute for the whole mesh, whatever its size.

use std::borrow::Cow;
use std::time::Duration;

use peerchannel_wire::{LinkKind, MemberStatus, NodeId};

use super::{Env, Overlay, OverlayEvent};
use crate::context::{Context, Dial, DialPurpose, Timer};
use crate::input::{Candidate, DialFailure};
use crate::membership::{Membership, is_present};
use crate::output::Output;
use crate::time::Time;

/// How often the whole mesh asks about a member that cannot be dialed: each question reaches
/// every member.
const QUESTION_INTERVAL: Duration = Duration::from_secs(60);

/// So much more often after a split or a crash of many: some are gone with all their neighbors then.
/// Of 20 nodes each looks at another every 30 s, and the whole mesh asks every 6 s.
const HASTE: u32 = 10;

impl Overlay {
    pub(crate) fn probe_liveness(&mut self, env: &mut Env<'_>, now: Time) {
        if env.cx.is_closing() || env.cx.is_suspended() {
            return;
        }
        let (interval, haste) = self.liveness_interval(env, now);
        let pause = env.cx.rng.jitter(interval);
        env.cx.timers.set(Timer::Liveness, now + pause);
        let unseen: Vec<NodeId> = env
            .membership
            .members()
            .iter()
            .filter(|member| is_present(member))
            .map(|member| member.record.facts())
            .filter(|facts| !env.links.reaches(facts.node) && !env.policy.bans().has(facts.node))
            .map(|facts| facts.node)
            .collect();
        // Who can be dialed says so in its record, sooner or later; those that met it know before.
        let answers = |node: NodeId| {
            let says_so =
                env.membership.members().get(node).is_some_and(|member| member.record.facts().dialable);
            says_so || self.passive.answers(node)
        };
        let able: Vec<NodeId> = unseen.iter().copied().filter(|node| answers(*node)).collect();
        // Every other time one of those, so that each has its turn although few know of it.
        let chosen = if !able.is_empty() && env.cx.rng.below(2) == 0 { able } else { unseen };
        let Some(node) = env.cx.rng.sample(chosen, 1).first().copied() else { return };
        let able = self.passive.answers(node);
        let Some(member) = env.membership.members().get(node) else { return };
        let address = member.record.address().filter(|_| able || member.record.facts().dialable);
        let address =
            address.and_then(|address| env.links.dialable_part(env.cx, &address).map(Cow::into_owned));
        if let Some(address) = address {
            env.cx.stats.audits += 1;
            // Perhaps it becomes a neighbor: but nobody counts on that.
            let (kind, purpose) = (LinkKind::Near, DialPurpose::Liveness);
            let dial = env.policy.register_dial(
                env.cx,
                env.links,
                Dial { candidate: None, node: Some(node), kind, purpose },
            );
            let candidate = Candidate { node: Some(node), addresses: address.addresses().to_vec() };
            return env.cx.push_output(Output::Dial { dial, candidate });
        }
        // All members together take turns as if they were one: this node's share of them is the
        // time since its last turn over everybody's.
        let everybody = env.membership.members().estimate(env.cx.me.node);
        let turns = (QUESTION_INTERVAL / haste).as_millis().saturating_mul(everybody as u128);
        let odds = usize::try_from(turns / pause.as_millis().max(1)).unwrap_or(usize::MAX);
        if env.cx.rng.below(odds.max(1)) == 0 {
            env.cx.stats.audits += 1;
            self.events.push_back(OverlayEvent::Unreachable(node));
        }
    }

    /// Many are gone at once: those that nobody here had a link to are missed by nobody.
    pub(super) fn probe_liveness_soon(&mut self, env: &mut Env<'_>, now: Time) {
        let (interval, haste) = self.liveness_interval(env, now);
        // Others may fail in the next seconds: whether there is haste is seen then.
        let at = now + env.cx.rng.within(interval * haste / HASTE);
        env.cx.timers.set_by(Timer::Liveness, at);
    }

    /// How often this node looks at a member, and how much more often than usual that is.
    fn liveness_interval(&self, env: &Env<'_>, now: Time) -> (Duration, u32) {
        // Of a sample, which all members check, each has its turn as often as in a small mesh.
        let everybody = env.membership.members().estimate(env.cx.me.node);
        let crowd = everybody.div_ceil(env.membership.members().alive() + 1).clamp(1, 1000);
        let haste = if self.lacks_many(env.membership, now) { HASTE } else { 1 };
        (env.cx.config.audit_interval * u32::try_from(crowd).unwrap_or(1) / haste, haste)
    }

    /// Whether a quarter of the members failed lately, and did not come back. Reports of that are not
    /// signed: who is falsely reported says so, and the haste ends.
    fn lacks_many(&self, membership: &Membership, now: Time) -> bool {
        let failed =
            || membership.members().iter().filter(|member| member.status == MemberStatus::Failed).count();
        self.reservoir.suspects_partition(now) && {
            let failed = failed();
            failed >= 2 && failed * 4 >= failed + membership.members().alive()
        }
    }

    /// Whether a member that answered a liveness probe is welcome as a neighbor: this node has too few.
    pub(crate) fn lacks(&self, env: &Env<'_>, peer: NodeId) -> bool {
        let linked = env.links.iter().filter(|link| link.counts()).count();
        let open = self.passive.takes_referrals() && !env.links.reaches(peer);
        open && linked < env.cx.config.neighbors_low
    }

    /// A member did not answer where it said it would.
    pub(super) fn on_probe_failed(&mut self, cx: &mut Context, node: NodeId, failure: &DialFailure) {
        match failure {
            // Somebody else lives there, or nobody: the member may have moved.
            DialFailure::Unreachable(_) | DialFailure::WrongNode(_) => {
                cx.stats.audits_failed += 1;
                self.events.push_back(OverlayEvent::Unreachable(node));
            }
            // It is there, whatever it says. Or it is this node itself.
            DialFailure::Refused { .. } | DialFailure::Unacceptable { .. } | DialFailure::Oneself => {}
        }
    }
}
