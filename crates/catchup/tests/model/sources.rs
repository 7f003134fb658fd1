//! The sources: two archives and the memory of a neighbor. A store on a simulated disk answers for each.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_catchup::{Archive, Candidate, Failure, Source};
use peerchannel_store::{Answer, Changes, Limits, Rules, SimulatedDisk, Store};
use peerchannel_wire::{
    Channels, LoggedBatch, MeshId, NodeId, ReplayReply, ReplayRequest, Sequence, StreamId, Tier,
};

use crate::rng::Rng;

/// How long a session with a crashed member takes to fail, in ms.
const TIMEOUT_MS: u64 = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Health {
    Up,
    /// Down, but the member table has yet to notice.
    Crashed,
    Absent,
}

pub(crate) struct Member {
    source: Source,
    health: Health,
    disk: SimulatedDisk,
    rules: Rules,
    store: Store,
    /// The batches that it missed while it was down, and has yet to copy.
    lacking: Vec<LoggedBatch>,
}

/// The frames of a reply, each with the time in ms that it takes to arrive.
pub(crate) type Frames = VecDeque<(u64, Result<ReplayReply, Failure>)>;

impl Member {
    pub(crate) fn new(id: u8, tier: Tier, keeps: Option<Duration>) -> Self {
        let node = Some(NodeId::from_bytes([id; 32]));
        let source = if tier == Tier::Archive { Source::archive(node) } else { Source::memory(node) };
        let limits = keeps.map_or_else(Limits::default, |age| Limits::default().age(age));
        let rules = Rules::default().keep_all(limits);
        let disk = SimulatedDisk::default();
        Self { source, health: Health::Up, store: open(&disk, &rules), disk, rules, lacking: Vec::new() }
    }

    /// Stores a batch that was just published, or misses it while it is down.
    pub(crate) fn receive(&mut self, logged: &LoggedBatch, wall_ms: u64) {
        if self.health != Health::Up {
            self.lacking.push(logged.clone());
            return;
        }
        let mut changes = Changes::default();
        changes.append_live(logged.clone());
        self.store.commit(&changes, wall_ms).expect("the disk works");
    }

    /// Copies what it lacks from the other members, and lets old messages expire.
    pub(crate) fn synchronize(&mut self, wall_ms: u64) {
        if self.health == Health::Up {
            let mut changes = Changes::default();
            for logged in self.lacking.drain(..) {
                changes.append(logged);
            }
            self.store.commit(&changes, wall_ms).expect("the disk works");
        }
    }

    pub(crate) fn set_health(&mut self, health: Health) {
        if health == Health::Up && self.health != Health::Up {
            self.disk = self.disk.crash(|| true);
            self.store = open(&self.disk, &self.rules);
        }
        self.health = health;
    }

    /// Answers a request. While `is_faulty`, the reply may stall, break off, or lack what was listed.
    pub(crate) fn answer(
        &self,
        request: ReplayRequest,
        wall_ms: u64,
        rng: &mut Rng,
        is_faulty: bool,
    ) -> Frames {
        if self.health != Health::Up {
            return [(TIMEOUT_MS, Err(Failure::Unavailable))].into();
        }
        let mut answer = match request {
            ReplayRequest::List(_, query) => Answer::list(query),
            ReplayRequest::Scan(_, scan) => Answer::scan(*scan, wall_ms),
            ReplayRequest::Values(_, query) => Answer::values(query),
            ReplayRequest::Read(Tier::Memory, _) if is_faulty && rng.one_in(3) => Answer::read(Vec::new()),
            ReplayRequest::Read(_, ranges) => Answer::read(ranges),
            other => unreachable!("catch-up does not send {other:?}"),
        };
        let mut frames = Frames::new();
        while !matches!(frames.back(), Some((_, Ok(ReplayReply::End(_))))) {
            for frame in answer.page(&self.store).expect("the disk works") {
                if is_faulty && rng.one_in(80) {
                    frames.push_back((50, Err(Failure::Unavailable)));
                    return frames;
                }
                let delay_ms = if is_faulty && rng.one_in(40) { rng.below(5000) } else { rng.below(40) };
                frames.push_back((delay_ms, Ok(frame)));
            }
        }
        frames
    }

    /// Returns the last message of a stream that has expired here.
    pub(crate) fn expired(&self, stream: &StreamId) -> Sequence {
        self.store.stream(stream).expect("the disk works").expired
    }

    pub(crate) fn as_candidate(&self) -> Option<Candidate> {
        let mut candidate = Candidate::from(self.source);
        candidate.is_custodian = self.source.tier == Tier::Memory;
        (self.health != Health::Absent).then_some(candidate)
    }

    pub(crate) fn as_archive(&self) -> Option<Archive> {
        let mut archive = Archive::default();
        archive.member = self.source.member;
        archive.store = Some(self.store.id());
        archive.channels = Some(vec![Channels::All]);
        archive.is_live = self.health != Health::Absent;
        (self.source.tier == Tier::Archive).then_some(archive)
    }

    pub(crate) const fn source(&self) -> Source {
        self.source
    }

    pub(crate) fn is_up(&self) -> bool {
        self.health == Health::Up
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.is_up() && self.lacking.is_empty()
    }
}

fn open(disk: &SimulatedDisk, rules: &Rules) -> Store {
    Store::on_disk(Arc::new(disk.clone()), MeshId::from_bytes([0; 32]), rules.clone())
        .expect("the disk works")
}
