//! The interface between the simulator and a node's state machine: passing inputs and executing outputs.

use std::time::Duration;

use peerchannel_mesh::{
    CloseCause, Event as MeshEvent, GapReason, Input, LinkLoss, MemberLoss, NeighborLoss, Node, Output,
};
use peerchannel_wire::{DisconnectReason, NodeId, RefuseReason};

use super::life::MESH;
use super::{ALARM_DELAY_MIN, Event, ResolverQuery, World, ns};
use crate::directory::candidate;
use crate::fake_crypto;
use crate::ledger::InvalidDelivery;
use crate::link::EndRef;
use crate::place::index_of;
use crate::plan::Mood;
use crate::transport::RESOLVE_TIMEOUT;
use crate::watch::seconds;

/// Period within which all false failure reports about one member count as one incident.
const INCIDENT_WINDOW: Duration = Duration::from_secs(60);

/// Grace period after a member starts. A failure report during this period does not count as false, because
/// it may refer to the member's previous process.
const JUST_STARTED: Duration = Duration::from_secs(60);

impl World {
    /// Passes one input to a node and executes the resulting outputs.
    pub(super) fn feed(&mut self, index: u32, input: Input) {
        let Some(mut core) = self.hosts[index as usize].core.take() else { return };
        core.handle(self.time(), input);
        self.drain(index, core);
    }

    /// Handles the expiry of a node's deadline.
    pub(super) fn alarm(&mut self, index: u32) {
        self.hosts[index as usize].history.deadlines += 1;
        self.watch.counts.deadlines += 1;
        self.feed(index, Input::Timeout);
    }

    /// Executes a node's pending outputs and sets its alarm.
    pub(super) fn drain(&mut self, index: u32, mut core: Box<Node>) {
        loop {
            while let Some(output) = core.poll_output() {
                self.execute(index, &mut core, output);
            }
            let Some(fact) = self.pending_inputs.pop_front() else { break };
            core.handle(self.time(), fact);
        }
        let host = &mut self.hosts[index as usize];
        if host.done {
            return self.ended(index, core);
        }
        let alarm = core.poll_timeout().map(|at| at.as_nanos());
        host.core = Some(core);
        self.queue
            .set_alarm(index, alarm.map(|at| if at <= self.now { self.now + ALARM_DELAY_MIN } else { at }));
    }

    fn execute(&mut self, index: u32, core: &mut Node, output: Output) {
        let hashed = self.watch.write_output(self.now, index, &output);
        match output {
            Output::Sign { job, transcript } => {
                let signature = fake_crypto::sign(&self.hosts[index as usize].id, &transcript);
                core.handle(self.time(), Input::Signed { job, signature });
            }
            Output::Verify { job, signer, transcript, signature } => {
                let valid = fake_crypto::verify(&signer, &transcript, &signature);
                core.handle(self.time(), Input::Verified { job, valid });
            }
            Output::VerifyMember { job, record } => {
                let valid = fake_crypto::verify_member(&MESH, &record);
                core.handle(self.time(), Input::Verified { job, valid });
            }
            Output::Resolve => self.ask(index),
            Output::Dial { dial, candidate } => {
                if let Some(other) = core.neighbors().find(|n| Some(n.node) == candidate.node) {
                    let text = format!("node {}", index_of(&other.node));
                    self.watch.violated(self.now, Some(index), "no neighbor is dialed", text);
                }
                self.dial(index, dial, &candidate);
            }
            // Only direct messages need a knock, and no scenario sends any.
            Output::Knock(_) => {}
            Output::Establish { link, .. } => self.establish(EndRef::from_id(link)),
            Output::Control { link, frame } if self.is_sybil(index) => {
                let frame = self.filter_for_sybil(frame);
                let length = frame.encoded_len();
                self.send_control(EndRef::from_id(link), frame, length);
            }
            Output::Control { link, frame } => self.send_control(EndRef::from_id(link), frame, hashed),
            Output::Data { .. } if self.is_sybil(index) => {}
            Output::Data { link, frame } => self.send_data(EndRef::from_id(link), frame),
            Output::Finish { link, farewell } => self.send_farewell(EndRef::from_id(link), farewell),
            Output::Close { link, cause } => {
                self.send_close(EndRef::from_id(link), cause_text(cause));
                self.pending_inputs.push_back(Input::LinkClosed { link, loss: LinkLoss::ClosedLocally });
            }
            // Deliveries to sybils are not counted.
            Output::Deliver(_) | Output::Event(MeshEvent::Gap { .. }) if self.is_sybil(index) => {}
            Output::Event(MeshEvent::Gap { .. }) if !self.hosts[index as usize].subscribes => {}
            Output::Deliver(delivery) => self.deliver(index, &delivery),
            // No scenario subscribes late.
            Output::History { .. } => {}
            Output::Event(MeshEvent::ExpulsionReceived(expulsion)) => self.accept_expulsion(core, &expulsion),
            Output::Event(event) => self.handle_mesh_event(index, event),
        }
    }

