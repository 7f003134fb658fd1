//! The lifecycle of processes: start, leave, crash, pause and churn.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::{Input, Interest, Me, Node, Time};
use peerchannel_wire::{Epoch, MeshId};

use super::{Event, NO_NODE, World, ns};
use crate::directory::candidate;
use crate::host::{Host, ProcessHistory, Scheduling, byte_time};
use crate::ledger::Received;
use crate::link::EndRef;
use crate::place::{Place, address, node_id};
use crate::plan::{Happening, Join};
use crate::rng::{SeededRng, mix};
use crate::transport::{ANCHORS_KEPT_AFTER, REGISTER_PAUSE, RESUME_NOTICED};
use crate::watch::{Departure, seconds};

/// The id of the mesh that all simulated nodes join.
pub(super) const MESH: MeshId = MeshId::from_bytes([9; 32]);

/// The wall clock at the start of a run, chosen so that epochs and timestamps encode to realistic sizes.
const WALL_CLOCK_MS: u64 = 1_800_000_000_000;

/// The shares of new processes that are selective, and that subscribe to the traffic.
#[derive(Debug, Clone, Copy)]
pub(super) struct Interests {
    pub(super) selective: f64,
    pub(super) subscribers: f64,
}

impl World {
    /// Creates the initial hosts and schedules their starts, the traffic, the sampling and the scripted
    /// events.
    pub(super) fn schedule_initial_events(&mut self) {
        let nodes = u32::try_from(self.plan.nodes).unwrap_or(u32::MAX);
        for index in 0..nodes {
            self.add_host();
            let at = match self.plan.join {
                Join::AtOnce => 0,
                Join::Over(span) => ns(span) * u64::from(index) / u64::from(nodes),
            };
            self.queue.push(at, index, Event::Start { new_identity: false });
        }
        let mut rng = SeededRng::fork(self.plan.seed, "publishers");
        let mut all: Vec<u32> = (0..nodes).filter(|index| !self.is_sybil(*index)).collect();
        rng.shuffle(&mut all);
        all.truncate(self.plan.traffic.publishers);
        self.publishers = all;
        if self.plan.traffic.per_second > 0.0 {
            self.queue.push(ns(self.plan.traffic.from), NO_NODE, Event::Publish);
        }
        self.queue.push(ns(self.plan.sample_every), NO_NODE, Event::Sample);
        for (script, event) in (0u32..).zip(&self.plan.events) {
            self.queue.push(ns(event.at), NO_NODE, Event::Script(script));
            self.faults_end = self.faults_end.max(ns(event.at + event.what.lasts()));
        }
        if let Some(churn) = self.plan.churn {
            self.queue.push(ns(churn.from), NO_NODE, Event::ChurnBegins);
            self.faults_end = self.faults_end.max(self.churn_ends());
        }
    }

    /// Adds a host and returns its index.
    pub(super) fn add_host(&mut self) -> u32 {
        let index = u32::try_from(self.hosts.len()).unwrap_or(u32::MAX);
        let rng = &mut self.life_rng;
        let place = Place::draw(&self.plan.map, self.hosts.len(), rng);
        let dialable = !rng.chance(self.plan.undialable) || index == 0;
        let older = rng.chance(self.plan.older);
        let weights: f64 = self.plan.bandwidth.iter().map(|class| class.weight).sum();
        let mut roll = rng.unit() * weights;
        let class = self.plan.bandwidth.iter().find(|class| {
            roll -= class.weight;
            roll < 0.0
        });
        let uplink = class.or(self.plan.bandwidth.first()).map_or(1_000_000_000, |class| class.uplink_bits);
        self.hosts.push(Host {
            core: None,
            up: false,
            id: node_id(self.plan.seed, index, 0),
            identity: 0,
            life: 0,
            epoch: 0,
            place,
            dialable,
            older,
            subscribes: true,
            moves: 0,
            byte_time: byte_time(uplink),
            uplink_free: [0; 3],
            links: Vec::new(),
            handshakes: 0,
            scheduling: Scheduling::default(),
            cut: 0,
            history: ProcessHistory::default(),
            anchors: Vec::new(),
            received: Received::default(),
            leaving: false,
            done: false,
        });
        index
    }

