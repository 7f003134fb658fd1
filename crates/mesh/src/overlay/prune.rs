//! Pruning: which neighbor to drop when there are too many.
//!
//! Above the limit, one is dropped at once. Between the target and the limit, one is dropped periodically,
//! and only if it confirms that it can spare the link. Neighbors that deliver messages first are kept. In an
//! idle mesh, the near link with the highest RTT is dropped (docs/protocol.md section 3.4).

use std::time::Duration;

use peerchannel_wire::{Balance, LinkKind};

use super::selection::Rating;
use super::swap::LIVED;
use super::{Env, Overlay, OverlayEvent};
use crate::context::{Context, Timer};
use crate::input::LinkId;
use crate::links::{Link, Links};
use crate::policy::PeerScore;
use crate::time::Time;

/// Pause between two attempts to drop one link too many, divided by how many there are.
const PRUNE_PAUSE: Duration = Duration::from_secs(10);

/// The same above the high limit. A node with 32 links, which a crowd makes of the first, is
/// below it after some ten seconds (with the pause above, and parts of no less than 1.25 s, it
/// took half a minute).
const PRUNE_PAUSE_ABOVE_HIGH: Duration = Duration::from_secs(5);

/// Above the high limit even younger links may go, once there was time to hear from them.
const LIVED_ABOVE_HIGH: Duration = Duration::from_secs(3);

/// A peer that said this long ago that it needs its links is asked again by a node above the
/// high limit: in a crowd that joins everybody has found more by then.
const SAID_LONG_AGO: Duration = Duration::from_secs(5);

/// The same of a peer that was asked often: where nearly all nodes cannot be dialed, those that can
/// stay above their limit, and nobody has links to spare.
const SAID_OFTEN: Duration = Duration::from_secs(60);

/// Copies of messages from which on their shares say something of a link.
const COPIES_MIN: u64 = 64;

/// A link that brings more than this share of first copies (per mille) is useful: with eight
/// equal links each brings 125.
const USEFUL: u64 = 250;

impl Overlay {
    /// The least useful neighbor, if there are more than `most`. Utility is the share of first
    /// copies; of equals the newest goes. Far links of its own choice go last.
    pub(crate) fn link_to_shed(&self, env: &Env<'_>, now: Time, most: usize) -> Option<LinkId> {
        if env.links.flooding().count() <= most {
            return None;
        }
        let crowd = self.crowd(env);
        let ranked = env.links.flooding().map(|link| {
            let far = env.membership.is_large(env.cx) && !self.is_replaceable(env, link);
            let rank = (self.is_own_far(link), far, useful_share(env.policy.scores().of(link)).unwrap_or(0));
            (
                self.rating(env, now, link),
                link.is_healing(now),
                self.turn(env, now, link),
                crowd.is_some() && !self.is_of(env, crowd.as_ref(), link),
                // Of those that came to mend a split the newest, whatever they say or bring.
                (!came_to_heal(now, link)).then_some(rank),
                std::cmp::Reverse(link.since),
                link.id,
            )
        });
        ranked.min().map(|(.., id)| id)
    }

    /// When the next of the links above the limit has had its time.
    pub(super) fn next_shed(&self, env: &Env<'_>, now: Time) -> Option<Time> {
        if env.links.flooding().count() <= self.neighbors_max_now(env.cx, env.membership) {
            return None;
        }
        let times = env.links.flooding().filter_map(|link| link.heals_until);
        times.filter(|until| *until > now).min()
    }

    /// Starts pruning if there are more links than wanted.
    pub(super) fn prune_soon(&mut self, env: &mut Env<'_>, now: Time) {
        let surplus = self.lasting_links(env.links, now).saturating_sub(self.wanted(env));
        if surplus > 0 && env.membership.is_large(env.cx) && !env.cx.timers.is_set(&Timer::Prune) {
            let pause = if self.is_burdened(env, now) { PRUNE_PAUSE_ABOVE_HIGH } else { PRUNE_PAUSE };
            let pause = pause / u32::try_from(surplus.min(32)).unwrap_or(1);
            let next = now + env.cx.rng.jitter(pause);
            env.cx.timers.set(Timer::Prune, next);
        }
    }

    /// One link too many is looked at, and its peer asked.
    pub(crate) fn prune(&mut self, env: &mut Env<'_>, now: Time) {
        if env.cx.is_closing() || !env.membership.is_large(env.cx) {
            return;
        }
        if let Some(id) = self.least_useful(env, now) {
            if env.links.get(id).is_some_and(|link| link.balance.is_some()) {
                self.neighborhood.pruning = Some(id);
                env.links.ask_balance(env.cx, now, id);
            } else {
                // The maintenance run after the drop schedules the next prune.
                return self.drop_pruned(env.cx, id);
            }
        }
        self.prune_soon(env, now);
    }

