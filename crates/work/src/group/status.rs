//! The state of a mesh's consumer groups, for people and monitoring.

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel::channel::{Channels, DUE_HEADER, Lane};
use peerchannel::membership::{MemberName, MemberStatus};
use peerchannel::{History, Incoming, Mesh, NodeId};

use super::GroupError;
use super::checkpoint::Checkpoint;
use super::control::Control;
use super::finished::Finished;
use super::names::{ALL_PROGRESS, ALL_VALUES, Names};
use super::position::{Positions, from_unix_ms, unix_ms};
use super::stats::Metric;
use super::stored::{Kind, Stored};

/// A consumer group as its last checkpoint describes it. A busy group saves one about five times a second.
///
/// After a partition, the counters are those of the side that did more, so they can be too low.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The group's name.
    pub name: String,
    /// The name of the channel that it consumes, or its pattern.
    pub channel: String,
    /// Whether `channel` is a pattern.
    pub is_pattern: bool,
    /// The messages that it has not finished, including those that are running or wait for a retry.
    pub backlog: Backlog,
    /// Its workers that are members of the mesh now.
    pub workers: Vec<WorkerStatus>,
    /// The number of messages that it has acknowledged.
    pub acknowledged: u64,
    /// The number of attempts after the first one of a message.
    pub retries: u64,
    /// The number of messages that it has moved to `dead_letter_channel`, without those that were retried or dropped.
    pub dead_letters: u64,
    /// The name of its dead-letter channel.
    pub dead_letter_channel: String,
    /// The number of messages that had expired or were otherwise lost before it read them.
    pub lost: u64,
    /// Whether it is [paused](super::GroupAdmin::pause).
    pub is_paused: bool,
}

/// The number of messages that a group has not finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backlog {
    /// The number of messages counted.
    pub messages: u64,
    /// Whether that is all of them. If not, the count reached its limit, or an archive did not answer.
    pub is_exact: bool,
    /// Of those counted, the number that their publishers have delayed until a time that has not come yet.
    pub scheduled: u64,
    /// The time since the oldest of the others was published, became due or was sent back. Zero if there is none.
    pub oldest_age: Duration,
}

/// One worker of a consumer group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerStatus {
    /// The worker's node.
    pub node: NodeId,
    /// Its display name; may be empty.
    pub name: MemberName,
    /// The number of jobs that it takes at a time; 0 while it is stopping or disconnected.
    pub concurrency: u32,
    /// The number of jobs that it holds.
    pub running: u32,
}

/// Returns the mesh's consumer groups, sorted by name and channel. Waits until this node has found the mesh.
///
/// A backlog is counted by reading its messages, so the count of each group stops at `backlog_max` messages.
/// Groups whose progress needs a later release are logged as warnings. Each call also updates the metrics
/// `peerchannel_group_*`. Cancel safe.
///
/// # Errors
/// [`GroupError::Unanswered`] or [`GroupError::Left`].
pub async fn groups(mesh: &Mesh, backlog_max: u64) -> Result<Vec<GroupStatus>, GroupError> {
    let mut groups = Vec::new();
    for stored in read_all(mesh, ALL_VALUES).await? {
        let control = stored.control();
        match stored.checkpoints().into_iter().next() {
            Some(checkpoint) => groups.push(describe(mesh, checkpoint, control, backlog_max).await?),
            None if control.reset.group.is_empty() => {}
            None => record_group(mesh, &control.reset.group, &control.reset.selection, None),
        }
    }
    groups.sort_by(|a, b| (&a.name, &a.channel, a.is_pattern).cmp(&(&b.name, &b.channel, b.is_pattern)));
    for group in &groups {
        record_group(mesh, &group.name, &group.channel, Some(group));
    }
    Ok(groups)
}

