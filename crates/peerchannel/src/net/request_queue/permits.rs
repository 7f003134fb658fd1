//! Limits on the concurrent incoming requests of a channel, by count and by bytes, in total and per member.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use peerchannel_wire::NodeId;

use super::REQUEST_MAX;

/// Maximum number of requests per channel that are queued or being answered (a guess).
const REQUESTS_MAX: usize = 64;

/// Maximum number of concurrent requests from one member. It is half of the QUIC stream limit of a
/// connection.
pub(crate) const REQUESTS_PER_MEMBER_MAX: usize = 16;

/// Maximum total bytes of a channel's concurrent requests: twice the size of a subscription queue.
const BYTES_MAX: usize = 32 * REQUEST_MAX;

/// Maximum bytes of one member's concurrent requests.
const BYTES_PER_MEMBER_MAX: usize = BYTES_MAX / 2;

// A permit is taken as soon as a request is announced, so one member must not be able to take them all.
const _: () = assert!(REQUESTS_PER_MEMBER_MAX < REQUESTS_MAX && BYTES_PER_MEMBER_MAX < BYTES_MAX);

/// The accounting of one channel's concurrent requests, which issues their permits.
#[derive(Debug, Default)]
pub(super) struct Permits(Mutex<Taken>);

#[derive(Debug, Default)]
struct Taken {
    // Invariant: `all` is the sum over all live `Permit`s, and `from` the sum per member.
    all: Sum,
    from: HashMap<NodeId, Sum>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Sum {
    requests: usize,
    bytes: usize,
}

impl Sum {
    /// Returns the totals after adding one request of `bytes`, or `None` if they would exceed the limits in
    /// `most`.
    fn with(self, bytes: usize, most: Self) -> Option<Self> {
        let more = Self { requests: self.requests + 1, bytes: self.bytes + bytes };
        (more.requests <= most.requests && more.bytes <= most.bytes).then_some(more)
    }

    fn without(self, bytes: usize) -> Self {
        Self { requests: self.requests - 1, bytes: self.bytes - bytes }
    }
}

/// Capacity for one request, released on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    permits: Arc<Permits>,
    from: NodeId,
    bytes: usize,
}

impl Permits {
    /// Reserves capacity for a member's request, or returns `None` at a limit.
    pub(super) fn take(self: &Arc<Self>, from: NodeId, bytes: usize) -> Option<Permit> {
        let mut taken = self.lock();
        let all = taken.all.with(bytes, Sum { requests: REQUESTS_MAX, bytes: BYTES_MAX })?;
        let one = taken.from.get(&from).copied().unwrap_or_default();
        let one = one.with(bytes, Sum { requests: REQUESTS_PER_MEMBER_MAX, bytes: BYTES_PER_MEMBER_MAX })?;
        taken.all = all;
        taken.from.insert(from, one);
        Some(Permit { permits: self.clone(), from, bytes })
    }

    fn lock(&self) -> MutexGuard<'_, Taken> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut taken = self.permits.lock();
        taken.all = taken.all.without(self.bytes);
        if let Some(one) = taken.from.get_mut(&self.from) {
            *one = one.without(self.bytes);
            if *one == Sum::default() {
                taken.from.remove(&self.from);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes permits until none is left, and returns them.
    fn fill(permits: &Arc<Permits>, from: impl Fn(usize) -> u8, bytes: usize) -> Vec<Permit> {
        (0..).map_while(|n| permits.take(NodeId::from_bytes([from(n); 32]), bytes)).collect()
    }

    #[test]
    fn permits_are_limited_per_member_and_by_total_count_and_size() {
        let check = |from: fn(usize) -> u8, bytes, expected| {
            let permits = Arc::default();
            assert_eq!(fill(&permits, from, bytes).len(), expected);
            // The first permits were dropped, so the full capacity is available again.
            assert_eq!(fill(&permits, from, bytes).len(), expected);
            assert!(permits.lock().from.is_empty());
        };
        check(|_| 1, 0, REQUESTS_PER_MEMBER_MAX);
        check(|n| u8::try_from(n).unwrap(), 0, REQUESTS_MAX);
        check(|_| 1, REQUEST_MAX, REQUESTS_PER_MEMBER_MAX);
        check(|n| u8::try_from(n).unwrap(), REQUEST_MAX, 32);
    }

    #[test]
    fn greedy_member_does_not_block_others() {
        for bytes in [0, REQUEST_MAX] {
            let permits = Arc::default();
            let _greedy = fill(&permits, |_| 1, bytes);
            assert!(permits.take(NodeId::from_bytes([2; 32]), bytes).is_some());
        }
    }
}
