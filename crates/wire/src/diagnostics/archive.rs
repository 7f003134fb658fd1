//! The part of a diagnostics report that describes an archive's store. It contains no file paths or error
//! messages.

use std::time::Duration;

use crate::ChannelPattern;
use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::generated::diagnostics_archive::Failure;
use crate::limits::DIAGNOSTICS_RULES_MAX;

/// The retention rules, usage and health of an archive.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ArchiveDiagnostics {
    /// The archive's retention rules, in order. At most 32 are sent.
    pub rules: Vec<RuleDiagnostics>,
    /// Number of the archive's retention rules that are omitted from `rules`.
    pub omitted_rules: u64,
    /// Bytes that the archive has stored, as counted against the size limits of all its retention rules.
    pub bytes: u64,
    /// The sum of all rules' limits, in bytes.
    pub bytes_max: u64,
    /// Total size of the store's files, in bytes.
    pub disk_bytes: u64,
    /// Free bytes on the file system of the archive's store, if known.
    pub free_bytes: Option<u64>,
    /// Archived messages.
    pub messages: u64,
    /// Number of stored latest values, including deletions.
    pub values: u64,
    /// The failure that currently prevents writes to the store.
    pub failure: Option<ArchiveFailure>,
    /// Number of times that corruption was detected since the store was created.
    pub damage_count: u64,
    /// Number of messages that were lost to corruption and are still missing.
    pub damaged_messages: u64,
    /// Number of latest values that were lost to corruption and are still missing.
    pub damaged_values: u64,
    /// Whether corruption has destroyed records whose content the archive cannot determine.
    pub has_unidentified_loss: bool,
    /// Time for which the archive has been catching up with other archives.
    pub lag: Duration,
}

/// One retention rule of an archive.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct RuleDiagnostics {
    /// The channels that the rule covers; `None` for all.
    pub pattern: Option<ChannelPattern>,
    /// Bytes that the archive has stored under this retention rule, as counted against `bytes_max`.
    pub bytes: u64,
    /// The retention rule's size limit in bytes.
    pub bytes_max: u64,
    /// The maximum age of the messages that this rule retains, if it has one.
    pub age_max: Option<Duration>,
}

/// Why an archive cannot write its store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ArchiveFailure {
    /// An I/O error, or a cause that this release does not know.
    Io,
    /// The disk or the quota is full.
    Full,
    /// The store is corrupt.
    Corrupt,
}

impl ArchiveDiagnostics {
    pub(super) fn to_proto(&self) -> proto::DiagnosticsArchive {
        let failure = match self.failure {
            None => Failure::None,
            Some(ArchiveFailure::Io) => Failure::Io,
            Some(ArchiveFailure::Full) => Failure::Full,
            Some(ArchiveFailure::Corrupt) => Failure::Corrupt,
        };
        let cut = self.rules.len().saturating_sub(DIAGNOSTICS_RULES_MAX);
        proto::DiagnosticsArchive {
            rules: self.rules.iter().take(DIAGNOSTICS_RULES_MAX).map(RuleDiagnostics::to_proto).collect(),
            omitted_rules: self.omitted_rules.saturating_add(cut as u64),
            bytes: self.bytes,
            bytes_max: self.bytes_max,
            disk_bytes: self.disk_bytes,
            free_bytes: self.free_bytes,
            messages: self.messages,
            values: self.values,
            damage_count: self.damage_count,
            damaged_messages: self.damaged_messages,
            damaged_values: self.damaged_values,
            unidentified_loss: self.has_unidentified_loss,
            failure: failure.into(),
            lag_ms: millis(self.lag),
        }
    }

