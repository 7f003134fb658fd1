//! Counters of sent traffic, including IP and UDP headers.

use std::collections::BTreeMap;
use std::ops::Sub;

/// IPv4 and UDP headers of one datagram, in bytes (RFC 791, RFC 768).
pub const HEADERS: u64 = 20 + 8;

/// The traffic that one address has sent, including lost datagrams.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Datagrams.
    pub datagrams: u64,
    /// Bytes, [`HEADERS`] included.
    pub bytes: u64,
    /// Number of datagrams by size in bytes, excluding headers. Bounded by the number of possible sizes.
    pub sizes: BTreeMap<usize, u64>,
}

impl Traffic {
    pub(crate) fn add(&mut self, size: usize) {
        self.datagrams += 1;
        self.bytes += size as u64 + HEADERS;
        *self.sizes.entry(size).or_default() += 1;
    }
}

impl Sub for Traffic {
    type Output = Self;

    /// Returns the traffic between two readings; `before` is the earlier one.
    fn sub(self, before: Self) -> Self {
        let earlier = |size: &usize| before.sizes.get(size).copied().unwrap_or(0);
        let sizes = self.sizes.iter().map(|(size, count)| (*size, count.saturating_sub(earlier(size))));
        Self {
            datagrams: self.datagrams.saturating_sub(before.datagrams),
            bytes: self.bytes.saturating_sub(before.bytes),
            sizes: sizes.filter(|(_, count)| *count > 0).collect(),
        }
    }
}
