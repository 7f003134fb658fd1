//! Silent link failures: idle timeouts, stateless resets, and partitions that begin and heal.

use peerchannel_mesh::{Input, LinkLoss};

use super::{Event, World};
use crate::link::{EndRef, IDLE_NS, KEEP_ALIVE_NS};
use crate::transport::probe_timeout;

impl World {
    /// Closes one end of a link. Frees the link if both ends are closed, and otherwise updates the peer's
    /// end.
    pub(super) fn end_closes(&mut self, end: EndRef) {
        let Some(ours) = self.links.end_mut(end).filter(|ours| ours.open) else { return };
        ours.open = false;
        ours.codec = None;
        let (held, parked) = (std::mem::take(&mut ours.held), std::mem::take(&mut ours.parked));
        for packet in held.into_iter().chain(parked) {
            self.packets.take(packet);
        }
        let open = self.links.end_mut(end.other()).is_some_and(|theirs| theirs.open);
        if open {
            self.check_silence(end.other());
        } else if let Some(link) = self.links.remove(end) {
            for (side, gone) in (0u32..).zip(&link.ends) {
                let links = &mut self.hosts[gone.host as usize].links;
                if let Some(place) = links.iter().position(|entry| *entry == (end.slot << 1 | side)) {
                    links.swap_remove(place);
                }
            }
        }
    }

    /// Returns whether the peer's packets reach this end. That requires the peer's process to be running and
    /// to know the connection, with no partition between the two.
    fn is_receiving(&self, end: EndRef) -> bool {
        let Some(link) = self.links.get(end) else { return false };
        let (ours, theirs) = link.ends(end.side);
        let there = &self.hosts[theirs.host as usize];
        theirs.open
            && !link.severed
            && there.lives(theirs.life)
            && there.scheduling.paused.is_none()
            && !self.blocked(theirs.host, ours.host)
    }

    /// Re-evaluates whether an end receives its peer's packets, and schedules its timeout or recovery.
    pub(super) fn check_silence(&mut self, end: EndRef) {
        let now = self.now;
        let is_receiving = self.is_receiving(end);
        let Some(link) = self.links.get_mut(end) else { return };
        let delay = link.delay;
        let ours = &mut link.ends[usize::from(end.side)];
        if !ours.open {
            return;
        }
        let host = ours.host;
        if is_receiving {
            if ours.silent {
                let at = self.next_packet_at(end) + self.loss_delay(delay, 1);
                self.queue.push(at, host, Event::Hear(end));
            }
            return;
        }
        if !ours.silent {
            ours.fall_silent(now, delay);
            let look = ours.idle_deadline().min(now + IDLE_NS).max(now);
            self.queue.push(look, host, Event::Idle(end));
        }
        self.expect_reset(end);
    }

    /// Returns when a link end that has been receiving nothing gets its next packet.
    ///
    /// A paused process handles packets when it resumes. Packets lost to a partition are retransmitted at
    /// QUIC's next probe timeout. The next packet is normally the peer's acknowledgement. If the peer has
    /// been receiving nothing either, the next packet is the peer's own probe.
    fn next_packet_at(&self, end: EndRef) -> u64 {
        let now = self.now;
        let Some(link) = self.links.get(end) else { return now };
        let (ours, theirs) = link.ends(end.side);
        let stood = self.hosts[theirs.host as usize].scheduling.resumed_at == Some(now);
        let sent = |first: u64| if stood { first.max(now) } else { next_probe(first, 2 * link.delay, now) };
        let answered = sent(ours.first_ack_eliciting()) + 2 * link.delay;
        if theirs.silent { answered.min(sent(theirs.first_ack_eliciting()) + link.delay) } else { answered }
    }

    /// Marks a link end as receiving packets again, unless the peer has become unreachable again.
    pub(super) fn end_silence(&mut self, end: EndRef) {
        let now = self.now;
        if !self.is_receiving(end) {
            return;
        }
        if let Some(ours) = self.links.end_mut(end).filter(|ours| ours.open && ours.silent) {
            ours.silent = false;
            ours.record_received(now);
        }
    }

    /// Schedules a stateless reset if the peer's process is running but does not know the connection. The
    /// peer sends the reset in response to this end's next packet. On an idle link, that packet is a
    /// keep-alive.
    fn expect_reset(&mut self, end: EndRef) {
        let now = self.now;
        let Some(link) = self.links.get(end) else { return };
        let (ours, theirs) = link.ends(end.side);
        let (host, there, delay) = (ours.host, theirs.host, link.delay);
        let unknown = !theirs.open && self.hosts[there as usize].up && !link.severed;
        if unknown && !self.blocked(host, there) && !self.blocked(there, host) {
            let ping = ours.last_sent.max(ours.last_received) + KEEP_ALIVE_NS;
            let at = ping.clamp(now, now + KEEP_ALIVE_NS) + 2 * delay;
            self.queue.push(at, host, Event::Reset(end));
        }
    }

