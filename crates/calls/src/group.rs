//! A worker in a consumer group, and its jobs.

use std::time::UNIX_EPOCH;

use peerchannel::Mesh;
use peerchannel::error::Left;
use peerchannel_work::{Consumer, ConsumerEvent, Group, GroupError, Job};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{Mutex, SetOnce};

use crate::failure::Failure;
use crate::millis::Millis;
use crate::reply::Reply;
use crate::values;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Options {
    group: String,
    /// A channel's name, or a pattern.
    channels: String,
    is_pattern: bool,
    start: Start,
    concurrency: Option<usize>,
    attempts: Option<u32>,
    backoff: Option<Millis>,
    dead_letters: Option<String>,
    until_caught_up: bool,
    require_archive: bool,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Start {
    #[default]
    Oldest,
    New,
    Age(Millis),
}

impl Options {
    /// Makes a worker the call's object.
    pub(crate) fn consume(self, mesh: &Mesh) -> Result<Reply, Failure> {
        let mut group = Group::new(mesh, self.group).start(match self.start {
            Start::Oldest => peerchannel_work::Start::Oldest,
            Start::New => peerchannel_work::Start::New,
            Start::Age(age) => peerchannel_work::Start::Since(age.into()),
        });
        group = if self.is_pattern { group.matching(self.channels) } else { group.channel(self.channels) };
        if let Some(concurrency) = self.concurrency {
            group = group.concurrency(concurrency);
        }
        if let Some(attempts) = self.attempts {
            group = group.attempts(attempts);
        }
        if let Some(backoff) = self.backoff {
            group = group.backoff(backoff.into());
        }
        if let Some(channel) = self.dead_letters {
            group = group.dead_letters(channel);
        }
        if self.until_caught_up {
            group = group.until_caught_up();
        }
        if self.require_archive {
            group = group.require_archive();
        }
        Ok(Reply::of_object(Worker { consumer: Mutex::new(group.join()?), closing: SetOnce::new() }))
    }
}

pub(crate) struct Worker {
    consumer: Mutex<Consumer>,
    /// Ends a wait for a job, which holds the lock.
    closing: SetOnce<()>,
}

impl Worker {
    /// Waits for a job, which becomes the call's object, or for a report. Replies `null` once no job will follow.
    pub(crate) async fn next_job(&self) -> Result<Reply, Failure> {
        let event = tokio::select! {
            biased;
            _ = self.closing.wait() => None,
            event = async { self.consumer.lock().await.next().await } => event,
        };
        let report = match event {
            None => return Ok(Value::Null.into()),
            Some(ConsumerEvent::Job(job)) => {
                let reply = Reply::new(json!({ "job": head(&job) }).to_string(), job.payload.clone());
                return Ok(reply.with_object(Mutex::new(Some(*job))));
            }
            Some(ConsumerEvent::Loss(loss)) => values::loss_report(&loss),
            Some(event @ ConsumerEvent::DeadLetter { .. }) => {
                json!({ "type": "dead_letter", "description": event.to_string() })
            }
            Some(event) => json!({ "type": "warning", "description": event.to_string() }),
        };
        Ok(json!({ "report": report }).into())
    }

    /// Takes no more jobs, and waits until those that were taken are finished and their results are saved.
    pub(crate) async fn close(&self) -> Result<(), GroupError> {
        // This fails only if an earlier call has set it.
        let _ = self.closing.set(());
        self.consumer.lock().await.close().await
    }
}

fn head(job: &Job) -> Value {
    let published = job.published.duration_since(UNIX_EPOCH).unwrap_or_default();
    json!({
        "channel": job.channel.as_str(),
        "sender": job.from.to_string(),
        "senderName": job.name.as_str(),
        "epoch": job.epoch.get(),
        "sequence": job.sequence.get(),
        "published": u64::try_from(published.as_millis()).unwrap_or(0),
        "key": job.key[..],
        "id": job.id,
        "headers": job.headers.iter().collect::<Vec<_>>(),
        "attempt": job.attempt,
    })
}

/// The result of a job. Each text is the reason for a failure.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Verdict {
    Ack,
    Fail(String),
    RetryAfter(Millis, String),
    Reject(String),
    Release,
}

impl Verdict {
    pub(crate) fn apply(self, job: &Mutex<Option<Job>>) -> Result<(), Failure> {
        let job = job.try_lock().ok().and_then(|mut job| job.take());
        let job = job.ok_or_else(|| Failure::invalid("the job already has a result"))?;
        match self {
            Self::Ack => job.ack(),
            Self::Fail(reason) => job.fail(reason),
            Self::RetryAfter(delay, reason) => job.retry_after(delay.into(), reason),
            Self::Reject(reason) => job.reject(reason),
            Self::Release => job.release(),
        }
        Ok(())
    }
}

impl From<GroupError> for Failure {
    fn from(error: GroupError) -> Self {
        match error {
            GroupError::Left => Left.into(),
            error => Self::new("GroupError", &error).with("code", error.code()),
        }
    }
}
