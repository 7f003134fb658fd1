//! The state of one run: the clock, the event queue and the nodes.
//!
//! A run has one thread and one queue. Each event belongs to a node, and events that its process must handle
//! are deferred while the process is paused or busy. The submodules handle the events: `dial`, `send`
//! (frames), `sybil` (malicious members), `silence` (idle timeouts and resets), `life` (processes), `outputs`
//! (a node's outputs), `messages`, `script` (injected faults) and `sampling` (samples and checks).

mod dial;
mod expulsion;
mod life;
mod messages;
mod outputs;
mod paths;
mod results;
mod sampling;
mod script;
mod send;
mod settled;
mod silence;
mod sybil;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use peerchannel_mesh::{Candidate, Config, Input, Time};
use peerchannel_wire::ChannelName;

use crate::directory::Directory;
use crate::host::Host;
use crate::ledger::Ledger;
use crate::link::{EndRef, Links, Packet};
use crate::outcome::{Outcome, Sample};
use crate::plan::{Plan, PlanError};
use crate::rng::SeededRng;
use crate::slab::Slab;
use crate::watch::Watch;
use crate::wheel::{Next, Queue};

use self::dial::{Dial, DialRef};
use self::script::Partition;

/// The pseudo node index for global events. At equal times, these sort after the events of all real nodes.
const NO_NODE: u32 = u32::MAX - 1;

/// Minimum delay in ns before the simulator fires a node's timer whose deadline has already passed. The delay
/// ensures that virtual time advances. A real driver has such a delay too.
const ALARM_DELAY_MIN: u64 = 100_000;

/// The channel everything is published in.
const CHANNEL: &str = "sim";

/// A scheduled simulation event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    /// A packet arrives.
    Arrive(u32),
    /// A node's deadline, deferred while its process was paused or busy.
    Alarm,
    /// A dial's first packet arrives.
    DialArrives(DialRef),
    /// The dialed node admits the dialer.
    DialAdmits(DialRef),
    /// The dialer learns the result of its dial.
    DialEnds(DialRef),
    /// A dial times out, unless it has already ended.
    DialLate(DialRef),
    /// The idle timer may have expired at a link end that is receiving no packets.
    Idle(EndRef),
    /// A link end receives a packet again after a period of silence.
    Hear(EndRef),
    /// A stateless reset arrives from a peer that no longer knows the connection.
    Reset(EndRef),
    /// A graceful close was acknowledged or timed out.
    Closed(EndRef),
    /// A queue may have drained.
    Drained(EndRef, u8),
    /// The resolver's answer to the query with this index arrives.
    Resolved(u32),

    /// A busy or resumed process handles its deferred events.
    Wake,
    /// Packets blocked by a partition are retransmitted.
    Release(EndRef),
    /// A process starts, with a new identity if the flag is set.
    Start { new_identity: bool },
    /// Churn makes a node depart. The value is the number of the host's process that should end. The event is
    /// ignored if the host now runs another process.
    Depart(u32),
    /// The directory registration of the host's process with this number expires.
    Lease(u32),
    /// The process with this number registers with the directory, if it can reach the directory.
    Register(u32),
    /// A process is paused. The value is the index of the plan's scripted event that causes the pause.
    Pause(u32),
    /// A paused process resumes.
    Resume(u32),
    /// A `Swizzle` fault disconnects a node.
    Cut,
    /// A `Swizzle` fault reconnects a node.
    Uncut,
    /// A node goes down in a rolling restart. The value is the index of that restart among the plan's
    /// scripted events.
    Restart(u32),

    /// A random publisher publishes a message.
    Publish,
    /// The mesh is sampled and checked.
    Sample,
    /// The plan's scripted event with this index begins.
    Script(u32),
    /// The plan's scripted event with this index ends.
    ScriptEnds(u32),
    /// The deadline by which a message should have reached nearly every member.
    Soon(u32),
    /// The deadline by which a message must have reached every member.
    Due(u32),
    /// Churn begins.
    ChurnBegins,
}

