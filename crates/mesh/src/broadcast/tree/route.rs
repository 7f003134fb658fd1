//! The route of this node's own messages: its own tree, a shared tree, or all links.

use std::time::Duration;

use peerchannel_wire::limits::SHARED_TREES;
use peerchannel_wire::{Route, Tree};

use super::Plumtree;
use super::probe::is_gone;
use super::state::TreeState;
use crate::broadcast::env::Env;
use crate::time::Time;

/// An origin that published so many messages within [`ACTIVE_WINDOW`] gets a tree of its own
/// (a guess)...
const ACTIVE_MESSAGES: u32 = 8;

/// See [`ACTIVE_MESSAGES`].
const ACTIVE_WINDOW: Duration = Duration::from_secs(60);

/// ... and uses it until it was silent for so long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// How busy this node is as an origin.
#[derive(Debug, Default)]
pub(crate) struct PublishRate {
    since: Time,
    messages: u32,
    last: Time,
}

impl PublishRate {
    pub(super) fn note(&mut self, now: Time) {
        if !self.is_high(now) && now.since(self.since) > ACTIVE_WINDOW {
            self.since = now;
            self.messages = 0;
        }
        self.messages = self.messages.saturating_add(1);
        self.last = now;
    }

    /// Whether a tree of its own is worth growing.
    pub(super) fn is_high(&self, now: Time) -> bool {
        self.messages >= ACTIVE_MESSAGES && now.since(self.last) < IDLE_TIMEOUT
    }
}

impl Plumtree {
    /// Counts a published message. A frequent publisher gets a tree of its own.
    pub(crate) fn note_published(&mut self, now: Time) {
        self.activity.note(now);
    }

    /// Which way the next message of this node goes.
    pub(crate) fn own_route(&mut self, env: &mut Env<'_>, now: Time) -> Route {
        if !env.cx.config.trees {
            return Route::AllLinks;
        }
        let is_full_mesh = env.membership.are_all_neighbors(env.links);
        let active = self.activity.is_high(now);
        if (is_full_mesh || active) && self.prepare_own_tree(env, now, is_full_mesh) {
            return Route::OwnTree;
        }
        // Sees to it that there are as many roots as trees.
        self.claim_shared_tree(env, now, env.cx.me.node.as_bytes()[0] % SHARED_TREES);
        // A message goes up to the root first: the nearer that is, the smaller the detour.
        let standing = (0..SHARED_TREES).filter_map(|number| {
            let state = self.trees.get(&Tree::Shared(number))?;
            let is_established = state.is_established(now) && is_rooted(env, state, now);
            is_established.then_some((state.distance_us, number))
        });
        standing.min().map_or(Route::AllLinks, |(_, number)| Route::SharedTree(number))
    }

    /// Grows or renews the tree of this node. Where everybody is a neighbor it needs no probe.
    fn prepare_own_tree(&mut self, env: &mut Env<'_>, now: Time, is_full_mesh: bool) -> bool {
        let tree = Tree::Own(env.cx.me.node);
        if self.trees.get(&tree).is_none_or(|state| state.root.is_none()) {
            let neighbors = env.links.flooding_ids();
            let state = self.trees.entry(tree, now);
            state.root = Some(env.cx.me.node);
            state.distance_us = 0;
            // The way from a neighbor is the link to it, until it finds a faster one.
            state.children = neighbors;
        }
        if is_full_mesh {
            return true;
        }
        // Nobody heard of a round that fell due while there was no neighbor.
        let state = self.trees.entry(tree, now);
        if state.round == 0 || state.is_overdue(now) {
            self.probe_tree(env, now, tree);
        }
        self.trees.get(&tree).is_some_and(|state| state.round > 0 && state.is_established(now))
    }

    /// Becomes the root of a shared tree that has none.
    fn claim_shared_tree(&mut self, env: &mut Env<'_>, now: Time, number: u8) {
        let tree = Tree::Shared(number);
        if self.trees.get(&tree).is_none_or(|state| !is_rooted(env, state, now)) {
            self.probe_tree(env, now, tree);
        }
    }
}

fn is_rooted(env: &Env<'_>, state: &TreeState, now: Time) -> bool {
    !state.is_overdue(now) && state.root.is_some_and(|root| !is_gone(env, root))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_active_from_its_eighth_message_until_it_falls_silent() {
        let at = |secs| Time::ZERO + Duration::from_secs(secs);
        let mut activity = PublishRate::default();
        for second in 0..7 {
            activity.note(at(100 + 20 * second));
            assert!(!activity.is_high(at(100 + 20 * second)), "slower than eight in a minute");
        }
        for _ in 0..8 {
            activity.note(at(300));
        }
        assert!(activity.is_high(at(419)) && !activity.is_high(at(420)));
        activity.note(at(500));
        assert!(!activity.is_high(at(500)), "it begins anew");
    }
}
