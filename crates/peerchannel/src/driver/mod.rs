//! The driver: one task per mesh that owns the mesh's core and never awaits a neighbor.
//!
//! ```text
//!  handles ──commands──▶ ┌────────┐ ──orders──▶ links: byte-bounded queues
//!  readers ──inbox─────▶ │ driver │ ──orders──▶ tasks: dial, resolve
//!  tasks   ──results───▶ │  core  │ ──events──▶ subscriptions: byte-bounded queues
//!  clock   ──deadline──▶ └────────┘ ──orders──▶ signatures, done here
//! ```
//!
//! It wakes up, reads the clock, takes what is there (so many at most), carries out the
//! core's orders, does the signature work that arose, and sleeps until the next deadline.
//! It decides nothing about the mesh: an `if` about neighbors or messages belongs in the core.
//!
//! This layer owns the core, the links and the helper tasks of a mesh, its resolvers and its certificate
//! files. [`start()`] returns a [`DriverHandle`], which is the only way in for the layers above.
//!
//! # Invariants
//! * The time that the core sees never goes back, and its lock is never held across an await.
//! * Every dial and lookup that the core orders gets an answer, even if its task panics.
//! * The driver holds no [`DriverHandle`], so it stops when the last one is dropped.
//! * The command channel closes last. A caller that waited for it can rejoin on the same port.

mod access;
mod anchors;
mod approach;
mod archives;
mod catch_up;
mod certificate_files;
mod certificates;
mod command;
mod crypto;
mod discovery;
mod durable;
mod execute;
mod filter;
mod handle;
mod history;
mod host;
mod info;
mod invite;
mod leave;
mod links;
mod metrics;
mod moved;
mod offers;
mod outputs;
mod publish;
mod reachability;
mod rejoin;
mod replay;
mod replies;
mod shared;
mod signals;
mod start;
mod store_report;
mod unanswered;
mod wake;
mod writes;

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use peerchannel_mesh::{Batched, DialFailure, Input, Interest, LinkId, LinkLoss, LinkOpened, Role};
use peerchannel_transport::CloseReason;
use peerchannel_wire::{Channels, ControlFrame};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, Sleep, sleep_until};
use tracing::Instrument as _;

use self::access::PasswordChange;
use self::anchors::Anchors;
use self::catch_up::Consumers;
use self::certificates::Certificates;
use self::crypto::{Job, verify_backlog};
use self::discovery::Discovery;
use self::history::Beginnings;
use self::info::Readiness;
use self::links::Links;
use self::metrics::Recording;
use self::publish::Publishing;
use self::reachability::Reachability;
use self::replies::PendingReplies;
use self::shared::SharedCore;
use self::signals::{Signal, Signals};
use self::unanswered::Unanswered;
use self::wake::{Done, Purpose, Wake};
use crate::dispatch::Registry;
use crate::net::{Arrival, LinkEvent, Listeners, LocalNode, MeshEntry, Opened, Reservation};
use crate::platform::{PauseWatch, SleepClock};
use crate::types::MeshEvent;

pub use self::certificate_files::CertificateFiles;

pub(crate) use self::approach::approach;
pub(crate) use self::command::{Accepted, Begun, Command, PublishLane, WhenBusy, ask};
pub(crate) use self::discovery::{CheckedChoice, ResolverChoice};
pub(crate) use self::durable::Durable;
pub(crate) use self::handle::DriverHandle;
pub(crate) use self::info::MeshInfo;
pub(crate) use self::invite::Invitation;
pub(crate) use self::replay::report;
pub(crate) use self::start::{Plan, Secret, start, stretch};
pub(crate) use self::writes::KeyedWrite;

/// Commands that wait for the driver; further callers wait for room (a guess: a wake's
/// worth).
const COMMANDS_MAX: usize = 256;

/// Link events that wait for the driver; readers wait for room. Their bytes are bounded by the
/// transport's permits, which travel with them.
const INBOX_MAX: usize = 1024;

/// What is taken in per wake before orders for signatures are carried out and the deadline is
/// looked at: bounds how late either can be (a guess: a millisecond's worth).
const TAKEN_PER_WAKE: usize = 256;

