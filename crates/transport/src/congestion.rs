//! Congestion control: quinn's Cubic and BBR, and a Cubic that tolerates random loss.
//!
//! Cubic treats every loss as congestion, so 1 % random loss limits it to a tenth of a typical home link. The
//! tolerant variant reports a loss to Cubic only if the `loss` module attributes it to congestion.
//! docs/operate/nat.md has the measurements.

mod loss;
#[cfg(test)]
mod model;

use std::any::Any;
use std::sync::Arc;

use peerchannel_runtime::time::StdInstant as Instant;
use quinn::congestion::{BbrConfig, Controller, ControllerFactory, ControllerMetrics, CubicConfig};
use quinn_proto::RttEstimator;

use self::loss::{Loss, LossClassifier, Rtt};

/// The algorithm that limits how fast a connection sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum CongestionControl {
    /// Cubic, modified to ignore random loss of up to 5 %, which it distinguishes from congestion by the RTT.
    #[default]
    LossTolerant,
    /// Cubic (RFC 9438).
    Cubic,
    /// quinn's experimental BBR.
    Bbr,
}

impl CongestionControl {
    pub(crate) fn factory(self, initial_window: u64) -> Arc<dyn ControllerFactory + Send + Sync> {
        let mut cubic = CubicConfig::default();
        cubic.initial_window(initial_window);
        match self {
            Self::LossTolerant => Arc::new(LossTolerantFactory(Arc::new(cubic))),
            Self::Cubic => Arc::new(cubic),
            // Its initial window is larger anyway.
            Self::Bbr => Arc::new(BbrConfig::default()),
        }
    }
}

struct LossTolerantFactory(Arc<CubicConfig>);

impl ControllerFactory for LossTolerantFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let cubic = self.0.clone().build(now, current_mtu);
        Box::new(LossTolerant { cubic, classifier: LossClassifier::new(now) })
    }
}

struct LossTolerant {
    cubic: Box<dyn Controller>,
    classifier: LossClassifier,
}

impl Controller for LossTolerant {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.classifier.on_ack(now, sent, bytes, Rtt { smoothed: rtt.get(), min: rtt.min() });
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        let is_ecn_mark = lost_bytes == 0;
        if is_ecn_mark || self.classifier.on_loss(now, lost_bytes) == Loss::Congestion || is_persistent {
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
        Box::new(Self { cubic: self.cubic.clone_box(), classifier: self.classifier.clone() })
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
        let (mut classifier, min) = (LossClassifier::new(start), Duration::from_millis(100));
        let smoothed = if is_queueing { 2 * min } else { min };
        classifier.on_ack(start + smoothed, start, 1200, Rtt { smoothed, min });
        let mut controller = LossTolerant { cubic, classifier };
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
