//! The eager-push fallback, used while neighbors withhold messages.
//!
//! Trees follow the fastest probes, but a peer may forward probes and drop messages. Repair recovers those,
//! at the cost of a delay at every hop. So when `policy::scores` reports such peers, a node also pushes
//! small messages to every neighbor that has delivered any, announces to the others at once, and pulls
//! sooner. It tests silent neighbors by pulling a message that it already has. The worst case costs as much
//! as flooding every link. Large messages are exempt, and so are busy trees, where honest peers are late
//! too. The fallback adds no tree edges, so it leaves no state behind.

use peerchannel_wire::{Batch, ControlFrame, Flood, NodeId, Route, Sequence, StreamId, StreamRange};

use super::state::TreeState;
use crate::broadcast::repair::search::ANSWER_MIN;
use crate::broadcast::{Broadcast, Env};
use crate::input::LinkId;
use crate::links::Link;
use crate::policy::DELIVERS_FOR;
use crate::time::Time;

/// Streams in which a message is looked for that a neighbor can be tried out with.
const TRIES: usize = 8;

/// Messages up to this size are pushed beside the tree; others are announced. Nobody minds a copy.
pub(in crate::broadcast) const PUSHED_MAX: usize = 4096;

/// Own streams that are considered when a neighbor is tried out (a guess).
const OWN_TRIES: usize = 256;

impl Broadcast {
    /// Whether the fallback applies to the messages of one origin. Where they are many, honest neighbors
    /// are late with them, and copies would make that worse.
    pub(in crate::broadcast) fn needs_fallback_for(
        &self,
        env: &Env<'_>,
        now: Time,
        origin: NodeId,
        route: Route,
    ) -> bool {
        let branch = route.tree(origin).and_then(|tree| self.trees.get(&tree));
        env.policy.needs_fallback(env.cx, env.links, now) && !branch.is_some_and(TreeState::carries_much)
    }

    /// A message that was asked for has come. Whoever said it had it, never sent any and left the
    /// question open keeps messages back. Before it came, they may have been invented.
    pub(in crate::broadcast) fn learn_who_keeps_back(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        stream: &StreamId,
        batch: &Batch,
        sources: &[LinkId],
    ) {
        let Some(inbound) = self.streams.get(stream) else { return };
        let branch = inbound.route.tree(stream.origin).and_then(|tree| self.trees.get(&tree));
        let Some(repair) = &inbound.repair else { return };
        if branch.is_some_and(TreeState::carries_much) {
            return;
        }
        let silent = |link: &Link| {
            env.policy.scores().of(link).sent.is_none()
                && !env.policy.scores().of(link).unanswered.is_none()
                && !sources.contains(&link.id)
        };
        if (batch.first()..=batch.last()).contains(&repair.missing)
            && repair.tried.iter().any(|id| env.links.get(*id).is_some_and(silent))
        {
            self.report_withholding(env, now);
        }
    }

