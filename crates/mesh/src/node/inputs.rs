//! Routing of each input from the driver to the component that handles it.

use super::Node;
use crate::best_effort::best_effort_env;
use crate::broadcast::broadcast_env;
use crate::context::Job;
use crate::epochs::epochs_env;
use crate::history::history_env;
use crate::input::Input;
use crate::links::Level;
use crate::membership::membership_env;
use crate::output::NeighborLoss;
use crate::overlay::overlay_env;
use crate::publish::publish_env;
use crate::time::Time;

impl Node {
    /// Processes one input. Drain [`poll_output`](Self::poll_output) afterwards.
    pub fn handle(&mut self, now: Time, input: Input) {
        self.detect_local_pause(now);
        match input {
            Input::LinkOpened(opened) => self.on_link_opened(now, &opened),
            Input::DialFailed { dial, address, failure } => self.on_dial_failed(now, dial, address, failure),
            Input::Control { link, frame } => self.on_control(now, link, frame),
            Input::Data { link, frame } => self.on_data(now, link, frame),
            Input::LaneFinished { link } => self.on_lane_finished(now, link),
            Input::QueueHigh { link, lane } => self.on_queue(now, link, lane, Level::High),
            Input::QueueFull { link, lane } => self.on_queue(now, link, lane, Level::Full),
            Input::QueueDrained { link, lane } => self.on_queue(now, link, lane, Level::Low),
            Input::LinkClosed { link, loss } => self.on_link_closed(now, link, NeighborLoss::Lost(loss)),
            Input::Signed { job, signature } => match self.cx.jobs.take(job) {
                Some(Job::SignBatch(channel)) => {
                    self.publish.on_batch_signed(&mut publish_env!(self), now, &channel, Some(signature));
                }
                Some(Job::SignLocal { message, hops }) => {
                    self.publish.send_local(&mut publish_env!(self), message.sign(Some(signature)), hops);
                    self.disconnect_if_ready(now);
                }
                Some(Job::SignVolatile { message, remaining_ms }) => {
                    self.best_effort.send_volatile(
                        &mut self.cx,
                        &self.links,
                        now,
                        message.sign(Some(signature)),
                        remaining_ms,
                    );
                    self.disconnect_if_ready(now);
                }
                Some(Job::SignMember(member)) => self.on_record_signed(now, member.sign(signature)),
                _ => {}
            },
            Input::Verified { job, valid } => match self.cx.jobs.take(job) {
                Some(Job::VerifyBatch(flood)) => {
                    self.broadcast.on_batch_verified(&mut broadcast_env!(self), now, flood, valid);
                }
                Some(Job::VerifyHistory { from, flood }) => {
                    self.history.on_history_verified(&mut history_env!(self), now, from, &flood, valid);
                }
                Some(Job::VerifyLarge { from, key, .. }) => {
                    self.broadcast.on_large_verified(&mut broadcast_env!(self), now, from, &key, valid);
                }
                Some(Job::VerifyLocal { from, local }) => {
                    self.best_effort.on_local_verified(&mut best_effort_env!(self), from, local, valid);
                }
                Some(Job::VerifyVolatile { from, volatile }) => {
                    self.best_effort.on_volatile_verified(
                        &mut best_effort_env!(self),
                        now,
                        from,
                        volatile,
                        valid,
                    );
                }
                Some(Job::VerifyNotice(notice)) if valid => {
                    self.epochs.on_other_join(&mut epochs_env!(self), now, &notice);
                }
                Some(Job::VerifyMember { from, member }) => {
                    self.membership.on_member_verified(&mut membership_env!(self), now, from, member, valid);
                }
                _ => {}
            },
            Input::Unwelcome { job } => {
                if let Some(Job::VerifyMember { member, .. }) = self.cx.jobs.take(job)
                    && self.membership.should_expel_join(&member)
                {
                    let facts = member.record.facts();
                    self.expel(now, facts.node, Some(facts.epoch));
                }
            }
            Input::Expelled { node } => self.expel(now, node, None),
            Input::Moved { link, address } => self.links.on_moved(link, address),
            Input::PasswordOutdated { node } => self.on_password_outdated(now, node),
            Input::Resolved(candidates) => {
                self.overlay.on_resolved(&mut overlay_env!(self), now, candidates);
                self.maintain(now);
            }
            Input::AddressesChanged(addresses) => self.membership.set_addresses(&mut self.cx, now, addresses),
            Input::Resumed { paused } => self.on_resumed(now, paused),
            Input::NetworkChanged => self.on_network_changed(now),
            // Release the queue capacity left over from a burst.
            Input::Timeout => self.cx.outputs.shrink(),
        }
        self.dispatch(now);
        self.run_timers(now);
        self.check_invariants();
    }
}