/// Signature orders carried out per wake: about 5 ms of work (a guess).
const JOBS_PER_WAKE: usize = 128;

/// How long leaving may take beyond the wait for a custodian. With the default `leave_timeout`, a
/// process that is told to end does so within 2 s.
const GOODBYE_MAX: Duration = Duration::from_millis(800);

/// What of it is kept for closing the node's connections.
const LEAVE_CLOSING: Duration = Duration::from_millis(200);

/// How long leaving waits for registrations to be taken back. A directory that is down must
/// not hold anyone up: what is not taken back ends with its lease.
const UNREGISTER_MAX: Duration = Duration::from_secs(1);

/// One mesh in one process.
struct Driver {
    core: Arc<SharedCore>,
    node: LocalNode,
    // The node was made for this mesh alone and closes with it.
    private: bool,
    reservation: Reservation,
    entry: Arc<MeshEntry>,
    info: Arc<MeshInfo>,
    registry: Arc<Registry>,
    listeners: Arc<Listeners>,
    commands: mpsc::Receiver<Command>,
    // The last handle is gone.
    abandoned: bool,
    inbox: mpsc::Receiver<Arrival>,
    // Whose turn it is when both handles and links have something.
    links_first: bool,
    tasks: JoinSet<Done>,
    purposes: HashMap<tokio::task::Id, Purpose>,
    links: Links,
    next_link: u64,
    // Taken from the core and not yet carried out.
    orders: VecDeque<Batched>,
    // Inputs that arose while orders were carried out.
    pending: VecDeque<Input>,
    jobs: VecDeque<Job>,
    publishing: Publishing,
    beginnings: Beginnings,
    publish_ready: bool,
    unanswered: Unanswered,
    replies: PendingReplies,
    readiness: watch::Sender<Readiness>,
    // Of the interfaces, or as the application named them.
    addresses: Vec<SocketAddr>,
    // What others are told: those, public addresses and relays.
    advertised: Vec<SocketAddr>,
    reachability: Reachability,
    discovery: Discovery,
    // Only where the identity has a file.
    anchors: Option<Anchors>,
    // Only where the mesh asks for them.
    certificates: Option<Certificates>,
    password_change: Option<PasswordChange>,
    filter_panics: Arc<AtomicU64>,
    filter_panics_told: u64,
    recording: Recording,
    role: Role,
    consumers: Consumers,
    durable: Arc<Durable>,
    // Changes when a neighbor or an archive comes or goes.
    peers: watch::Sender<()>,
    disruptions: watch::Sender<host::Disruptions>,
    leave_timeout: Duration,
    // Since when.
    leaving: Option<Instant>,
    left: bool,
}

impl Driver {
    async fn run(mut self, network: watch::Receiver<u64>) {
        self.await_signal(Box::new(Signals {
            network,
            reachability: self.reachability.changes(),
            certificates: self.certificates.as_ref().map(Certificates::changes),
            registry: self.registry.clone(),
        }));
        // Not among the tasks that are aborted: it has to finish its last commit.
        let writer = self.durable.writer_task().map(|task| tokio::spawn(task.in_current_span()));
        self.durable.tasks().into_iter().for_each(|task| self.spawn_background(task));
        self.reachability_changed();
        self.drain();
        self.carry_out_jobs().await;
        self.recording.record(&self.stats());
        let mut sleep = SleepClock::new();
        let mut pause = PauseWatch::new(self.registry.clock().clone());
        let mut timer = pin!(sleep_until(self.deadline(&pause)));
        while !self.is_over() {
            let deadline = self.deadline(&pause);
            if deadline != timer.deadline() || timer.is_elapsed() {
                timer.as_mut().reset(deadline);
            }
            let wake = self.wait(timer.as_mut()).await;
            let now = self.core.wake();
            // Before anything that came of it: lost links, time-outs.
            if let Some(paused) = pause.wake(deadline) {
                self.core.with(|core, _| core.clock_stood_still(sleep.take()));
                self.resumed(paused);
            }
            self.take(wake);
            for _ in 1..TAKEN_PER_WAKE {
                // Beyond what this wake will carry out, link events wait where their bytes are
                // bounded, and their senders with them.
                if self.jobs.len() >= JOBS_PER_WAKE {
                    break;
                }
                let Some(wake) = self.ready() else { break };
                self.take(wake);
            }
            if self.core.with(|core, _| core.poll_timeout()).is_some_and(|at| at <= now) {
                self.feed(Input::Timeout);
            }
            self.carry_out_jobs().await;
            if self.consumers.awaits_own() {
                self.catch_up();
            }
            self.judge_some_again();
            self.pursue_password_change();
            self.keep_anchors_if_due();
            self.tell_filter_panics();
            self.links.flush_acks(&mut self.pending);
            // A frame can change the level of a queue, and the core's reaction can be another acknowledgement.
            while !self.pending.is_empty() {
                self.drain();
                self.links.flush_acks(&mut self.pending);
            }
            if self.recording.is_due() {
                self.recording.record(&self.stats());
            }
        }
        self.end(writer).await;
    }

