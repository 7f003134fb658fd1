//! The driver: one task per mesh that owns the mesh's core and never awaits a neighbor.
//!
//! ```text
//!  handles ──commands──▶ ┌────────┐ ──frames──▶ links: byte-bounded queues
//!  links   ──arrivals──▶ │ driver │ ──spawns──▶ tasks: dial, resolve
//!  tasks   ──results───▶ │  core  │ ──events──▶ subscriptions: byte-bounded queues
//!  clock   ──deadline──▶ └────────┘ ──jobs────▶ signing and verification, run inline
//! ```
//!
//! On each wakeup it reads the clock, handles a bounded number of inputs, executes the core's outputs and
//! signature jobs, and sleeps until the next deadline. It makes no protocol decisions: an `if` about neighbors or
//! messages belongs in the core.
//!
//! [`Driver`] only routes. This file has its event loop, `execute` dispatches commands, and `outputs` dispatches
//! the core's outputs. All state belongs to its parts, which take what they need as arguments and never call back.
//!
//! This layer owns the core, the links, the helper tasks and the resolvers of a mesh, and is the only one that
//! assembles the layers below it. [`start()`] returns a [`DriverHandle`], the entry point for the layers above.
//!
//! # Invariants
//! * The core's time never goes backwards, and its lock is never held across an await.
//! * Every dial and lookup that the core requests gets an answer, even if its task panics.
//! * The driver holds no [`DriverHandle`], so it stops when the last one is dropped.
//! * The command channel closes last. A caller that waited for it can rejoin on the same port.

mod access;
mod anchors;
mod awaited;
mod catch_up;
mod command;
mod context;
mod credentials;
mod crypto;
mod delivery;
mod discovery;
mod execute;
mod filter;
mod first_peers;
mod handle;
mod history;
mod inbox;
mod leave;
mod link_reader;
mod links;
mod metrics;
mod network;
mod notifier;
mod outputs;
mod parts;
mod publish;
mod queues;
mod reachability;
mod rejoin;
mod replies;
mod runs;
mod signals;
mod start;
mod store_report;
mod subscriptions;
mod tasks;
mod unanswered;
mod view;

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::{Input, LinkId};
use peerchannel_runtime::HAS_FILES;
use peerchannel_runtime::time::{Instant, Sleep, sleep_until};
use peerchannel_wire::NodeId;
use tokio::sync::watch;
use tokio::task::{JoinHandle, yield_now};
use tracing::Instrument as _;

use self::anchors::Anchors;
use self::awaited::AwaitedMember;
use self::context::Context;
use self::credentials::Credentials;
use self::discovery::Discovery;
use self::inbox::{Inbox, Wake};
use self::leave::Shutdown;
use self::links::Links;
use self::metrics::Recording;
use self::network::Network;
use self::notifier::Notifier;
use self::publish::Publishing;
use self::queues::Queues;
use self::replies::PendingReplies;
use self::runs::RunRecord;
use self::signals::{Signal, Signals};
use self::subscriptions::Subscriptions;
use self::tasks::{Done, Tasks};
use self::view::View;
use crate::credentials::Certificates;
use crate::net::{Arrival, LinkEvent, Opened};
use crate::platform::{Alarm, PauseWatch, SleepClock};
use crate::types::MeshEvent;

pub(crate) use self::command::{Command, HistoryRequest, Started, ask};
pub(crate) use self::discovery::{CheckedChoice, ResolverChoice};
pub(crate) use self::handle::DriverHandle;
pub(crate) use self::parts::Parts;
pub(crate) use self::start::{Plan, Secret, start, stretch};

/// Maximum number of inputs that the driver handles per wakeup. The limit bounds the delay of signature jobs
/// and timeouts (a guess: about 1 ms of work).
const INPUTS_PER_WAKE: usize = 256;

/// Time to sleep when no deadline is set.
const IDLE_SLEEP: Duration = Duration::from_secs(3600);

/// The `tracing` target for the event loop, including its tasks and new links.
const LOG_TARGET: &str = module_path!();

/// The event loop of one mesh in one process.
struct Driver {
    // Declared before `inbox`, so that a cancelled driver also releases the mesh before its command channel closes.
    cx: Context,
    inbox: Inbox,
    tasks: Tasks,
    links: Links,
    queues: Queues,
    publishing: Publishing,
    subscriptions: Subscriptions,
    replies: PendingReplies,
    notifier: Notifier,
    network: Network,
    discovery: Discovery,
    /// The state for persisting anchors. `None` if the identity has no file, or once a leave has started.
    anchors: Option<Anchors>,
    /// `None` unless the node is short-lived and has a state folder.
    runs: Option<Arc<RunRecord>>,
    credentials: Credentials,
    recording: Recording,
    awaited: AwaitedMember,
    shutdown: Shutdown,
}