impl Event {
    /// Returns whether the node's process must handle the event. Such events are deferred while the process
    /// is paused or busy.
    fn is_for_process(self) -> bool {
        matches!(
            self,
            Self::Arrive(_)
                | Self::Alarm
                | Self::DialArrives(_)
                | Self::DialAdmits(_)
                | Self::DialEnds(_)
                | Self::Idle(_)
                | Self::Reset(_)
                | Self::Closed(_)
                | Self::Drained(..)
                | Self::Resolved(_)
        )
    }
}

/// A pending resolver query.
#[derive(Debug)]
struct ResolverQuery {
    life: u32,
    answer: Vec<Candidate>,
}

/// Thousands of nodes, the network between them, and a clock.
#[derive(Debug)]
pub struct World {
    plan: Plan,
    /// The plan's node configuration, shared by all nodes.
    config: Arc<Config>,
    interests: Option<life::Interests>,
    now: u64,
    end: u64,
    queue: Queue<Event>,
    hosts: Vec<Host>,
    up: u32,
    links: Links,
    packets: Slab<Packet>,
    dials: Slab<Dial>,
    dial_serial: u32,
    queries: Slab<ResolverQuery>,
    directory: Directory,
    partitions: Vec<Partition>,
    /// Number of active faults that cut off a single node.
    cut_off: u32,
    /// The nodes that are currently slowed down. Each pair holds the index of the scripted event that slowed
    /// the node, and the node's index.
    slowed: Vec<(u32, u32)>,
    publishers: Vec<u32>,
    /// When the last scripted fault is over, in ns.
    faults_end: u64,
    /// Inputs that arose while the simulator was executing a node's outputs, and that it has yet to pass to
    /// that node.
    pending_inputs: VecDeque<Input>,
    channel: ChannelName,
    ledger: Ledger,
    watch: Watch,
    handled: u64,
    net_rng: SeededRng,
    life_rng: SeededRng,
    script_rng: SeededRng,
    resolver_rng: SeededRng,
    traffic_rng: SeededRng,
    churning: bool,
}