/// Reads the values of every group in the channels that match `pattern`.
pub(super) async fn read_all(mesh: &Mesh, pattern: &str) -> Result<Vec<Stored>, GroupError> {
    mesh.rights().check_read(&Channels::Matching(ALL_PROGRESS.parse()?))?;
    let subscription = mesh.subscribe_matching(pattern)?.history(History::Latest).await;
    let mut subscription = subscription.map_err(|_| GroupError::Left)?;
    let mut groups = BTreeMap::<String, Stored>::new();
    let mut is_complete = true;
    while let Some(item) = subscription.next_in_history().await {
        let Incoming::Message(message) = item else {
            is_complete = false;
            continue;
        };
        let Some((id, kind)) = Kind::of(&message) else { continue };
        let channel = message.channel.clone();
        if let Err(problem) = groups.entry(id.to_owned()).or_default().insert(kind, message) {
            tracing::warn!(%channel, "cannot read a group: {problem}");
        }
    }
    if !is_complete && groups.values().all(|stored| stored.first_base().is_none()) {
        return Err(GroupError::Unanswered);
    }
    Ok(groups.into_values().collect())
}

pub(super) async fn describe(
    mesh: &Mesh,
    checkpoint: Checkpoint,
    control: &Control,
    backlog_max: u64,
) -> Result<GroupStatus, GroupError> {
    let backlog = count_backlog(mesh, &checkpoint, control, backlog_max).await;
    let totals = checkpoint.jobs.totals;
    let removed = control.expired().saturating_add(control.removed().len() as u64);
    Ok(GroupStatus {
        workers: workers(mesh, &checkpoint).await?,
        name: checkpoint.group,
        channel: checkpoint.selection,
        is_pattern: checkpoint.is_pattern,
        backlog: backlog.unwrap_or(Backlog { is_exact: false, ..Backlog::EMPTY }),
        acknowledged: totals.acknowledged,
        retries: totals.retries,
        dead_letters: totals.dead_letters.saturating_sub(removed),
        dead_letter_channel: checkpoint.dead_letter_channel,
        lost: totals.lost,
        is_paused: control.is_paused,
    })
}

/// Returns those of a checkpoint's workers that are members now.
pub(super) async fn workers(mesh: &Mesh, checkpoint: &Checkpoint) -> Result<Vec<WorkerStatus>, GroupError> {
    let members = mesh.members().await.map_err(|_| GroupError::Left)?;
    let workers = checkpoint.workers.iter().filter_map(|worker| {
        let node = worker.node_id()?;
        let member =
            members.iter().find(|member| member.node == node && member.status == MemberStatus::Alive)?;
        Some(WorkerStatus {
            node,
            name: member.name.clone(),
            concurrency: worker.slots,
            running: worker.running,
        })
    });
    Ok(workers.collect())
}

/// Counts the unfinished messages after a checkpoint's cursor, or since the time of a later reset. Returns `None` if
/// the checkpoint is invalid.
async fn count_backlog(
    mesh: &Mesh,
    checkpoint: &Checkpoint,
    control: &Control,
    limit: u64,
) -> Option<Backlog> {
    let subscription = Names::of(checkpoint).ok()?.subscribe(mesh);
    let mut finished = Finished::default();
    let mut subscription = match control.reset.since_ms {
        Some(since_ms) if control.supersedes(checkpoint.reset_ms) => {
            subscription.history_since(from_unix_ms(since_ms)).await.ok()?
        }
        _ => {
            checkpoint
                .jobs
                .finished
                .iter()
                .for_each(|range| finished.insert(range.first.into(), range.last, None));
            subscription.history_with_echo(History::From(checkpoint.place.parse_cursor()?)).await.ok()?
        }
    };
    let mut positions = Positions::default();
    let mut backlog = Backlog::EMPTY;
    let now_ms = unix_ms(mesh.wall_time());
    while let Some(item) = subscription.next_in_history().await {
        match item {
            Incoming::Message(message)
                if message.lane == Lane::Reliable && !finished.contains(positions.of(&message)) =>
            {
                if backlog.messages == limit {
                    backlog.is_exact = false;
                    break;
                }
                backlog.messages += 1;
                let due_ms = message.headers.get(DUE_HEADER).and_then(|due| due.parse().ok()).unwrap_or(0);
                backlog.scheduled += u64::from(due_ms > now_ms);
                let age_ms = now_ms.saturating_sub(unix_ms(message.published).max(due_ms));
                backlog.oldest_age = backlog.oldest_age.max(Duration::from_millis(age_ms));
            }
            Incoming::Message(_) | Incoming::Gap(_) => {}
            _ => backlog.is_exact = false,
        }
    }
    for list in control.lists().values().filter(|list| list.is_returning) {
        let unfinished = list.positions().filter(|letter| !finished.contains(letter.returned())).count();
        if unfinished > 0 {
            backlog.messages += unfinished as u64;
            backlog.oldest_age =
                backlog.oldest_age.max(Duration::from_millis(now_ms.saturating_sub(list.returned_ms)));
        }
    }
    Some(backlog)
}