impl Driver {
    async fn run(mut self, network_changes: watch::Receiver<u64>) {
        let signals = Signals::new(
            network_changes,
            self.network.reachability().changes(),
            self.credentials.certificates().map(Certificates::changes),
            self.cx.registry.clone(),
        );
        self.tasks.spawn_signals(Box::new(signals));
        // The store's writer is not a helper task, because it must finish its last commit instead of being aborted.
        let store = if HAS_FILES { self.cx.parts.store() } else { None };
        let writer =
            store.map(|store| tokio::spawn(store.commit_task(self.cx.registry.clone()).in_current_span()));
        self.handle_reachability_change();
        self.drain();
        self.execute_jobs().await;
        self.recording.record(&self.view().stats());
        let mut sleep = SleepClock::new();
        let state = self.cx.node.state();
        let alarm = state.owns_port().then(Alarm::new).flatten();
        let mut pause = PauseWatch::new(self.cx.registry.clock().clone(), state.endpoint(), alarm);
        let mut timer = pin!(sleep_until(pause.timer_due()));
        while !self.shutdown.is_complete(self.inbox.is_abandoned(), self.discovery.has_registrars()) {
            let (work_due, watch) = self.deadline(&pause);
            let deadline = watch.map_or(work_due, |watch| work_due.min(watch.due()));
            let timer_due = watch.map_or(work_due, |watch| work_due.min(watch.timer_due()));
            if timer_due != timer.deadline() || timer.is_elapsed() {
                timer.as_mut().reset(timer_due);
            }
            let tick = pause.due();
            let wake = self.wait(timer.as_mut(), watch).await;
            let now = self.cx.core.wake();
            // The core must learn of a pause before its consequences, such as lost links and timeouts.
            if let Some(paused) = pause.wake(deadline) {
                self.cx.core.with(|core, _| core.clock_stood_still(sleep.take()));
                self.handle_resume(paused);
            }
            if pause.due() != tick {
                self.report_low_power_links();
            }
            self.handle_wake(wake);
            self.handle_backlog();
            if self.cx.core.with(|core, _| core.poll_timeout()).is_some_and(|at| at <= now) {
                self.feed(Input::Timeout);
            }
            self.execute_jobs().await;
            self.poll_parts(&pause);
        }
        if self.shutdown.is_leaving() {
            // After a stall, the core's leave timer may be overdue. It reports the uncommitted messages.
            self.cx.core.wake();
            self.feed(Input::Timeout);
            self.links.flush();
        }
        self.shut_down(writer).await;
    }

