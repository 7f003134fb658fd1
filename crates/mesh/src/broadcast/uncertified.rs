//! A bounded buffer for batches that arrived before the certificate of their publisher.
//!
//! The member record normally follows within a round trip. Digests recover any batch that is dropped here.

use std::collections::VecDeque;
use std::time::Duration;

use peerchannel_wire::{Flood, NodeId};

use super::{Broadcast, BroadcastEvent, Env};
use crate::input::LinkId;
use crate::membership::Certification;
use crate::time::Time;

/// Bytes of messages that may wait for the certificates of their origins. A guess: a hundred
/// members that join at once and speak at once.
const WAITING_BYTES_MAX: usize = 1 << 20;

/// How long they wait. What came too early is found again by comparing streams.
const WAITING_MAX: Duration = Duration::from_secs(10);

/// The batches that wait.
#[derive(Debug, Default)]
pub(crate) struct Uncertified {
    // Invariant: the oldest first.
    waiting: VecDeque<Waiting>,
    // Invariant: the sum of their sizes.
    waiting_bytes: usize,
}

#[derive(Debug)]
struct Waiting {
    since: Time,
    from: LinkId,
    flood: Flood,
}

impl Waiting {
    /// What it takes, so that many small ones do not take more than a few large ones.
    fn size(&self) -> usize {
        size_of::<Self>() + self.flood.batch.encoded().len()
    }
}

impl Uncertified {
    fn wait(&mut self, waiting: Waiting) -> bool {
        self.forget_late(waiting.since);
        self.waiting_bytes += waiting.size();
        self.waiting.push_back(waiting);
        let fits = self.waiting_bytes <= WAITING_BYTES_MAX;
        while self.waiting_bytes > WAITING_BYTES_MAX && self.forget_oldest() {}
        fits
    }

    fn forget_oldest(&mut self) -> bool {
        let oldest = self.waiting.pop_front();
        self.waiting_bytes -= oldest.as_ref().map_or(0, Waiting::size);
        oldest.is_some()
    }

    fn take_waiting(&mut self, node: NodeId) -> Vec<Waiting> {
        let all = std::mem::take(&mut self.waiting).into_iter();
        let (ready, rest): (Vec<_>, Vec<_>) = all.partition(|waiting| waiting.flood.stream.origin == node);
        self.waiting = rest.into();
        self.count_waiting();
        ready
    }

    fn forget_late(&mut self, now: Time) {
        while self.waiting.front().is_some_and(|oldest| now.since(oldest.since) >= WAITING_MAX) {
            self.forget_oldest();
        }
    }

    fn count_waiting(&mut self) {
        self.waiting_bytes = self.waiting.iter().map(Waiting::size).sum();
    }
}

impl Broadcast {
    /// Whether messages of this publisher are not accepted, or not yet. Asks for an unknown one's record.
    pub(super) fn is_unheard(&mut self, env: &Env<'_>, link: LinkId, origin: NodeId) -> bool {
        let certification = env.membership.certification(env.cx, origin);
        if certification == Certification::Unknown {
            self.events.push_back(BroadcastEvent::UnknownPublisher { link, origin });
        }
        certification != Certification::Accepted
    }

    /// Keeps a batch whose origin has shown no certificate yet.
    pub(super) fn keep_unheard(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, flood: Flood) {
        if env.membership.certificates().has_expelled(flood.stream.origin) {
            return;
        }
        if !self.uncertified.wait(Waiting { since: now, from, flood }) {
            env.cx.overloaded("messages of members without a certificate");
        }
    }

    /// A publisher's certificate was accepted: its waiting batches are processed.
    pub(crate) fn release_uncertified(&mut self, env: &mut Env<'_>, now: Time, origin: NodeId) {
        if self.uncertified.waiting.is_empty() || env.membership.members().get(origin).is_none() {
            return;
        }
        for Waiting { from, flood, .. } in self.uncertified.take_waiting(origin) {
            // Digests recover what came over a link that is gone.
            if env.links.get(from).is_some() {
                self.on_flood(env, now, from, flood);
            }
        }
    }

    pub(crate) fn discard_uncertified(&mut self, origin: NodeId) {
        self.uncertified.take_waiting(origin);
    }

    pub(super) fn expire_uncertified(&mut self, now: Time) {
        self.uncertified.forget_late(now);
    }
}
