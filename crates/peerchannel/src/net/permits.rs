//! How many requests a channel answers at a time: bounded in number, in bytes and for each member.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use peerchannel_wire::NodeId;

use super::exchange::REQUEST_MAX;

/// Requests of a channel that wait for the application or are being answered (a guess).
pub(super) const REQUESTS_MAX: usize = 64;

/// Of these, those of one member: half of the streams that its connection may have.
pub(super) const FROM_ONE_MAX: usize = 16;

/// Bytes of these requests: twice what may wait in a subscription.
const BYTES_MAX: usize = 32 * REQUEST_MAX;

/// Of these, those of one member.
const BYTES_FROM_ONE_MAX: usize = BYTES_MAX / 2;

// A permit is taken when a request is announced: one member alone must not keep the others out.
const _: () = assert!(FROM_ONE_MAX < REQUESTS_MAX && BYTES_FROM_ONE_MAX < BYTES_MAX);

/// The permits of one channel.
#[derive(Debug, Default)]
pub(super) struct Permits(Mutex<Taken>);

#[derive(Debug, Default)]
struct Taken {
    // Invariants: the sums of what is held by a `Permit`, of all members and of each.
    all: Sum,
    from: HashMap<NodeId, Sum>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Sum {
    requests: usize,
    bytes: usize,
}

impl Sum {
    /// With one request more, if that is not too much.
    fn with(self, bytes: usize, most: Self) -> Option<Self> {
        let more = Self { requests: self.requests + 1, bytes: self.bytes + bytes };
        (more.requests <= most.requests && more.bytes <= most.bytes).then_some(more)
    }

    fn without(self, bytes: usize) -> Self {
        Self { requests: self.requests - 1, bytes: self.bytes - bytes }
    }
}

/// Room for one request until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    permits: Arc<Permits>,
    from: NodeId,
    bytes: usize,
}

impl Permits {
    /// Room for a request of a member, if there is some.
    pub(super) fn take(self: &Arc<Self>, from: NodeId, bytes: usize) -> Option<Permit> {
        let mut taken = self.lock();
        let all = taken.all.with(bytes, Sum { requests: REQUESTS_MAX, bytes: BYTES_MAX })?;
        let one = taken.from.get(&from).copied().unwrap_or_default();
        let one = one.with(bytes, Sum { requests: FROM_ONE_MAX, bytes: BYTES_FROM_ONE_MAX })?;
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

    /// Takes permits until there are none, and tells how many there were.
    fn fill(permits: &Arc<Permits>, from: impl Fn(usize) -> u8, bytes: usize) -> Vec<Permit> {
        (0..).map_while(|n| permits.take(NodeId::from_bytes([from(n); 32]), bytes)).collect()
    }

    #[test]
    fn permits_are_bounded_in_number_in_bytes_and_for_each_member() {
        let check = |from: fn(usize) -> u8, bytes, expected| {
            let permits = Arc::default();
            assert_eq!(fill(&permits, from, bytes).len(), expected);
            // Those were dropped: there is as much room as before.
            assert_eq!(fill(&permits, from, bytes).len(), expected);
            assert!(permits.lock().from.is_empty());
        };
        check(|_| 1, 0, FROM_ONE_MAX);
        check(|n| u8::try_from(n).unwrap(), 0, REQUESTS_MAX);
        check(|_| 1, REQUEST_MAX, FROM_ONE_MAX);
        check(|n| u8::try_from(n).unwrap(), REQUEST_MAX, 32);
    }

    #[test]
    fn a_member_that_asks_too_much_keeps_nobody_out() {
        for bytes in [0, REQUEST_MAX] {
            let permits = Arc::default();
            let _greedy = fill(&permits, |_| 1, bytes);
            assert!(permits.take(NodeId::from_bytes([2; 32]), bytes).is_some());
        }
    }
}