    /// A neighbor that sent no message, or none for long, says that it has one which is here already, and is
    /// asked for it: while this node selects by score, or relies on few. Who sends it is relied on from
    /// now on, and who sends none is soon dropped. Says whether there is nothing more to ask it.
    pub(in crate::broadcast) fn try_out(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        stream: &StreamId,
        last: Sequence,
    ) -> bool {
        let Some(link) =
            env.links.get(from).filter(|link| link.carries_floods() && !env.policy.scores().of(link).evicted)
        else {
            return true;
        };
        let (asked, doubted, rtt) =
            (self.peers.of(link).tried_out, !env.policy.scores().of(link).unanswered.is_none(), link.rtt);
        let is_tried = match env.policy.scores().of(link).sent {
            Some(at) => {
                env.policy.scores().last_activity().since(at) < DELIVERS_FOR / 2
                    || !env.policy.selects_by_score(env.cx, env.links, env.membership, now)
            }
            None => {
                !env.policy.selects_by_score(env.cx, env.links, env.membership, now)
                    && !env.policy.relies_on_few(env.cx, env.links, env.membership)
            }
        };
        if is_tried || env.cx.health.factor(now) > 1 {
            return true;
        }
        // Own messages have no stream that comes in, and are as good to ask for.
        let tree = self.streams.get(stream).and_then(|inbound| inbound.route.tree(stream.origin));
        let carries_much = tree.and_then(|tree| self.trees.get(&tree)).is_some_and(TreeState::carries_much);
        let Some(held) = env.store.find(stream, last).filter(|_| !carries_much) else { return false };
        let question = StreamRange::new(stream.clone(), held.batch.first(), held.batch.last());
        if held.batch.payload_bytes() > PUSHED_MAX {
            return false;
        }
        if let Some(asked) = asked {
            if now < asked + ANSWER_MIN.max(rtt * 4) {
                return true;
            }
            // Once may be chance.
            if doubted {
                self.report_withholding(env, now);
            }
            self.on_unanswered_pull(env, now, from, asked);
        }
        let Some(link) =
            env.links.get(from).filter(|link| link.carries_floods() && !env.policy.scores().of(link).evicted)
        else {
            return true;
        };
        self.peers.of_mut(link).tried_out = Some(now);
        self.peers.of_mut(link).copies_due = self.peers.of(link).copies_due.saturating_add(1);
        env.cx.send_control(from, ControlFrame::Pull(question.into_iter().collect()));
        true
    }

    /// A neighbor says that it has all there is here: it is tried out with any of the latest messages.
    pub(in crate::broadcast) fn try_out_any(&mut self, env: &mut Env<'_>, now: Time, from: LinkId) {
        if !env.policy.selects_by_score(env.cx, env.links, env.membership, now)
            && !env.policy.relies_on_few(env.cx, env.links, env.membership)
        {
            return;
        }
        let known = self.streams.iter().filter(|(_, inbound)| inbound.proven);
        let mut latest: Vec<_> =
            known.map(|(stream, inbound)| (inbound.progress, stream, inbound.contiguous)).collect();
        latest.sort_unstable_by_key(|(progress, ..)| std::cmp::Reverse(*progress));
        let others = latest.into_iter().take(TRIES).map(|(_, stream, last)| (stream.clone(), last));
        let streams: Vec<_> = others.chain(self.own_flooded(env.cx, None, None).take(OWN_TRIES)).collect();
        for (stream, last) in streams {
            if self.try_out(env, now, from, &stream, last) {
                return;
            }
        }
    }

    /// Whether neighbors push a message to each other beside its tree.
    pub(in crate::broadcast) fn goes_beside_tree(&self, env: &Env<'_>, now: Time, flood: &Flood) -> bool {
        flood.batch.payload_bytes() <= PUSHED_MAX
            && self.needs_fallback_for(env, now, flood.stream.origin, flood.route)
    }

    /// Takes out of the neighbors that are no edges of a message's tree those to whom it is pushed all
    /// the same.
    pub(in crate::broadcast) fn beside_tree(
        &self,
        env: &Env<'_>,
        flood: &Flood,
        others: &mut Vec<LinkId>,
    ) -> Vec<LinkId> {
        // The parent would take it for one copy too many, and cut this node from the tree.
        let tree = flood.route.tree(flood.stream.origin);
        let parent = tree.and_then(|tree| self.trees.get(&tree)).and_then(|branch| branch.parent);
        others.extract_if(.., |id| Some(*id) != parent && env.policy.delivers(env.links, *id)).collect()
    }

    /// Whether probes by a neighbor are left out: messages would not come that way, and who sends
    /// messages brings the same probes.
    pub(super) fn is_of_no_way(&self, env: &Env<'_>, now: Time, from: LinkId) -> bool {
        let is_in_doubt =
            env.links.get(from).is_some_and(|link| !env.policy.scores().of(link).unanswered.is_none());
        is_in_doubt
            && env.policy.needs_fallback(env.cx, env.links, now)
            && env.links.flooding().any(|link| env.policy.delivers(env.links, link.id))
    }
}
