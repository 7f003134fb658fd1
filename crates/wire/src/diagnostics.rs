//! The diagnostics report that a member sends about itself to another member (docs/protocol.md section 5.12).

mod archive;

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

pub use self::archive::{ArchiveDiagnostics, ArchiveFailure, RuleDiagnostics};
use crate::error::{DecodeError, limit};
use crate::frame::encode_framed;
use crate::generated as proto;
use crate::generated::diagnostics_link::Path;
use crate::generated::diagnostics_reply::Kind;
use crate::id::NodeId;
use crate::limits::{DIAGNOSTICS_LINKS_MAX, DIAGNOSTICS_VERSION_MAX};

/// The answer to a diagnostics request.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum DiagnosticsReply {
    /// The report.
    Report(Diagnostics),
    /// The member has diagnostics turned off.
    Disabled,
    /// The member has reached its limit of diagnostics sessions.
    Busy,
}

/// A member's report about its own state. Its counters start at zero when the member joins the mesh. The
/// receiver cannot verify the content.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Diagnostics {
    /// The version of the reporting member's software. Untrusted text.
    pub version: String,
    /// Time since the member joined. To compute a rate from two reports, divide the change in a counter by
    /// the change in uptime.
    pub uptime: Duration,
    /// Number of messages that the reporting member has published.
    pub published: u64,
    /// Number of messages from other members that this member delivered.
    pub delivered: u64,
    /// Number of messages that the reporting member has reported as lost.
    pub gaps: u64,
    /// Number of messages that the member's open subscriptions dropped because the application read too
    /// slowly.
    pub dropped: u64,
    /// Bytes queued in the member's subscriptions.
    pub backlog_bytes: u64,
    /// Whether a subscription's queue is more than half full.
    pub backlogged: bool,
    /// Total size in bytes of the messages that the reporting member retains for other members.
    pub retained_bytes: u64,
    /// Bytes received on all links.
    pub bytes_in: u64,
    /// Bytes sent on all links.
    pub bytes_out: u64,
    /// The reporting member's links to its neighbors.
    pub links: Vec<LinkDiagnostics>,
    /// The state of the member's store. `None` if the member is not an archive, or runs a release that does
    /// not report it.
    pub archive: Option<Box<ArchiveDiagnostics>>,
}

/// One link as the reporting member sees it. Counters start when the link opens.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkDiagnostics {
    /// The neighbor at the other end of the link.
    pub neighbor: NodeId,
    /// The round-trip time.
    pub rtt: Duration,
    /// The kind of network path.
    pub path: PathKind,
    /// Bytes received.
    pub bytes_in: u64,
    /// Bytes sent.
    pub bytes_out: u64,
    /// Bytes queued for sending.
    pub queue_bytes: u64,
    /// Whether a send queue is above its high-water mark.
    pub congested: bool,
}

/// The kind of network path that a link uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PathKind {
    /// A direct path to an address that one side dialed.
    Direct,
    /// A direct path that was opened by hole punching.
    Punched,
    /// Through a relay.
    Relayed,
}

impl DiagnosticsReply {
    /// Encodes the frame with its length prefix. Truncates a version or list that exceeds its limit.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let kind = match self {
            Self::Report(report) => Kind::Report(report.to_proto()),
            Self::Disabled => Kind::Disabled(true),
            Self::Busy => Kind::Busy(true),
        };
        encode_framed(&proto::DiagnosticsReply { kind: Some(kind) })
    }

    /// Parses a frame without its length prefix.
    ///
    /// # Errors
    /// [`DecodeError`] if the frame is invalid, or of a kind that this release does not know.
    pub fn decode(frame: Bytes) -> Result<Self, DecodeError> {
        Ok(match proto::DiagnosticsReply::decode(frame)?.kind.ok_or(DecodeError::Missing("kind"))? {
            Kind::Report(report) => Self::Report(Diagnostics::from_proto(report)?),
            Kind::Disabled(_) => Self::Disabled,
            Kind::Busy(_) => Self::Busy,
        })
    }
}

