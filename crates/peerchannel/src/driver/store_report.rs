//! Summaries of a [`StoreStatus`]: metrics for this node, and diagnostics for other members.

use peerchannel_store::{Health, RuleUsage, StoreError};
use peerchannel_wire::{ArchiveDiagnostics, ArchiveFailure, Channels, RuleDiagnostics};

use crate::types::{StoreStats, StoreStatus};

pub(super) fn stats(status: &StoreStatus, outbox_bytes_max: u64) -> StoreStats {
    let health = &status.health;
    StoreStats {
        archived_bytes: total(health, |rule| rule.bytes),
        archived_bytes_max: total(health, |rule| rule.bytes_max),
        is_failing: status.failure.is_some(),
        failures: status.failures,
        syncs: status.syncs,
        sync_time: status.sync_time,
        lag: (!health.rules.is_empty()).then_some(status.lag),
        disk_bytes: health.disk_bytes,
        free_bytes: health.free_bytes,
        damage_count: health.damage_count,
        damaged_messages: health.damaged_messages,
        damaged_values: health.damaged_values,
        has_unidentified_loss: health.has_unidentified_loss,
        outbox_messages: health.outbox_messages,
        outbox_bytes: health.outbox_bytes,
        outbox_bytes_max,
    }
}

/// Returns the diagnostics of an archive, or `None` if the store is not one.
pub(super) fn diagnostics(status: &StoreStatus) -> Option<ArchiveDiagnostics> {
    let health = &status.health;
    let mut report = ArchiveDiagnostics::default();
    report.bytes = total(health, |rule| rule.bytes)?;
    report.bytes_max = total(health, |rule| rule.bytes_max)?;
    report.rules = health.rules.iter().map(rule_diagnostics).collect();
    report.disk_bytes = health.disk_bytes;
    report.free_bytes = health.free_bytes;
    report.messages = health.messages;
    report.values = health.values;
    report.damage_count = health.damage_count;
    report.damaged_messages = health.damaged_messages;
    report.damaged_values = health.damaged_values;
    report.has_unidentified_loss = health.has_unidentified_loss;
    report.lag = status.lag;
    // The error's text contains a local path, so only its kind is sent.
    report.failure = status.failure.as_ref().map(|error| match error {
        StoreError::Full { .. } => ArchiveFailure::Full,
        StoreError::Corrupt { .. } => ArchiveFailure::Corrupt,
        _ => ArchiveFailure::Io,
    });
    Some(report)
}

fn rule_diagnostics(rule: &RuleUsage) -> RuleDiagnostics {
    let mut report = RuleDiagnostics::default();
    if let Channels::Matching(pattern) = &rule.channels {
        report.pattern = Some(pattern.clone());
    }
    report.bytes = rule.bytes;
    report.bytes_max = rule.bytes_max;
    report.age_max = rule.age_max;
    report
}

/// Returns the sum of one usage figure, selected by `read`, over the store's archiving rules. Returns `None`
/// if there are no rules.
fn total(health: &Health, read: fn(&RuleUsage) -> u64) -> Option<u64> {
    health.rules.iter().map(read).reduce(u64::saturating_add)
}