    pub(super) fn start(&mut self, index: u32, new_identity: bool) {
        let now = self.now;
        if self.hosts[index as usize].up {
            return;
        }
        if new_identity {
            self.replace_identity(index);
        }
        let host = &mut self.hosts[index as usize];
        host.life += 1;
        host.up = true;
        (host.leaving, host.done) = (false, false);
        let wall_ms = WALL_CLOCK_MS + now / 1_000_000;
        host.epoch = wall_ms.max(host.epoch + 1);
        host.scheduling = Scheduling { handling: host.scheduling.handling, ..Scheduling::default() };
        host.handshakes = 0;
        host.received = Received::default();
        host.history = ProcessHistory { started: now, ..ProcessHistory::default() };
        let (id, life, epoch) = (host.id, host.life, host.epoch);
        let place = address(index, host.place.region, host.moves);
        let mut seed = [0; 32];
        for (number, part) in (0u64..).zip(seed.as_chunks_mut().0) {
            let own = mix(self.plan.seed ^ (u64::from(index) << 32 | u64::from(life)));
            *part = mix(own ^ number).to_le_bytes();
        }
        let me = Me {
            mesh: MESH,
            node: id,
            epoch: to_epoch(epoch),
            name: self.name_of(index),
            addresses: vec![place],
            wall_ms,
        };
        self.up += 1;
        self.watch.counts.arrivals += 1;
        self.watch.recent.arrivals += 1;
        self.watch.write(8, now, index, u64::from(life));
        self.register(index, life);
        let mut config = self.config.clone();
        if let Some(Interests { selective, subscribers }) = self.interests {
            self.hosts[index as usize].subscribes = self.life_rng.chance(subscribers);
            Arc::make_mut(&mut config).selective = self.life_rng.chance(selective);
        }
        // The configuration was checked with the plan.
        if let Ok(mut core) = Node::new(config, me, seed, Time::from_nanos(now)) {
            if self.interests.is_some() {
                let channels = self.hosts[index as usize].subscribes.then(|| self.channel.clone());
                core.set_interest(Time::from_nanos(now), Interest::Only(channels.into_iter().collect()));
            }
            if let Some(certificate) = self.certificate_of(index) {
                core.set_certificate(Time::from_nanos(now), certificate);
            }
            let anchors = std::mem::take(&mut self.hosts[index as usize].anchors);
            if !new_identity && !anchors.is_empty() {
                core.add_anchors(Time::from_nanos(now), anchors);
            }
            self.drain(index, Box::new(core));
        }
        // The new process does not know the previous one's connections, so their peers may get a reset.
        for (end, open) in self.links_of(index) {
            if !open {
                self.check_silence(end.other());
            }
        }
        if self.churning {
            self.plan_departure(index, false);
        }
    }

    /// Gives a host a new identity and a new address. The old identity's links and registration time out as
    /// if the host had stayed down.
    fn replace_identity(&mut self, index: u32) {
        let host = &self.hosts[index as usize];
        self.directory.mark_stale(index, host.life, candidate(index, host));
        self.sever(index);
        let host = &mut self.hosts[index as usize];
        host.moves += 1;
        host.identity += 1;
        host.id = node_id(self.plan.seed, index, host.identity);
    }

    /// Breaks all of a node's links, so that no packet arrives over them any more.
    fn sever(&mut self, index: u32) {
        let ends: Vec<EndRef> = self.links_of(index).into_iter().map(|(end, _)| end).collect();
        for end in ends {
            if let Some(link) = self.links.get_mut(end) {
                link.severed = true;
            }
        }
        self.check_silence_around(index);
    }

    /// Kills a process without notifying its peers.
    pub(super) fn crash(&mut self, index: u32, mark: Option<usize>) {
        let now = self.now;
        if !self.hosts[index as usize].up {
            return;
        }
        self.note_departure(index, true, mark);
        self.watch.counts.crashes += 1;
        let life = self.hosts[index as usize].life;
        self.queue.push(now + ns(self.plan.resolver.lease), index, Event::Lease(life));
        self.take_down(index);
        for (end, open) in self.links_of(index) {
            if open {
                if let Some(ours) = self.links.end_mut(end) {
                    ours.died = Some(now);
                }
                self.end_closes(end);
            }
        }
    }

    fn note_departure(&mut self, index: u32, crash: bool, mark: Option<usize>) {
        let number = u32::try_from(self.watch.departures.len()).unwrap_or(u32::MAX);
        self.watch.departures.push(Departure {
            node: index,
            at: self.now,
            crash,
            mark,
            reported: BTreeMap::new(),
        });
        self.hosts[index as usize].history.departure = Some(number);
    }

    /// Makes a node leave gracefully. A paused node crashes instead.
    pub(super) fn leave(&mut self, index: u32, mark: Option<usize>) {
        let host = &mut self.hosts[index as usize];
        if !host.up || host.leaving {
            return;
        }
        if host.scheduling.paused.is_some() {
            return self.crash(index, mark);
        }
        host.leaving = true;
        host.history.left = Some(self.now);
        self.note_departure(index, false, mark);
        self.watch.counts.leaves += 1;
        self.directory.unregister(index);
        let Some(mut core) = self.hosts[index as usize].core.take() else { return };
        core.leave(self.time());
        self.drain(index, core);
    }

