//! One node in one mesh: the state machine's face, and where each input is sent.
//!
//! This file only dispatches. What an input *means* is in the file of its noun: `connect`
//! (links), `maintain`, `kinds`, `swap`, `prune` (whom to link to), `shuffle` (whom to know),
//! `flood` (the way of a message), `grow` (its trees), `repair`, `reconcile`, `publish`, ...

mod api;
mod bans;
mod events;
mod extension;
mod frames;
mod handshake;
mod invariants;
mod leave;
mod rejoin;
mod suspend;
mod teardown;
mod timers;
mod view;
mod wake;

use std::collections::VecDeque;
use std::sync::Arc;

use self::timers::FORGET_INTERVAL;
pub use self::view::NeighborView;
use crate::best_effort::{BestEffort, best_effort_env};
use crate::broadcast::{Broadcast, broadcast_env};
use crate::config::{Config, ConfigError};
use crate::context::{Context, Job, Rng, Timer};
use crate::direct::Direct;
use crate::epochs::{Epochs, epochs_env};
use crate::history::{Histories, history_env};
use crate::input::Input;
use crate::links::{Level, Links};
use crate::me::Me;
use crate::membership::{Membership, instance_of, membership_env};
use crate::output::{NeighborLoss, Output};
use crate::overlay::{Overlay, overlay_env};
use crate::policy::Policy;
use crate::publish::{Publisher, publish_env};
use crate::store::Store;
use crate::time::Time;

/// The state machine of one node in one mesh. See the crate's front page for the contract.
#[derive(Debug)]
pub struct Node {
    cx: Context,
    links: Links,
    store: Store,
    membership: Membership,
    policy: Policy,
    overlay: Overlay,
    broadcast: Broadcast,
    epochs: Epochs,
    best_effort: BestEffort,
    publish: Publisher,
    history: Histories,
    direct: Direct,
    /// A node that left while suspended still needs a link for its goodbye.
    goodbye_wants_link: bool,
    /// Counts calls in debug builds, to pace the expensive invariant checks.
    calls: u32,
}

impl Node {
    /// A node that has no neighbor yet. Its first orders are to sign its own member record
    /// and to resolve.
    ///
    /// All randomness comes from `seed`; `now` is the moment of the join. Many nodes of one
    /// process can share their configuration.
    ///
    /// # Errors
    /// [`ConfigError`] if the configuration cannot work.
    pub fn new(
        config: impl Into<Arc<Config>>,
        me: Me,
        seed: [u8; 32],
        now: Time,
    ) -> Result<Self, ConfigError> {
        let config: Arc<Config> = config.into();
        config.validate()?;
        let mut cx = Context::new(config, me, Rng::fork(seed, 0), now);
        let instance = instance_of(seed);
        let mut node = Self {
            links: Links::default(),
            store: Store::new(cx.config.retention_bytes),
            membership: Membership::new(&cx, instance),
            policy: Policy::new(now),
            overlay: Overlay::new(&mut cx),
            broadcast: Broadcast::new(&cx),
            epochs: Epochs::new(instance),
            best_effort: BestEffort::default(),
            publish: Publisher::default(),
            history: Histories::default(),
            direct: Direct::default(),
            goodbye_wants_link: false,
            calls: 0,
            cx,
        };
        node.allow_referrals(true);
        node.membership.sign_own_record(&mut node.cx);
        node.overlay.start_maintaining(&mut node.cx, now);
        node.overlay.start_healing(&mut node.cx, now);
        node.cx.timers.set(Timer::Forget, now + FORGET_INTERVAL);
        Ok(node)
    }

    /// Takes in one fact. Afterwards drain [`poll_output`](Self::poll_output).
    pub fn handle(&mut self, now: Time, input: Input) {
        self.mind_lateness(now);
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
                    self.publish.on_batch_signed(publish_env!(self), now, &channel, Some(signature))
                }
                Some(Job::SignLocal { message, hops }) => {
                    self.best_effort.send_local(
                        &mut self.cx,
                        &self.links,
                        message.sign(Some(signature)),
                        hops,
                    );
                    self.goodbye_when_all_said(now);
                }
                Some(Job::SignVolatile { message, remaining_ms }) => {
                    self.best_effort.send_volatile(
                        &mut self.cx,
                        &self.links,
                        message.sign(Some(signature)),
                        remaining_ms,
                    );
                    self.goodbye_when_all_said(now);
                }
                Some(Job::SignMember(member)) => self.on_record_signed(now, member.sign(signature)),
                _ => {}
            },
            Input::Verified { job, valid } => match self.cx.jobs.take(job) {
                Some(Job::VerifyBatch(flood)) => {
                    self.broadcast.on_batch_verified(broadcast_env!(self), now, flood, valid)
                }
                Some(Job::VerifyHistory { from, flood }) => {
                    self.history.on_history_verified(history_env!(self), now, from, &flood, valid);
                }
                Some(Job::VerifyLarge { from, key, .. }) => {
                    self.broadcast.on_large_verified(broadcast_env!(self), now, from, &key, valid)
                }
                Some(Job::VerifyLocal { from, local }) => {
                    self.best_effort.on_local_verified(best_effort_env!(self), from, local, valid)
                }
                Some(Job::VerifyVolatile { from, volatile }) => {
                    self.best_effort.on_volatile_verified(best_effort_env!(self), from, volatile, valid);
                }
                Some(Job::VerifyNotice(notice)) if valid => {
                    self.epochs.on_other_join(epochs_env!(self), now, &notice)
                }
                Some(Job::VerifyMember { from, member }) => {
                    self.membership.on_member_verified(membership_env!(self), now, from, member, valid)
                }
                _ => {}
            },
            Input::Unwelcome { job } => {
                if let Some(Job::VerifyMember { member, .. }) = self.cx.jobs.take(job)
                    && self.membership.is_unwelcome_join(&member)
                {
                    let facts = member.record.facts();
                    self.expel(now, facts.node, Some(facts.epoch));
                }
            }
            Input::Expelled { node } => self.expel(now, node, None),
            Input::Moved { link, address } => self.links.on_moved(link, address),
            Input::PasswordOutdated { node } => self.on_password_outdated(now, node),
            Input::Resolved(candidates) => {
                self.overlay.on_resolved(overlay_env!(self), now, candidates);
                self.maintain(now);
            }
            Input::AddressesChanged(addresses) => self.membership.set_addresses(&mut self.cx, now, addresses),
            Input::Resumed { paused } => self.on_resumed(now, paused),
            Input::NetworkChanged => self.on_network_changed(now),
            // What a burst needed once is not kept for ever.
            Input::Timeout => self.cx.outputs.shrink_to_fit(),
        }
        self.dispatch(now);
        self.run_timers(now);
        self.check_invariants();
    }

    /// The earliest deadline: call [`handle`](Self::handle) with `Input::Timeout` then. Poll
    /// again after every other call.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        self.cx.timers.next()
    }

    /// The next order, in the sequence in which they arose. Call until `None` after every
    /// other call.
    pub fn poll_output(&mut self) -> Option<Output> {
        let output = self.cx.outputs.pop_front();
        if self.cx.outputs.is_empty() {
            self.publish.on_outputs_taken();
        }
        output
    }

    /// Every order there is at once, appended to `orders`: for a driver that shares the node
    /// behind a lock.
    pub fn take_outputs(&mut self, orders: &mut VecDeque<Output>) {
        self.publish.on_outputs_taken();
        if orders.is_empty() {
            std::mem::swap(orders, &mut self.cx.outputs);
        } else {
            orders.append(&mut self.cx.outputs);
        }
    }
}
