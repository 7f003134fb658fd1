//! The archives in a [`Topology`](crate::Topology), in their JSON form (docs/operate/dashboard.md).

use std::fmt;

use peerchannel::store::{ArchiveDiagnostics, ArchiveFailure, RuleDiagnostics};
use peerchannel::{MemberName, NodeId, StoreId};
use serde::{Serialize, Serializer};

use crate::clock::millis;
use crate::topology::{label, text};

/// One archive in a mesh's topology. An archive is identified by its store, and stays listed after the member
/// that ran it has gone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Archive {
    /// The id of the archive's store. Archives of release 0.2.0 do not report one.
    #[serde(serialize_with = "store_text")]
    pub store: Option<StoreId>,
    /// The member that runs the archive. If the archive is absent, the member that last ran it.
    #[serde(serialize_with = "text")]
    pub node: NodeId,
    /// The name of the member that runs the archive.
    #[serde(serialize_with = "text")]
    pub name: MemberName,
    /// The archive's most serious problem, if any.
    pub problem: Option<ArchiveProblem>,
    /// The archive's latest report about its store. The report is stale if the archive is absent or
    /// unreachable.
    pub report: Option<ArchiveReport>,
}

/// The reason why an archive needs attention. `Display` gives a phrase that completes a sentence beginning
/// with "the archive".
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ArchiveProblem {
    /// No active member is running this archive.
    Absent,
    /// The archive's member does not answer.
    Unreachable,
    /// The archive cannot write to its store.
    Failing,
    /// The store was damaged, and some of the lost data has not been recovered.
    Damaged,
}

/// What an archive reports about its store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ArchiveReport {
    /// The archive's retention rules, in order. A long list is truncated.
    pub rules: Vec<ArchiveRule>,
    /// Number of retention rules that were omitted from `rules` because the list was truncated.
    pub omitted_rules: u64,
    /// Stored bytes that count against a retention limit, summed over all rules.
    pub bytes: u64,
    /// The sum of the size limits of all retention rules, in bytes.
    pub bytes_max: u64,
    /// Size of the store's files, in bytes.
    pub disk_bytes: u64,
    /// Free bytes on the store's file system, if known.
    pub free_bytes: Option<u64>,
    /// Number of archived messages.
    pub messages: u64,
    /// Number of keys for which the archive stores a latest value, including deleted keys.
    pub values: u64,
    /// Number of times that the archive has found damage in its store.
    pub damage_count: u64,
    /// Messages lost to damage and still missing.
    pub damaged_messages: u64,
    /// Latest values lost to damage and still missing.
    pub damaged_values: u64,
    /// Whether damage has destroyed records that cannot be identified.
    pub unidentified_loss: bool,
    /// Why the store currently cannot be written; see [`ArchiveFailure::name`].
    pub failure: Option<&'static str>,
    /// How long the archive has been catching up with other archives, in ms.
    pub lag_ms: u64,
}

/// One retention rule of an archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ArchiveRule {
    /// The pattern of the channels that the rule retains, or `None` for all channels. The text comes from
    /// another member and is untrusted.
    pub pattern: Option<String>,
    /// Stored bytes that count against `bytes_max`.
    pub bytes: u64,
    /// The rule's size limit, in bytes.
    pub bytes_max: u64,
    /// The maximum age of the messages that the rule retains, in ms, if it has an age limit.
    pub age_max_ms: Option<u64>,
}

impl Archive {
    /// Returns the name of the member that runs the archive, or the member's short node id if it has no name.
    /// The text comes from another member and is untrusted.
    #[must_use]
    pub fn label(&self) -> String {
        label(&self.name, self.node)
    }

    pub(crate) fn key(&self) -> String {
        key(self.store, self.node)
    }
}

/// Returns the key by which the web page identifies an archive: its store id, or its node id if it has no
/// store id.
pub(crate) fn key(store: Option<StoreId>, node: NodeId) -> String {
    store.map_or_else(|| node.to_string(), |store| store.to_string())
}

impl fmt::Display for ArchiveProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Absent => "is absent",
            Self::Unreachable => "does not answer",
            Self::Failing => "cannot write its store",
            Self::Damaged => "has lost data to damage",
        })
    }
}

impl ArchiveReport {
    pub(crate) fn new(report: &ArchiveDiagnostics) -> Self {
        let rule = |rule: &RuleDiagnostics| ArchiveRule {
            pattern: rule.pattern.as_ref().map(|pattern| pattern.as_str().to_owned()),
            bytes: rule.bytes,
            bytes_max: rule.bytes_max,
            age_max_ms: rule.age_max.map(millis),
        };
        Self {
            rules: report.rules.iter().map(rule).collect(),
            omitted_rules: report.omitted_rules,
            bytes: report.bytes,
            bytes_max: report.bytes_max,
            disk_bytes: report.disk_bytes,
            free_bytes: report.free_bytes,
            messages: report.messages,
            values: report.values,
            damage_count: report.damage_count,
            damaged_messages: report.damaged_messages,
            damaged_values: report.damaged_values,
            unidentified_loss: report.has_unidentified_loss,
            failure: report.failure.map(ArchiveFailure::name),
            lag_ms: millis(report.lag),
        }
    }

    pub(crate) fn problem(&self) -> Option<ArchiveProblem> {
        if self.failure.is_some() {
            return Some(ArchiveProblem::Failing);
        }
        let is_damaged = self.damaged_messages > 0 || self.damaged_values > 0 || self.unidentified_loss;
        is_damaged.then_some(ArchiveProblem::Damaged)
    }
}

fn store_text<S: Serializer>(store: &Option<StoreId>, serializer: S) -> Result<S::Ok, S::Error> {
    store.map(|store| store.to_string()).serialize(serializer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_is_reported_as_damaged_only_while_data_is_missing() {
        let problem = |change: fn(&mut ArchiveDiagnostics)| {
            let mut report = ArchiveDiagnostics::default();
            change(&mut report);
            ArchiveReport::new(&report).problem()
        };
        assert_eq!(problem(|report| report.damage_count = 1), None);
        assert_eq!(problem(|report| report.damaged_messages = 1), Some(ArchiveProblem::Damaged));
        assert_eq!(problem(|report| report.damaged_values = 1), Some(ArchiveProblem::Damaged));
        assert_eq!(problem(|report| report.has_unidentified_loss = true), Some(ArchiveProblem::Damaged));
    }
}
