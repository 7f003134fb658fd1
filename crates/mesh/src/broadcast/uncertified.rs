//! A bounded buffer for batches that arrived before the certificate of their publisher.
//!
//! The member record normally follows within a round trip. Digests recover any batch that is dropped here.

use std::collections::VecDeque;
use std::time::Duration;

use peerchannel_wire::{Flood, NodeId};

use crate::input::LinkId;
use crate::time::Time;

/// Maximum bytes of batches that wait for their publishers' certificates. A guess: enough for a hundred
/// members that join and publish at the same time.
const WAITING_BYTES_MAX: usize = 1 << 20;

/// Maximum time for which a batch is buffered while it waits for its publisher's certificate. After that the
/// batch is dropped, and a later digest exchange recovers it.
const WAITING_MAX: Duration = Duration::from_secs(10);

/// The batches that wait for their publishers' certificates.
#[derive(Debug, Default)]
pub(crate) struct UncertifiedBatches {
    // Invariant: sorted by arrival, the oldest first.
    waiting: VecDeque<Waiting>,
    // Invariant: the sum of the sizes of `waiting`.
    waiting_bytes: usize,
}

#[derive(Debug)]
struct Waiting {
    since: Time,
    from: LinkId,
    flood: Flood,
}

impl Waiting {
    /// Returns the memory that the entry takes, including overhead, so that small batches are bounded too.
    fn size(&self) -> usize {
        size_of::<Self>() + self.flood.batch.encoded().len()
    }
}

impl UncertifiedBatches {
    /// Buffers a batch. Returns `false` if batches had to be dropped to stay within the limit.
    pub(crate) fn push(&mut self, now: Time, from: LinkId, flood: Flood) -> bool {
        self.expire(now);
        let waiting = Waiting { since: now, from, flood };
        self.waiting_bytes += waiting.size();
        self.waiting.push_back(waiting);
        let fits = self.waiting_bytes <= WAITING_BYTES_MAX;
        while self.waiting_bytes > WAITING_BYTES_MAX && self.drop_oldest() {}
        fits
    }

    fn drop_oldest(&mut self) -> bool {
        let oldest = self.waiting.pop_front();
        self.waiting_bytes -= oldest.as_ref().map_or(0, Waiting::size);
        oldest.is_some()
    }

    /// Removes and returns the batches of a publisher, each with the link that it arrived on.
    pub(crate) fn take_from(&mut self, node: NodeId) -> Vec<(LinkId, Flood)> {
        let all = std::mem::take(&mut self.waiting).into_iter();
        let (ready, rest): (Vec<_>, Vec<_>) = all.partition(|waiting| waiting.flood.stream.origin == node);
        self.waiting = rest.into();
        self.recount_bytes();
        ready.into_iter().map(|waiting| (waiting.from, waiting.flood)).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn expire(&mut self, now: Time) {
        while self.waiting.front().is_some_and(|oldest| now.since(oldest.since) >= WAITING_MAX) {
            self.drop_oldest();
        }
    }

    fn recount_bytes(&mut self) {
        self.waiting_bytes = self.waiting.iter().map(Waiting::size).sum();
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::Route;

    use super::*;
    use crate::broadcast::env::tests::{Lower, flood};

    #[test]
    fn oldest_batches_are_dropped_by_size_and_age() {
        let stream = Lower::new().stream(1);
        let mut buffer = UncertifiedBatches::default();
        for link in 1..=3 {
            let batch = flood(&stream, link, WAITING_BYTES_MAX / 3, Route::AllLinks);
            assert_eq!(buffer.push(Time::ZERO + Duration::from_secs(link), LinkId(link), batch), link < 3);
        }
        buffer.expire(Time::ZERO + Duration::from_secs(2) + WAITING_MAX);
        let left: Vec<_> = buffer.take_from(stream.origin).into_iter().map(|(link, _)| link).collect();
        assert_eq!((left, buffer.waiting_bytes), (vec![LinkId(3)], 0));
    }
}
