//! The simulated workload: publishing of messages, recording of their deliveries, and checks of their
//! delivery deadlines.

use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{Delivery, DeliveryLane, Published};

use super::{Event, NO_NODE, World, ns};
use crate::host::Host;
use crate::ledger::{AT_MOST_ONCE, InvalidDelivery, Message};
use crate::outcome::SOON_S;
use crate::watch::seconds;

/// Default length of the period without publishing at the end of a run.
const QUIET_END: Duration = Duration::from_secs(10);

/// The delivery state of a message at its expected recipients. A member other than the origin is an expected
/// recipient if it was fully joined when the message was published and has been running ever since.
#[derive(Debug, Default)]
struct Readers {
    with: u32,
    /// The members that have neither received the message nor reported it as a gap.
    without: Vec<u32>,
    /// Number of members that reported the message as a gap.
    gapped: u32,
    /// Whether the message was lost with its origin, before any member received it.
    gone: bool,
}

impl World {
    /// Publishes a message from a random publisher, and schedules the next one.
    pub(super) fn publish(&mut self) {
        let traffic = &self.plan.traffic;
        let until = traffic.until.map_or(self.end.saturating_sub(ns(QUIET_END)), ns);
        let wait = self.traffic_rng.exponential() / traffic.per_second;
        let next = self.now + ns(Duration::from_secs_f64(wait.min(1e6)));
        if next < until {
            self.queue.push(next, NO_NODE, Event::Publish);
        }
        let chosen = self.traffic_rng.below(self.publishers.len());
        let Some(publisher) = self.publishers.get(chosen).copied() else { return };
        let host = &self.hosts[publisher as usize];
        if host.up && !host.leaving && host.scheduling.paused.is_none() {
            let payload = self.ledger.payload(traffic.payload_bytes);
            self.publish_at(publisher, payload);
        }
    }

    fn publish_at(&mut self, index: u32, payload: Bytes) {
        let by_links = self.farthest_by_links(index);
        let Some(mut core) = self.hosts[index as usize].core.take() else { return };
        match core.publish(self.time(), &self.channel, payload) {
            Ok(published) => self.note_published(index, &published, by_links),
            Err(_) => self.watch.counts.publish_refused += 1,
        }
        self.drain(index, core);
    }

    fn note_published(&mut self, index: u32, published: &Published, by_links: Option<u64>) {
        let host = &self.hosts[index as usize];
        let readers = |other: &&Host| {
            other.up && other.subscribes && other.id != host.id && !self.is_sybil_id(&other.id)
        };
        let running = self.hosts.iter().filter(readers);
        let delays = running.clone().map(|other| host.place.delay_to(&other.place, &self.plan.map));
        let message = Message {
            stream: 0,
            sequence: 0,
            at: self.now,
            others: u32::try_from(running.clone().count()).unwrap_or(u32::MAX),
            reached: 0,
            farthest: ns(delays.max().unwrap_or_default()),
            by_links,
            hops: 0,
        };
        let origin = (index, host.life);
        let number = self.ledger.published(&published.stream, published.sequence, origin, message);
        self.watch.counts.published += 1;
        self.watch.recent.published += 1;
        self.watch.write(1, self.now, index, u64::from(number));
        self.queue.push(self.now + ns(Duration::from_secs(SOON_S)), NO_NODE, Event::Soon(number));
        if let Some(delta) = self.plan.checks.delta {
            let due = self.now.max(self.faults_end) + ns(delta);
            if due <= self.end {
                self.queue.push(due, NO_NODE, Event::Due(number));
            }
        }
    }

    pub(super) fn deliver(&mut self, index: u32, delivery: &Delivery) {
        if delivery.lane != DeliveryLane::Reliable || delivery.own {
            return;
        }
        let host = &mut self.hosts[index as usize];
        if !host.subscribes {
            if let Some(number) = self.ledger.number(&delivery.payload) {
                host.received.note_forwarded(number);
            }
            return;
        }
        let number = match self.ledger.delivered(&mut host.received, delivery) {
            Ok(number) => number,
            Err(InvalidDelivery { rule, text }) => {
                self.watch.counts.duplicates += u64::from(rule == AT_MOST_ONCE);
                return self.watch.violated(self.now, Some(index), rule, text);
            }
        };
        let message = &mut self.ledger.messages[number as usize];
        let took = seconds(self.now - message.at) * 1000.0;
        self.watch.counts.delivered += 1;
        self.watch.recent.delivered += 1;
        self.watch.latency.add(took);
        self.watch.recent.latency.add(took);
        self.watch.hops.add(f64::from(delivery.hops));
        self.watch.write(2, self.now, index, u64::from(number));
        if host.history.started <= message.at {
            message.reached += 1;
            message.hops = message.hops.max(delivery.hops);
            if message.reached == message.others && message.farthest > 0 {
                self.watch.last_arrival.add(took);
                self.watch.stretch.add(took / (seconds(message.farthest) * 1000.0));
                self.watch.recent.note_complete(took, message);
            }
        }
    }

    /// Counts how many members should have received a message, and how many have. Called `SOON_S` seconds
    /// after the message's publication.
    pub(super) fn soon(&mut self, number: u32) {
        let Readers { with, without, gapped, gone } = self.readers(number);
        if !gone {
            self.watch.counts.due += u64::from(with) + u64::from(gapped) + without.len() as u64;
            self.watch.counts.soon += u64::from(with);
        }
    }

    /// Checks that every member that kept running has either received a message or reported it as a gap.
    pub(super) fn due(&mut self, number: u32) {
        let Readers { with, without, gapped, gone } = self.readers(number);
        let message = &self.ledger.messages[number as usize];
        let stream = &self.ledger.streams[message.stream as usize];
        let (at, origin) = (message.at, stream.origin);
        if gone {
            self.watch.counts.lost_with_origin += 1;
            if stream.committed >= message.sequence {
                self.watch.reached("a committed message was lost with all that had it");
            }
            return;
        }
        self.watch.counts.lost += u64::from(gapped) + without.len() as u64;
        self.watch.counts.lost_silently += without.len() as u64;
        if without.is_empty() {
            return;
        }
        let few: Vec<String> = without.iter().take(5).map(u32::to_string).collect();
        let text = format!(
            "message {number} of node {origin}, published at {:.3} s, did not reach {} of {} members: {}",
            seconds(at),
            without.len(),
            without.len() + with as usize,
            few.join(", "),
        );
        self.watch.violated(self.now, without.first().copied(), "everyone receives", text);
    }

    fn readers(&self, number: u32) -> Readers {
        let message = &self.ledger.messages[number as usize];
        let stream = &self.ledger.streams[message.stream as usize];
        let settled = ns(self.plan.checks.settled);
        let mut readers = Readers::default();
        let mut is_held = false;
        for (node, host) in (0u32..).zip(&self.hosts) {
            let member = host.history.online.is_some_and(|online| online + settled <= message.at);
            if host.up && !host.leaving && member && node != stream.origin && !self.is_sybil(node) {
                is_held |= host.received.has(number);
                if !host.subscribes {
                    continue;
                }
                if host.received.has(number) {
                    readers.with += 1;
                } else if host.received.misses(number) {
                    readers.gapped += 1;
                } else {
                    readers.without.push(node);
                }
            }
        }
        readers.gone = !is_held && !self.hosts[stream.origin as usize].lives(stream.life);
        readers
    }
}
