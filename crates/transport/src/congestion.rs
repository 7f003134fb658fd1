//! Congestion control: quinn's Cubic and BBR, and a Cubic that tolerates random loss.
//!
//! Cubic treats every loss as congestion, so 1 % random loss limits it to a tenth of a typical home link. The
//! tolerant variant reports a loss to Cubic only if a queue has built up or the loss rate is high.
//! Distinguishing the two kinds of loss by delay follows TCP Veno (Fu and Liew, IEEE JSAC 2003). docs/nat.md
//! has the measurements.

use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

use quinn::congestion::{BbrConfig, Controller, ControllerFactory, ControllerMetrics, CubicConfig};
use quinn_proto::RttEstimator;

/// Threshold for detecting queueing delay. A queue has built up if the smoothed RTT exceeds
/// `min_rtt + min_rtt / QUEUE_DIVISOR`.
const QUEUE_DIVISOR: u32 = 4;

/// Loss rate above which loss counts as congestion even without queueing delay. Traffic policers and shallow
/// buffers cause such loss.
const LOSS_RATE_MAX: f64 = 0.05;

/// Number of bytes over which the moving average of the loss rate is taken: about 200 packets.
const LOSS_MEMORY_BYTES: f64 = 256.0 * 1024.0;

/// The algorithm that limits how fast a connection sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum CongestionControl {
    /// Cubic, modified to ignore loss rates of up to 5 % as long as the RTT shows no queueing delay.
    #[default]
    LossTolerant,
    /// Cubic (RFC 9438).
    Cubic,
    /// quinn's experimental BBR.
    Bbr,
}

impl CongestionControl {
    pub(crate) fn factory(self) -> Arc<dyn ControllerFactory + Send + Sync> {
        match self {
            Self::LossTolerant => Arc::new(LossTolerantFactory),
            Self::Cubic => Arc::new(CubicConfig::default()),
            Self::Bbr => Arc::new(BbrConfig::default()),
        }
    }
}

struct LossTolerantFactory;

impl ControllerFactory for LossTolerantFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let cubic = Arc::new(CubicConfig::default()).build(now, current_mtu);
        Box::new(LossTolerant { cubic, is_queueing: false, loss_rate: 0.0 })
    }
}

struct LossTolerant {
    cubic: Box<dyn Controller>,
    is_queueing: bool,
    loss_rate: f64,
}

impl LossTolerant {
    /// Updates the moving average of the loss rate with `bytes` of traffic. `lost` is 1 if these bytes were
    /// lost, and 0 if they were acknowledged.
    fn sample(&mut self, bytes: u64, lost: f64) {
        let weight = (f64::from(u32::try_from(bytes).unwrap_or(u32::MAX)) / LOSS_MEMORY_BYTES).min(1.0);
        self.loss_rate += (lost - self.loss_rate) * weight;
    }
}

impl Controller for LossTolerant {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.is_queueing = rtt.get() > rtt.min() + rtt.min() / QUEUE_DIVISOR;
        self.sample(bytes, 0.0);
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.sample(lost_bytes, 1.0);
        // An event without lost bytes is an ECN mark.
        if is_persistent || lost_bytes == 0 || self.is_queueing || self.loss_rate > LOSS_RATE_MAX {
            self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.cubic.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window()
    }

    fn metrics(&self) -> ControllerMetrics {
        self.cubic.metrics()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { cubic: self.cubic.clone_box(), ..*self })
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns whether a loss under these conditions shrinks the congestion window.
    fn backs_off(is_queueing: bool, is_persistent: bool, lost_bytes: u64) -> bool {
        let start = Instant::now();
        let cubic = Arc::new(CubicConfig::default()).build(start, 1200);
        let mut controller = LossTolerant { cubic, is_queueing, loss_rate: 0.0 };
        let (before, later) = (controller.window(), start + Duration::from_secs(1));
        controller.on_congestion_event(later, later, is_persistent, lost_bytes);
        controller.window() < before
    }

    #[test]
    fn loss_is_ignored_only_at_low_rate_without_queueing_delay() {
        assert!(!backs_off(false, false, 1200));
        assert!(backs_off(true, false, 1200), "a queue");
        assert!(backs_off(false, false, 20 * 1200), "heavy loss");
        assert!(backs_off(false, true, 1200), "persistent congestion");
        assert!(backs_off(false, false, 0), "ECN");
    }
}