impl Backlog {
    const EMPTY: Self = Self { messages: 0, is_exact: true, scheduled: 0, oldest_age: Duration::ZERO };
}

type Read = fn(&GroupStatus) -> u64;

#[rustfmt::skip] // A table.
const GROUP_METRICS: [(Metric, Read); 10] = [
    (("peerchannel_group_backlog", "Unfinished jobs, up to the limit of the count"), |it| it.backlog.messages),
    (("peerchannel_group_backlog_exact", "0 if that limit was reached, or an archive did not answer"), |it| it.backlog.is_exact.into()),
    (("peerchannel_group_scheduled", "Jobs in the backlog that are not due yet"), |it| it.backlog.scheduled),
    (("peerchannel_group_oldest_age_seconds", "Time since the oldest due job was published or became due"), |it| it.backlog.oldest_age.as_secs()),
    (("peerchannel_group_workers", "Running workers"), |it| it.workers.len() as u64),
    (("peerchannel_group_paused", "1 if the group is paused"), |it| it.is_paused.into()),
    (("peerchannel_group_dead_letters", "Dead letters that were not retried or dropped"), |it| it.dead_letters),
    (("peerchannel_group_acknowledged_total", "Jobs that the group acknowledged"), |it| it.acknowledged),
    (("peerchannel_group_retries_total", "Attempts after a job's first"), |it| it.retries),
    (("peerchannel_group_lost_total", "Jobs that expired or were purged"), |it| it.lost),
];

/// Updates the metrics of a whole group. Without a status, the group was deleted.
#[expect(clippy::cast_precision_loss, reason = "gauges are floats, and these counts are far below 2^52")]
fn record_group(mesh: &Mesh, group: &str, channel: &str, status: Option<&GroupStatus>) {
    let labels = [
        ("mesh", mesh.mesh_name().to_string()),
        ("group", group.to_owned()),
        ("channel", channel.to_owned()),
    ];
    for ((name, about), read) in GROUP_METRICS {
        let value = status.map_or(0, read);
        if name.ends_with("_total") {
            metrics::describe_counter!(name, about);
            metrics::counter!(name, &labels).absolute(value);
        } else {
            metrics::describe_gauge!(name, about);
            metrics::gauge!(name, &labels).set(value as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::stats::WORKER_METRICS;

    #[test]
    fn reference_page_is_current() {
        let mut page = String::from(
            "# Metrics of consumer groups\n\n<!-- Generated by `cargo xtask book --update`. -->\n",
        );
        let of_groups = GROUP_METRICS.map(|(metric, _)| metric);
        for (heading, metrics) in [("A worker", &WORKER_METRICS[..]), ("A whole group", &of_groups)] {
            page += &format!("\n## {heading}\n\n| Metric | Kind | Meaning |\n|---|---|---|\n");
            for (name, about) in metrics {
                let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
                page += &format!("| `{name}` | {kind} | {about} |\n");
            }
        }
        expect_test::expect_file!["../../../../docs/reference/metrics/groups.md"].assert_eq(&page);
    }
}
