//! The effects of selections on custody and flow control: a selective node is a custodian only while it has every
//! channel, and a publisher waits only for the neighbors that follow its stream.

use super::{Env, Publisher};
use crate::input::LinkId;
use crate::time::Time;

impl Publisher {
    /// Updates the role after this node has begun or stopped to follow every channel.
    pub(crate) fn on_forwarding_changed(&mut self, env: &mut Env<'_>, now: Time) {
        self.update_custody(env, now);
    }

    /// Tells the neighbors where this node stands in the channels that it has added.
    pub(crate) fn on_selection_answered(&mut self, env: &mut Env<'_>, now: Time) {
        self.update_custody(env, now);
        for id in env.links.flooding_ids() {
            if env.broadcast.streams().selection().has_all() {
                // The status now includes what other neighbors have forgotten.
                self.send_status(env, now, id);
            }
            // The skipped messages would otherwise stay in their publisher's window.
            self.send_acks(env, id);
        }
    }

    /// Sends a neighbor that has added channels what a new neighbor would get.
    pub(crate) fn on_neighbor_widened(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        if env.links.get(id).is_some_and(|link| link.has_all_channels()) {
            self.send_status(env, now, id);
        }
        self.send_unconfirmed(env, now, id);
    }

    /// Stops waiting for a neighbor in the channels that it has removed.
    pub(crate) fn on_neighbor_selected(&mut self, env: &mut Env<'_>) {
        let busy: Vec<_> = self.publishing.busy().map(|(channel, _)| channel.clone()).collect();
        self.publishing.acknowledged.extend(busy);
        self.recompute_confirmed(env);
    }
}
