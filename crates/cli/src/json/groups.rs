//! The JSON lines about consumer groups and their jobs.

use std::num::NonZeroU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use peerchannel::Incoming;
use peerchannel_work::{ConsumerEvent, ConsumerStats, DeadLetter, DeadLetters, GroupStatus, Job};
use serde::Serialize;

use super::message::Attributes;
use super::{Body, Reference, is_false, millis, text_of};
use crate::args::Action;
use crate::group_action::{Answer, GroupAction};

/// One line on stdout about a consumer group.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum GroupLine {
    /// A job, which the client acknowledges or fails by its number, `job`.
    Job {
        job: u64,
        #[serde(flatten)]
        attempt: Attempt,
        #[serde(flatten)]
        body: Body,
    },
    /// The command of `consume` has ended; `detail` says why it failed.
    JobFinished {
        #[serde(flatten)]
        attempt: Attempt,
        acknowledged: bool,
        lasted_ms: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        detail: Option<String>,
    },
    /// A message was moved to the dead-letter channel `to`.
    DeadLetter { group: String, channel: String, seq: u64, attempts: u32, to: String, detail: String },
    /// The group cannot get some messages; `lost` is their number if it is known.
    GroupLoss {
        group: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        lost: Option<u64>,
        detail: String,
    },
    /// The group cannot load or save something, and keeps trying.
    GroupWarning { group: String, detail: String },
    /// This node's worker has stopped; `detail` says what went wrong.
    ConsumerStopped {
        #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
        reference: Option<Reference>,
        group: String,
        acknowledged: u64,
        failed: u64,
        unsaved: usize,
        #[serde(skip_serializing_if = "Option::is_none")]
        detail: Option<String>,
    },
    /// The mesh's groups.
    Groups {
        #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
        reference: Option<Reference>,
        groups: Vec<GroupEntry>,
    },
    /// A change to a group is stored. With dead letters, `count` were affected and `left` remain.
    GroupChanged {
        #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
        reference: Option<Reference>,
        group: String,
        action: Action,
        #[serde(skip_serializing_if = "Option::is_none")]
        count: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        left: Option<u64>,
    },
    /// The oldest of a group's `total` dead letters.
    DeadLetters {
        #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
        reference: Option<Reference>,
        group: String,
        total: u64,
        letters: Vec<LetterEntry>,
    },
}

/// One letter in the list of a `dead_letters` event.
#[derive(Debug, Serialize)]
pub(crate) struct LetterEntry {
    letter: String,
    detail: String,
    attempts: u32,
    failed: u64,
    can_retry: bool,
    channel: String,
    from: String,
    epoch: u64,
    seq: u64,
    published: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(flatten)]
    attributes: Attributes,
    #[serde(flatten)]
    body: Body,
}

/// The fields that describe one attempt at a message.
#[derive(Debug, Serialize)]
pub(crate) struct Attempt {
    group: String,
    channel: String,
    from: String,
    name: String,
    epoch: u64,
    seq: u64,
    published: u64,
    #[serde(rename = "attempt")]
    number: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(flatten)]
    attributes: Attributes,
}

/// One group in the list of a `groups` event.
#[derive(Debug, Default, Serialize)]
pub(crate) struct GroupEntry {
    group: String,
    channel: String,
    #[serde(skip_serializing_if = "is_false")]
    pattern: bool,
    backlog: u64,
    backlog_exact: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    scheduled: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    oldest_age_ms: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "is_false")]
    paused: bool,
    workers: Vec<WorkerEntry>,
    acknowledged: u64,
    retries: u64,
    dead_letters: u64,
    dead_letter_channel: String,
    lost: u64,
}

#[derive(Debug, Serialize)]
struct WorkerEntry {
    node: String,
    name: String,
    concurrency: u32,
    running: u32,
}

impl GroupLine {
    pub(crate) fn job(number: u64, group: &str, job: &Job) -> Self {
        Self::Job { job: number, attempt: Attempt::new(group, job), body: Body::new(&job.payload) }
    }

    pub(crate) fn finished(group: &str, job: &Job, failure: Option<String>, lasted: Duration) -> Self {
        Self::JobFinished {
            attempt: Attempt::new(group, job),
            acknowledged: failure.is_none(),
            lasted_ms: millis(lasted),
            detail: failure,
        }
    }

    /// Converts a consumer's event other than a job.
    pub(crate) fn report(group: &str, event: ConsumerEvent) -> Self {
        let group = group.to_owned();
        match event {
            ConsumerEvent::DeadLetter { channel, sequence, attempts, reason, to, .. } => {
                let to = to.as_str().to_owned();
                Self::DeadLetter { group, channel, seq: sequence, attempts, to, detail: reason }
            }
            ConsumerEvent::Loss(loss) => {
                let lost = if let Incoming::Gap(gap) = &*loss { Some(gap.count()) } else { None };
                Self::GroupLoss { group, lost, detail: loss.to_string() }
            }
            other => Self::GroupWarning { group, detail: other.to_string() },
        }
    }

    pub(crate) fn stopped(
        reference: Option<Reference>,
        group: &str,
        stats: ConsumerStats,
        detail: Option<String>,
    ) -> Self {
        let ConsumerStats { acknowledged, failed, unsaved, .. } = stats;
        Self::ConsumerStopped { reference, group: group.to_owned(), acknowledged, failed, unsaved, detail }
    }

    pub(crate) fn groups(reference: Option<Reference>, groups: Vec<GroupStatus>) -> Self {
        Self::Groups { reference, groups: groups.into_iter().map(GroupEntry::new).collect() }
    }

