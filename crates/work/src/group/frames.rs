//! The frames on the stream between a worker and its dispatcher (docs/protocol.md section 10.2).

use std::time::Duration;

use bytes::Bytes;
use peerchannel::Message;
use peerchannel::channel::{DUE_HEADER, Headers};
use prost::{Enumeration, Oneof};

use super::checkpoint::FinishedId;
use super::position::{Position, WirePosition, id_hash, millis, unix_ms};

/// Maximum length of a failure's reason in bytes. It leaves room in a dead letter's headers.
const REASON_MAX: usize = 512;

/// One frame. A frame without content is a heartbeat.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Envelope {
    #[prost(oneof = "Frame", tags = "1, 2, 3, 4, 5, 6, 7, 8")]
    pub(super) frame: Option<Frame>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(super) enum Frame {
    /// To a worker: run this job.
    #[prost(message, tag = "1")]
    Job(Box<JobFrame>),
    /// To a worker: a stored checkpoint includes this many of the results sent on this stream.
    #[prost(uint64, tag = "2")]
    Saved(u64),
    /// To a worker, in reply to `Slots(0)`: no more jobs follow.
    #[prost(bool, tag = "3")]
    Drained(bool),
    /// To a worker: the group has finished every message that it could read. `false` if some may be missing.
    #[prost(bool, tag = "4")]
    CaughtUp(bool),
    /// To the dispatcher: the state of a job.
    #[prost(message, tag = "5")]
    Report(Report),
    /// To the dispatcher: the worker's concurrency. The first such frame ends the worker's initial reports.
    #[prost(uint32, tag = "6")]
    Slots(u32),
    /// To the dispatcher: the encoded checkpoint of a worker that was the dispatcher before.
    #[prost(bytes = "bytes", tag = "7")]
    Handover(Bytes),
    /// To a worker: the group is paused.
    #[prost(bool, tag = "8")]
    Paused(bool),
}

/// A message, and the number of the attempt to process it.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct JobFrame {
    #[prost(message, required, tag = "1")]
    pub(super) position: WirePosition,
    #[prost(uint32, tag = "2")]
    pub(super) attempt: u32,
    #[prost(string, tag = "3")]
    pub(super) channel: String,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) from: Bytes,
    #[prost(string, tag = "5")]
    pub(super) name: String,
    #[prost(uint64, tag = "6")]
    pub(super) epoch: u64,
    #[prost(uint64, tag = "7")]
    pub(super) published_ms: u64,
    #[prost(bytes = "bytes", tag = "8")]
    pub(super) key: Bytes,
    #[prost(bytes = "bytes", tag = "9")]
    pub(super) payload: Bytes,
    #[prost(message, repeated, tag = "10")]
    pub(super) headers: Vec<Header>,
    #[prost(string, optional, tag = "11")]
    pub(super) id: Option<String>,
    /// What the group remembers of `id`.
    #[prost(message, optional, tag = "12")]
    pub(super) id_record: Option<FinishedId>,
    /// Whether the job is a dead letter that was sent back.
    #[prost(bool, tag = "13")]
    pub(super) is_returned: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Header {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) value: String,
}

impl JobFrame {
    pub(super) fn new(position: Position, message: &Message) -> Self {
        let header = |(name, value): (&str, &str)| Header { name: name.to_owned(), value: value.to_owned() };
        Self {
            position: position.into(),
            attempt: 0,
            channel: message.channel.as_str().to_owned(),
            from: Bytes::copy_from_slice(message.from.as_bytes()),
            name: message.name.as_str().to_owned(),
            epoch: message.epoch.get(),
            published_ms: unix_ms(message.published),
            headers: message.headers.iter().map(header).collect(),
            id: message.id().map(str::to_owned),
            id_record: id_hash(message)
                .map(|hash| FinishedId { hash, published_ms: unix_ms(message.published) }),
            // A job that waits must not keep the buffer of a whole batch alive.
            key: Bytes::copy_from_slice(&message.key),
            payload: Bytes::copy_from_slice(&message.payload),
            is_returned: false,
        }
    }