    /// Returns the earliest deadline of the core and of the driver's components, and `pause` if the driver
    /// must also wake at its ticks. A suspended node skips pause detection to save power.
    fn deadline<'a>(&self, pause: &'a PauseWatch) -> (Instant, Option<&'a PauseWatch>) {
        let (core, suspended) = self.cx.core.with(|core, _| (core.poll_timeout(), core.is_suspended()));
        let deadlines = [
            core.map(|at| self.cx.core.clock().instant(at)),
            self.shutdown.due(),
            self.anchors.as_ref().map(Anchors::due),
            self.credentials.due(),
            // Otherwise the metrics are recorded at a tick.
            if suspended { self.recording.due() } else { None },
        ];
        let due = deadlines.into_iter().flatten().min().unwrap_or_else(|| Instant::now() + IDLE_SLEEP);
        (due, (!suspended).then_some(pause))
    }

    /// Waits until there is work. Cancel safe, because every branch is.
    async fn wait(&mut self, timer: Pin<&mut Sleep>, pause: Option<&PauseWatch>) -> Wake {
        let (command, arrival) = self.inbox.recv();
        tokio::select! {
            Some(wake) = command => wake,
            // The arrival channel never closes, because the context holds a sender.
            Some(arrival) = arrival => Wake::Arrival(arrival),
            () = self.cx.core.published() => Wake::Published,
            Some(joined) = self.tasks.join_next() => Wake::Task(joined),
            Some(()) = self.discovery.registrar_ended() => Wake::RegistrarDone,
            // Yielding lets other ready work go first. A timer would add a millisecond.
            () = yield_now(), if self.queues.has_jobs() || self.links.has_acks() => Wake::Jobs,
            () = timer => Wake::Deadline,
            Some(()) = async { pause?.alarm().await } => Wake::Deadline,
        }
    }

    /// Handles the commands and link events that are already queued, up to the limit of inputs per wakeup.
    fn handle_backlog(&mut self) {
        for _ in 1..INPUTS_PER_WAKE {
            // Backpressure: only one event per wakeup is read, so flow control blocks the senders.
            if self.queues.is_saturated() {
                return;
            }
            let next = self.inbox.try_recv().or_else(|| self.tasks.try_join_next().map(Wake::Task));
            let Some(wake) = next else { return };
            self.handle_wake(wake);
        }
    }

    /// Runs the work that is due at the end of a wakeup.
    fn poll_parts(&mut self, pause: &PauseWatch) {
        if self.subscriptions.awaits_own() {
            self.subscriptions.catch_up(&self.cx);
            self.drain();
        }
        if let Some(certificates) = self.credentials.certificates_mut() {
            certificates.start_rechecks(&self.cx.env());
            if let Some(reason) = certificates.take_departure(&self.cx.env()) {
                self.leave_as_rejected(reason);
            }
            self.expel_rejected();
        }
        self.credentials.password().poll(&self.cx, &self.links, &mut self.tasks);
        if let Some(anchors) = &mut self.anchors {
            anchors.store_if_due(&self.cx, &mut self.tasks);
        }
        self.notifier.report_filter_panics(&self.cx);
        self.links.end_wakeup();
        // An acknowledgement can fill a send queue.
        if self.links.has_inputs() {
            self.drain();
        }
        self.links.flush();
        if self.recording.is_due(pause.due()) {
            self.recording.record(&self.view().stats());
            self.awaited.update(&self.cx);
        }
    }

    /// Tells the core which links have low-power connections. A connection can become one at any time.
    fn report_low_power_links(&self) {
        for (link, connection) in self.links.low_power() {
            if connection.is_peer_low_power() {
                self.cx.core.with(|core, _| core.set_peer_low_power(link));
            } else {
                self.cx.core.with(|core, _| core.set_low_power(link));
            }
        }
    }

    fn handle_wake(&mut self, wake: Wake) {
        match wake {
            Wake::Command(command) => self.handle_command(command),
            Wake::Arrival(Arrival::Opened(opened)) => self.handle_link_opened(*opened),
            Wake::Arrival(Arrival::Link { link, event }) => self.handle_link_event(link, event),
            Wake::Arrival(Arrival::Expelled(proof)) => {
                if let Some(certificates) = self.credentials.certificates_mut() {
                    certificates.receive_proof(*proof);
                }
            }
            Wake::Task(joined) => {
                let done = self.tasks.finish(joined);
                self.handle_task_result(done);
            }
            Wake::Published => self.drain(),
            Wake::Deadline => self.queues.shrink(),
            Wake::Abandoned | Wake::RegistrarDone | Wake::Jobs => {}
        }
    }

    fn handle_link_opened(&mut self, opened: Opened) {
        let connection = opened.link.connection().clone();
        if opened.rights.is_restricted() {
            self.cx.core.with(|core, _| core.require_publisher_records());
        }
        let input = self.links.open(&mut self.inbox, opened);
        self.feed(input);
        self.credentials.password().check_new_link(&self.cx, &mut self.tasks, connection);
    }

    fn handle_link_event(&mut self, link: LinkId, event: LinkEvent) {
        // Advance the core's clock, so that it never records a frame as arriving earlier than it did.
        self.cx.core.wake();
        match event {
            LinkEvent::Control { frames, permit } => {
                if self.links.refresh_addresses_for(&frames) {
                    self.drain();
                }
                for frame in frames {
                    self.feed(Input::Control { link, frame });
                }
                drop(permit);
            }
            LinkEvent::Data { frames, permit } => {
                for frame in frames {
                    self.feed(Input::Data { link, frame });
                }
                drop(permit);
            }
            LinkEvent::Volatile(frame) => self.feed(Input::Data { link, frame: *frame }),
            LinkEvent::LaneFinished => self.feed(Input::LaneFinished { link }),
            LinkEvent::Drained(lane) => {
                self.links.drained(link, lane);
                self.drain();
            }
            LinkEvent::Closed(loss) => {
                self.links.remove(link);
                self.feed(Input::LinkClosed { link, loss });
            }
        }
    }

    fn handle_task_result(&mut self, done: Done) {
        match done {
            Done::Dialed(opened) => self.handle_link_opened(*opened),
            Done::DialFailed { dial, address, failure } => {
                self.feed(Input::DialFailed { dial, address, failure });
            }
            Done::Resolved(candidates) => {
                self.discovery.note_found(&candidates);
                let allowed = self.discovery.can_share_referrals();
                self.cx.core.with(|core, _| core.allow_referrals(allowed));
                self.feed(Input::Resolved(candidates));
            }
            Done::Answered { found, wanted } => self.handle_early_answers(found, wanted),
            Done::PasswordOutdated(node) => self.reject(node, access::password_outdated(node)),
            Done::EpochStored(epoch) => {
                if rejoin::rejoin(&self.cx, &mut self.credentials, epoch) {
                    self.drain();
                }
            }
            Done::Signaled(signal, signals) => {
                self.tasks.spawn_signals(signals);
                self.handle_signal(signal);
            }
            Done::Nothing => {}
        }
    }

    fn handle_signal(&mut self, signal: Signal) {
        match signal {
            Signal::NetworkChanged => return self.handle_network_change(),
            Signal::ReachabilityChanged => return self.handle_reachability_change(),
            Signal::CatchUp => self.subscriptions.catch_up(&self.cx),
            Signal::InterestChanged => self.subscriptions.sync_interest(&self.cx, &mut self.tasks),
            Signal::CertificatesChanged => {
                let Some(certificates) = self.credentials.certificates_mut() else { return };
                certificates.apply_reload(&self.cx.env());
            }
        }
        self.drain();
    }

    /// Handles the end of a period in which the process did not run, such as a system sleep.
    fn handle_resume(&mut self, paused: Duration) {
        if self.shutdown.is_leaving() {
            return;
        }
        network::log_resume(&self.cx, paused);
        self.notifier.report_pause(&self.cx, paused);
        let has_address = self.rescan_addresses();
        self.discovery.announce(has_address.then(|| self.network.advertised()));
        self.feed(Input::Resumed { paused });
    }

    /// Handles a change of the machine's addresses, or a prolonged period without any address.
    fn handle_network_change(&mut self) {
        if self.shutdown.is_leaving() {
            return;
        }
        network::reset_nat(&self.cx);
        let advertised = if self.rescan_addresses() { self.network.advertised() } else { &[] };
        self.discovery.announce(Some(advertised));
        network::report_change(&self.cx, advertised);
        self.feed(Input::NetworkChanged);
    }

    /// Handles a change of this node's relays or public addresses.
    fn handle_reachability_change(&mut self) {
        if !self.shutdown.is_leaving()
            && let Some(input) = self.network.update_advertised()
        {
            self.feed(input);
            self.discovery.announce(Some(self.network.advertised()));
        }
    }

    /// Reads the local addresses again and updates the core. Returns whether peers can dial any of them.
    fn rescan_addresses(&mut self) -> bool {
        let has_address = self.network.rescan(&self.cx, &self.links);
        if has_address && let Some(input) = self.network.update_advertised() {
            self.feed(input);
        }
        has_address
    }

    /// Expels the members whose certificates turn out to be invalid, as far as this wakeup may check them.
    fn expel_rejected(&mut self) {
        while let Some(node) =
            self.credentials.certificates_mut().and_then(|all| all.next_expelled(&self.cx.env()))
        {
            self.reject(node, Input::Expelled { node });
        }
        // New expulsions are passed on.
        self.drain();
    }

    /// Disconnects a peer whose credential is no longer valid. `reason` is the input that makes the core
    /// close the peer's links.
    fn reject(&mut self, node: NodeId, reason: Input) {
        self.feed(reason);
        access::disconnect(&self.cx, node);
    }

    fn view(&self) -> View<'_> {
        let Self { cx, links, network, discovery, credentials, notifier, .. } = self;
        View { cx, links, network, discovery, credentials, notifier }
    }

    /// Stops and drops the driver's components in order. The command channel closes last, so a caller that
    /// waits for it to close can join again with the same identity and port.
    async fn shut_down(mut self, writer: Option<JoinHandle<()>>) {
        if let Some(anchors) = &mut self.anchors {
            anchors.flush(&self.cx).await;
        }
        if let Some(runs) = self.runs.take() {
            runs.save().await;
        }
        if let Some(certificates) = self.credentials.certificates_mut() {
            certificates.warn_before_leaving(&self.cx.env());
            // A failure was reported when the expulsion arrived.
            let _ = certificates.expulsion_store().flush().await;
        }
        if let Some(roster) = self.cx.parts.roster() {
            let _ = roster.save().await;
        }
        self.tasks.await_writes().await;
        self.recording.end(&self.view().stats());
        self.inbox.stop_reading();
        self.tasks.shut_down().await;
        self.cx.parts.close();
        self.discovery.shut_down().await;
        self.network.shut_down().await;
        drop((self.links, self.cx.entry));
        self.inbox.discard_arrivals();
        // The application receives `Left` even if an unresponsive neighbor made the leave time out.
        if self.shutdown.is_graceful() {
            self.cx.registry.event(MeshEvent::Left);
        }
        self.cx.listeners.close();
        self.cx.registry.close();
        drop(self.cx.reservation);
        self.notifier.set_offline();
        self.shutdown.release_node(self.cx.node, self.cx.info.local_address()).await;
        if let Some(writer) = writer {
            // The writer fails only if the runtime shuts down.
            let _ = writer.await;
        }
        drop(self.notifier);
        // Frees the retained messages, and stops handles from publishing directly into the core.
        drop(self.cx.core);
        drop(self.inbox);
    }
}