    /// Starts a resolver query for a node.
    fn ask(&mut self, index: u32) {
        let resolver = self.plan.resolver;
        let host = &self.hosts[index as usize];
        let (delay, answered) = match self.directory.mood {
            _ if self.plan.sybils.surround && self.is_sybil(index) => (resolver.delay, true),
            Mood::Down => (RESOLVE_TIMEOUT, false),
            Mood::Slow(delay) => (delay.min(RESOLVE_TIMEOUT), delay < RESOLVE_TIMEOUT),
            _ if self.is_cut_off_from_directory(index) => (RESOLVE_TIMEOUT, false),
            _ => (resolver.delay, true),
        };
        let answer = if self.plan.sybils.surround && self.is_sybil(index) {
            vec![candidate(0, &self.hosts[0])]
        } else if answered {
            self.directory.answer(resolver.answers, index, &self.hosts, &mut self.resolver_rng)
        } else {
            Vec::new()
        };
        self.watch.counts.resolves += 1;
        let history = &host.history;
        if history.alone.is_some() {
            self.watch.reached("an isolated node asked the resolver again");
        } else if history.neighbors > 0 {
            self.watch.reached("a node with neighbors asked the resolver again");
        }
        let question = self.queries.insert(ResolverQuery { life: host.life, answer });
        self.queue.push(self.now + ns(delay), index, Event::Resolved(question));
    }

    pub(super) fn resolved(&mut self, index: u32, question: u32) {
        let Some(ResolverQuery { life, answer }) = self.queries.take(question) else { return };
        if self.hosts[index as usize].lives(life) {
            self.feed(index, Input::Resolved(answer));
        }
    }

    fn handle_mesh_event(&mut self, index: u32, event: MeshEvent) {
        let now = self.now;
        match event {
            MeshEvent::NeighborUp { node, .. } => self.neighbor_up(index, &node),
            MeshEvent::NeighborDown { node, loss } => self.neighbor_down(index, &node, &loss),
            MeshEvent::MemberDown { node, loss, .. } => self.member_down(index, &node, loss),
            MeshEvent::Gap { stream, first, last, reason } => {
                let host = &mut self.hosts[index as usize];
                match self.ledger.gap(&mut host.received, &stream, first, last) {
                    Ok(count) => self.watch.counts.gaps += count,
                    Err(InvalidDelivery { rule, text }) => self.watch.violated(now, Some(index), rule, text),
                }
                self.watch.reached(match reason {
                    GapReason::Gone => "gap: gone from every retention",
                    GapReason::Filtered => "gap: filtered",
                    GapReason::TimedOut => "gap: nobody served it in time",
                    GapReason::TooLarge => "gap: too large for the node",
                    GapReason::TooMuch => "gap: too much history",
                });
            }
            MeshEvent::Committed { through, .. } => {
                self.ledger.committed(index, self.hosts[index as usize].epoch, through);
            }
            MeshEvent::Uncommitted { .. } => {
                self.watch.reached("left with messages that nobody acknowledged");
            }
            MeshEvent::ConnectRefused { reason, .. } => self.watch.reached(match reason {
                RefuseReason::NodeBusy => "refused: as many neighbors as it may have",
                RefuseReason::DuplicateNeighbor => "refused: a second link to the same node",
                RefuseReason::DuplicateNodeId => "refused: the same node id",
                RefuseReason::StaleEpoch => "refused: an earlier epoch",
                RefuseReason::LeavingMesh => "refused: leaving",
            }),
            MeshEvent::Misbehaved { node, what } => {
                let text = format!("node {}: {what}", index_of(&node));
                self.watch.violated(now, Some(index), "honest nodes keep the protocol", text);
            }
            MeshEvent::Overloaded(what) => self.watch.reached(&format!("overload: {what}")),
            MeshEvent::Left => self.hosts[index as usize].done = true,
            _ => {}
        }
        self.watch.write(3, now, index, 0);
    }