    /// Handles the idle check of a link end that is receiving nothing. Times the end out if its idle timer
    /// has expired, and otherwise reschedules the check.
    pub(super) fn idle(&mut self, end: EndRef) {
        let now = self.now;
        let Some(ours) = self.links.end_mut(end).filter(|end| end.open && end.silent) else { return };
        let (host, idle_deadline) = (ours.host, ours.idle_deadline());
        if now < idle_deadline {
            return self.queue.push(idle_deadline, host, Event::Idle(end));
        }
        self.lose(end, LinkLoss::TimedOut);
    }

    /// Delivers a stateless reset, if the peer can still send one.
    pub(super) fn reset(&mut self, end: EndRef) {
        let Some(link) = self.links.get(end) else { return };
        let (ours, theirs) = link.ends(end.side);
        let unknown = !theirs.open && self.hosts[theirs.host as usize].up && !link.severed;
        let paused = self.hosts[theirs.host as usize].scheduling.paused.is_some();
        if ours.open && unknown && !paused && !self.blocked(theirs.host, ours.host) {
            self.lose(end, LinkLoss::Reset);
        }
    }

    fn lose(&mut self, end: EndRef, loss: LinkLoss) {
        let Some(ours) = self.links.end_mut(end) else { return };
        let (host, life, known) = (ours.host, ours.life, ours.known);
        self.end_closes(end);
        if known && self.hosts[host as usize].lives(life) {
            self.watch.write(7, self.now, host, end.id().0);
            self.feed(host, Input::LinkClosed { link: end.id(), loss });
        }
    }

    /// Re-evaluates whether packets arrive at both ends of each of a node's links.
    pub(super) fn check_silence_around(&mut self, node: u32) {
        for (end, _) in self.links_of(node) {
            self.check_silence(end);
            self.check_silence(end.other());
        }
    }

    /// Returns a node's link ends, each with whether it is open.
    pub(super) fn links_of(&mut self, node: u32) -> Vec<(EndRef, bool)> {
        let entries = self.hosts[node as usize].links.clone();
        let mut ends = Vec::with_capacity(entries.len());
        for entry in entries {
            let (slot, side) = (entry >> 1, u8::try_from(entry & 1).unwrap_or(0));
            if let Some(link) = self.links.in_slot(slot) {
                let open = link.ends[usize::from(side)].open;
                ends.push((EndRef { slot, serial: link.serial, side }, open));
            }
        }
        ends
    }

    /// Re-evaluates every link after a partition began or healed.
    pub(super) fn check_silence_everywhere(&mut self) {
        for end in self.links.all() {
            for end in [end, end.other()] {
                self.check_silence(end);
                self.retransmit_held(end);
            }
        }
    }

    /// Schedules the retransmission of packets that a partition blocked, at QUIC's next backed-off probe.
    pub(super) fn retransmit_held(&mut self, end: EndRef) {
        let now = self.now;
        let Some(link) = self.links.get(end) else { return };
        let (ours, theirs) = link.ends(end.side);
        let Some(first) = ours.held.first().and_then(|packet| self.packets.get(*packet)) else { return };
        if !self.blocked(theirs.host, ours.host) {
            // Cap the wait at the idle timeout, which would have ended the connection.
            let at = next_probe(first.sent, 2 * link.delay, now).min(now + IDLE_NS) + link.delay;
            self.queue.push(at, ours.host, Event::Release(end));
        }
    }

    /// Delivers the packets that a partition held back from this link end, unless a partition blocks them
    /// again.
    pub(super) fn release(&mut self, end: EndRef) {
        let now = self.now;
        let Some(link) = self.links.get(end) else { return };
        let (ours, theirs) = link.ends(end.side);
        let (host, there) = (ours.host, theirs.host);
        if !ours.open || self.blocked(there, host) {
            return;
        }
        let Some(link) = self.links.get_mut(end) else { return };
        let held = std::mem::take(&mut link.ends[usize::from(end.side)].held);
        let sender = &mut link.ends[usize::from(1 - end.side)];
        let mut waits = Vec::new();
        for (lane, line) in (0u8..).zip(&mut sender.lanes) {
            line.freed(now);
            if line.waits() {
                waits.push(lane);
            }
        }
        for lane in waits {
            self.queue.push(now, there, Event::Drained(end.other(), lane));
        }
        for packet in held {
            self.queue.push(now, host, Event::Arrive(packet));
        }
    }
}

/// Returns when QUIC next retransmits an unacknowledged packet that was sent at `first`. Probes back off
/// exponentially (RFC 9002 section 6.2).
fn next_probe(first: u64, rtt: u64, now: u64) -> u64 {
    if first >= now {
        return first;
    }
    let mut pause = probe_timeout(rtt, rtt / 16);
    let mut probe = first + pause;
    while probe < now {
        pause *= 2;
        probe += pause;
    }
    probe
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn interval_between_probes_of_a_silent_peer_grows_exponentially() {
        let rtt = 100 * MS;
        let pause = probe_timeout(rtt, rtt / 16);
        for (now, probe) in [(0, 0), (1, pause), (pause + 1, 3 * pause), (3 * pause + 1, 7 * pause)] {
            assert_eq!(next_probe(0, rtt, now), probe, "at {now}");
        }
        assert_eq!(next_probe(5 * MS, rtt, MS), 5 * MS, "a keep-alive that is not due yet");
    }
}
