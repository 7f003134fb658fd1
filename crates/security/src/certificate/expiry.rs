//! [`Expiry`]: when a certificate ends, and when somebody should be told.

use std::time::Duration;

use super::terms::Terms;
use super::{CLOCK_SKEW, CertificateFault, subject};

/// The longest notice of an expiry.
const NOTICE_MAX: Duration = Duration::from_hours(30 * 24);

/// The end of a certificate's validity. Times are since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expiry {
    at: Duration,
    notice: Duration,
}

impl Expiry {
    pub(super) fn of(certificate: &[u8]) -> Result<Self, CertificateFault> {
        let terms = Terms::read(certificate)?;
        let at = subject::expires(certificate)?;
        // A renewal that works comes first: an inviter's at half the lifetime, and usually a CA's at two thirds.
        let notice = match terms.renewal {
            Some(renewal) => renewal.lifetime / 5 * 2,
            None => at.saturating_sub(Duration::from_secs(terms.since)) / 4,
        };
        Ok(Self { at, notice: notice.min(NOTICE_MAX) })
    }

    /// Returns the end of the validity.
    #[must_use]
    pub const fn at(self) -> Duration {
        self.at
    }

    /// Returns whether the certificate should have been renewed by `now`.
    #[must_use]
    pub fn is_near(self, now: Duration) -> bool {
        now >= self.at.saturating_sub(self.notice)
    }

    /// Returns whether members refuse the certificate at `now`.
    #[must_use]
    pub fn has_passed(self, now: Duration) -> bool {
        now > self.at.saturating_add(CLOCK_SKEW)
    }
}
