//! One direction of a host's line: a rate limit with a drop-tail queue.

use std::time::Duration;

use tokio::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct Line {
    /// Bits per second.
    rate: Option<u64>,
    /// The time at which the line will have sent all queued datagrams.
    free: Option<Instant>,
}

impl Line {
    pub(crate) const fn set_rate(&mut self, rate: u64) {
        self.rate = Some(rate);
    }

    pub(crate) const fn is_limited(&self) -> bool {
        self.rate.is_some()
    }

    /// Queues a datagram of `len` bytes, and returns when its last bit has passed. Returns `None` if it would wait for
    /// longer than `queue`. `default_rate` applies if the line has no rate of its own.
    pub(crate) fn pass(
        &mut self,
        now: Instant,
        len: usize,
        default_rate: Option<u64>,
        queue: Duration,
    ) -> Option<Instant> {
        let Some(rate) = self.rate.or(default_rate) else { return Some(now) };
        let begins = self.free.map_or(now, |free| free.max(now));
        if begins - now > queue {
            return None;
        }
        let bits = (len as u64 + crate::HEADERS) * 8;
        self.free = Some(begins + Duration::from_nanos(bits * 1_000_000_000 / rate.max(1)));
        self.free
    }
}
