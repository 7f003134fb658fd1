//! The event log of the web page: joins, failures, partitions, slow members and losses.
//!
//! The dashboard detects a partition in two ways. Its node may reach all members and find that their link
//! graph is disconnected. More often its node is on one side of the partition, and sees the members of the
//! other side fail together.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use peerchannel::{Epoch, MemberInfo, MemberLoss, MeshEvent, NodeId, Printable};
use serde::Serialize;
use tokio::time::Instant;

use crate::archive::{Archive, ArchiveProblem};
use crate::clock::unix_ms;
use crate::topology::{Topology, label};

/// Number of recent events that the event log retains, to send to newly connected browser pages.
const EVENTS_MAX: usize = 200;

/// Time without a further member failure or recovery after which a burst of them counts as ended. The event
/// log shows each burst as one incident.
const BURST_GAP: Duration = Duration::from_secs(4);

/// Maximum number of message losses that the event log lists individually per second. The same limit applies
/// separately to events about slow members.
///
/// Both kinds of event come in bursts. Without a limit, they would push member failures out of the log.
const DIGEST_MAX: usize = 3;

/// Maximum number of members whose epoch is remembered. The epoch shows whether a returning member was
/// partitioned away or has restarted.
const EPOCHS_MAX: usize = 4096;

#[derive(Debug, Clone, Serialize)]
pub(crate) struct Event {
    pub(crate) id: u64,
    time: u64,
    pub(crate) kind: Kind,
    node: Option<String>,
    pub(crate) text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    Joined,
    Left,
    Failed,
    Partitioned,
    Healed,
    Slow,
    Gap,
    Offline,
    Online,
    Notice,
    Archive,
}

pub(crate) struct Journal {
    events: VecDeque<Event>,
    // Whether the first member table has arrived. Until then, a new member is not logged as having just
    // joined.
    members_known: bool,
    // Each member's epoch, and whether it has failed in that epoch.
    epochs: BTreeMap<NodeId, (Epoch, bool)>,
    failures: Burst,
    returns: Burst,
    losses: Digest,
    // The partition count last logged, and the count in the last topology.
    partitions: (usize, usize),
    // Whether each member was slow in the last topology, and its count of lost messages.
    members: BTreeMap<NodeId, (bool, Option<u64>)>,
    // Each archive's problem in the last topology, by its key.
    archives: BTreeMap<String, Option<ArchiveProblem>>,
}

impl Journal {
    /// Creates a journal. `members` is the member table, read after subscribing to events.
    pub(crate) fn new(members: &[MemberInfo]) -> Self {
        Self {
            events: VecDeque::new(),
            members_known: members.len() > 1,
            epochs: members
                .iter()
                .take(EPOCHS_MAX)
                .map(|member| (member.node, (member.epoch, false)))
                .collect(),
            failures: Burst::default(),
            returns: Burst::default(),
            losses: Digest::default(),
            partitions: (1, 1),
            members: BTreeMap::new(),
            archives: BTreeMap::new(),
        }
    }

    /// Returns the most recent events, oldest first.
    pub(crate) fn events(&self) -> Vec<Event> {
        self.events.iter().cloned().collect()
    }

    pub(crate) fn mesh_event(&mut self, now: Instant, event: &MeshEvent) {
        match event {
            MeshEvent::MemberUp { node, name, epoch, .. } => {
                let name = label(name, *node);
                match self.epochs.insert(*node, (*epoch, false)).filter(|(known, _)| known == epoch) {
                    Some((_, true)) => {
                        self.returns.add(now);
                        self.log(Kind::Joined, Some(*node), &format!("{name} is reachable again"));
                    }
                    None if self.members_known => {
                        self.log(Kind::Joined, Some(*node), &format!("{name} joined"));
                    }
                    None => self.log(Kind::Notice, Some(*node), &format!("{name} is a member")),
                    Some((_, false)) => {}
                }
                if self.epochs.len() > EPOCHS_MAX {
                    self.epochs.pop_first();
                }
            }
            MeshEvent::MemberDown { node, name, reason } => {
                let (kind, what) = match reason {
                    MemberLoss::Failed => (Kind::Failed, "failed"),
                    MemberLoss::Left => (Kind::Left, "left"),
                    MemberLoss::Expelled => (Kind::Left, "was expelled"),
                };
                if kind == Kind::Failed {
                    self.failures.add(now);
                    self.epochs.entry(*node).and_modify(|(_, failed)| *failed = true);
                } else {
                    self.epochs.remove(node);
                }
                self.log(kind, Some(*node), &format!("{} {what}", label(name, *node)));
            }
            MeshEvent::MembersKnown { size } => {
                self.members_known = true;
                self.log(Kind::Notice, None, &format!("the mesh has {} members", size.members));
            }
            MeshEvent::Online => self.log(Kind::Online, None, "the dashboard is connected to the mesh"),
            MeshEvent::Offline => self.log(Kind::Offline, None, "the dashboard has lost its last neighbor"),
            MeshEvent::Refused { .. }
            | MeshEvent::ResolverFailed { .. }
            | MeshEvent::ResolverRecovered { .. }
            | MeshEvent::IdentityConflict { .. }
            | MeshEvent::Paused { .. }
            | MeshEvent::Lagged(_) => self.log(Kind::Notice, None, &event.to_string()),
            _ => {}
        }
    }

    /// Records a loss of messages in the dashboard's own subscription.
    pub(crate) fn loss(&mut self, publisher: Option<NodeId>, text: String) {
        self.losses.add(publisher, text);
    }