    pub(super) fn from_proto(message: &proto::DiagnosticsArchive) -> Result<Self, DecodeError> {
        limit("rules", message.rules.len(), DIAGNOSTICS_RULES_MAX)?;
        // A later release may have patterns that this one cannot parse. The rest of its report is still useful.
        let rules: Vec<_> = message.rules.iter().filter_map(RuleDiagnostics::from_proto).collect();
        Ok(Self {
            omitted_rules: message.omitted_rules.saturating_add((message.rules.len() - rules.len()) as u64),
            rules,
            bytes: message.bytes,
            bytes_max: message.bytes_max,
            disk_bytes: message.disk_bytes,
            free_bytes: message.free_bytes,
            messages: message.messages,
            values: message.values,
            damage_count: message.damage_count,
            damaged_messages: message.damaged_messages,
            damaged_values: message.damaged_values,
            has_unidentified_loss: message.unidentified_loss,
            failure: match Failure::try_from(message.failure) {
                Ok(Failure::None) => None,
                Ok(Failure::Full) => Some(ArchiveFailure::Full),
                Ok(Failure::Corrupt) => Some(ArchiveFailure::Corrupt),
                Ok(Failure::Io) | Err(_) => Some(ArchiveFailure::Io),
            },
            lag: Duration::from_millis(message.lag_ms),
        })
    }
}

impl RuleDiagnostics {
    fn to_proto(&self) -> proto::DiagnosticsRule {
        proto::DiagnosticsRule {
            pattern: self.pattern.as_ref().map_or("", ChannelPattern::as_str).to_owned(),
            bytes: self.bytes,
            bytes_max: self.bytes_max,
            age_max_ms: self.age_max.map(millis),
        }
    }

    fn from_proto(message: &proto::DiagnosticsRule) -> Option<Self> {
        Some(Self {
            pattern: match message.pattern.as_str() {
                "" => None,
                pattern => Some(ChannelPattern::new(pattern).ok()?),
            },
            bytes: message.bytes,
            bytes_max: message.bytes_max,
            age_max: message.age_max_ms.map(Duration::from_millis),
        })
    }
}

impl ArchiveFailure {
    /// Returns `io`, `full` or `corrupt`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Io => "io",
            Self::Full => "full",
            Self::Corrupt => "corrupt",
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn archive_report_round_trips_with_golden_bytes() {
        let rule = RuleDiagnostics {
            pattern: Some("a/#".parse().unwrap()),
            bytes: 2,
            bytes_max: 3,
            age_max: Some(Duration::from_millis(4)),
        };
        let report = ArchiveDiagnostics {
            rules: vec![rule, RuleDiagnostics::default()],
            omitted_rules: 2,
            bytes: 3,
            bytes_max: 4,
            disk_bytes: 5,
            free_bytes: Some(0),
            messages: 7,
            values: 8,
            failure: Some(ArchiveFailure::Full),
            damage_count: 10,
            damaged_messages: 11,
            damaged_values: 12,
            has_unidentified_loss: true,
            lag: Duration::from_millis(14),
        };
        let bytes = b"\x0a\x0b\x0a\x03a/#\x10\x02\x18\x03\x20\x04\x0a\x00\x10\x02\x18\x03\x20\x04\x28\x05\
                      \x30\x00\x38\x07\x40\x08\x48\x02\x50\x0a\x58\x0b\x60\x0c\x68\x01\x70\x0e";
        assert_eq!(report.to_proto().encode_to_vec(), bytes);
        assert_eq!(ArchiveDiagnostics::from_proto(&report.to_proto()).unwrap(), report);
    }

    #[test]
    fn unknown_pattern_or_failure_kind_does_not_invalidate_the_report() {
        let rule = proto::DiagnosticsRule { pattern: "p".repeat(200), ..Default::default() };
        let decode = |count| {
            let rules = vec![rule.clone(); count];
            ArchiveDiagnostics::from_proto(&proto::DiagnosticsArchive {
                rules,
                failure: 99,
                ..Default::default()
            })
        };
        let report = decode(1).unwrap();
        assert_eq!((report.rules.len(), report.omitted_rules), (0, 1));
        assert_eq!(report.failure, Some(ArchiveFailure::Io));
        assert!(decode(DIAGNOSTICS_RULES_MAX + 1).is_err());
    }
}
