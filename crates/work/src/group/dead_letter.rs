//! Publishing of a message that has used up its attempts to the group's dead-letter channel.

use std::sync::Arc;

use peerchannel::NodeId;
use peerchannel::channel::Headers;
use peerchannel::error::{PublishError, PublishRejectReason};
use tokio::time::sleep;

use super::frames::JobFrame;
use super::position::Position;
use super::progress::{CONFIRM_TIMEOUT, confirm};
use super::schedule::DeadLetter;
use super::worker::Worker;
use super::{ConsumerEvent, Settings};

/// The prefix of the headers that describe a dead letter.
const PREFIX: &str = "dead-letter-";

/// Publishes a dead letter and waits until it is stored, however long that takes. Returns the position of the
/// original message.
pub(super) async fn publish(
    settings: Arc<Settings>,
    worker: Arc<Worker>,
    letter: DeadLetter,
    needs_archive: bool,
) -> Position {
    let Settings { mesh, names, dead_letters, .. } = &*settings;
    let position = Position::from(letter.job.position);
    // With this id, a dead letter that two dispatchers publish counts once.
    let id =
        format!("{}-{:016x}{:016x}-{}", names.id(), position.stream.0, position.stream.1, position.sequence);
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
fn headers(group: &str, DeadLetter { job, reason }: &DeadLetter, dropped_bytes: usize) -> Headers {
    let JobFrame { channel, from, epoch, attempt, published_ms, key, id, .. } = &**job;
    let printable = |text: &str| text.replace(char::is_control, " ");
    let publisher = from[..].try_into().map(|bytes| NodeId::from_bytes(bytes).to_string());
    let details = [
        ("group", group.to_owned()),
        ("reason", printable(reason)),
        ("attempts", attempt.to_string()),
        ("channel", channel.clone()),
        ("publisher", publisher.unwrap_or_default()),
        ("epoch", epoch.to_string()),
        ("sequence", Position::from(job.position).sequence.to_string()),
        ("published-ms", published_ms.to_string()),
        ("key", printable(&String::from_utf8_lossy(key))),
        ("id", id.clone().unwrap_or_default()),
        ("payload-dropped", if dropped_bytes == 0 { String::new() } else { dropped_bytes.to_string() }),
    ];
    let build = |kept: usize| {
        let mut headers = Headers::new();
        let dropped = job.headers.len() - kept;
        let dropped = ("headers-dropped", if dropped == 0 { String::new() } else { dropped.to_string() });
        for (name, value) in details.iter().chain([&dropped]).filter(|(_, value)| !value.is_empty()) {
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
    use crate::group::frames::Header;

    fn letter(sizes: &[usize]) -> DeadLetter {
        let headers =
            sizes.iter().map(|size| Header { name: "h".into(), value: "x".repeat(*size) }).collect();
        let job = JobFrame { attempt: 5, channel: "orders".into(), headers, ..JobFrame::default() };
        DeadLetter { job: Box::new(job), reason: format!("exit\0 3{}", "!".repeat(400)) }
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
