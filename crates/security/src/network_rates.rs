//! Per-network rate limiting with token buckets.

use std::net::IpAddr;
use std::time::Duration;

use crate::network::Prefix;
use crate::recent::Recent;
use crate::token_bucket::TokenBucket;

/// Maximum number of networks that have a token bucket (about 450 KB). An attacker with more networks can
/// evict buckets. Each evicted network then starts again with a full bucket.
const NETWORKS_MAX: usize = 4096;

/// A token bucket for each network: /24 of IPv4, /48 of IPv6.
///
/// ```
/// use std::time::Duration;
///
/// use peerchannel_security::NetworkRates;
///
/// let mut rates = NetworkRates::new(2, Duration::from_secs(2));
/// let (start, ip) = (Duration::ZERO, "192.0.2.1".parse()?);
/// assert!(rates.take(start, ip) && rates.take(start, ip) && !rates.take(start, ip));
/// assert!(rates.take(start, "198.51.100.1".parse()?), "another network");
/// assert!(rates.take(start + Duration::from_secs(1), ip));
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
#[derive(Debug)]
pub struct NetworkRates {
    // The initial bucket of a network without an entry.
    full: TokenBucket,
    buckets: Recent<Prefix, TokenBucket>,
}

impl NetworkRates {
    /// Creates a limiter whose buckets hold `burst` tokens (at least one) and refill within `window`.
    #[must_use]
    pub fn new(burst: u32, window: Duration) -> Self {
        Self { full: TokenBucket::new(burst, window), buckets: Recent::new(NETWORKS_MAX, window) }
    }

    /// Takes a token for the network of `ip`. Returns `false` if there is none. `now` is measured from any
    /// fixed origin.
    pub fn take(&mut self, now: Duration, ip: IpAddr) -> bool {
        let prefix = Prefix::of(ip);
        let mut bucket = self.buckets.get(now, &prefix).unwrap_or(&self.full).clone();
        let allowed = bucket.take(now);
        if allowed {
            self.buckets.put(now, prefix, bucket);
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_refill_at_steady_rate() {
        let mut rates = NetworkRates::new(100, Duration::from_secs(10));
        let ip = "2001:db8::1".parse().unwrap();
        let mut taken = |ms| {
            let now = Duration::from_millis(ms);
            std::iter::repeat_with(|| rates.take(now, ip)).take_while(|able| *able).count()
        };
        assert_eq!([0, 50, 100, 1100, 60_000].map(&mut taken), [100, 0, 1, 10, 100]);
    }
}
