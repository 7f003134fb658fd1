//! Dead letters: the publishing of a message that has used up its attempts, and the way back to a job.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use peerchannel::channel::{ChannelName, Headers, IncompleteReason, Sequence};
use peerchannel::error::{PublishError, PublishRejectReason};
use peerchannel::{Epoch, Incoming, Mesh, Message, NodeId};
use tokio::time::sleep;

use super::frames::{Header, JobFrame};
use super::names::Names;
use super::position::{Position, from_unix_ms};
use super::progress::{CONFIRM_TIMEOUT, confirm};
use super::schedule::FailedJob;
use super::worker::Worker;
use super::{ConsumerEvent, Settings};

/// The prefix of the headers that describe a dead letter.
const PREFIX: &str = "dead-letter-";

/// The rest of their names, in the order in which they precede the original headers.
const DETAILS: [&str; 13] = [
    "group",
    "reason",
    "attempts",
    "channel",
    "publisher",
    "epoch",
    "sequence",
    "published-ms",
    "key",
    "key-hex",
    "id",
    "payload-dropped",
    "headers-dropped",
];

/// A message that has used up its attempts, as [`GroupAdmin::dead_letters`](super::GroupAdmin::dead_letters)
/// lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The name by which it can be retried or dropped.
    pub letter: String,
    /// Why the last attempt failed.
    pub reason: String,
    /// The number of attempts.
    pub attempts: u32,
    /// When it became a dead letter.
    pub failed: SystemTime,
    /// Whether it can be retried: it has its payload and all its headers, and a worker of the group published it.
    pub can_retry: bool,
    /// The channel in which the message was published.
    pub channel: ChannelName,
    /// The message's publisher.
    pub from: NodeId,
    /// The publisher's epoch.
    pub epoch: Epoch,
    /// The message's sequence number.
    pub sequence: Sequence,
    /// The publish time by the publisher's clock.
    pub published: SystemTime,
    /// The message's key; empty if it has none.
    pub key: Bytes,
    /// The message's id, if it has one.
    pub id: Option<String>,
    /// The message's own headers.
    pub headers: Headers,
    /// The message's body.
    pub payload: Bytes,
}

/// Parses a message of a dead-letter channel. Returns the letter's position, its description, and the job that it
/// becomes if it is retried. Returns `None` unless it is a dead letter of this group.
pub(super) fn parse(
    mesh: &Mesh,
    names: &Names,
    message: &Message,
) -> Option<(Position, DeadLetter, JobFrame)> {
    let position = parse_id(names, message.id()?)?;
    let is_trusted = names.is_from_worker(mesh, message);
    let failed = message.published;
    let mut job = JobFrame::new(position.returned(), message);
    let details = take_details(&mut job.headers);
    let channel = ChannelName::new(details.get("channel")?).ok()?;
    let from: NodeId = details.get("publisher")?.parse().ok()?;
    let job = JobFrame {
        channel: channel.as_str().to_owned(),
        from: Bytes::copy_from_slice(from.as_bytes()),
        name: String::new(),
        epoch: details.get("epoch")?.parse().ok()?,
        published_ms: details.get("published-ms")?.parse().ok()?,
        key: key(&details),
        id: details.get("id").cloned(),
        id_record: None,
        is_returned: true,
        ..job
    };
    let is_whole = !details.contains_key("payload-dropped") && !details.contains_key("headers-dropped");
    let letter = DeadLetter {
        letter: position.short_name(),
        reason: details.get("reason").cloned().unwrap_or_default(),
        attempts: details.get("attempts")?.parse().ok()?,
        failed,
        can_retry: is_whole && is_trusted && names.channels().contains(&channel),
        channel,
        from,
        epoch: Epoch::new(job.epoch)?,
        sequence: Sequence::new(position.sequence)?,
        published: from_unix_ms(job.published_ms),
        key: job.key.clone(),
        id: job.id.clone(),
        headers: job.parse_headers()?,
        payload: job.payload.clone(),
    };
    Some((position, letter, job))
}

/// Returns whether an item of a dead-letter channel reports missing letters that a later reader may get.
pub(super) const fn may_be_repaired(item: &Incoming) -> bool {
    use IncompleteReason::{Forbidden, HistoryInterrupted, HistoryUnanswered, KeyMissing};
    matches!(
        item,
        Incoming::Incomplete(report) if matches!(report.reason, Forbidden | HistoryInterrupted | HistoryUnanswered | KeyMissing)
    )
}

/// Gives a dead letter that another group consumes the key of its original message, so that it runs in order.
pub(super) fn restore_key(job: &mut JobFrame) {
    if job.key.is_empty() && job.headers.first().is_some_and(|header| header.name.starts_with(PREFIX)) {
        job.key = key(&take_details(&mut job.headers.clone()));
    }
}

fn parse_id(names: &Names, id: &str) -> Option<Position> {
    let (stream, sequence) = id.strip_prefix(&format!("{}-", names.id()))?.split_once('-')?;
    let (high, low) = stream.split_at_checked(16)?;
    let stream = (u64::from_str_radix(high, 16).ok()?, u64::from_str_radix(low, 16).ok()?);
    Some(Position { stream, sequence: sequence.parse().ok()? })
}

