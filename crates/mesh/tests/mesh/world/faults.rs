//! Fault injection for the nodes and links of the simulated test network.

use std::time::Duration;

use peerchannel_mesh::{Input, Lane, LinkLoss};

use super::{Scheduled, World};

impl World {
    /// Crashes a node. Its neighbors detect that after `notice`.
    pub fn kill(&mut self, index: usize, notice: Duration) {
        self.kill_staggered(index, notice, Duration::ZERO);
    }

    /// Crashes a node. Its neighbors detect that one by one, starting after `notice` and at intervals of
    /// `apart`.
    pub fn kill_staggered(&mut self, index: usize, mut notice: Duration, apart: Duration) {
        self.members[index].node = None;
        for wire in 0..self.wires.len() {
            for end in 0..2 {
                if self.wires[wire].ends[end].node == index && !self.wires[wire].dead {
                    self.wires[wire].dead = true;
                    let at = self.now + notice;
                    self.schedule(at, Scheduled::Gone { wire, to: 1 - end, loss: LinkLoss::TimedOut });
                    let other = &self.wires[wire].ends[1 - end];
                    if self.by_link.contains_key(&(other.node, other.link)) {
                        notice += apart;
                    }
                }
            }
        }
    }

    /// Stops a node's process, like `SIGSTOP`. Its inputs are queued and its timers do not fire.
    pub fn stop(&mut self, index: usize) {
        self.stopped.insert(index, Vec::new());
    }

    /// Continues a stopped node, like `SIGCONT`, and delivers its queued inputs.
    pub fn cont(&mut self, index: usize) {
        for scheduled in self.stopped.remove(&index).unwrap_or_default() {
            self.schedule(self.now, scheduled);
        }
    }

    /// Times out all links of a stopped node.
    pub fn time_out_links(&mut self, index: usize) {
        for other in 0..self.members.len() {
            if other != index {
                self.break_link(index, other);
            }
        }
    }

    /// Breaks the link between two nodes. Frames in flight are lost, and both ends are notified.
    pub fn break_link(&mut self, a: usize, b: usize) {
        for wire in 0..self.wires.len() {
            let ends = [self.wires[wire].ends[0].node, self.wires[wire].ends[1].node];
            if !self.wires[wire].dead && (ends == [a, b] || ends == [b, a]) {
                self.wires[wire].dead = true;
                for to in 0..2 {
                    self.schedule(self.now, Scheduled::Gone { wire, to, loss: LinkLoss::TimedOut });
                }
            }
        }
    }

    /// Breaks the link between two nodes, and notifies only `a`.
    pub fn break_one_end(&mut self, a: usize, b: usize) {
        for wire in 0..self.wires.len() {
            let ends = [self.wires[wire].ends[0].node, self.wires[wire].ends[1].node];
            if !self.wires[wire].dead && (ends == [a, b] || ends == [b, a]) {
                self.wires[wire].dead = true;
                let to = usize::from(ends == [b, a]);
                self.schedule(self.now, Scheduled::Gone { wire, to, loss: LinkLoss::ClosedLocally });
            }
        }
    }

    /// Makes the link between two nodes drop all frames silently from now on.
    pub fn blackhole(&mut self, a: usize, b: usize) {
        for wire in &mut self.wires {
            let ends = [wire.ends[0].node, wire.ends[1].node];
            if ends == [a, b] || ends == [b, a] {
                wire.dead = true;
            }
        }
    }

    /// Notifies both ends of every dead link.
    pub fn detect_dead_links(&mut self) {
        for wire in 0..self.wires.len() {
            if self.wires[wire].dead {
                for to in 0..2 {
                    self.schedule(self.now, Scheduled::Gone { wire, to, loss: LinkLoss::TimedOut });
                }
            }
        }
    }

    /// Makes every signature that a node creates from now on invalid.
    pub fn forge(&mut self) {
        self.forged = true;
    }

    pub fn queue_level(&mut self, a: usize, b: usize, full: bool) {
        let link = self.link_to(a, b).unwrap();
        let lane = Lane::Data;
        self.input(
            a,
            if full { Input::QueueFull { link, lane } } else { Input::QueueDrained { link, lane } },
        );
    }
}
