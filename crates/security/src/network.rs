//! Grouping of IP addresses by network prefix, and fair sharing of a limited resource among those networks.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The presumed network of an address: /24 of IPv4, /48 of IPv6 (docs/protocol.md section 2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Prefix {
    V4([u8; 3]),
    V6([u8; 6]),
}

impl Prefix {
    pub(crate) fn of(ip: IpAddr) -> Self {
        match ip {
            IpAddr::V4(ip) => {
                let [a, b, c, _] = ip.octets();
                Self::V4([a, b, c])
            }
            IpAddr::V6(ip) => Self::of_v6(ip),
        }
    }

    fn of_v6(ip: Ipv6Addr) -> Self {
        // A dual-stack socket shows IPv4 peers as ::ffff:a.b.c.d.
        if let Some(ip) = ip.to_ipv4_mapped() {
            return Self::of(IpAddr::V4(ip));
        }
        let [a, b, c, d, e, f, ..] = ip.octets();
        Self::V6([a, b, c, d, e, f])
    }
}

/// Divides a limited resource among networks: /24 of IPv4, /48 of IPv6.
///
/// A network gets at most half of what the others leave free, so capacity remains for a latecomer even if an
/// attacker controls two or three networks. Only networks that hold a share are tracked, so memory is bounded
/// by the resource's limit.
///
/// ```
/// use peerchannel_security::NetworkShares;
///
/// let shares = NetworkShares::default();
/// let first = shares.take("192.0.2.1".parse()?, 2);
/// assert!(first.is_some());
/// assert!(shares.take("192.0.2.2".parse()?, 2).is_none(), "the same network");
/// assert!(shares.take("198.51.100.1".parse()?, 2).is_some(), "another one");
/// drop(first);
/// assert!(shares.take("192.0.2.2".parse()?, 2).is_some());
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
#[derive(Debug, Default)]
pub struct NetworkShares {
    taken: Taken,
}

// Shares are released wherever they are dropped, which requires a lock.
type Taken = Arc<Mutex<Counts>>;

#[derive(Debug, Default)]
struct Counts {
    // Invariant: no zeros.
    of: BTreeMap<Prefix, usize>,
    // Invariant: the sum of all counts.
    all: usize,
}

/// Returns how many of `max` units one network may hold while other networks hold `others`. The limit is half
/// of the remaining units, but at least one if any remain.
pub(crate) fn fair_share(max: usize, others: usize) -> usize {
    let left = max.saturating_sub(others);
    (left / 2).max(1).min(left)
}

/// One unit of the resource, held by a network and released on drop.
#[derive(Debug)]
#[must_use = "a share is given back when it is dropped"]
pub struct NetworkShare {
    taken: Taken,
    prefix: Prefix,
}

impl NetworkShares {
    /// Takes one of `max` units for the network of `ip`. Returns `None` if that network is at its limit.
    pub fn take(&self, ip: IpAddr, max: usize) -> Option<NetworkShare> {
        let prefix = Prefix::of(ip);
        let mut taken = lock(&self.taken);
        let count = taken.of.get(&prefix).copied().unwrap_or(0);
        if count >= fair_share(max, taken.all - count) {
            return None;
        }
        taken.of.insert(prefix, count + 1);
        taken.all += 1;
        Some(NetworkShare { taken: self.taken.clone(), prefix })
    }
}

impl Drop for NetworkShare {
    fn drop(&mut self) {
        let mut taken = lock(&self.taken);
        let Some(count) = taken.of.get_mut(&self.prefix) else { return };
        *count -= 1;
        if *count == 0 {
            taken.of.remove(&self.prefix);
        }
        taken.all -= 1;
    }
}

fn lock(taken: &Taken) -> MutexGuard<'_, Counts> {
    taken.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_in_one_network_cannot_take_more_than_that_networks_share() {
        let shares = NetworkShares::default();
        let take = |ip: &str| shares.take(ip.parse().unwrap(), 4);
        let (_one, two) = (take("192.0.2.1").unwrap(), take("::ffff:192.0.2.9").unwrap());
        assert!(take("192.0.2.3").is_none());
        assert!(take("192.0.3.3").is_some() && take("2001:db8::1").is_some());
        drop(two);
        assert!(take("192.0.2.3").is_some());
    }

    #[test]
    fn each_network_gets_half_of_the_remaining_capacity() {
        let shares = NetworkShares::default();
        let mut held = Vec::new();
        let counts = ["192.0.2.1", "2001:db8::1", "198.51.100.1", "203.0.113.1"].map(|ip| {
            let before = held.len();
            held.extend(std::iter::from_fn(|| shares.take(ip.parse().unwrap(), 64)));
            held.len() - before
        });
        assert_eq!(counts, [32, 16, 8, 4]);
    }

    #[test]
    fn entry_for_a_network_is_removed_once_all_its_shares_are_released() {
        let shares = NetworkShares::default();
        for host in 0..100 {
            let _share = shares.take(IpAddr::from([10, 0, host, 1]), 2).unwrap();
        }
        let taken = lock(&shares.taken);
        assert!(taken.of.is_empty() && taken.all == 0);
    }
}