    /// Stops the process of a node that has left. Links that are already closing gracefully may finish.
    pub(super) fn ended(&mut self, index: u32, core: Box<Node>) {
        self.hosts[index as usize].core = Some(core);
        self.take_down(index);
        for (end, open) in self.links_of(index) {
            let finishing = self.links.end_mut(end).is_some_and(|end| end.finishing);
            if open && !finishing {
                self.end_closes(end);
            }
        }
    }

    fn take_down(&mut self, index: u32) {
        let now = self.now;
        let host = &mut self.hosts[index as usize];
        host.up = false;
        if let Some(core) = host.core.take() {
            self.watch.note_stats(&core.stats());
            if now - host.history.started >= ns(ANCHORS_KEPT_AFTER) {
                host.anchors = core.anchors();
            }
        }
        let waiting = std::mem::take(&mut host.scheduling.waiting);
        host.scheduling.paused = None;
        host.received = Received::default();
        let lived = now - host.history.started;
        if lived > 1_000_000_000 {
            self.watch.rate.add(host.history.sent as f64 / seconds(lived));
        }
        if let Some(since) = host.history.alone.take() {
            self.watch.isolation.add(seconds(now - since));
        }
        for event in waiting {
            // Deferred dial events can be dropped, since the dialer has its own timeout.
            if let Event::Arrive(packet) = event {
                self.packets.take(packet);
            }
        }
        self.watch.uptime += u128::from(lived);
        self.watch.recent.departures += 1;
        self.watch.write(9, now, index, 0);
        self.up -= 1;
        self.queue.set_alarm(index, None);
    }

    pub(super) fn lease_ends(&mut self, index: u32, life: u32) {
        self.directory.forget(index, life);
        let host = &self.hosts[index as usize];
        if host.life == life && (!host.up || self.is_cut_off_from_directory(index)) {
            self.directory.unregister(index);
        }
    }

    /// Returns whether a partition separates a node from the directory. The directory is always on the same
    /// side as the first node.
    pub(super) fn is_cut_off_from_directory(&self, index: u32) -> bool {
        self.hosts[index as usize].cut > 0 || self.blocked(index, 0) || self.blocked(0, index)
    }

    pub(super) fn register(&mut self, index: u32, life: u32) {
        if self.hosts[index as usize].lives(life) && !self.is_cut_off_from_directory(index) {
            self.directory.register(index);
        }
    }

    /// Schedules lease expiry for the nodes that a new partition cuts off from the directory.
    pub(super) fn schedule_lease_expiry(&mut self) {
        let at = self.now + ns(self.plan.resolver.lease);
        for (index, life) in self.lives() {
            if self.is_cut_off_from_directory(index) {
                self.queue.push(at, index, Event::Lease(life));
            }
        }
    }

    /// Schedules every node's next registration attempt after a partition has healed.
    pub(super) fn register_again(&mut self) {
        for (index, life) in self.lives() {
            let at = self.now + ns(self.resolver_rng.part(REGISTER_PAUSE));
            self.queue.push(at, index, Event::Register(life));
        }
    }

    fn lives(&self) -> Vec<(u32, u32)> {
        (0u32..)
            .zip(&self.hosts)
            .filter(|(_, host)| host.up)
            .map(|(index, host)| (index, host.life))
            .collect()
    }

    // ---- pauses ------------------------------------------------------------

    pub(super) fn pause_process(&mut self, index: u32) {
        let now = self.now;
        let host = &mut self.hosts[index as usize];
        if host.up && host.scheduling.paused.is_none() {
            host.scheduling.paused = Some(now);
            self.check_silence_around(index);
        }
    }

    /// Resumes a paused process.
    ///
    /// Its connections process the queued packets before they check their idle timers, as the real transport
    /// does (docs/protocol.md section 1). So a connection times out only if its peer really went silent.
    pub(super) fn resume_process(&mut self, index: u32) {
        let now = self.now;
        let host = &mut self.hosts[index as usize];
        let Some(since) = host.scheduling.paused.take() else { return };
        let paused = Duration::from_nanos(now - since);
        host.scheduling.busy_until = now;
        host.scheduling.resumed_at = Some(now);
        let up = host.up;
        self.check_silence_around(index);
        if up && paused >= RESUME_NOTICED {
            self.watch.reached("a node noticed that it had stood still");
            self.feed(index, Input::Resumed { paused });
        }
        self.wake(index);
    }

