//! The virtual clock and the event queue of the simulated test network.

use std::time::Duration;

use peerchannel_mesh::{Input, LinkId, Time};
use peerchannel_wire::{ControlFrame, DataFrame, decode_volatile, limits, split_datagram};

use super::{Scheduled, World, unframe};

impl World {
    pub(super) fn target(&self, scheduled: &Scheduled) -> usize {
        match scheduled {
            Scheduled::Input { node, .. } | Scheduled::Transferred { end: (node, _) } => *node,
            Scheduled::Control { wire, to, .. }
            | Scheduled::Data { wire, to, .. }
            | Scheduled::Datagram { wire, to, .. }
            | Scheduled::LanesFinished { wire, to }
            | Scheduled::Gone { wire, to, .. } => self.wires[*wire].ends[*to].node,
        }
    }

    /// Runs until `done` holds. Panics if that takes more than `limit` of virtual time.
    pub fn run_until(&mut self, limit: Duration, what: &str, done: impl Fn(&Self) -> bool) {
        let end = self.now + limit;
        while !done(self) {
            assert!(self.step(end), "not within {limit:?}: {what} (at {:?})", self.now);
        }
    }

    pub fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.step(end) {}
        self.now = end;
    }

    /// Handles the next timer or event that is due by `end`. Returns whether there was one.
    pub(super) fn step(&mut self, end: Time) -> bool {
        let timer = (0..self.members.len())
            .filter(|i| !self.stopped.contains_key(i))
            .filter_map(|i| self.members[i].node.as_ref()?.poll_timeout().map(|at| (at, i)))
            .min();
        let queued = self.queue.first_key_value().map(|((at, _), _)| *at);
        match (timer, queued) {
            (Some((at, index)), queued) if queued.is_none_or(|q| at < q) => {
                if at > end {
                    return false;
                }
                self.now = self.now.max(at);
                self.input(index, Input::Timeout);
                true
            }
            (_, Some(at)) if at <= end => {
                self.now = self.now.max(at);
                let (_, scheduled) = self.queue.pop_first().unwrap();
                self.dispatch(scheduled);
                true
            }
            _ => false,
        }
    }

    pub(super) fn schedule(&mut self, at: Time, scheduled: Scheduled) {
        self.order += 1;
        self.queue.insert((at, self.order), scheduled);
    }

    pub(super) fn dispatch(&mut self, scheduled: Scheduled) {
        let target = self.target(&scheduled);
        if let Some(waiting) = self.stopped.get_mut(&target) {
            return waiting.push(scheduled);
        }
        match scheduled {
            Scheduled::Input { node, input } => {
                if self.members[node].node.is_some() {
                    self.input(node, input);
                }
            }
            Scheduled::Transferred { end } => self.finish_transfer(end),
            Scheduled::Control { wire, to, bytes } => {
                if let Some((node, link)) = self.receiver(wire, to) {
                    let frame = ControlFrame::decode(unframe(&bytes, limits::CONTROL_FRAME_MAX)).unwrap();
                    self.input(node, Input::Control { link, frame });
                }
            }
            Scheduled::Data { wire, to, lane, bytes } => {
                if let Some((node, link)) = self.receiver(wire, to) {
                    let decoder = self.wires[wire].ends[to].decoders.entry(lane).or_default();
                    let frame = decoder.decode(unframe(&bytes, limits::BULK_FRAME_MAX)).unwrap();
                    self.input(node, Input::Data { link, frame });
                }
            }
            Scheduled::Datagram { wire, to, bytes } => {
                if let Some((node, link)) = self.receiver(wire, to) {
                    let (_, body) = split_datagram(bytes).unwrap();
                    let frame = DataFrame::Volatile(decode_volatile(body).unwrap());
                    self.input(node, Input::Data { link, frame });
                }
            }
            Scheduled::LanesFinished { wire, to } => {
                if let Some((node, link)) = self.receiver(wire, to) {
                    self.input(node, Input::LaneFinished { link });
                    self.input(node, Input::LaneFinished { link });
                }
            }
            Scheduled::Gone { wire, to, loss } => {
                let end = &self.wires[wire].ends[to];
                let (node, link) = (end.node, end.link);
                if self.by_link.remove(&(node, link)).is_some() && self.members[node].node.is_some() {
                    self.input(node, Input::LinkClosed { link, loss });
                }
            }
        }
    }

    pub(super) fn receiver(&self, wire: usize, to: usize) -> Option<(usize, LinkId)> {
        let end = &self.wires[wire].ends[to];
        let known = self.by_link.contains_key(&(end.node, end.link));
        (known && !self.wires[wire].dead && self.members[end.node].node.is_some())
            .then_some((end.node, end.link))
    }
}
