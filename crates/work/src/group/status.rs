//! The state of a mesh's consumer groups, for people and monitoring.

use std::collections::BTreeMap;

use peerchannel::channel::{Channels, Lane};
use peerchannel::membership::{MemberInfo, MemberName, MemberStatus};
use peerchannel::{History, Incoming, Mesh, NodeId};

use super::checkpoint::Checkpoint;
use super::finished::Finished;
use super::names::{ALL_PROGRESS, Names};
use super::position::Positions;
use super::{GroupError, Selection};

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
    /// The number of messages that it has moved to `dead_letter_channel`.
    pub dead_letters: u64,
    /// The name of its dead-letter channel.
    pub dead_letter_channel: String,
    /// The number of messages that had expired or were otherwise lost before it read them.
    pub lost: u64,
}

/// The number of messages that a group has not finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backlog {
    /// The number of messages counted.
    pub messages: u64,
    /// Whether that is all of them. If not, the count reached its limit, or an archive did not answer.
    pub is_exact: bool,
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
/// Groups whose progress needs a later release are logged as warnings. Cancel safe.
///
/// # Errors
/// [`GroupError::Unanswered`] or [`GroupError::Left`].
pub async fn groups(mesh: &Mesh, backlog_max: u64) -> Result<Vec<GroupStatus>, GroupError> {
    mesh.rights().check_read(&Channels::Matching(ALL_PROGRESS.parse()?))?;
    let subscription = mesh.subscribe_matching(ALL_PROGRESS)?.history(History::Latest).await;
    let mut subscription = subscription.map_err(|_| GroupError::Left)?;
    let (mut latest, mut is_complete) = (BTreeMap::<_, Checkpoint>::new(), true);
    while let Some(item) = subscription.next_in_history().await {
        match item {
            Incoming::Message(message) if message.payload.is_empty() => {}
            Incoming::Message(message) => match Checkpoint::parse(message.payload) {
                Ok(found) => {
                    let id = (found.group.clone(), found.selection.clone(), found.is_pattern);
                    if latest
                        .get(&id)
                        .is_none_or(|other| found.place.preference() >= other.place.preference())
                    {
                        latest.insert(id, found);
                    }
                }
                Err(problem) => tracing::warn!(channel = %message.channel, "cannot read a group: {problem}"),
            },
            _ => is_complete = false,
        }
    }
    drop(subscription);
    if !is_complete && latest.is_empty() {
        return Err(GroupError::Unanswered);
    }
    let mut groups = Vec::new();
    for checkpoint in latest.into_values() {
        let backlog = count_backlog(mesh, &checkpoint, backlog_max).await;
        let members = mesh.members().await.map_err(|_| GroupError::Left)?;
        let backlog = backlog.unwrap_or(Backlog { messages: 0, is_exact: false });
        groups.push(describe(checkpoint, backlog, &members));
    }
    Ok(groups)
}

/// Counts the unfinished messages after a checkpoint's cursor. Returns `None` if the checkpoint is invalid.
async fn count_backlog(mesh: &Mesh, checkpoint: &Checkpoint, limit: u64) -> Option<Backlog> {
    let text = checkpoint.selection.clone();
    let selection = if checkpoint.is_pattern { Selection::Pattern(text) } else { Selection::Channel(text) };
    let subscription = Names::new(&checkpoint.group, &selection).ok()?.subscribe(mesh);
    let history = History::From(checkpoint.place.parse_cursor()?);
    let mut subscription = subscription.history_with_echo(history).await.ok()?;
    let (mut finished, mut positions) = (Finished::default(), Positions::default());
    checkpoint.jobs.finished.iter().for_each(|range| finished.insert(range.first.into(), range.last, None));
    let mut backlog = Backlog { messages: 0, is_exact: true };
    while let Some(item) = subscription.next_in_history().await {
        match item {
            Incoming::Message(message)
                if message.lane == Lane::Reliable && !finished.contains(positions.of(&message)) =>
            {
                if backlog.messages == limit {
                    return Some(Backlog { is_exact: false, ..backlog });
                }
                backlog.messages += 1;
            }
            Incoming::Message(_) | Incoming::Gap(_) => {}
            _ => backlog.is_exact = false,
        }
    }
    Some(backlog)
}

fn describe(checkpoint: Checkpoint, backlog: Backlog, members: &[MemberInfo]) -> GroupStatus {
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
    let totals = checkpoint.jobs.totals;
    GroupStatus {
        workers: workers.collect(),
        name: checkpoint.group,
        channel: checkpoint.selection,
        is_pattern: checkpoint.is_pattern,
        backlog,
        acknowledged: totals.acknowledged,
        retries: totals.retries,
        dead_letters: totals.dead_letters,
        dead_letter_channel: checkpoint.dead_letter_channel,
        lost: totals.lost,
    }
}
