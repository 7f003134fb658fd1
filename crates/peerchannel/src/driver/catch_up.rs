//! Catch-up for lossless subscriptions that lag: they are refilled from retention, and their positions are
//! reported to the core.

use std::collections::HashMap;

use peerchannel_mesh::{Node, PastItem, Time};
use peerchannel_wire::{Attributes, Sequence, StreamId};

use crate::dispatch::Registry;

/// The position of the slowest subscription in each stream, as last reported to the core.
#[derive(Debug, Default)]
pub(super) struct Consumers {
    behind: HashMap<StreamId, Sequence>,
    /// Whether a lagging subscription waits for this node's own messages, which enter retention only once
    /// they are signed.
    awaits_own: bool,
}

impl Consumers {
    /// Refills lagging subscriptions and updates the core's consumer positions. `store` has the positions of
    /// the message store, which counts as another consumer.
    pub(super) fn catch_up(
        &mut self,
        registry: &Registry,
        store: HashMap<StreamId, Sequence>,
        core: &mut Node,
        now: Time,
    ) {
        let unsigned = std::cell::Cell::new(false);
        let mut behind = registry.catch_up(|range| {
            let items = core.replay(range);
            unsigned.set(unsigned.get() || items.is_empty());
            items.into_iter().map(|item| with_attributes(core, item)).collect()
        });
        for (stream, position) in store {
            let slowest = behind.entry(stream).or_insert(position);
            *slowest = position.min(*slowest);
        }
        for (stream, position) in &behind {
            if self.behind.remove(stream) != Some(*position) {
                core.set_consumed(now, stream, Some(*position));
            }
        }
        for stream in std::mem::replace(&mut self.behind, behind).keys() {
            core.set_consumed(now, stream, None);
        }
        self.awaits_own = unsigned.get();
    }

    pub(super) const fn awaits_own(&self) -> bool {
        self.awaits_own
    }
}

/// Looks up the attributes of an item that was just read from retention.
fn with_attributes(core: &Node, item: PastItem) -> (PastItem, Attributes) {
    let PastItem::Message(delivery) = &item else { return (item, Attributes::NONE) };
    let attributes = core.retention().attributes(&delivery.stream, delivery.sequence);
    (item, attributes.unwrap_or_default())
}