impl Diagnostics {
    fn to_proto(&self) -> proto::DiagnosticsReport {
        proto::DiagnosticsReport {
            version: self.version[..self.version.floor_char_boundary(DIAGNOSTICS_VERSION_MAX)].to_owned(),
            uptime_ms: u64::try_from(self.uptime.as_millis()).unwrap_or(u64::MAX),
            published: self.published,
            delivered: self.delivered,
            gaps: self.gaps,
            dropped: self.dropped,
            backlog_bytes: self.backlog_bytes,
            backlogged: self.backlogged,
            retained_bytes: self.retained_bytes,
            bytes_in: self.bytes_in,
            bytes_out: self.bytes_out,
            links: self.links.iter().take(DIAGNOSTICS_LINKS_MAX).map(LinkDiagnostics::to_proto).collect(),
            archive: self.archive.as_deref().map(ArchiveDiagnostics::to_proto),
        }
    }

    fn from_proto(message: proto::DiagnosticsReport) -> Result<Self, DecodeError> {
        limit("version", message.version.len(), DIAGNOSTICS_VERSION_MAX)?;
        limit("links", message.links.len(), DIAGNOSTICS_LINKS_MAX)?;
        Ok(Self {
            links: message.links.iter().map(LinkDiagnostics::from_proto).collect::<Result<_, _>>()?,
            archive: message.archive.as_ref().map(ArchiveDiagnostics::from_proto).transpose()?.map(Box::new),
            version: message.version,
            uptime: Duration::from_millis(message.uptime_ms),
            published: message.published,
            delivered: message.delivered,
            gaps: message.gaps,
            dropped: message.dropped,
            backlog_bytes: message.backlog_bytes,
            backlogged: message.backlogged,
            retained_bytes: message.retained_bytes,
            bytes_in: message.bytes_in,
            bytes_out: message.bytes_out,
        })
    }
}

impl LinkDiagnostics {
    /// Creates an entry with all counters at zero.
    #[must_use]
    pub const fn new(neighbor: NodeId, rtt: Duration, path: PathKind) -> Self {
        Self { neighbor, rtt, path, bytes_in: 0, bytes_out: 0, queue_bytes: 0, congested: false }
    }

    fn to_proto(&self) -> proto::DiagnosticsLink {
        let path = match self.path {
            PathKind::Direct => Path::Direct,
            PathKind::Punched => Path::Punched,
            PathKind::Relayed => Path::Relayed,
        };
        proto::DiagnosticsLink {
            neighbor: Bytes::copy_from_slice(self.neighbor.as_bytes()),
            rtt_us: u64::try_from(self.rtt.as_micros()).unwrap_or(u64::MAX),
            path: path.into(),
            bytes_in: self.bytes_in,
            bytes_out: self.bytes_out,
            queue_bytes: self.queue_bytes,
            congested: self.congested,
        }
    }

    fn from_proto(message: &proto::DiagnosticsLink) -> Result<Self, DecodeError> {
        Ok(Self {
            neighbor: NodeId::decode("neighbor", &message.neighbor)?,
            rtt: Duration::from_micros(message.rtt_us),
            path: match message.path() {
                Path::Direct => PathKind::Direct,
                Path::Punched => PathKind::Punched,
                Path::Relayed => PathKind::Relayed,
            },
            bytes_in: message.bytes_in,
            bytes_out: message.bytes_out,
            queue_bytes: message.queue_bytes,
            congested: message.congested,
        })
    }
}

impl PathKind {
    /// Returns `direct`, `punched` or `relayed`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Punched => "punched",
            Self::Relayed => "relayed",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FrameDecoder;
    use crate::limits::DIAGNOSTICS_REPLY_MAX;

