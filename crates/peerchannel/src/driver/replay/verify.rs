//! Verification of replayed batches. They get the same checks as live batches in the core: signature,
//! certificate, filters and bans.

use std::collections::HashMap;
use std::time::Duration;

use peerchannel_mesh::Verdict;
use peerchannel_security::{Applicant, verify};
use peerchannel_wire::{Channels, LoggedBatch, MemberName, NodeId, PublisherRecord};

use super::memory::record_of;
use super::session::SessionError;
use crate::driver::host::Host;
use crate::platform::wall_ms;

/// Maximum number of publisher records in the `Verifier`'s `current` map. When that map is full, it replaces
/// the `previous` map, whose records are evicted.
///
/// This never evicts a record that is still needed. A source sends its reply in pages, and repeats the
/// publishers' records in each page. One page has fewer publishers than this limit.
const GENERATION_MAX: usize = 4096;

/// Verifies the batches of one replay, and caches their publishers' records.
#[derive(Default)]
pub(crate) struct Verifier {
    // Each publisher's record, and whether the mesh admits that publisher.
    current: HashMap<NodeId, (PublisherRecord, bool)>,
    previous: HashMap<NodeId, (PublisherRecord, bool)>,
    /// Whether a batch without a publisher record is accepted on its signature alone.
    accepts_departed: bool,
}

/// The result of checking a batch that proved authentic.
pub(crate) struct Checked {
    pub(crate) publisher: Option<PublisherRecord>,
    /// The filter's verdict for each message, or `None` if all pass.
    pub(crate) verdicts: Option<Vec<Verdict>>,
    /// Whether the publisher lacks a certificate that this node accepts.
    pub(crate) uncertified: bool,
}

impl Checked {
    /// Returns whether this node may retain and serve the whole batch.
    pub(super) fn propagates(&self) -> bool {
        !self.uncertified && self.verdicts.iter().flatten().all(|verdict| verdict.propagates())
    }

    pub(crate) fn name(&self) -> MemberName {
        self.publisher.as_ref().map(|publisher| publisher.record.facts().name.clone()).unwrap_or_default()
    }
}

impl Verifier {
    /// Creates a verifier for a subscription's history.
    ///
    /// Only archives store the records of publishers that have left. If the mesh has no archive and the
    /// subscription is to a single channel, the verifier therefore accepts batches without a publisher
    /// record. The core does the same (docs/protocol.md section 2.6).
    pub(super) fn for_history(host: &Host, channels: &Channels) -> Self {
        Self {
            accepts_departed: channels.name().is_some() && !host.knows_archive(&Channels::All),
            ..Self::default()
        }
    }

    pub(crate) fn learn(&mut self, host: &Host, publisher: PublisherRecord) -> Result<(), SessionError> {
        let (record, node) = (&publisher.record, publisher.record.facts().node);
        let known = self.get(node).filter(|(known, admitted)| *admitted && known.record == *record).cloned();
        let entry = match known {
            Some(known) => known,
            None if verify(&node, record.transcript(&host.info.mesh).as_bytes(), record.signature()) => {
                let admitted = is_admitted(host, &publisher);
                (publisher, admitted)
            }
            None => return Err(SessionError::Violation("a member record with a bad signature")),
        };
        if self.current.len() >= GENERATION_MAX {
            self.previous = std::mem::take(&mut self.current);
        }
        self.current.insert(node, entry);
        Ok(())
    }

    pub(crate) fn check(&self, host: &Host, logged: &LoggedBatch) -> Result<Checked, SessionError> {
        let LoggedBatch { stream, batch, .. } = logged;
        let signed = |signature| {
            verify(&stream.origin, batch.transcript(&host.info.mesh, stream).as_bytes(), signature)
        };
        if host.config.origin_auth && !batch.signature().is_some_and(signed) {
            return Err(SessionError::Violation("a batch with a bad signature"));
        }
        let supplied = self.get(stream.origin);
        let replayed = supplied.filter(|(_, admitted)| *admitted).map(|(publisher, _)| publisher.clone());
        Ok(host.with(|core, _| {
            let publisher =
                replayed.or_else(|| record_of(core, stream.origin).filter(|_| supplied.is_none()));
            // With partial member tables, no record is required, as for live messages in the core.
            let needs_record = host.certification.is_some()
                && ((core.members_complete() && !self.accepts_departed) || supplied.is_some());
            let uncertified = needs_record && publisher.is_none();
            Checked { publisher, verdicts: core.judge_replayed(stream, batch), uncertified }
        })?)
    }

    fn get(&self, node: NodeId) -> Option<&(PublisherRecord, bool)> {
        self.current.get(&node).or_else(|| self.previous.get(&node))
    }
}

/// Returns whether the mesh accepts a publisher's messages. The publisher's certificate must have been valid
/// when its record was seen. This node must also still trust the certificate, at least for past messages.
fn is_admitted(host: &Host, publisher: &PublisherRecord) -> bool {
    let Some(certification) = &host.certification else { return true };
    let seen = Duration::from_millis(publisher.seen_ms.min(wall_ms()));
    host.history_trust
        .check_record(&certification.authorities(), &host.info.mesh, &publisher.record, seen)
        .is_ok_and(|certified| {
            let applicant = Applicant::new(publisher.record.facts().node, Some(certified.name));
            host.rule.as_ref().is_none_or(|rule| rule.admits(&applicant))
        })
}
