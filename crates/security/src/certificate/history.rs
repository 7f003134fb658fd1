//! Verification of the certificates of publishers whose messages are stored. Such messages must remain
//! readable even after the publisher's certificate has stopped admitting it to the mesh.

use std::time::Duration;

use peerchannel_wire::{MemberRecord, MeshId};

use super::{Authorities, CertificateError, CertificateFault, Certified, Revocations, X509File};

/// Certificates that are trusted only for verifying stored messages, not for admission. There are two kinds:
/// CAs that the mesh no longer uses (retired CAs), and individual member certificates whose stored messages
/// remain valid despite a revocation.
#[derive(Debug, Default)]
pub struct HistoryTrust {
    retired: Vec<Authorities>,
    members: Vec<Vec<u8>>,
}

impl HistoryTrust {
    /// Adds the certificates in a file as trusted for stored messages.
    ///
    /// If the file has only CA certificates, they are added as retired CAs. The file's own CRLs and
    /// `revocations` apply to those CAs. If the file has member certificates, only those are added, and their
    /// issuers do not become trusted.
    ///
    /// # Errors
    /// [`CertificateError`] if the file holds no certificate, or a damaged one.
    pub fn add(
        &mut self,
        file: &X509File,
        revocations: &[Revocations],
        current: &Authorities,
    ) -> Result<(), CertificateError> {
        match Authorities::new(file) {
            Ok(retired) => self.retired.push(
                revocations.iter().fold(retired, |retired, lists| retired.revoke_unless_of(lists, current)),
            ),
            Err(CertificateError::NoAuthority(_)) => {
                self.members.extend(file.certificates().map(<[u8]>::to_vec));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Checks the member record of a publisher of stored messages, like [`Authorities::check_record`]. In
    /// addition to the mesh's current CAs, it accepts the retired CAs and the individual member certificates
    /// that were added to `self`.
    ///
    /// # Errors
    /// The [`CertificateFault`] from checking the record against the current CAs.
    pub fn check_record(
        &self,
        current: &Authorities,
        mesh: &MeshId,
        record: &MemberRecord,
        seen: Duration,
    ) -> Result<Certified, CertificateFault> {
        current.check_record(mesh, record, seen).or_else(|fault| {
            let check = |authorities: &Authorities| authorities.check_record(mesh, record, seen).ok();
            let shown = record.facts().certificate.as_ref();
            let certified = if shown.is_some_and(|shown| self.members.iter().any(|der| shown.own() == der)) {
                self.retired
                    .iter()
                    .chain([current])
                    .find_map(|authorities| check(&authorities.without_crls()))
            } else if check(&current.without_crls()).is_some() {
                // Naming a current CA as retired does not lift its revocations.
                None
            } else {
                self.retired.iter().find_map(check)
            };
            certified.ok_or(fault)
        })
    }
}
