//! Verification of replayed batches. They get the same checks as live batches in the core: signature,
//! certificate, filters and bans.

use std::collections::HashMap;

use peerchannel_catchup::{Checked, Source};
use peerchannel_security::verify;
use peerchannel_wire::{Channels, LoggedBatch, NodeId, PublisherRecord, StreamId, Tier};

use super::session::SessionError;
use crate::host::{Host, Trustworthiness};

/// Maximum number of publishers in the `Verifier`'s `current` map, with two entries each. When that map is full, it
/// replaces the `previous` map, whose records are evicted.
///
/// This never evicts a record that is still needed. A source sends its reply in pages, and repeats the
/// publishers' records in each page. One page has fewer publishers than this limit.
const GENERATION_MAX: usize = 4096;

/// The last record that each source has supplied for a publisher. After a change of rights, an archive's differs from
/// a neighbor's. Under `None` is the last one from any source, which serves a source that has none.
type Records = HashMap<(Option<Source>, NodeId), (PublisherRecord, Trustworthiness)>;

/// Verifies the batches of one replay, and caches their publishers' records.
#[derive(Default)]
pub(crate) struct Verifier {
    current: Records,
    previous: Records,
    /// Whether a batch without a publisher record is accepted on its signature alone.
    accepts_departed: bool,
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

    /// Creates a verifier for batches that this node only retains. Each reader applies its own rules to them.
    pub(super) fn for_memory() -> Self {
        Self { accepts_departed: true, ..Self::default() }
    }

    pub(crate) fn learn(
        &mut self,
        host: &Host,
        source: Source,
        publisher: PublisherRecord,
    ) -> Result<(), SessionError> {
        let record = &publisher.record;
        let node = publisher.record.facts().node;
        let known = self
            .get(source, node)
            .filter(|(known, trust)| *trust != Trustworthiness::Untrusted && known.record == *record)
            .cloned();
        let entry = match known {
            Some(known) => known,
            None if verify(&node, record.transcript(&host.info().mesh()).as_bytes(), record.signature()) => {
                let trust = host.trust().check(&host.info().mesh(), &publisher);
                (publisher, trust)
            }
            None => return Err(SessionError::Violation("a member record with a bad signature")),
        };
        if self.current.len() >= 2 * GENERATION_MAX {
            self.previous = std::mem::take(&mut self.current);
        }
        self.current.insert((None, node), entry.clone());
        self.current.insert((Some(source), node), entry);
        Ok(())
    }

    pub(crate) fn check(
        &self,
        host: &Host,
        source: Source,
        logged: &LoggedBatch,
    ) -> Result<Checked, SessionError> {
        let LoggedBatch { stream, batch, .. } = logged;
        let signed = |signature| {
            verify(&stream.origin, batch.transcript(&host.info().mesh(), stream).as_bytes(), signature)
        };
        if host.config().origin_auth && !batch.signature().is_some_and(signed) {
            return Err(SessionError::Violation("a batch with a bad signature"));
        }
        let supplied = self.current_trust(host, source, stream.origin);
        let is_expelled = |(publisher, trust): (&PublisherRecord, Trustworthiness)| {
            trust == Trustworthiness::Expelled
                && !host.trust().may_still_publish(&publisher.record, &stream.channel)
        };
        // A neighbor has only the publisher's current record, which may be from after a change of its rights.
        let has_lost_right = |PublisherRecord { record, .. }: &PublisherRecord| {
            !record.rights().may_publish(&stream.channel)
                && host.trust().expelled_through(&record.facts().name).is_some()
        };
        let known = if supplied.is_none() { host.members().record_of(stream.origin) } else { None };
        let shown = supplied.map(|(publisher, _)| publisher).or(known.as_ref());
        let needs_archive =
            source.is_neighbor() && (supplied.is_some_and(is_expelled) || shown.is_some_and(has_lost_right));
        let replayed = supplied.filter(|(_, trust)| *trust != Trustworthiness::Untrusted && !needs_archive);
        let known = if needs_archive { None } else { known };
        let publisher = replayed.map(|(publisher, _)| publisher.clone()).or(known);
        let is_forbidden =
            publisher.as_ref().is_some_and(|it| !it.record.rights().may_publish(&stream.channel))
                && !was_allowed(host, source, stream);
        if is_forbidden && source.is_neighbor() {
            return Err(SessionError::Violation("a batch that its publisher has no right to"));
        }
        let publisher = if is_forbidden { None } else { publisher };
        // With partial member tables, no record is required, as for live messages in the core.
        let needs_record = host.trust().requires_certificates()
            && ((!self.accepts_departed && host.members().are_complete())
                || supplied.is_some()
                || host.trust().has_restricted());
        let uncertified = needs_record && publisher.is_none();
        let verdicts = host.memory()?.verdicts(logged, supplied.map(|(_, trust)| trust));

        if let Some(publisher) = publisher.as_ref()
            && host.trust().requires_certificates()
        {
            // This node may retain the batch, and must then be able to serve the record. Its reader may ask for the rights.
            let former = host.trust().former_records();
            former.insert(publisher.clone());
            // An archive that has copied the epoch's messages later has only a later record.
            let is_of_epoch = publisher.record.facts().epoch == stream.epoch;
            if source.tier == Tier::Archive
                && (is_of_epoch || former.rights(stream.origin, stream.epoch).is_none())
            {
                former.insert_rights(stream.origin, stream.epoch, publisher.record.rights().clone());
            }
        }
        let mut checked = Checked::default();
        checked.publisher = publisher;
        checked.verdicts = verdicts;
        checked.uncertified = uncertified;
        checked.needs_archive = needs_archive;
        checked.may_be_forged = uncertified && source.is_neighbor() && host.trust().has_restricted();
        Ok(checked)
    }

    /// Returns a publisher's record, and checks it again if the publisher may have been expelled since it was cached.
    fn current_trust(
        &self,
        host: &Host,
        source: Source,
        node: NodeId,
    ) -> Option<(&PublisherRecord, Trustworthiness)> {
        let (publisher, trust) = self.get(source, node)?;
        if *trust == Trustworthiness::Admitted && host.members().has_expelled(node) {
            return Some((publisher, host.trust().check(&host.info().mesh(), publisher)));
        }
        Some((publisher, *trust))
    }

    fn get(&self, source: Source, node: NodeId) -> Option<&(PublisherRecord, Trustworthiness)> {
        let find = |source| self.current.get(&(source, node)).or_else(|| self.previous.get(&(source, node)));
        find(Some(source)).or_else(|| find(None))
    }
}

/// Returns whether a batch is from this node's memory, and its publisher had the right to its channel in that epoch.
/// The core accepts no further batches once the right is lost, so this node has received it before.
fn was_allowed(host: &Host, source: Source, stream: &StreamId) -> bool {
    let rights = || host.trust().former_records().rights(stream.origin, stream.epoch);
    source == Source::memory(None) && rights().is_some_and(|rights| rights.may_publish(&stream.channel))
}
