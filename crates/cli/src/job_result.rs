//! The result of an attempt at a job, shared by `consume` and `node --json`.

use std::time::Duration;

use peerchannel_work::Job;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum JobResult {
    Acknowledged,
    Failed(String, Retry),
    /// The attempt does not count.
    Released,
}

/// When a failed job runs again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retry {
    AfterBackoff,
    After(Duration),
    Never,
}

impl JobResult {
    pub(crate) fn apply(self, job: Job) {
        match self {
            Self::Acknowledged => job.ack(),
            Self::Failed(reason, Retry::AfterBackoff) => job.fail(reason),
            Self::Failed(reason, Retry::After(delay)) => job.retry_after(delay, reason),
            Self::Failed(reason, Retry::Never) => job.reject(reason),
            Self::Released => job.release(),
        }
    }
}
