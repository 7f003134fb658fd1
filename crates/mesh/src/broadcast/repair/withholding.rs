//! Detection of neighbors that announce messages but never send them.
//!
//! Each such neighbor delays a message until this node asks another neighbor. If an attacker runs four nodes
//! (Sybils) for each honest member, asking the neighbors in turn takes too long.
//!
//! So this module reports unanswered pulls to `policy::scores`. After several unanswered pulls,
//! `policy::scores` evicts the neighbor and puts it in backoff. A node can therefore recover even if
//! attackers surround it.
//!
//! This module also executes those decisions. It requests that a neighbor be disconnected, changes the tree
//! parent, or sends digests in order to test all neighbors.

use peerchannel_wire::{Batch, ControlFrame, Sequence, StreamId, StreamRange};

use super::{LossRecovery, RecoveryParts};
use crate::broadcast::env::{BroadcastEvent, Env};
use crate::broadcast::stream::PULL_TIMEOUT_MIN;
use crate::broadcast::tree::FALLBACK_CONTENT_MAX;
use crate::input::LinkId;
use crate::links::{Link, Links};
use crate::policy::{DELIVERS_FOR, Unanswered};
use crate::time::Time;

/// Maximum number of other publishers' streams that this node searches for a message to request in a test
/// pull. A test pull checks whether a neighbor withholds messages.
const TEST_STREAMS_MAX: usize = 8;

/// Maximum number of its own streams that this node searches for a message to request in a test pull (a
/// guess). A test pull checks whether a neighbor withholds messages.
const TEST_LOCAL_STREAMS_MAX: usize = 256;

impl LossRecovery {
    /// Checks whether any neighbor withheld a pulled message that has now arrived. A neighbor withheld the
    /// message if it announced it, ignored this node's pull for it, and has never sent any message.
    ///
    /// The check cannot run earlier, because only the message's arrival proves that the message exists.
    pub(crate) fn detect_withholding(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        stream: &StreamId,
        batch: &Batch,
        sources: &[LinkId],
    ) {
        let Some(inbound) = parts.streams.get(stream) else { return };

        let Some(repair) = inbound.repair() else { return };
        if parts.tree.is_busy(stream.origin, inbound.route()) {
            return;
        }
        let silent = |link: &Link| {
            env.policy.scores().of(link).sent.is_none()
                && !env.policy.scores().of(link).unanswered.is_none()
                && !sources.contains(&link.id)
        };
        if (batch.first()..=batch.last()).contains(&repair.missing())
            && repair.tried().any(|id| env.links.get(id).is_some_and(silent))
        {
            self.report_withholding(env, parts, now);
        }
    }

    /// Tests whether a silent neighbor withholds messages. To do so, pulls a message that the neighbor
    /// advertised and that this node already has. A neighbor that answers is trusted, and one that does not
    /// is soon evicted.
    ///
    /// This node runs such tests only if it has reason to suspect withholding: while it selects its neighbors
    /// by score, or while few of them deliver messages.
    ///
    /// Returns `false` if the caller should try the test with another message.
    pub(super) fn send_test_pull(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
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
        let (asked, doubted, rtt) = (
            self.peers.of(link).test_pull_sent,
            !env.policy.scores().of(link).unanswered.is_none(),
            link.rtt,
        );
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
        // Local messages have no inbound stream, and are equally suitable.
        let is_busy = parts
            .streams
            .get(stream)
            .is_some_and(|inbound| parts.tree.is_busy(stream.origin, inbound.route()));
        let Some(held) = env.store.peek(stream, last).filter(|_| !is_busy) else { return false };
        let request = StreamRange::new(stream.clone(), held.batch.first(), held.batch.last());
        if held.batch.content_bytes() > FALLBACK_CONTENT_MAX {
            return false;
        }
        if let Some(asked) = asked {
            if now < asked + PULL_TIMEOUT_MIN.max(rtt * 4) {
                return true;
            }
            // A single unanswered pull may be chance.
            if doubted {
                self.report_withholding(env, parts, now);
            }
            self.on_unanswered_pull(env, parts, now, from, asked);
        }
        let Some(link) =
            env.links.get(from).filter(|link| link.carries_floods() && !env.policy.scores().of(link).evicted)
        else {
            return true;
        };
        self.peers.of_mut(link).test_pull_sent = Some(now);
        self.peers.of_mut(link).duplicates_expected =
            self.peers.of(link).duplicates_expected.saturating_add(1);
        env.cx.send_control(from, ControlFrame::Pull(request.into_iter().collect()));
        true
    }