/// Converts a duration to nanoseconds. Plans are far shorter than the 584 years that fit.
fn ns(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl World {
    /// Runs a plan to completion.
    ///
    /// Each node that joins costs about 10 ms of real time. After that, with one message per second, each
    /// node costs about 0.1 ms per virtual second.
    ///
    /// # Errors
    /// [`PlanError`] if the plan is invalid.
    pub fn run(plan: Plan) -> Result<Outcome, PlanError> {
        Self::run_observed(plan, |_| {})
    }

    /// Runs a plan as [`run`](Self::run) does, and calls `observe` with each periodic sample as it is taken.
    ///
    /// # Errors
    /// [`PlanError`] if the plan is invalid.
    pub fn run_observed(plan: Plan, mut observe: impl FnMut(&Sample)) -> Result<Outcome, PlanError> {
        let started = Instant::now();
        let mut world = Self::new(plan)?;
        while let Some(next) = world.queue.pop(world.end) {
            world.take(next);
            if let (Some(Event::Sample), Some(sample)) = (next.item, world.watch.samples.last()) {
                observe(sample);
            }
        }
        world.now = world.end;
        world.finish();
        Ok(world.into_outcome(started.elapsed()))
    }

    fn new(plan: Plan) -> Result<Self, PlanError> {
        plan.validate()?;
        let rng = |purpose| SeededRng::fork(plan.seed, purpose);
        let channel =
            ChannelName::new(CHANNEL).map_err(|error| PlanError { field: "name", why: error.to_string() })?;
        let mut world = Self {
            config: Arc::new(plan.config.clone()),
            interests: None,
            now: 0,
            end: ns(plan.duration),
            queue: Queue::new(),
            hosts: Vec::new(),
            up: 0,
            links: Links::default(),
            packets: Slab::default(),
            dials: Slab::default(),
            dial_serial: 0,
            queries: Slab::default(),
            directory: Directory::default(),
            partitions: Vec::new(),
            cut_off: 0,
            slowed: Vec::new(),
            publishers: Vec::new(),
            faults_end: 0,
            pending_inputs: VecDeque::new(),
            channel,
            ledger: Ledger::default(),
            watch: Watch::default(),
            handled: 0,
            net_rng: rng("network"),
            life_rng: rng("life"),
            script_rng: rng("script"),
            resolver_rng: rng("resolver"),
            traffic_rng: rng("traffic"),
            churning: false,
            plan,
        };
        world.directory.mood = world.plan.resolver.mood;
        world.schedule_initial_events();
        Ok(world)
    }

    fn take(&mut self, next: Next<Event>) {
        self.now = self.now.max(next.at);
        self.handled += 1;
        let event = next.item.unwrap_or(Event::Alarm);
        if event.is_for_process() {
            let now = self.now;
            let Some(host) = self.hosts.get_mut(next.node as usize) else { return };
            if host.is_busy(now) {
                host.scheduling.waiting.push_back(event);
                self.dial_waits(event);
                self.wake_later(next.node);
                return;
            }
            if host.scheduling.handling > 0 {
                host.scheduling.busy_until = now + host.scheduling.handling;
            }
        }
        self.dispatch(next.node, event);
    }

    /// Schedules a wake-up for when a busy process finishes its current event.
    fn wake_later(&mut self, node: u32) {
        let scheduling = &mut self.hosts[node as usize].scheduling;
        if !scheduling.woken && scheduling.paused.is_none() {
            scheduling.woken = true;
            self.queue.push(scheduling.busy_until.max(self.now), node, Event::Wake);
        }
    }

    /// Handles the deferred events of a process that is not paused, one at a time if it is slowed down.
    fn wake(&mut self, node: u32) {
        self.hosts[node as usize].scheduling.woken = false;
        loop {
            let host = &mut self.hosts[node as usize];
            if host.scheduling.paused.is_some() {
                return;
            }
            if host.scheduling.handling > 0 && host.scheduling.busy_until > self.now {
                return self.wake_later(node);
            }
            let Some(event) = host.scheduling.waiting.pop_front() else { return };
            if host.scheduling.handling > 0 {
                host.scheduling.busy_until = self.now + host.scheduling.handling;
            }
            self.dispatch(node, event);
        }
    }

    fn dispatch(&mut self, node: u32, event: Event) {
        match event {
            Event::Arrive(packet) => self.arrive(packet),
            Event::Alarm => self.alarm(node),
            Event::DialArrives(dial) => self.dial_arrives(dial),
            Event::DialAdmits(dial) => self.dial_admits(dial),
            Event::DialEnds(dial) => self.dial_ends(dial),
            Event::DialLate(dial) => self.dial_is_late(dial),
            Event::Idle(end) => self.idle(end),
            Event::Hear(end) => self.end_silence(end),
            Event::Reset(end) => self.reset(end),
            Event::Closed(end) => self.closed(end),
            Event::Drained(end, lane) => self.drained(end, lane),
            Event::Resolved(question) => self.resolved(node, question),
            Event::Wake => self.wake(node),
            Event::Release(end) => self.release(end),
            Event::Start { new_identity } => self.start(node, new_identity),
            Event::Depart(life) => self.depart(node, life),
            Event::Lease(life) => self.lease_ends(node, life),
            Event::Register(life) => self.register(node, life),
            Event::Pause(script) => self.pause(node, script),
            Event::Resume(script) => self.resume(node, script),
            Event::Cut => self.cut(node),
            Event::Uncut => self.uncut(node),
            Event::Restart(script) => self.restart(node, script),
            Event::Publish => self.publish(),
            Event::Sample => self.sample(),
            Event::Script(script) => self.script_begins(script),
            Event::ScriptEnds(script) => self.script_ends(script),
            Event::Soon(message) => self.soon(message),
            Event::Due(message) => self.due(message),
            Event::ChurnBegins => self.churn_begins(),
        }
    }

    fn time(&self) -> Time {
        Time::from_nanos(self.now)
    }
}