    pub(crate) fn answer(reference: Option<Reference>, request: &GroupAction, answer: Answer) -> Self {
        let group = request.name.clone();
        let action = request.action;
        match answer {
            Answer::Status(status) => Self::groups(reference, vec![status]),
            Answer::Changed => Self::GroupChanged { reference, group, action, count: None, left: None },
            Answer::Removed(removed) => Self::GroupChanged {
                reference,
                group,
                action,
                count: Some(removed.count),
                left: Some(removed.left),
            },
            Answer::Letters(DeadLetters { letters, total, .. }) => {
                let letters = letters.into_iter().map(LetterEntry::new).collect();
                Self::DeadLetters { reference, group, total, letters }
            }
        }
    }

    /// Serializes the line, without a trailing newline.
    pub(crate) fn text(&self) -> String {
        text_of(self)
    }
}

impl Attempt {
    fn new(group: &str, job: &Job) -> Self {
        Self {
            group: group.to_owned(),
            channel: job.channel.as_str().to_owned(),
            from: job.from.to_string(),
            name: job.name.as_str().to_owned(),
            epoch: job.epoch.get(),
            seq: job.sequence.get(),
            published: unix_ms(job.published),
            number: job.attempt,
            key: key_text(&job.key),
            attributes: Attributes::new(job.id.as_deref(), &job.headers),
        }
    }
}

impl LetterEntry {
    fn new(letter: DeadLetter) -> Self {
        Self {
            attempts: letter.attempts,
            failed: unix_ms(letter.failed),
            can_retry: letter.can_retry,
            channel: letter.channel.as_str().to_owned(),
            from: letter.from.to_string(),
            epoch: letter.epoch.get(),
            seq: letter.sequence.get(),
            published: unix_ms(letter.published),
            key: key_text(&letter.key),
            attributes: Attributes::new(letter.id.as_deref(), &letter.headers),
            body: Body::new(&letter.payload),
            letter: letter.letter,
            detail: letter.reason,
        }
    }
}

fn unix_ms(time: SystemTime) -> u64 {
    millis(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

fn key_text(key: &[u8]) -> Option<String> {
    (!key.is_empty()).then(|| String::from_utf8_lossy(key).into_owned())
}

impl GroupEntry {
    fn new(status: GroupStatus) -> Self {
        let workers = status.workers.iter().map(|worker| WorkerEntry {
            node: worker.node.to_string(),
            name: worker.name.as_str().to_owned(),
            concurrency: worker.concurrency,
            running: worker.running,
        });
        Self {
            workers: workers.collect(),
            group: status.name,
            channel: status.channel,
            pattern: status.is_pattern,
            backlog: status.backlog.messages,
            backlog_exact: status.backlog.is_exact,
            scheduled: NonZeroU64::new(status.backlog.scheduled),
            oldest_age_ms: NonZeroU64::new(millis(status.backlog.oldest_age)),
            paused: status.is_paused,
            acknowledged: status.acknowledged,
            retries: status.retries,
            dead_letters: status.dead_letters,
            dead_letter_channel: status.dead_letter_channel,
            lost: status.lost,
        }
    }
}

#[cfg(test)]
impl GroupLine {
    /// The number of variants.
    pub(super) const KINDS: usize = 9;

    /// Returns samples with every field of every variant, for the comparison with docs/reference/json.md.
    pub(super) fn samples() -> Vec<Self> {
        let text = String::new;
        let reference = || Some(Reference::new(&1.into()));
        let mut headers = peerchannel::channel::Headers::new();
        headers.append("x", "x").unwrap();
        let attempt = || Attempt {
            group: text(),
            channel: text(),
            from: text(),
            name: text(),
            epoch: 1,
            seq: 1,
            published: 1,
            number: 1,
            key: Some(text()),
            attributes: Attributes::new(Some("x"), &headers),
        };
        let entry = GroupEntry {
            pattern: true,
            paused: true,
            scheduled: Some(NonZeroU64::MIN),
            oldest_age_ms: Some(NonZeroU64::MIN),
            ..GroupEntry::default()
        };
        let letter = |payload: &[u8]| LetterEntry {
            letter: text(),
            detail: text(),
            attempts: 1,
            failed: 1,
            can_retry: true,
            channel: text(),
            from: text(),
            epoch: 1,
            seq: 1,
            published: 1,
            key: Some(text()),
            attributes: Attributes::new(Some("x"), &headers),
            body: Body::new(payload),
        };
        let letters = vec![letter(b"x"), letter(b"\xff")];
        vec![
            Self::DeadLetters { reference: reference(), group: text(), total: 1, letters },
            Self::GroupChanged {
                reference: reference(),
                group: text(),
                action: Action::Drop,
                count: Some(1),
                left: Some(1),
            },
            Self::Job { job: 1, attempt: attempt(), body: Body::new(b"x") },
            Self::Job { job: 1, attempt: attempt(), body: Body::new(b"\xff") },
            Self::JobFinished { attempt: attempt(), acknowledged: false, lasted_ms: 1, detail: Some(text()) },
            Self::DeadLetter {
                group: text(),
                channel: text(),
                seq: 1,
                attempts: 1,
                to: text(),
                detail: text(),
            },
            Self::GroupLoss { group: text(), lost: Some(1), detail: text() },
            Self::GroupWarning { group: text(), detail: text() },
            Self::stopped(reference(), "", ConsumerStats::default(), Some(text())),
            Self::Groups { reference: reference(), groups: vec![entry] },
        ]
    }
}
