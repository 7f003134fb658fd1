//! The list of archives that the dashboard has seen, including those that are no longer in the member table.
//! This module performs no I/O.

use std::collections::BTreeMap;

use peerchannel::{MemberInfo, MemberStatus, MeshSize, NodeId};
use tokio::time::Instant;

use crate::archive::{Archive, ArchiveProblem, ArchiveReport, key};
use crate::readings::Readings;
use crate::topology::ReportState;

/// Maximum number of tracked archives, equal to the limit on displayed members. Absent archives are evicted
/// before active ones.
const ARCHIVES_MAX: usize = 512;

#[derive(Default)]
pub(crate) struct Inventory {
    // Keyed by `Archive::key`.
    entries: BTreeMap<String, Entry>,
}

struct Entry {
    archive: Archive,
    // Hidden rather than removed, because the member table may still list it.
    is_dismissed: bool,
}

impl Inventory {
    /// Updates the inventory. `members` are the archives in the member table, whatever their status.
    pub(crate) fn update(
        &mut self,
        now: Instant,
        mut members: Vec<MemberInfo>,
        readings: &BTreeMap<NodeId, Readings>,
        size: MeshSize,
    ) {
        // A store that restarted under a new identity has several members. Sort so that its current one comes
        // last.
        let reports = |member: &MemberInfo| {
            readings.get(&member.node).is_some_and(|readings| readings.report(now).is_some())
        };
        members.sort_by_key(|member| (is_active(member), reports(member), member.epoch));
        let current: BTreeMap<_, _> =
            members.iter().map(|member| (key(member.store, member.node), member)).collect();

        // A healthy member can drop out of a table that is only a sample.
        self.entries.retain(|key, entry| size.complete || entry.is_absent() || current.contains_key(key));
        for (key, entry) in &mut self.entries {
            if !current.contains_key(key) {
                entry.archive.problem = Some(ArchiveProblem::Absent);
            }
        }
        for (key, member) in current {
            let entry = Entry::new(now, member, readings.get(&member.node), self.entries.remove(&key));
            self.entries.insert(key, entry);
        }

        // An archive without a store id is recognized on its return only by its identity or name.
        let has_returned = |archive: &Archive| {
            members.iter().any(|member| {
                is_active(member) && (member.node == archive.node || member.name == archive.name)
            })
        };
        self.entries.retain(|_, entry| {
            !(entry.is_absent() && entry.archive.store.is_none() && has_returned(&entry.archive))
        });
        self.trim();
    }

    /// Hides the absent archive `key` from the dashboard's list until the archive runs again.
    pub(crate) fn dismiss(&mut self, key: &str) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.is_dismissed = entry.is_absent();
        }
    }

    pub(crate) fn archives(&self) -> Vec<Archive> {
        self.entries.values().filter(|entry| !entry.is_dismissed).map(|entry| entry.archive.clone()).collect()
    }

    fn trim(&mut self) {
        if self.entries.len() > ARCHIVES_MAX {
            let mut entries = Vec::from_iter(std::mem::take(&mut self.entries));
            entries.sort_by_key(|(_, entry)| (entry.is_dismissed, entry.is_absent()));
            self.entries.extend(entries.into_iter().take(ARCHIVES_MAX));
        }
    }
}

impl Entry {
    fn new(now: Instant, member: &MemberInfo, readings: Option<&Readings>, before: Option<Self>) -> Self {
        let is_dismissed = !is_active(member) && before.as_ref().is_some_and(|before| before.is_dismissed);
        let last_report = before.and_then(|before| before.archive.report);
        let (problem, report) = if !is_active(member) {
            (Some(ArchiveProblem::Absent), last_report)
        } else if readings.is_some_and(|readings| readings.state(now) == ReportState::Unreachable) {
            (Some(ArchiveProblem::Unreachable), last_report)
        } else {
            let report = readings
                .and_then(|readings| readings.report(now)?.archive.as_deref())
                .map(ArchiveReport::new);
            (report.as_ref().and_then(ArchiveReport::problem), report)
        };
        let archive =
            Archive { store: member.store, node: member.node, name: member.name.clone(), problem, report };
        Self { archive, is_dismissed }
    }

    fn is_absent(&self) -> bool {
        self.archive.problem == Some(ArchiveProblem::Absent)
    }
}

fn is_active(member: &MemberInfo) -> bool {
    member.status == MemberStatus::Alive && !member.suspended
}