    fn neighbor_up(&mut self, index: u32, node: &NodeId) {
        let now = self.now;
        let other = index_of(node);
        self.watch.recent.neighbors_up += 1;
        if other == index {
            self.watch.violated(now, Some(index), "never one's own neighbor", "it is".to_owned());
        }
        let history = &mut self.hosts[index as usize].history;
        history.neighbors += 1;
        if history.online.is_none() {
            history.online = Some(now);
            self.watch.joining.add(seconds(now - history.started));
        }
        if let Some(since) = history.alone.take() {
            self.watch.isolation.add(seconds(now - since));
        }
        if index < other {
            *self.watch.pairs.entry((index, other)).or_default() += 1;
        }
    }

    fn neighbor_down(&mut self, index: u32, node: &NodeId, loss: &NeighborLoss) {
        // A disagreement at the next sample is about another link.
        self.watch.disagreements.remove(&(index, index_of(node)));
        let now = self.now;
        self.watch.recent.neighbors_down += 1;
        self.watch.counts.neighbors_lost += 1;
        self.watch.reached(match loss {
            NeighborLoss::Disconnected(_) => "a neighbor said goodbye",
            NeighborLoss::Dropped(DisconnectReason::NotUsefulNeighbor) => "dropped one neighbor too many",
            NeighborLoss::Dropped(DisconnectReason::DuplicateNeighbor) => "dropped a second link",
            NeighborLoss::Dropped(DisconnectReason::NodeTooSlow) => "dropped a neighbor that is too slow",
            NeighborLoss::Dropped(DisconnectReason::LeavingMesh) => "said goodbye on leaving",
            NeighborLoss::Dropped(_) => "dropped a neighbor for another reason",
            NeighborLoss::Lost(LinkLoss::TimedOut) => "a link timed out",
            NeighborLoss::Lost(LinkLoss::Reset) => "a link was reset by a restarted process",
            NeighborLoss::Lost(_) => "a link was closed without a goodbye",
        });
        let history = &mut self.hosts[index as usize].history;
        history.neighbors = history.neighbors.saturating_sub(1);
        if history.neighbors == 0 && history.left.is_none() {
            history.alone = Some(now);
        }
        let Some(other) = self.hosts.get(index_of(node) as usize) else { return };
        if let Some(crash) = other.history.departure.and_then(|d| self.watch.departures.get(d as usize))
            && crash.crash
            && other.id == *node
            && matches!(loss, NeighborLoss::Lost(_))
        {
            self.watch.crash_seen_by_neighbor.add(seconds(now - crash.at));
            if let Some(mark) = crash.mark.and_then(|mark| self.watch.marks.get_mut(mark)) {
                mark.detected_at = Some(seconds(now));
            }
        }
    }

    fn member_down(&mut self, index: u32, node: &NodeId, loss: MemberLoss) {
        let now = self.now;
        let subject = index_of(node);
        let Some(other) = self.hosts.get(subject as usize).filter(|other| other.id == *node) else { return };
        let (history, up) = (&other.history, other.up);
        let ran = |at: u64| self.hosts[index as usize].history.started <= at;
        let of = |loss: MemberLoss, crash: bool| crash == (loss == MemberLoss::Failed);
        if let Some(departure) = history.departure.and_then(|d| self.watch.departures.get_mut(d as usize))
            && of(loss, departure.crash)
            && ran(departure.at)
        {
            departure.reported.entry(index).or_insert(now);
        }
        match loss {
            MemberLoss::Expelled => {}
            MemberLoss::Left => {
                self.watch.reached("heard that a member left");
                if let Some(left) = history.left {
                    self.watch.leave_seen.add(seconds(now - left));
                }
            }
            MemberLoss::Failed if !up => {
                if let Some(crash) = history.departure.and_then(|d| self.watch.departures.get(d as usize)) {
                    self.watch.crash_seen.add(seconds(now - crash.at));
                }
            }
            MemberLoss::Failed => {
                let blocked = self.blocked(index, subject) || self.blocked(subject, index);
                if blocked || (history.started > 0 && now - history.started < ns(JUST_STARTED)) {
                    return;
                }
                self.watch.false_events += 1;
                self.watch.recent.false_failures += 1;
                let began = self.watch.false_began.entry(subject).or_insert(u64::MAX);
                if *began == u64::MAX || now - *began > ns(INCIDENT_WINDOW) {
                    *began = now;
                    self.watch.false_cases += 1;
                }
            }
        }
    }
}

const fn cause_text(cause: CloseCause) -> &'static str {
    match cause {
        CloseCause::Done => "unused",
        CloseCause::Unwanted => "busy",
        CloseCause::Violation => "protocol violation",
        CloseCause::TooLate => "deadline passed",
    }
}
