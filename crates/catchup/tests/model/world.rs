//! One run: a random script of publishes and faults, followed by a quiet time in which the reader must catch up.

use std::time::Duration;

use peerchannel_catchup::{Cut, Failure, Input, Source};
use peerchannel_mesh::History;
use peerchannel_wire::{ReplayRequest, Sequence, StreamId, Tier};

use crate::oracle::Oracle;
use crate::publishers::Publisher;
use crate::reader::Run;
use crate::rng::Rng;
use crate::sources::{Frames, Health, Member};

/// The wall clock when a run begins, in ms since 1970.
const BEGAN_MS: u64 = 1_800_000_000_000;

/// Number of steps of a script, and how many of them precede the subscription.
const STEPS: u64 = 70;
const STEPS_BEFORE_READER: u64 = 20;

/// How long the reader has to catch up. It exceeds the longest backoff and a poll.
const QUIET_MS: u64 = 70_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scenario {
    /// The archives keep everything, so nothing may be lost.
    Archived,
    /// Like `Archived`, but the reader wants only what follows its first cursor.
    FromNow,
    /// The archives keep messages for some seconds.
    Expiring,
    /// The reader subscribes to latest values.
    Values,
}

/// The mesh as the reader's node sees it.
pub(crate) struct Mesh {
    pub(crate) now_ms: u64,
    /// Two archives and a neighbor.
    pub(crate) members: [Member; 3],
    /// The core's position in each stream.
    pub(crate) positions: Cut,
    pub(crate) is_connected: bool,
    /// Whether other subscriptions wait for a turn.
    pub(crate) is_contended: bool,
    is_faulty: bool,
    rng: Rng,
}

impl Mesh {
    pub(crate) const fn wall_ms(&self) -> u64 {
        BEGAN_MS + self.now_ms
    }

    pub(crate) fn answer(&mut self, source: Source, request: ReplayRequest) -> Frames {
        let wall_ms = self.wall_ms();
        match self.members.iter().find(|member| member.source() == source) {
            Some(member) if self.is_connected => {
                member.answer(request, wall_ms, &mut self.rng, self.is_faulty)
            }
            _ => [(1000, Err(Failure::Unavailable))].into(),
        }
    }

    /// Returns how far a stream has expired in any archive.
    pub(crate) fn expired(&self, stream: &StreamId) -> Sequence {
        self.members[..2].iter().map(|archive| archive.expired(stream)).max().unwrap_or_default()
    }
}

struct World {
    scenario: Scenario,
    mesh: Mesh,
    publishers: [Publisher; 3],
    run: Option<Run>,
    /// What the next run of the reader asks for.
    history: History,
    oracle: Oracle,
}

pub(crate) fn run(scenario: Scenario, seed: u64) -> Oracle {
    let mut world = World::new(scenario, seed);
    for step in 0..STEPS {
        if step == STEPS_BEFORE_READER {
            world.start_reader();
        }
        world.step(step > STEPS_BEFORE_READER);
        let longest_ms = if world.mesh.rng.one_in(4) { 4000 } else { 200 };
        let delay_ms = 1 + world.mesh.rng.below(longest_ms);
        world.wait(delay_ms);
    }
    world.heal();
    world.wait(QUIET_MS);
    world.oracle.finish();
    world.oracle
}

impl World {
    fn new(scenario: Scenario, seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let mut keeps = || (scenario == Scenario::Expiring).then(|| Duration::from_secs(3 + rng.below(15)));
        let members = [
            Member::new(1, Tier::Archive, keeps()),
            Member::new(2, Tier::Archive, keeps()),
            Member::new(3, Tier::Memory, Some(Duration::from_secs(2))),
        ];
        let behind_ms = if matches!(scenario, Scenario::Archived | Scenario::FromNow) { 600_000 } else { 0 };
        Self {
            scenario,
            publishers: [
                Publisher::new(1, 0, false),
                Publisher::new(2, behind_ms, false),
                Publisher::new(3, 0, true),
            ],
            mesh: Mesh {
                now_ms: 0,
                members,
                positions: Cut::new(),
                is_connected: true,
                is_contended: rng.one_in(3),
                is_faulty: true,
                rng,
            },
            run: None,
            history: match scenario {
                Scenario::Archived | Scenario::Expiring => History::Since(Duration::MAX),
                Scenario::FromNow => History::Last(0),
                Scenario::Values => History::Latest,
            },
            oracle: Oracle::new(scenario == Scenario::Values, scenario == Scenario::Archived),
        }
    }

