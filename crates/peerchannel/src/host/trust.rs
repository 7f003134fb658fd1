//! The rules by which this node accepts the past messages of a publisher, who may have left long ago.

use std::time::Duration;

use peerchannel_security::{AdmissionRule, Applicant, CertificateFault, Certification, HistoryTrust};
use peerchannel_wire::{
    ChannelName, MemberCertificate, MemberName, MemberRecord, MeshId, NodeId, PublisherRecord, Rights,
};

use super::records::FormerRecords;
use crate::platform::wall_ms;

/// Whether the mesh accepts a publisher's past messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trustworthiness {
    Admitted,
    /// Only from this node and from archives, which accepted them before they learned of the expulsion.
    Expelled,
    Untrusted,
}

/// Returns the rights that the holder of an expelled certificate has under the one that replaces it.
type CurrentRights = Box<dyn Fn(&MemberCertificate) -> Option<Rights> + Send + Sync>;

#[derive(Default)]
pub(crate) struct Trust {
    /// `None` unless the mesh requires certificates.
    certification: Option<Certification>,
    history: HistoryTrust,
    rule: Option<AdmissionRule>,
    former_records: FormerRecords,
    /// `None` unless the mesh has a roster.
    current_rights: Option<CurrentRights>,
}

impl Trust {
    pub(crate) fn new(
        certification: Option<Certification>,
        history: HistoryTrust,
        rule: Option<AdmissionRule>,
    ) -> Self {
        Self { certification, history, rule, ..Self::default() }
    }

    pub(crate) fn with_current_rights(self, current_rights: CurrentRights) -> Self {
        Self { current_rights: Some(current_rights), ..self }
    }

    /// Returns whether the holder of an expelled certificate may publish in a channel with its new one. It then gains
    /// nothing by using the old one.
    pub(crate) fn may_still_publish(&self, record: &MemberRecord, channel: &ChannelName) -> bool {
        let shown = record.facts().certificate.as_deref();
        let rights = self.current_rights.as_ref().zip(shown).and_then(|(current, shown)| current(shown));
        rights.is_some_and(|rights| rights.may_publish(channel))
    }

    /// Returns whether the mesh accepts a publisher's messages. The publisher's certificate must have been valid
    /// when its record was seen. This node must also still trust the certificate, at least for past messages.
    pub(crate) fn check(&self, mesh: &MeshId, publisher: &PublisherRecord) -> Trustworthiness {
        let Some(certification) = &self.certification else { return Trustworthiness::Admitted };
        let seen = Duration::from_millis(publisher.seen_ms.min(wall_ms()));
        let record = &publisher.record;
        let result = match certification.check_record(mesh, record, seen) {
            Ok(_) => Trustworthiness::Admitted,
            Err(CertificateFault::Expelled) => Trustworthiness::Expelled,
            Err(_) if self.history.check_record(&certification.authorities(), mesh, record, seen).is_ok() => {
                Trustworthiness::Admitted
            }
            Err(_) => return Trustworthiness::Untrusted,
        };
        if self.admits(record.facts().node, record.facts().name.clone()) {
            result
        } else {
            Trustworthiness::Untrusted
        }
    }

    /// Returns whether the application's admission rule, if any, accepts a member with a certified name.
    pub(crate) fn admits(&self, node: NodeId, name: MemberName) -> bool {
        self.rule.as_ref().is_none_or(|rule| rule.admits(&Applicant::new(node, Some(name))))
    }

    pub(crate) fn expelled_through(&self, name: &MemberName) -> Option<u64> {
        self.certification.as_ref()?.expelled_through(name)
    }

    pub(crate) fn awaits_replacement(&self) -> bool {
        self.certification.as_ref().is_some_and(Certification::awaits_replacement)
    }

    pub(crate) const fn requires_certificates(&self) -> bool {
        self.certification.is_some()
    }

    /// Returns whether members may have limited rights, so that every message needs its publisher's certificate.
    pub(crate) fn has_restricted(&self) -> bool {
        self.certification.as_ref().is_some_and(Certification::has_restricted)
    }

    pub(crate) const fn former_records(&self) -> &FormerRecords {
        &self.former_records
    }
}