    /// Logs the changes between the previous topology snapshot and `topology`.
    pub(crate) fn topology(&mut self, now: Instant, topology: &Topology) {
        if let Some(count) = self.failures.end(now) {
            let text = format!("{count} members failed together: a network partition, or a common cause");
            self.log(Kind::Failed, None, &text);
        }
        if let Some(count) = self.returns.end(now) {
            self.log(Kind::Healed, None, &format!("a partition healed: {count} members are back"));
        }
        // Members report at different moments, so log a partition count only if two consecutive snapshots
        // agree.
        let (logged, last) = self.partitions;
        let confirmed = if topology.partitions == last { last } else { logged };
        self.partitions = (confirmed, topology.partitions);
        match confirmed {
            _ if confirmed == logged => {}
            1 => self.log(Kind::Healed, None, "the mesh is connected again"),
            count => self.log(Kind::Partitioned, None, &format!("the mesh is split into {count} partitions")),
        }

        let (mut slow, mut losses) = (Digest::default(), std::mem::take(&mut self.losses));
        let before = std::mem::take(&mut self.members);
        for member in &topology.members {
            let (was_slow, had_lost) = before.get(&member.node).copied().unwrap_or_default();
            let lost = member.diagnostics.as_ref().map(|counters| counters.gaps).or(had_lost);
            self.members.insert(member.node, (member.slow.is_some(), lost));
            if let Some(why) = member.slow.filter(|_| !was_slow) {
                slow.add(Some(member.node), format!("{} is slow: {why}", member.label()));
            }
            let more = lost.zip(had_lost).map_or(0, |(lost, had_lost)| lost.saturating_sub(had_lost));
            if more > 0 && member.node != topology.observer {
                let plural = if more == 1 { "" } else { "s" };
                losses.add(Some(member.node), format!("{} lost {more} message{plural}", member.label()));
            }
        }
        let archives = self.archive_changes(&topology.archives);
        for (kind, digest) in [(Kind::Slow, slow), (Kind::Archive, archives), (Kind::Gap, losses)] {
            digest.first.iter().for_each(|(node, text)| self.log(kind, *node, text));
            if digest.more > 0 {
                self.log(kind, None, &format!("and {} more", digest.more));
            }
        }
    }

    fn archive_changes(&mut self, archives: &[Archive]) -> Digest {
        let (before, mut changes) = (std::mem::take(&mut self.archives), Digest::default());
        for archive in archives {
            let key = archive.key();
            let state = match (before.get(&key).copied().flatten(), archive.problem) {
                (old, Some(new)) if old != Some(new) => Some(new.to_string()),
                (Some(ArchiveProblem::Absent | ArchiveProblem::Unreachable), None) => {
                    Some("is back".to_owned())
                }
                (Some(_), None) if archive.report.is_some() => Some("has recovered".to_owned()),
                _ => None,
            };
            if let Some(state) = state {
                changes.add(Some(archive.node), format!("archive {} {state}", archive.label()));
            }
            self.archives.insert(key, archive.problem);
        }
        changes
    }

    fn log(&mut self, kind: Kind, node: Option<NodeId>, text: &str) {
        let id = self.events.back().map_or(1, |last| last.id + 1);
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        let (node, text) = (node.map(|node| node.to_string()), Printable(text).to_string());
        self.events.push_back(Event { id, time: unix_ms(), kind, node, text });
    }
}

/// The first few events of one kind, and a count of the rest.
#[derive(Default)]
struct Digest {
    first: Vec<(Option<NodeId>, String)>,
    more: u64,
}

impl Digest {
    fn add(&mut self, node: Option<NodeId>, text: String) {
        if self.first.len() < DIGEST_MAX {
            self.first.push((node, text));
        } else {
            self.more += 1;
        }
    }
}

/// A run of closely spaced events: their count and the time of the last.
#[derive(Default)]
struct Burst(Option<(usize, Instant)>);

impl Burst {
    fn add(&mut self, now: Instant) {
        self.0 = Some((self.0.map_or(1, |(count, _)| count + 1), now));
    }

    /// Ends the burst if its quiet period has passed. Returns the number of events in the ended burst if
    /// there was more than one.
    fn end(&mut self, now: Instant) -> Option<usize> {
        let (count, _) = self.0.take_if(|(_, last)| now.duration_since(*last) >= BURST_GAP)?;
        (count > 1).then_some(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::tests::topology;

    fn texts(topologies: &[&Topology]) -> Vec<String> {
        let mut journal = Journal::new(&[]);
        topologies.iter().for_each(|topology| journal.topology(Instant::now(), topology));
        journal.events().into_iter().map(|event| event.text).collect()
    }

    #[test]
    fn partition_is_logged_once_two_snapshots_show_it() {
        let (whole, split) = (&topology(2, &[], &[(0, 1)]), &topology(2, &[], &[]));
        assert_eq!(texts(&[whole, split, whole, whole]), [""; 0]);
        assert_eq!(
            texts(&[split, split, split, whole, whole, whole]),
            ["the mesh is split into 2 partitions", "the mesh is connected again"]
        );
    }

    #[test]
    fn journal_lists_three_losses_of_a_burst_and_counts_the_rest() {
        let mut journal = Journal::new(&[]);
        (0..1000).for_each(|number| journal.loss(None, number.to_string()));
        journal.topology(Instant::now(), &topology(1, &[], &[]));
        let texts: Vec<_> = journal.events().into_iter().map(|event| event.text).collect();
        assert_eq!(texts, ["0", "1", "2", "and 997 more"]);
    }

    #[test]
    fn only_the_newest_events_are_kept() {
        let mut journal = Journal::new(&[]);
        (0..1000).for_each(|_| journal.mesh_event(Instant::now(), &MeshEvent::Online));
        let ids: Vec<u64> = journal.events().iter().map(|event| event.id).collect();
        assert_eq!(ids, (801..=1000).collect::<Vec<_>>());
    }
}