    /// The peer of a link that is to be pruned has answered.
    pub(crate) fn prune_answered(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        if self.neighborhood.pruning != Some(id) {
            return;
        }
        self.neighborhood.pruning = None;
        if env.links.get(id).is_some_and(|link| link.carries_floods() && self.can_go(env, now, link)) {
            self.drop_pruned(env.cx, id);
        }
    }

    fn drop_pruned(&mut self, cx: &mut Context, id: LinkId) {
        cx.stats.pruned += 1;
        self.events.push_back(OverlayEvent::Disconnect(id));
    }

    fn least_useful(&self, env: &Env<'_>, now: Time) -> Option<LinkId> {
        let crowd = self.crowd(env);
        let parts = |link: &Link| crowd.is_some() && !self.is_of(env, crowd.as_ref(), link);
        let able = env.links.flooding().filter(|link| self.is_too_much(env, now, link) && !parts(link));
        let worth_asking =
            able.filter(|link| self.is_spared(env, now, link) || self.may_have_changed(env, now, link));
        worth_asking
            .min_by_key(|link| {
                let useful = useful_share(env.policy.scores().of(link)).is_some_and(|share| share > USEFUL);
                // Who said that it can do without comes before those that may have changed.
                (
                    self.rating(env, now, link),
                    !self.is_spared(env, now, link),
                    !came_to_heal(now, link),
                    came_to_heal(now, link).then_some(std::cmp::Reverse(link.since)),
                    useful,
                    link.kind == LinkKind::Far,
                    std::cmp::Reverse(link.rtt),
                    link.id,
                )
            })
            .map(|link| link.id)
    }

    /// Whether both ends can do without a link.
    fn can_go(&self, env: &Env<'_>, now: Time, link: &Link) -> bool {
        self.is_too_much(env, now, link) && self.is_spared(env, now, link)
    }

    /// Links without those that mend a split: for these nobody goes, whoever opens them.
    fn lasting_links(&self, links: &Links, now: Time) -> usize {
        links.flooding().filter(|link| !link.is_healing(now)).count()
    }

    /// Whether this node has more links than its high limit; where there is no place beyond it for
    /// those that lack links, as many.
    fn is_burdened(&self, env: &Env<'_>, now: Time) -> bool {
        let (have, high) = (self.lasting_links(env.links, now), env.cx.config.neighbors_high);
        have > high || (have == high && env.cx.config.dialable_high == high)
    }

    /// Whether this end can do without a link.
    fn is_too_much(&self, env: &Env<'_>, now: Time, link: &Link) -> bool {
        let burdened = self.is_burdened(env, now);
        // What another chose for its own safety is its to give up, unless it is too much.
        let chosen = link.kind == LinkKind::Far && !link.opened_by_us();
        let able = self.is_replaceable(env, link) || (burdened && chosen) || came_to_heal(now, link);
        let lived = now.since(link.since) >= if burdened { LIVED_ABOVE_HIGH } else { LIVED };
        let able = able && self.rating(env, now, link) != Rating::Delivers;
        self.lasting_links(env.links, now) > self.wanted(env) && able && lived && !link.is_healing(now)
    }

    /// Whether the other end can do without it, as far as it said.
    fn is_spared(&self, env: &Env<'_>, now: Time, link: &Link) -> bool {
        let burdened = self.is_burdened(env, now);
        match link.balance {
            // Whatever it says.
            _ if self.rating(env, now, link) == Rating::Useless => true,
            // It came on top of the others, and by now knows whom else to link to.
            _ if came_to_heal(now, link) => true,
            // A peer that has just what it wants would dial another in its place, which has too
            // many then: below the high limit such a link stays, or the mesh never comes to rest.
            Some(Balance { surplus, spare }) => surplus > 0 || (burdened && spare > 0),
            // An older release does not say.
            None => burdened,
        }
    }

    /// Above the high limit, whether the other end may have more links than when it last said.
    fn may_have_changed(&self, env: &Env<'_>, now: Time, link: &Link) -> bool {
        let pause = if link.round_trips.is_full() { SAID_OFTEN } else { SAID_LONG_AGO };
        self.is_burdened(env, now) && link.balance.is_some() && now.since(link.measured) >= pause
    }

    /// What links this node could lose.
    pub(crate) fn balance(&self, env: &Env<'_>) -> Balance {
        // Those that came to mend a split are no reason for others to go.
        let links = env.links.flooding().filter(|link| !link.came_to_heal).count();
        let above = |limit: usize| u32::try_from(links.saturating_sub(limit)).unwrap_or(u32::MAX);
        Balance { spare: above(env.cx.config.neighbors_low), surplus: above(self.wanted(env)) }
    }
}

/// Whether another node opened a link to mend a split and has had the time for it. Anyone can say
/// that it does: of links too many these go first.
fn came_to_heal(now: Time, link: &Link) -> bool {
    link.came_to_heal && !link.is_healing(now)
}

/// First copies per thousand, once there were enough to tell.
fn useful_share(score: &PeerScore) -> Option<u64> {
    let copies = score.useful + score.duplicates;
    (copies >= COPIES_MIN).then(|| score.useful * 1000 / copies)
}
