//! The `Node` type, which is the state machine of one node in one mesh. It consists of components and the
//! routing between them.
//!
//! `Node` holds one instance of each component, and no protocol tables of its own. It passes each input,
//! frame and timer to the component that handles it.
//!
//! The components form layers. A component may call the lower-layer components, which `Node` lends to it for
//! each call. It can reach a higher-layer component only by emitting an event, which the `events` module
//! routes after the call has returned. Procedures that involve many components (link setup and teardown,
//! leaving, suspending) are implemented in the submodules of this module.
//!
//! # Invariants
//! - No component is called while another call into it is in progress.
//! - All event queues are empty when a public method returns.

mod api;
mod bans;
mod client;
mod events;
mod extension;
mod frames;
mod handshake;
mod inputs;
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

use self::timers::EXPIRY_INTERVAL;
pub use self::view::NeighborView;
use crate::attributed::Attributed;
use crate::batched::Batched;
use crate::best_effort::BestEffort;
use crate::broadcast::Broadcast;
use crate::config::{Config, ConfigError};
use crate::context::{Context, Rng, Timer};
use crate::direct::Direct;
use crate::epochs::Epochs;
use crate::history::Histories;
use crate::links::Links;
use crate::me::Me;
use crate::membership::{Membership, instance_of};
use crate::output::Output;
use crate::overlay::Overlay;
use crate::policy::Policy;
use crate::publish::{Publisher, Role};
use crate::store::Store;
use crate::time::Time;

/// The state machine of one node in one mesh. The crate-level documentation describes how a driver must call
/// it.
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
    /// Whether the node must first get a link so that it can announce that it is leaving. This is the case if
    /// it started to leave while it was suspended, and so had no links.
    leave_needs_link: bool,
    /// Counts calls in debug builds, to pace the expensive invariant checks.
    calls: u32,
}

impl Node {
    /// Creates a node without neighbors. Its first outputs request a signature for its member record and a
    /// resolver query.
    ///
    /// All randomness derives from `seed`, and `now` is the time of the join. Nodes in one process can share
    /// their configuration.
    ///
    /// # Errors
    /// Returns [`ConfigError`] if the configuration is invalid.
    pub fn new(
        config: impl Into<Arc<Config>>,
        me: Me,
        seed: [u8; 32],
        now: Time,
    ) -> Result<Self, ConfigError> {
        let mut config: Arc<Config> = config.into();
        config.validate()?;
        if config.standalone && config.selective {
            Arc::make_mut(&mut config).selective = false;
        }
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
            leave_needs_link: false,
            calls: 0,
            cx,
        };
        node.allow_referrals(true);
        if node.cx.config.intermittent {
            node.set_role(now, Role::Transient);
        }
        node.membership.sign_own_record(&mut node.cx);
        node.overlay.start_maintaining(&mut node.cx, now);
        node.overlay.start_healing(&mut node.cx, now);
        node.cx.timers.set(Timer::Expiry, now + EXPIRY_INTERVAL);
        Ok(node)
    }

    /// Returns the earliest time at which a timer expires. At that time, call [`handle`](Self::handle) with
    /// `Input::Timeout`. Any other call into the node may change the deadline, so poll it again after each
    /// one.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        self.cx.timers.next()
    }

    /// Returns the next output, in FIFO order. After each call to another method of the node, call this
    /// method until it returns `None`.
    pub fn poll_output(&mut self) -> Option<Output> {
        let output = self.cx.outputs.next();
        if self.cx.outputs.is_empty() {
            self.on_outputs_taken();
        }
        output
    }

    /// Appends all pending outputs to `outputs`. Suits a driver that shares the node behind a lock.
    pub fn take_outputs(&mut self, outputs: &mut VecDeque<Output>) {
        self.on_outputs_taken();
        outputs.extend(&mut self.cx.outputs);
    }

    /// Appends all pending outputs to `outputs`, as [`take_outputs`](Self::take_outputs) does. However, a
    /// batch of messages that arrived in order becomes a single item, rather than one item per message.
    pub fn take_batched(&mut self, outputs: &mut VecDeque<Batched>) {
        self.on_outputs_taken();
        outputs.extend(self.cx.outputs.drain_batched());
    }

    /// Appends all pending outputs to `outputs`, as [`take_batched`](Self::take_batched) does, together with
    /// the ids and headers of their messages.
    pub fn take_attributed(&mut self, outputs: &mut VecDeque<Attributed>) {
        self.on_outputs_taken();
        self.cx.outputs.move_to(outputs);
    }

    fn on_outputs_taken(&mut self) {
        self.publish.on_outputs_taken();
        self.cx.pacing.on_outputs_taken();
    }
}
