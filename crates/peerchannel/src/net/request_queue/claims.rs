//! The order in which the members that watch a busy application get its next free slot. No I/O.
//!
//! A watcher needs a round trip to send its offer, and would lose every slot to requests that are already
//! queued or on their way. The slot is therefore reserved for the member that has waited longest.

use std::collections::VecDeque;
use std::time::Duration;

use peerchannel_runtime::time::Instant;
use peerchannel_wire::NodeId;

/// How long a member must have waited to get a reservation (a guess). A reservation idles a slot for a round
/// trip, which an application that is only momentarily busy should not pay.
const WAIT_MIN: Duration = Duration::from_millis(20);

/// The time that a reservation lasts beyond two round trips, which covers scheduling delays (a guess).
const RESERVATION_MARGIN: Duration = Duration::from_millis(10);

/// Maximum duration of a reservation (a guess).
const RESERVATION_MAX: Duration = Duration::from_secs(1);

/// Number of claims above which those without a watch in progress are dropped (a guess). The others are
/// bounded by the streams that carry their watches.
const CLAIMS_MAX: usize = 256;

/// The members that wait for the application of one channel.
#[derive(Debug, Default)]
pub(super) struct Claims {
    // Oldest first, at most one per member. A claim outlasts its watches, so renewing one costs no position.
    waiting: VecDeque<Claimant>,
    reservation: Option<Reservation>,
}

#[derive(Debug)]
struct Claimant {
    member: NodeId,
    since: Instant,
    rtt: Duration,
    watches: usize,
}

/// A slot that only an offer of one member may take.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reservation {
    pub(super) member: NodeId,
    pub(super) until: Instant,
}

impl Claims {
    pub(super) fn watch_began(&mut self, member: NodeId, rtt: Duration, now: Instant) {
        if let Some(claim) = self.find(member) {
            claim.rtt = rtt;
            claim.watches += 1;
            return;
        }
        if self.waiting.len() >= CLAIMS_MAX {
            self.waiting.retain(|claim| claim.watches > 0);
        }
        self.waiting.push_back(Claimant { member, since: now, rtt, watches: 1 });
    }

    pub(super) fn watch_ended(&mut self, member: NodeId) {
        if let Some(claim) = self.find(member) {
            claim.watches -= 1;
        }
    }

    /// Records that the application has taken a member's offer, which ends its claim and its reservation.
    pub(super) fn offer_taken(&mut self, member: NodeId, now: Instant) {
        self.reservation.take_if(|reservation| reservation.member == member);
        self.move_to_back(member, now);
    }

    /// Reserves a slot for the oldest watcher unless one is reserved, and returns whether it did.
    pub(super) fn reserve(&mut self, now: Instant) -> bool {
        let oldest = self.waiting.iter().find(|claim| claim.watches > 0);
        let Some(claim) = oldest.filter(|claim| self.reservation.is_none() && now >= claim.since + WAIT_MIN)
        else {
            return false;
        };
        let member = claim.member;
        let lasts = RESERVATION_MAX.min(claim.rtt * 2 + RESERVATION_MARGIN);
        self.reservation = Some(Reservation { member, until: now + lasts });
        self.move_to_back(member, now);
        true
    }

    /// Ends the reservation if its time is over.
    pub(super) fn expire(&mut self, now: Instant) {
        self.reservation.take_if(|reservation| now >= reservation.until);
    }

    pub(super) const fn reservation(&self) -> Option<Reservation> {
        self.reservation
    }

    pub(super) fn has_watcher(&self) -> bool {
        self.waiting.iter().any(|claim| claim.watches > 0)
    }

    fn move_to_back(&mut self, member: NodeId, now: Instant) {
        let index = self.waiting.iter().position(|claim| claim.member == member);
        let watching = index.and_then(|index| self.waiting.remove(index)).filter(|claim| claim.watches > 0);
        self.waiting.extend(watching.map(|claim| Claimant { since: now, ..claim }));
    }

    fn find(&mut self, member: NodeId) -> Option<&mut Claimant> {
        self.waiting.iter_mut().find(|claim| claim.member == member)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANN: NodeId = NodeId::from_bytes([1; 32]);
    const BOB: NodeId = NodeId::from_bytes([2; 32]);

    #[test]
    fn watchers_get_reservations_in_turn() {
        let (mut claims, mut now) = (Claims::default(), Instant::now());
        claims.watch_began(ANN, Duration::MAX / 4, now);
        claims.watch_began(BOB, Duration::ZERO, now);
        claims.watch_ended(ANN);
        claims.watch_began(ANN, Duration::MAX / 4, now);
        assert!(!claims.reserve(now));
        for expected in [ANN, BOB, ANN] {
            now += RESERVATION_MAX;
            claims.expire(now);
            assert!(claims.reserve(now) && !claims.reserve(now));
            assert_eq!(claims.reservation().unwrap().member, expected);
        }
    }
}
