//! The [`Broadcast`] type, which owns the broadcast subcomponents and routes every input to them.
//!
//! The submodules `flood` and `large` implement the receive path of messages. The other submodules hold the
//! remaining methods of `Broadcast`, which only call the subcomponents in the right order.

mod control;
mod flood;
mod large;
mod lifecycle;
mod local;
mod selection;
mod swarm;
mod timers;

use std::collections::VecDeque;

use crate::broadcast::baseline::{Absence, JoinBaseline};
use crate::broadcast::chunked::ChunkTransfers;
use crate::broadcast::env::{BroadcastEvent, Env};
use crate::broadcast::order::RunOrder;
use crate::broadcast::repair::LossRecovery;
use crate::broadcast::selection::{Backbone, Exchange, Selector};
use crate::broadcast::stream::StreamTable;
use crate::broadcast::swarm::{Downloads, Seeding};
use crate::broadcast::tree::Plumtree;
use crate::broadcast::uncertified::UncertifiedBatches;
use crate::context::{Context, Depth};

/// The streams that this node follows, and the routes of their messages.
#[derive(Debug)]
pub(crate) struct Broadcast {
    uncertified: UncertifiedBatches,
    streams: StreamTable,
    order: RunOrder,
    baseline: JoinBaseline,
    chunks: ChunkTransfers,
    tree: Plumtree,
    seeding: Seeding,
    downloads: Downloads,
    selector: Selector,
    exchange: Exchange,
    backbone: Backbone,
    recovery: LossRecovery,
    events: VecDeque<BroadcastEvent>,
}

/// Borrows the fields of a [`Broadcast`] that [`LossRecovery`] depends on.
macro_rules! recovery_parts {
    ($owner:expr) => {
        $crate::broadcast::repair::RecoveryParts {
            streams: &mut $owner.streams,
            baseline: &mut $owner.baseline,
            chunks: &mut $owner.chunks,
            tree: &mut $owner.tree,
            downloads: &$owner.downloads,
            seeding: &$owner.seeding,
            events: &mut $owner.events,
        }
    };
}
use recovery_parts;

impl Broadcast {
    pub(crate) fn new(cx: &Context) -> Self {
        Self {
            uncertified: UncertifiedBatches::default(),
            streams: StreamTable::new(&cx.config, cx.me.node),
            order: RunOrder::default(),
            baseline: JoinBaseline::new(cx.started),
            chunks: ChunkTransfers::default(),
            tree: Plumtree::default(),
            seeding: Seeding::default(),
            downloads: Downloads::default(),
            selector: Selector::default(),
            exchange: Exchange::default(),
            backbone: Backbone::default(),
            recovery: LossRecovery::new(cx.started),
            events: VecDeque::new(),
        }
    }

    pub(crate) fn poll_event(&mut self) -> Option<BroadcastEvent> {
        self.events.pop_front()
    }

    pub(crate) const fn streams(&self) -> &StreamTable {
        &self.streams
    }

    pub(crate) const fn absence(&self) -> &Absence {
        self.baseline.absence()
    }

    /// Panics in a debug build if an invariant does not hold.
    pub(crate) fn check(&self, env: &Env<'_>, depth: Depth) {
        self.streams.check(&env.cx.config, env.links, depth);
        self.baseline.check(env.links, depth);
        self.chunks.check(&env.cx.config, env.links, depth);
        self.tree.check(env.links, depth);
        self.seeding.check(env.links, depth);
        self.downloads.check(env.links, depth);
        self.recovery.check(env.links, depth);
        if depth == Depth::Full {
            self.exchange.check(env.links);
            self.backbone.check(env.links);
        }
    }
}

#[cfg(test)]
mod tests;