    fn step(&mut self, has_reader: bool) {
        let mesh = &mut self.mesh;
        let wall_ms = mesh.wall_ms();
        let which = mesh.rng.below(6) as usize;
        match mesh.rng.below(24) {
            0 | 1 => self.publishers[which % 3].restart(),
            2 => self.set_health(which % 2, if which < 2 { Health::Crashed } else { Health::Absent }),
            3 | 4 => self.set_health(which % 2, Health::Up),
            5 | 6 => mesh.members[which % 3].synchronize(wall_ms),
            7 if has_reader => {
                let connects = !mesh.is_connected || which < 3;
                self.set_connected(connects);
            }
            8 => {
                if let Some(run) = &mut self.run {
                    run.pause_until(mesh.now_ms + mesh.rng.below(12_000));
                }
            }
            9 | 10 if has_reader && self.scenario != Scenario::Values => match self.run.take() {
                Some(run) => self.history = run.cursor().map_or(self.history.clone(), History::From),
                None => self.start_reader(),
            },
            _ => self.publish(which % 3),
        }
    }

    /// Publishes a batch if an archive is up. Otherwise it would wait in the publisher's outbox.
    fn publish(&mut self, publisher: usize) {
        let mesh = &mut self.mesh;
        if !mesh.members[..2].iter().any(Member::is_up) {
            return;
        }
        let wall_ms = mesh.wall_ms();
        let key = (self.scenario == Scenario::Values).then(|| mesh.rng.below(4).to_string().into());
        let publisher = &mut self.publishers[publisher];
        let logged = publisher.publish(wall_ms, 1 + mesh.rng.below(3) as u32, key);
        self.oracle.on_published(&logged);
        let receivers = if publisher.is_remote() { 2 } else { 3 };
        for member in &mut mesh.members[..receivers] {
            member.receive(&logged, wall_ms);
        }
        if mesh.is_connected && !publisher.is_remote() {
            mesh.positions.insert(logged.stream.clone(), logged.batch.last());
            if let Some(run) = &mut self.run {
                run.deliver_live(&logged);
            }
        }
    }

    fn start_reader(&mut self) {
        if self.scenario == Scenario::Values && self.mesh.members[..2].iter().all(Member::is_complete) {
            self.oracle.expect_all_keys();
        }
        self.run = Some(Run::start(&self.mesh, self.history.clone()));
    }

    fn set_health(&mut self, archive: usize, health: Health) {
        let appears = health == Health::Up && !self.mesh.members[archive].is_up();
        self.mesh.members[archive].set_health(health);
        if appears && let Some(run) = &mut self.run {
            run.handle(&self.mesh, Input::Disrupted);
        }
    }

    fn set_connected(&mut self, is_connected: bool) {
        let was_connected = std::mem::replace(&mut self.mesh.is_connected, is_connected);
        if is_connected
            && !was_connected
            && let Some(run) = &mut self.run
        {
            run.handle(&self.mesh, Input::Reconnected);
        }
    }

    fn heal(&mut self) {
        self.mesh.is_faulty = false;
        self.set_connected(true);
        for archive in 0..2 {
            self.set_health(archive, Health::Up);
            self.mesh.members[archive].synchronize(BEGAN_MS + self.mesh.now_ms);
        }
        if self.run.is_none() {
            self.start_reader();
        }
    }

    fn wait(&mut self, delay_ms: u64) {
        let end_ms = self.mesh.now_ms + delay_ms;
        while let Some(run) = &mut self.run
            && self.mesh.now_ms < end_ms
        {
            if run.cursor().is_none() {
                self.oracle.excuse(|stream, last| {
                    if self.scenario == Scenario::FromNow { last } else { self.mesh.expired(stream) }
                });
            }
            self.mesh.now_ms = run.advance(&mut self.mesh, &mut self.oracle).min(end_ms);
        }
        self.mesh.now_ms = end_ms;
    }
}