    fn is_over(&self) -> bool {
        let Some(since) = self.leaving else { return self.abandoned || self.left };
        let registered = self.discovery.has_registrars() && since.elapsed() < UNREGISTER_MAX;
        (self.left && !registered) || since.elapsed() >= self.leave_timeout + GOODBYE_MAX - LEAVE_CLOSING
    }

    /// Waits until there is something to do. Cancel safe, as each of its parts is.
    async fn wait(&mut self, timer: Pin<&mut Sleep>) -> Wake {
        tokio::select! {
            command = self.commands.recv(), if !self.abandoned => {
                command.map_or(Wake::Abandoned, Wake::Command)
            }
            // The driver holds a sender through `entry`: there is always another side.
            Some(arrival) = self.inbox.recv() => Wake::Arrival(arrival),
            () = self.core.published() => Wake::Published,
            Some(done) = self.tasks.join_next_with_id() => Wake::Done(done),
            Some(()) = self.discovery.registrar_ended() => Wake::RegistrarDone,
            // After whatever else is ready; a timer would be a millisecond late.
            () = yield_now(), if !self.jobs.is_empty() => Wake::Jobs,
            () = timer => Wake::Deadline,
        }
    }

    fn deadline(&self, pause: &PauseWatch) -> Instant {
        let (core, suspended) = self.core.with(|core, _| (core.poll_timeout(), core.is_suspended()));
        let core = core.map(|at| self.core.clock().instant(at));
        // A suspended node saves power.
        let tick = (!suspended).then(|| pause.due());
        let leave = self.leaving.map(|since| {
            since + if self.left { UNREGISTER_MAX } else { self.leave_timeout + GOODBYE_MAX - LEAVE_CLOSING }
        });
        let far = || Instant::now() + Duration::from_secs(3600);
        let anchors = self.anchors.as_ref().map(|anchors| anchors.due);
        let certificates = self.certificates.as_ref().map(Certificates::due);
        let password = self.password_change.map(PasswordChange::due);
        core.into_iter()
            .chain(tick)
            .chain(leave)
            .chain(anchors)
            .chain(certificates)
            .chain(password)
            .chain(self.recording.due())
            .min()
            .unwrap_or_else(far)
    }

    /// What is there without waiting. Handles and links take turns, so that neither can keep
    /// the other waiting.
    fn ready(&mut self) -> Option<Wake> {
        self.links_first = !self.links_first;
        let command = |driver: &mut Self| driver.commands.try_recv().ok().map(Wake::Command);
        let arrival = |driver: &mut Self| driver.inbox.try_recv().ok().map(Wake::Arrival);
        let wake = if self.links_first {
            arrival(self).or_else(|| command(self))
        } else {
            command(self).or_else(|| arrival(self))
        };
        wake.or_else(|| self.tasks.try_join_next_with_id().map(Wake::Done))
    }

