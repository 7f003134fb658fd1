//! Selection of the route for the messages that this node publishes: its own broadcast tree, a shared tree,
//! or all links.

use std::time::Duration;

use peerchannel_wire::limits::SHARED_TREES;
use peerchannel_wire::{Route, Tree};

use super::Plumtree;
use super::probe::is_gone;
use super::state::TreeState;
use crate::broadcast::env::Env;
use crate::time::Time;

/// Number of messages that a node must publish within [`ACTIVE_WINDOW`] to get a broadcast tree of its own (a
/// guess).
const ACTIVE_MESSAGES: u32 = 8;

/// The window in which [`ACTIVE_MESSAGES`] are counted.
const ACTIVE_WINDOW: Duration = Duration::from_secs(60);

/// Time without a message after which a publisher stops using its own tree.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The rate at which this node publishes.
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

    /// Returns whether this node publishes often enough to justify a broadcast tree of its own.
    pub(super) fn is_high(&self, now: Time) -> bool {
        self.messages >= ACTIVE_MESSAGES && now.since(self.last) < IDLE_TIMEOUT
    }
}

impl Plumtree {
    /// Counts a published message. A frequent publisher gets a tree of its own.
    pub(crate) fn note_published(&mut self, now: Time) {
        self.publish_rate.note(now);
    }

    /// Returns the route for this node's next message, and builds a tree if one is needed.
    pub(crate) fn own_route(&mut self, env: &mut Env<'_>, now: Time) -> Route {
        if !env.cx.config.trees {
            return Route::AllLinks;
        }
        let is_full_mesh = env.membership.are_all_neighbors(env.links);
        let active = self.publish_rate.is_high(now);
        if (is_full_mesh || active) && !env.cx.is_unlisted() && self.prepare_own_tree(env, now, is_full_mesh)
        {
            return Route::OwnTree;
        }
        // Each publisher claims one shared tree if it has no root, so that all trees get one.
        if self.forwards() && env.cx.client.is_none() {
            self.claim_shared_tree(env, now, env.cx.me.node.as_bytes()[0] % SHARED_TREES);
        }
        // A message travels to the root first, so the nearest root gives the smallest detour.
        let established = (0..SHARED_TREES).filter_map(|number| {
            let state = self.trees.get(&Tree::Shared(number))?;
            let is_established = state.is_established(now) && is_rooted(env, state, now);
            is_established.then_some((state.distance_us, number))
        });
        established.min().map_or(Route::AllLinks, |(_, number)| Route::SharedTree(number))
    }

    /// Builds or renews the broadcast tree rooted at this node, and returns whether the tree is ready to
    /// carry messages. If every member is a neighbor (`is_full_mesh`), the tree is ready at once, without a
    /// probe.
    fn prepare_own_tree(&mut self, env: &mut Env<'_>, now: Time, is_full_mesh: bool) -> bool {
        let tree = Tree::Own(env.cx.me.node);
        if self.trees.get(&tree).is_none_or(|state| state.root.is_none()) {
            let neighbors = env.links.flooding_ids();
            let state = self.trees.entry(tree, now);
            state.root = Some(env.cx.me.node);
            state.distance_us = 0;
            // Each neighbor is a child until it finds a faster path.
            state.children = neighbors;
        }
        if is_full_mesh {
            return true;
        }
        // A round that fell due while there was no neighbor was never sent.
        let state = self.trees.entry(tree, now);
        if state.round == 0 || state.is_overdue(now) {
            self.probe_tree(env, now, tree);
        }
        self.trees.get(&tree).is_some_and(|state| state.round > 0 && state.is_established(now))
    }

    /// Makes this node the root of the shared broadcast tree `number`, if that tree has no root.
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
    fn publish_rate_is_high_from_eight_messages_a_minute_until_the_publisher_is_idle() {
        let at = |secs| Time::ZERO + Duration::from_secs(secs);
        let mut publish_rate = PublishRate::default();
        for second in 0..7 {
            publish_rate.note(at(100 + 20 * second));
            assert!(!publish_rate.is_high(at(100 + 20 * second)), "slower than eight in a minute");
        }
        for _ in 0..8 {
            publish_rate.note(at(300));
        }
        assert!(publish_rate.is_high(at(419)) && !publish_rate.is_high(at(420)));
        publish_rate.note(at(500));
        assert!(!publish_rate.is_high(at(500)), "it begins anew");
    }
}