/// Removes the headers that describe a dead letter. The original ones may have the same names.
fn take_details(headers: &mut Vec<Header>) -> BTreeMap<&'static str, String> {
    let mut details = BTreeMap::new();
    for name in DETAILS {
        if headers.first().is_some_and(|header| header.name.strip_prefix(PREFIX) == Some(name)) {
            details.insert(name, headers.remove(0).value);
        }
    }
    details
}

fn key(details: &BTreeMap<&str, String>) -> Bytes {
    let exact = details.get("key-hex").and_then(|hex| HEXLOWER.decode(hex.as_bytes()).ok());
    exact.or_else(|| details.get("key").cloned().map(String::into_bytes)).unwrap_or_default().into()
}

/// Publishes a dead letter and waits until it is stored, however long that takes. Returns the position of the
/// original message.
pub(super) async fn publish(
    settings: Arc<Settings>,
    worker: Arc<Worker>,
    letter: FailedJob,
    reset_ms: u64,
    needs_archive: bool,
) -> Position {
    let Settings { mesh, names, dead_letters, .. } = &*settings;
    let position = Position::from(letter.job.position);
    let Position { stream: (high, low), sequence } = position.dead_letter(reset_ms);
    // With this id, a dead letter that two dispatchers publish counts once.
    let id = format!("{}-{high:016x}{low:016x}-{sequence}", names.id());
    let channel = mesh.channel(dead_letters.as_str());
    let mut payload = letter.job.payload.clone();
    let warn = |problem: String| {
        worker.emit(ConsumerEvent::Warning(format!(
            "a dead letter is not stored in {dead_letters} yet: {problem}"
        )));
    };
    let published = loop {
        let headers = headers(names.group(), &letter, letter.job.payload.len() - payload.len());
        match channel.message(payload.clone()).id(&id).headers(headers).await {
            Ok(published) => break published,
            // The job's publisher may have a higher limit than this node.
            Err(PublishError::Rejected(PublishRejectReason::TooLarge { .. })) if !payload.is_empty() => {
                payload.clear();
                continue;
            }
            Err(error) => warn(error.to_string()),
        }
        sleep(CONFIRM_TIMEOUT).await;
    };
    while let Err(problem) = confirm(&published, needs_archive).await {
        warn(problem);
        sleep(CONFIRM_TIMEOUT).await;
    }
    worker.note_dead_letter(&letter, dead_letters);
    position
}

/// Returns the headers that describe the failure, followed by the original ones. Original headers that no
/// longer fit are dropped, and a header gives their number.
fn headers(group: &str, FailedJob { job, reason }: &FailedJob, dropped_bytes: usize) -> Headers {
    let JobFrame { channel, from, epoch, attempt, published_ms, key, id, .. } = &**job;
    let printable = |text: &str| text.replace(char::is_control, " ");
    let publisher = from[..].try_into().map(|bytes| NodeId::from_bytes(bytes).to_string());
    let key_text = printable(&String::from_utf8_lossy(key));
    let unless_zero = |count: usize| if count == 0 { String::new() } else { count.to_string() };
    let build = |kept: usize| {
        let values: [String; DETAILS.len()] = [
            group.to_owned(),
            printable(reason),
            attempt.to_string(),
            channel.clone(),
            publisher.clone().unwrap_or_default(),
            epoch.to_string(),
            Position::from(job.position).sequence.to_string(),
            published_ms.to_string(),
            key_text.clone(),
            if key_text.as_bytes() == key { String::new() } else { HEXLOWER.encode(key) },
            id.clone().unwrap_or_default(),
            unless_zero(dropped_bytes),
            unless_zero(job.headers.len() - kept),
        ];
        let mut headers = Headers::new();
        for (name, value) in DETAILS.iter().zip(values).filter(|(_, value)| !value.is_empty()) {
            headers.append(format!("{PREFIX}{name}"), value).ok()?;
        }
        for header in &job.headers[..kept] {
            headers.append(&header.name, &header.value).ok()?;
        }
        Some(headers)
    };
    (0..=job.headers.len()).rev().find_map(build).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn letter(sizes: &[usize]) -> FailedJob {
        let headers =
            sizes.iter().map(|size| Header { name: "h".into(), value: "x".repeat(*size) }).collect();
        let job = JobFrame { attempt: 5, channel: "orders".into(), headers, ..JobFrame::default() };
        FailedJob { job: Box::new(job), reason: format!("exit\0 3{}", "!".repeat(400)) }
    }

    #[test]
    fn dead_letter_names_its_cause_and_keeps_the_headers() {
        let headers = headers("billing", &letter(&[3]), 0);
        assert!(headers.get("dead-letter-reason").unwrap().starts_with("exit  3"));
        assert_eq!(headers.get("dead-letter-attempts"), Some("5"));
        assert_eq!(headers.get("dead-letter-channel"), Some("orders"));
        assert_eq!((headers.get("h"), headers.get("dead-letter-headers-dropped")), (Some("xxx"), None));
    }

    #[test]
    fn headers_that_no_longer_fit_are_counted() {
        let headers = headers("billing", &letter(&[3, 3900]), 0);
        assert_eq!((headers.get("h"), headers.get("dead-letter-headers-dropped")), (Some("xxx"), Some("1")));
    }
}