    fn take(&mut self, wake: Wake) {
        match wake {
            Wake::Command(command) => self.handle_command(command),
            Wake::Abandoned => self.abandoned = true,
            Wake::Arrival(Arrival::Opened(opened)) => self.opened(*opened),
            Wake::Arrival(Arrival::Link { link, event }) => self.handle_link_event(link, event),
            Wake::Done(Ok((id, done))) => {
                self.purposes.remove(&id);
                self.done(done);
            }
            Wake::Done(Err(error)) => {
                if let Some(purpose) = self.purposes.remove(&error.id()) {
                    if error.is_panic() {
                        tracing::error!(%error, ?purpose, "a task panicked");
                    } else {
                        // The driver cancels no single task: the runtime is shut down, as
                        // programs do that end without leaving, and the driver is next.
                        tracing::debug!(?purpose, "a task was cancelled: the runtime is shut down");
                    }
                    self.ended_without_result(purpose);
                }
            }
            Wake::Published => self.drain(),
            // What a burst needed once is not kept for ever.
            Wake::Deadline => self.orders.shrink_to_fit(),
            Wake::RegistrarDone | Wake::Jobs => {}
        }
    }

    fn await_signal(&mut self, mut signals: Box<Signals>) {
        self.spawn(Purpose::Signals, async move { Done::Signaled(signals.next().await, signals) });
    }

    fn signaled(&mut self, signal: Signal) {
        match signal {
            Signal::NetworkChanged => self.network_changed(),
            Signal::ReachabilityChanged => self.reachability_changed(),
            Signal::CatchUp => self.catch_up(),
            Signal::CertificatesChanged => self.certificates_changed(),
            Signal::InterestChanged => {
                self.heed_interest();
                self.drain();
            }
        }
    }

    fn opened(&mut self, opened: Opened) {
        let Opened { dial, link, reader, peer, address, rtt, features, usage } = opened;
        let id = LinkId(self.next_link);
        self.next_link += 1;
        let (number, connection) = (link.number(), link.connection().clone());
        tracing::debug!(event = "link_opened", node = %peer.short(), %address, dialed = dial.is_some(), "a link");
        let read = links::read(id, link.clone(), reader, self.entry.inbox.clone());
        self.links.add(id, link, usage);
        self.spawn(Purpose::Read(id), read);
        self.feed(Input::LinkOpened(LinkOpened { link: id, peer, dial, address, number, rtt, features }));
        self.doubt_password(connection);
    }