    /// Tests whether a neighbor withholds messages although its digest matches this node's. The test pulls a
    /// recent message that both nodes should have.
    pub(super) fn test_neighbor(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        from: LinkId,
    ) {
        if !env.policy.selects_by_score(env.cx, env.links, env.membership, now)
            && !env.policy.relies_on_few(env.cx, env.links, env.membership)
        {
            return;
        }
        let known = parts.streams.iter().filter(|(_, inbound)| inbound.is_proven());
        let mut latest: Vec<_> =
            known.map(|(stream, inbound)| (inbound.progress(), stream, inbound.contiguous())).collect();
        latest.sort_unstable_by_key(|(progress, ..)| std::cmp::Reverse(*progress));
        let others =
            latest.into_iter().take(TEST_STREAMS_MAX).map(|(_, stream, last)| (stream.clone(), last));
        let ids: Vec<_> = others
            .chain(parts.streams.local().advertised_between(env.cx, None, None).take(TEST_LOCAL_STREAMS_MAX))
            .collect();
        for (stream, last) in ids {
            if self.send_test_pull(env, parts, now, from, &stream, last) {
                return;
            }
        }
    }

    /// Returns whether this node expects a duplicate batch from a neighbor. It does after pulling a message
    /// that it already has, to test whether the neighbor withholds messages.
    pub(crate) fn expects_duplicate(&self, links: &Links, from: LinkId) -> bool {
        links.get(from).is_some_and(|link| self.peers.of(link).duplicates_expected > 0)
    }

    pub(crate) fn count_duplicates(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, count: usize) {
        let count = count as u64;
        env.cx.stats.duplicates += count;
        let Some(link) = env.links.get(from) else { return };
        let neighbor = self.peers.of_mut(link);
        neighbor.duplicates_expected = neighbor.duplicates_expected.saturating_sub(1);
        if neighbor.test_pull_sent.take().is_some() {
            env.policy.note_test_passed(env.links, from);
        }
        env.policy.note_copies(env.links, now, from, count);
    }

    /// Handles a neighbor that did not answer a pull for messages that it had announced.
    pub(super) fn on_unanswered_pull(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        by: LinkId,
        asked: Time,
    ) {
        // In a small mesh publishers are neighbors, and there is no replacement for an evicted one.
        if !env.membership.is_large(env.cx) {
            return;
        }
        let Some(link) =
            env.links.get(by).filter(|link| link.carries_floods() && !env.policy.scores().of(link).evicted)
        else {
            return;
        };
        // A neighbor that is entirely silent has failed or is asleep, which the failure detector handles.
        if now < asked + PULL_TIMEOUT_MIN.max(link.rtt * 4) || link.heard <= asked {
            return;
        }
        let peer = link.peer;
        let Unanswered { began_selecting, evict } =
            env.policy.note_unanswered(env.cx, env.links, env.membership, now, by);
        if began_selecting {
            self.send_digests(env, parts, now);
        }
        if evict {
            env.cx.stats.unhelpful_dropped += 1;
            tracing::debug!(target: "peerchannel_mesh::unhelpful", peer = %peer.short(), "a neighbor sends no messages, asked or not");
            parts.events.push_back(BroadcastEvent::Unresponsive { link: by, peer });
        } else if env.policy.needs_fallback(env.cx, env.links, now) {
            let grafts = parts.tree.demote_parent(by);
            self.send_grafts(env, parts, now, grafts);
        }
    }

    /// Reports to the policy component that a neighbor was proven to withhold messages. The policy may react
    /// by starting to select neighbors by their scores. In that case, this node sends a digest to each
    /// neighbor, as the first step in testing whether that neighbor withholds messages too.
    fn report_withholding(&mut self, env: &mut Env<'_>, parts: &mut RecoveryParts<'_>, now: Time) {
        if env.policy.note_withheld(env.cx, env.links, env.membership, now) {
            self.send_digests(env, parts, now);
        }
    }
}
