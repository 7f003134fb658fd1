//! The last two diagnostics reports of one member, and the state and rates derived from them.

use std::time::Duration;

use peerchannel::{Diagnostics, DiagnosticsError, LinkDiagnostics};
use tokio::time::Instant;

use crate::clock::per_second;
use crate::topology::{Counters, Rates, ReportState};

/// Age at which a member's report becomes stale. The member has then missed two polls and counts as
/// unreachable.
const FRESH: Duration = Duration::from_millis(3500);

/// The outcome of polling one member.
#[derive(Debug, Clone, Default)]
pub(crate) struct Readings {
    latest: Option<(Instant, Diagnostics)>,
    previous: Option<Diagnostics>,
    // The state implied by the last request's error, if it failed.
    failure: Option<ReportState>,
}

impl Readings {
    pub(crate) fn record(&mut self, now: Instant, outcome: Result<Diagnostics, DiagnosticsError>) {
        self.failure = match outcome {
            Ok(report) => {
                // Counters reset when the member restarts.
                let previous = self.latest.take().map(|(_, previous)| previous);
                self.previous = previous.filter(|previous| previous.uptime < report.uptime);
                self.latest = Some((now, report));
                None
            }
            Err(DiagnosticsError::Unsupported) => Some(ReportState::Unsupported),
            Err(DiagnosticsError::Disabled | DiagnosticsError::Forbidden(_)) => Some(ReportState::Disabled),
            Err(DiagnosticsError::Busy) => Some(ReportState::Pending),
            Err(_) => Some(ReportState::Unreachable),
        };
    }

    pub(crate) fn state(&self, now: Instant) -> ReportState {
        match (self.report(now), self.failure, &self.latest) {
            (Some(_), ..) => ReportState::Ok,
            (None, Some(failure), _) => failure,
            (None, None, Some(_)) => ReportState::Unreachable,
            (None, None, None) => ReportState::Pending,
        }
    }

    /// Returns whether a topology snapshot needs no further polls of this member. That is the case once the
    /// member has sent two reports, or a poll has failed.
    pub(crate) const fn is_settled(&self) -> bool {
        self.previous.is_some() || self.failure.is_some()
    }

    /// Returns the latest report, unless it is stale.
    pub(crate) fn report(&self, now: Instant) -> Option<&Diagnostics> {
        self.latest.as_ref().filter(|(at, _)| now.duration_since(*at) <= FRESH).map(|(_, report)| report)
    }

    pub(crate) fn counters(&self, now: Instant) -> Option<Counters> {
        let report = self.report(now)?;
        let rate = |counter: fn(&Diagnostics) -> u64| self.rate(|report| Some(counter(report)));
        let rates = || {
            Some(Rates {
                published: rate(|report| report.published)?,
                delivered: rate(|report| report.delivered)?,
                bytes_in: rate(|report| report.bytes_in)?,
                bytes_out: rate(|report| report.bytes_out)?,
            })
        };
        Some(Counters {
            version: report.version.clone(),
            published: report.published,
            delivered: report.delivered,
            gaps: report.gaps,
            dropped: report.dropped,
            backlog_bytes: report.backlog_bytes,
            queue_bytes: report.links.iter().fold(0, |sum, link| sum.saturating_add(link.queue_bytes)),
            retained_bytes: report.retained_bytes,
            rates: rates(),
        })
    }

    /// Returns the bytes per second sent and received on a link of the latest report.
    pub(crate) fn link_rates(&self, link: &LinkDiagnostics) -> (Option<f64>, Option<f64>) {
        let rate = |counter: fn(&LinkDiagnostics) -> u64| {
            self.rate(|report| report.links.iter().find(|other| other.neighbor == link.neighbor).map(counter))
        };
        (rate(|link| link.bytes_out), rate(|link| link.bytes_in))
    }

    /// Returns why the member is slow, if its own reports show that it is.
    pub(crate) fn slowness(&self, now: Instant) -> Option<&'static str> {
        let report = self.report(now)?;
        if self.rate(|report| Some(report.dropped)).is_some_and(|rate| rate > 0.0) {
            Some("its application reads too slowly and loses messages")
        } else {
            report.backlogged.then_some("its application is behind in reading")
        }
    }

    /// Returns a counter's increase per second, to one decimal, or `None` if it was reset.
    fn rate(&self, counter: impl Fn(&Diagnostics) -> Option<u64>) -> Option<f64> {
        let ((_, latest), previous) = (self.latest.as_ref()?, self.previous.as_ref()?);
        let growth = counter(latest)?.checked_sub(counter(previous)?)?;
        Some(per_second(growth, latest.uptime.checked_sub(previous.uptime)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(uptime_s: u64, published: u64) -> Diagnostics {
        let mut report = Diagnostics::default();
        (report.uptime, report.published) = (Duration::from_secs(uptime_s), published);
        report
    }

    #[test]
    fn rates_are_based_on_member_uptime_and_reset_when_it_restarts() {
        let (mut readings, now) = (Readings::default(), Instant::now());
        let mut rate_after = |report| {
            readings.record(now, Ok(report));
            readings.counters(now).unwrap().rates.map(|rates| rates.published)
        };
        assert_eq!(rate_after(report(10, 100)), None);
        assert_eq!(rate_after(report(12, 105)), Some(2.5));
        assert_eq!(rate_after(report(1, 500)), None);
        assert_eq!(rate_after(report(2, 499)), None);
        assert_eq!(rate_after(report(3, u64::MAX)).map(f64::is_finite), Some(true));
    }

    #[test]
    fn member_is_shown_as_unreachable_when_its_last_report_is_stale() {
        let (mut readings, now) = (Readings::default(), Instant::now());
        assert_eq!(readings.state(now), ReportState::Pending);
        readings.record(now, Ok(report(1, 0)));
        assert_eq!(readings.state(now + 2 * FRESH), ReportState::Unreachable);
        readings.record(now, Err(DiagnosticsError::Busy));
        assert_eq!(readings.state(now + FRESH), ReportState::Ok);
        assert_eq!(readings.state(now + 2 * FRESH), ReportState::Pending);
        readings.record(now, Err(DiagnosticsError::Unsupported));
        assert_eq!(readings.state(now + 2 * FRESH), ReportState::Unsupported);
    }
}