    fn handle_link_event(&mut self, link: LinkId, event: LinkEvent) {
        // Timelines rely on a frame never being dated before its arrival.
        self.core.wake();
        match event {
            LinkEvent::Control { frames, permit } => {
                // Others are about to be told where these are.
                if frames.iter().any(|frame| matches!(frame, ControlFrame::Introduce(_))) {
                    self.links.find_moved(&mut self.pending);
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
                self.links.drained(link, lane, &mut self.pending);
                self.drain();
            }
            LinkEvent::Closed(loss) => self.closed(link, loss),
        }
    }

    fn closed(&mut self, link: LinkId, loss: LinkLoss) {
        self.links.remove(link);
        self.feed(Input::LinkClosed { link, loss });
    }

    fn done(&mut self, done: Done) {
        match done {
            Done::Dialed(opened) => self.opened(*opened),
            Done::DialFailed { dial, address, failure } => {
                self.feed(Input::DialFailed { dial, address, failure });
            }
            Done::Resolved(candidates) => {
                self.discovery.note_found(&candidates);
                let allowed = self.discovery.can_share_referrals();
                self.core.with(|core, _| core.allow_referrals(allowed));
                self.feed(Input::Resolved(candidates));
            }
            Done::AskedForPassword { node, proven } => self.asked_for_password(node, proven),
            Done::EpochStored(epoch) => self.rejoin(epoch),
            Done::Signaled(signal, signals) => {
                self.await_signal(signals);
                self.signaled(signal);
            }
            Done::Read | Done::AnchorsKept | Done::Background => {}
        }
    }

    /// The core gets an answer to every order, whatever became of the task.
    fn ended_without_result(&mut self, purpose: Purpose) {
        match purpose {
            Purpose::Dial(dial) => {
                let failure = DialFailure::Unreachable("an internal error, see the log".to_owned());
                self.done(Done::DialFailed { dial, address: None, failure });
            }
            Purpose::Resolve => self.done(Done::Resolved(Vec::new())),
            Purpose::Read(link) => {
                self.links.close(link, CloseReason::Abandoned);
                self.closed(link, LinkLoss::ClosedLocally);
            }
            Purpose::AskForPassword(node) => self.asked_for_password(node, false),
            Purpose::KeepAnchors | Purpose::StoreEpoch | Purpose::Signals | Purpose::Background => {}
        }
    }

    /// Runs a task of the driver's, which ends with it. At most: one per link, one per dial of
    /// the core (which limits both), one that resolves, one that awaits signals, one that keeps the anchors
    /// now and then, and one that stores an epoch; after a change of the password one per link.
    fn spawn(&mut self, purpose: Purpose, task: impl Future<Output = Done> + Send + 'static) {
        let id = self.tasks.spawn(task.in_current_span()).id();
        self.purposes.insert(id, purpose);
    }

    /// The same for the few tasks of the store, and one per subscription that is being replayed.
    fn spawn_background(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(Purpose::Background, async move {
            task.await;
            Done::Background
        });
    }

    /// Gives the core a fact and carries out what it orders.
    fn feed(&mut self, input: Input) {
        self.heed_interest();
        self.drain_after(Some(input));
    }

    /// Tells the core what is subscribed to, before anything that comes later than a subscription.
    fn heed_interest(&mut self) {
        if self.registry.take_interest_change() {
            self.follow_archives();
            let (mut interest, mut patterns) = (self.registry.interest(), self.registry.patterns());
            for archived in self.durable.archived() {
                match archived {
                    Channels::Matching(pattern) => patterns.push(pattern.clone()),
                    _ => interest = Interest::Everything,
                }
            }
            let subscribes =
                self.role == Role::Auto && (self.listeners.any_open() || self.registry.has_subscribers());
            self.core.with(|core, now| {
                core.set_interest_matching(now, interest, patterns);
                core.set_role(now, if subscribes { Role::Custodian } else { self.role });
            });
        }
    }

    fn catch_up(&mut self) {
        self.core.with(|core, now| self.consumers.catch_up(&self.registry, self.durable.behind(), core, now));
        self.drain();
    }

    /// Carries out orders, and feeds the facts that arise from them, until there are none.
    fn drain(&mut self) {
        self.drain_after(None);
    }

    /// The same after an input, which shares the core's lock with taking its orders.
    fn drain_after(&mut self, mut input: Option<Input>) {
        loop {
            self.core.handle(input.take(), |core, now| {
                core.take_batched(&mut self.orders);
                self.durable.archive_retained(core, now);
            });
            while let Some(order) = self.orders.pop_front() {
                match order {
                    Batched::Output(output) => self.carry_out(output),
                    Batched::Deliver(deliveries) => self.deliver_batch(deliveries),
                }
            }
            input = self.pending.pop_front();
            if input.is_some() {
                continue;
            }
            if std::mem::take(&mut self.publish_ready) {
                self.publishing.resume(&self.core);
            } else if !self.core.with(peerchannel_mesh::Node::send_waiting) {
                return;
            }
        }
    }

    async fn carry_out_jobs(&mut self) {
        let answers = verify_backlog(&mut self.jobs, JOBS_PER_WAKE).await;
        let left = JOBS_PER_WAKE - answers.len();
        answers.into_iter().for_each(|answer| self.feed(answer));
        for _ in 0..left {
            let done = match self.jobs.pop_front() {
                None => return,
                Some(Job::Sign { job, transcript }) => {
                    Input::Signed { job, signature: self.node.state().identity.sign(transcript.as_bytes()) }
                }
                Some(Job::Verify { job, claim }) => Input::Verified { job, valid: claim.holds() },
                Some(Job::VerifyMember { job, record }) => self.verify_member(job, &record),
            };
            self.feed(done);
        }
    }

    fn tell_filter_panics(&mut self) {
        let panics = self.filter_panics.load(Ordering::Relaxed);
        if panics != self.filter_panics_told {
            self.filter_panics_told = panics;
            tracing::error!(panics, "the propagation filter panicked");
            self.registry.event(MeshEvent::FilterPanicked);
        }
    }
}
