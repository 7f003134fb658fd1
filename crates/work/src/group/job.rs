//! [`Job`], a message that a consumer group has assigned to this worker.

use std::borrow::Cow;
use std::fmt;
use std::panic::RefUnwindSafe;
use std::sync::Weak;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use peerchannel::channel::{ChannelName, Headers, Sequence};
use peerchannel::membership::MemberName;
use peerchannel::{Epoch, NodeId};

use super::frames::{JobFrame, Verdict};
use super::position::{Position, from_unix_ms};

/// A message that this worker must [`ack`](Self::ack) or [`fail`](Self::fail). Dropping it fails it.
///
/// The worker keeps the job for as long as it stays connected, so a job may take any time.
#[must_use = "dropping a job fails it"]
#[non_exhaustive]
pub struct Job {
    /// The channel in which the message was published.
    pub channel: ChannelName,
    /// The publisher. It was verified by the group's dispatcher, which is one of the workers.
    pub from: NodeId,
    /// The publisher's display name; empty if it is not known.
    pub name: MemberName,
    /// The publisher's epoch.
    pub epoch: Epoch,
    /// The sequence number. With `channel`, `from` and `epoch`, it identifies the message in all attempts.
    pub sequence: Sequence,
    /// The publish time by the publisher's clock.
    pub published: SystemTime,
    /// The message's key; empty if it has none.
    pub key: Bytes,
    /// The message's id, if it has one.
    pub id: Option<String>,
    /// The message's headers.
    pub headers: Headers,
    /// The message's body.
    pub payload: Bytes,
    /// The number of this attempt, starting at 1. A number can repeat after a crash or in a partition. It can
    /// exceed the group's [attempts](super::Group::attempts), because not all of them count.
    pub attempt: u32,
    // Its own `Drop` leaves the application free to move the other fields out.
    pub(super) lease: Lease,
}

/// The obligation to report a job's result.
pub(super) struct Lease {
    position: Position,
    /// `None` once the result is reported.
    worker: Option<Weak<dyn ResultSink>>,
}

/// The worker, as far as its jobs know it. The bounds keep [`Job`] `Send`, `Sync` and unwind safe.
pub(super) trait ResultSink: Send + Sync + RefUnwindSafe {
    fn finish(&self, position: Position, verdict: Verdict<'_>);
}

impl Job {
    /// Converts a frame from the dispatcher. Returns `None` if a field is invalid.
    pub(super) fn from_frame(frame: JobFrame, worker: Weak<dyn ResultSink>) -> Option<Self> {
        let position = Position::from(frame.position);
        let headers = frame.parse_headers()?;
        Some(Self {
            channel: ChannelName::new(&frame.channel).ok()?,
            from: NodeId::from_bytes(frame.from[..].try_into().ok()?),
            name: MemberName::new(&frame.name).unwrap_or_default(),
            epoch: Epoch::new(frame.epoch)?,
            sequence: Sequence::new(position.sequence)?,
            published: from_unix_ms(frame.published_ms),
            key: frame.key,
            id: frame.id,
            headers,
            payload: frame.payload,
            attempt: frame.attempt,
            lease: Lease { position, worker: Some(worker) },
        })
    }

    /// Acknowledges the message, so that the group does not offer it again.
    ///
    /// The acknowledgement is saved in the background, usually within a second.
    /// [`Consumer::close`](super::Consumer::close) waits for that.
    pub fn ack(mut self) {
        self.lease.report(Verdict::Acknowledge);
    }

    /// Fails this attempt. The group retries the message after a backoff, or dead-letters it with up to 512
    /// bytes of `reason`.
    pub fn fail(mut self, reason: impl AsRef<str>) {
        self.lease.report(Verdict::Fail(reason.as_ref()));
    }

    /// Fails this attempt like [`fail`](Self::fail), with `delay` instead of the backoff.
    pub fn retry_after(mut self, delay: Duration, reason: impl AsRef<str>) {
        self.lease.report(Verdict::RetryAfter(delay, reason.as_ref()));
    }

    /// Dead-letters the message without further attempts, with up to 512 bytes of `reason`.
    pub fn reject(mut self, reason: impl AsRef<str>) {
        self.lease.report(Verdict::Reject(reason.as_ref()));
    }

    /// Returns the job to the group, which offers it again at once. The attempt does not count.
    ///
    /// Use it at shutdown, after [`Consumer::stop`](super::Consumer::stop). Otherwise this worker may get the job
    /// again and again.
    pub fn release(mut self) {
        self.lease.report(Verdict::Release);
    }

    /// Returns the payload as text. Invalid UTF-8 is replaced with `U+FFFD`.
    #[must_use]
    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.payload)
    }
}

impl Lease {
    pub(super) fn report(&mut self, verdict: Verdict<'_>) {
        if let Some(worker) = self.worker.take().and_then(|worker| worker.upgrade()) {
            worker.finish(self.position, verdict);
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let reason = if std::thread::panicking() {
            "the handler panicked"
        } else {
            "the job was dropped without a result"
        };
        self.report(Verdict::Fail(reason));
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job")
            .field("channel", &self.channel)
            .field("from", &self.from.short())
            .field("sequence", &self.sequence)
            .field("attempt", &self.attempt)
            .finish_non_exhaustive()
    }
}