    fn round_trip(reply: &DiagnosticsReply) -> DiagnosticsReply {
        let mut decoder = FrameDecoder::new(DIAGNOSTICS_REPLY_MAX / 2);
        decoder.push(&reply.encode());
        DiagnosticsReply::decode(decoder.next_frame().unwrap().unwrap()).unwrap()
    }

    fn link(number: u64) -> LinkDiagnostics {
        LinkDiagnostics {
            bytes_in: number,
            bytes_out: number - 1,
            queue_bytes: number - 2,
            congested: true,
            ..LinkDiagnostics::new(
                NodeId::from_bytes([7; 32]),
                Duration::from_micros(number),
                PathKind::Relayed,
            )
        }
    }

    fn largest_archive(rules: usize, omitted_rules: u64) -> Box<ArchiveDiagnostics> {
        let rule = RuleDiagnostics {
            pattern: Some("p".repeat(127).parse().unwrap()),
            bytes: u64::MAX,
            bytes_max: u64::MAX,
            age_max: Some(Duration::from_millis(u64::MAX)),
        };
        Box::new(ArchiveDiagnostics {
            rules: vec![rule; rules],
            omitted_rules,
            ..ArchiveDiagnostics::default()
        })
    }

    #[test]
    fn replies_round_trip_and_match_golden_bytes() {
        let report = Diagnostics {
            version: "1.2.3".to_owned(),
            uptime: Duration::from_millis(1),
            published: 2,
            delivered: 3,
            gaps: 4,
            dropped: 5,
            backlog_bytes: 6,
            backlogged: true,
            retained_bytes: 7,
            bytes_in: 8,
            bytes_out: 9,
            links: vec![link(20)],
            archive: None,
        };
        let counters = b"\x4d\x0a\x4b\x0a\x051.2.3\x10\x01\x18\x02\x20\x03\x28\x04\x30\x05\x38\x06\x40\x01\x48\x07\x50\x08\x58\x09";
        let link = [&b"\x62\x2e\x0a\x20"[..], &[7; 32], b"\x10\x14\x18\x02\x20\x14\x28\x13\x30\x12\x38\x01"]
            .concat();
        for (reply, bytes) in [
            (DiagnosticsReply::Report(report), [&counters[..], &link].concat()),
            (DiagnosticsReply::Disabled, vec![2, 0x10, 1]),
            (DiagnosticsReply::Busy, vec![2, 0x18, 1]),
        ] {
            assert_eq!(reply.encode(), bytes);
            assert_eq!(round_trip(&reply), reply);
        }
    }

    #[test]
    fn oversized_report_is_truncated_to_limits() {
        let report = Diagnostics {
            version: "€".repeat(100),
            links: vec![link(u64::MAX); 200],
            archive: Some(largest_archive(40, 0)),
            ..Diagnostics::default()
        };
        let cut = Diagnostics {
            version: "€".repeat(21),
            links: vec![link(u64::MAX); DIAGNOSTICS_LINKS_MAX],
            archive: Some(largest_archive(32, 8)),
            ..Diagnostics::default()
        };
        assert_eq!(round_trip(&DiagnosticsReply::Report(report)), DiagnosticsReply::Report(cut));
    }

    #[test]
    fn a_report_beyond_the_limits_is_rejected() {
        let decode = |report| {
            let reply = proto::DiagnosticsReply { kind: Some(Kind::Report(report)) };
            DiagnosticsReply::decode(reply.encode_to_vec().into()).unwrap_err().to_string()
        };
        let empty = proto::DiagnosticsReport::default;
        let links = vec![link(5).to_proto(); DIAGNOSTICS_LINKS_MAX + 1];
        assert!(decode(proto::DiagnosticsReport { links, ..empty() }).starts_with("links has 129"));
        assert!(
            decode(proto::DiagnosticsReport { version: "v".repeat(65), ..empty() }).starts_with("version")
        );
        let links = vec![proto::DiagnosticsLink::default()];
        assert!(decode(proto::DiagnosticsReport { links, ..empty() }).starts_with("neighbor"));
    }
}