    /// Returns the bytes of the payload and the headers.
    pub(super) fn size(&self) -> usize {
        self.payload.len() + self.headers.iter().map(|it| it.name.len() + it.value.len()).sum::<usize>()
    }

    /// Returns the time before which the job must not start, in ms since 1970, or why that is invalid.
    pub(super) fn due_ms(&self) -> Result<u64, String> {
        match self.headers.iter().rfind(|header| header.name == DUE_HEADER) {
            Some(Header { value, .. }) if !self.is_returned => value
                .parse()
                .map_err(|_| format!("the header {DUE_HEADER} must be ms since 1970, not {value:?}")),
            _ => Ok(0),
        }
    }

    /// Returns the headers, or `None` if they are invalid.
    pub(super) fn parse_headers(&self) -> Option<Headers> {
        let mut headers = Headers::new();
        for header in &self.headers {
            headers.append(&header.name, &header.value).ok()?;
        }
        Some(headers)
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Report {
    #[prost(message, required, tag = "1")]
    pub(super) position: WirePosition,
    #[prost(uint32, tag = "2")]
    pub(super) attempt: u32,
    #[prost(enumeration = "Outcome", tag = "3")]
    pub(super) outcome: i32,
    /// Why the job failed.
    #[prost(string, tag = "4")]
    pub(super) reason: String,
    /// The message's key, if the job is running.
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) key: Bytes,
    #[prost(message, optional, tag = "6")]
    pub(super) id: Option<FinishedId>,
    /// The delay that the handler of a failed job has chosen instead of the backoff.
    #[prost(uint64, optional, tag = "7")]
    pub(super) retry_after_ms: Option<u64>,
    /// Whether the handler of a failed job wants no retry.
    #[prost(bool, tag = "8")]
    pub(super) is_rejected: bool,
}

/// How an attempt ends.
#[derive(Debug, Clone, Copy)]
pub(super) enum Verdict<'a> {
    Acknowledge,
    Fail(&'a str),
    RetryAfter(Duration, &'a str),
    Reject(&'a str),
    Release,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
pub(super) enum Outcome {
    /// The job has no result yet. Sent only among a worker's initial reports.
    Running = 0,
    Acknowledged = 1,
    Failed = 2,
    /// The worker returns the job without a result, so the attempt does not count.
    Released = 3,
}

impl Report {
    pub(super) fn new(position: Position, attempt: u32, outcome: Outcome, reason: &str) -> Self {
        Self {
            position: position.into(),
            attempt,
            outcome: outcome.into(),
            reason: shorten(reason),
            ..Self::default()
        }
    }

    pub(super) fn result(position: Position, attempt: u32, verdict: Verdict<'_>) -> Self {
        let failed = |reason: &str| {
            let reason = if reason.is_empty() { "no reason was given" } else { reason };
            Self::new(position, attempt, Outcome::Failed, reason)
        };
        match verdict {
            Verdict::Acknowledge => Self::new(position, attempt, Outcome::Acknowledged, ""),
            Verdict::Fail(reason) => failed(reason),
            Verdict::RetryAfter(delay, reason) => {
                Self { retry_after_ms: Some(millis(delay)), ..failed(reason) }
            }
            Verdict::Reject(reason) => Self { is_rejected: true, ..failed(reason) },
            Verdict::Release => Self::new(position, attempt, Outcome::Released, ""),
        }
    }
}

/// Limits a reason to [`REASON_MAX`] bytes, and marks the cut.
pub(super) fn shorten(reason: &str) -> String {
    if reason.len() <= REASON_MAX {
        return reason.to_owned();
    }
    format!("{}...", &reason[..reason.floor_char_boundary(REASON_MAX - 3)])
}
