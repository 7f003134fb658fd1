//! The subscription state that the driver reports to the core: the subscribed channels, the resulting role of
//! this node, and the position of the slowest reader.

use peerchannel_mesh::{Node, Role};

use super::catch_up::Consumers;
use super::context::Context;
use super::history::{self, Histories};
use super::tasks::Tasks;

/// The driver's state for the subscriptions of one mesh.
pub(super) struct Subscriptions {
    /// The configured role. `Role::Auto` acts as a custodian while the application subscribes or listens.
    role: Role,
    consumers: Consumers,
    histories: Histories,
}

impl Subscriptions {
    pub(super) fn new(role: Role) -> Self {
        Self { role, consumers: Consumers::default(), histories: Histories::default() }
    }

    /// Updates the core's subscribed channels and role if the subscriptions have changed. Call this before
    /// each input, so that the core learns of a subscription before any later event.
    pub(super) fn sync_interest(&self, cx: &Context, tasks: &mut Tasks) {
        if !cx.registry.take_interest_change() {
            return;
        }
        history::follow_archives(cx, tasks);
        cx.update_interest();
        let subscribes =
            self.role == Role::Auto && (cx.listeners.any_open() || cx.registry.has_subscribers());
        cx.core.with(|core, now| core.set_role(now, if subscribes { Role::Custodian } else { self.role }));
        if cx.listeners.any_open() {
            cx.core.with(Node::end_client);
        } else if cx.registry.has_subscribers() {
            // Publishers count their readers in the member table.
            cx.core.with(Node::request_members);
        }
    }

    /// Refills lagging lossless subscriptions from retention, and reports their positions to the core.
    pub(super) fn catch_up(&mut self, cx: &Context) {
        cx.core.with(|core, now| {
            let unwritten = cx.parts.store().map_or_default(|store| store.writer().behind());
            self.consumers.catch_up(&cx.registry, unwritten, core, now);
            if let Some(store) = cx.parts.store() {
                store.report_synced(core, now);
            }
        });
    }

    /// Returns whether a lagging subscription waits for this node's own messages that are not signed yet.
    pub(super) const fn awaits_own(&self) -> bool {
        self.consumers.awaits_own()
    }

    pub(super) const fn histories(&mut self) -> &mut Histories {
        &mut self.histories
    }
}