    /// Changes a node's address, with or without connection migration.
    pub(super) fn change_address(&mut self, index: u32, migrates: bool) {
        let host = &mut self.hosts[index as usize];
        if !host.up {
            return;
        }
        host.moves += 1;
        let place = address(index, host.place.region, host.moves);
        if !migrates {
            self.sever(index);
        }
        self.feed(index, Input::NetworkChanged);
        self.feed(index, Input::AddressesChanged(vec![place]));
    }

    // ---- churn -------------------------------------------------------------

    /// Returns the time at which churn ends.
    pub(super) fn churn_ends(&self) -> u64 {
        let Some(churn) = self.plan.churn else { return 0 };
        let settle = self.plan.checks.delta.map_or(0, ns);
        churn.until.map_or(self.end.saturating_sub(settle), ns)
    }

    pub(super) fn churn_begins(&mut self) {
        self.churning = true;
        for index in 0..u32::try_from(self.hosts.len()).unwrap_or(u32::MAX) {
            if self.hosts[index as usize].up {
                self.plan_departure(index, true);
            }
        }
    }

    /// Schedules a node's departure after a random session length. If the session is already `under_way`,
    /// only its remaining length is drawn.
    fn plan_departure(&mut self, index: u32, under_way: bool) {
        let Some(churn) = self.plan.churn.filter(|churn| churn.per_minute > 0.0) else { return };
        let scale = 60.0 / churn.per_minute / mean_of_weibull(churn.shape);
        let drawn = if under_way {
            self.life_rng.weibull_rest(churn.shape)
        } else {
            self.life_rng.weibull(churn.shape)
        };
        let at = self.now + ns(Duration::from_secs_f64((scale * drawn).clamp(0.001, 1e7)));
        if at < self.churn_ends() {
            let life = self.hosts[index as usize].life;
            self.queue.push(at, index, Event::Depart(life));
        }
    }

    pub(super) fn depart(&mut self, index: u32, life: u32) {
        let Some(churn) = self.plan.churn.filter(|_| self.hosts[index as usize].lives(life)) else { return };
        if self.life_rng.chance(churn.clean) {
            self.leave(index, None);
        } else {
            self.crash(index, None);
        }
        let new_identity = !self.life_rng.chance(churn.returning);
        // A graceful leave takes up to two seconds.
        let absence = churn.absence.max(Duration::from_millis(2500));
        self.queue.push(self.now + ns(absence), index, Event::Start { new_identity });
    }
}

/// Returns the mean of a Weibull distribution of scale 1, which is Γ(1 + 1/shape), using Lanczos'
/// approximation.
fn mean_of_weibull(shape: f64) -> f64 {
    const COEFFICIENTS: [f64; 8] = [
        676.520_368_121_885_1,
        -1_259.139_216_722_402_8,
        771.323_428_777_653_1,
        -176.615_029_162_140_6,
        12.507_343_278_686_905,
        -0.138_571_095_265_720_12,
        9.984_369_578_019_572e-6,
        1.505_632_735_149_311_6e-7,
    ];
    let x = shape.recip();
    let mut sum = 0.999_999_999_999_809_9;
    for (index, coefficient) in (1u32..).zip(COEFFICIENTS) {
        sum += coefficient / (x + f64::from(index));
    }
    let t = x + 7.5;
    std::f64::consts::TAU.sqrt() * t.powf(x + 0.5) * (-t).exp() * sum
}

/// Converts wall-clock milliseconds to an epoch. Such timestamps stay below 2^53 for a quarter of a million
/// years.
fn to_epoch(number: u64) -> Epoch {
    Epoch::new(number).expect("runs last less than half a year")
}

impl Happening {
    /// Returns how long this scripted event disturbs the mesh, or zero for an instantaneous event such as a
    /// crash.
    fn lasts(&self) -> Duration {
        match self {
            Self::Crash { .. }
            | Self::Leave { .. }
            | Self::Move { .. }
            | Self::Expel
            | Self::Interests { .. } => Duration::ZERO,
            Self::Join { over, .. } => *over,
            Self::RollingRestart { over, down, .. } => *over + *down,
            Self::RegionLoss { back, .. } => back.unwrap_or_default(),
            Self::Partition { lasts, .. }
            | Self::RegionCut { lasts, .. }
            | Self::OneWay { lasts, .. }
            | Self::Resolver { lasts, .. }
            | Self::Pause { lasts, .. }
            | Self::Slow { lasts, .. }
            | Self::Swizzle { lasts, .. } => *lasts,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weibull_mean_matches_known_values() {
        for (shape, mean) in [(1.0, 1.0), (0.5, 2.0), (2.0, 0.886_226_925_45)] {
            let got = mean_of_weibull(shape);
            assert!((got - mean).abs() < 1e-9, "{shape}: {got}");
        }
    }
}
