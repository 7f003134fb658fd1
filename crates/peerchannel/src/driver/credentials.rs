//! The credentials of a mesh that change while it is joined: its certificates and its password.

use std::sync::Arc;

use peerchannel_mesh::{Input, JobId};
use peerchannel_runtime::time::Instant;
use peerchannel_security::{CertificateError, verify};
use peerchannel_wire::{Epoch, MemberCertificate, MemberRecord};

use super::access::PasswordChange;
use super::context::Context;
use crate::credentials::Certificates;

/// The certificates of a mesh, and the progress of its password change.
pub(super) struct Credentials {
    /// `None` unless the mesh requires certificates.
    certificates: Option<Certificates>,
    password: PasswordChange,
}

impl Credentials {
    pub(super) const fn new(certificates: Option<Certificates>) -> Self {
        Self { certificates, password: PasswordChange::Idle }
    }

    /// Verifies the signature of a member record and, if the mesh requires one, its certificate. Returns the
    /// result of `job` for the core.
    pub(super) fn verify_member(&mut self, cx: &Context, job: JobId, record: &MemberRecord) -> Input {
        if !verify(&record.facts().node, record.transcript(&cx.info.mesh()).as_bytes(), record.signature()) {
            return Input::Verified { job, valid: false };
        }
        match &mut self.certificates {
            Some(certificates) => certificates.verify_member(&cx.env(), job, record),
            None => Input::Verified { job, valid: true },
        }
    }

    /// Signs a new delegation that binds this node's certificate to a higher epoch. Returns `None` if the
    /// mesh has no certificates.
    pub(super) fn delegate_for(
        &mut self,
        epoch: Epoch,
    ) -> Result<Option<Arc<MemberCertificate>>, CertificateError> {
        self.certificates.as_mut().map(|certificates| certificates.delegate_for(epoch)).transpose()
    }

    /// Returns when a certificate check or the next phase of a password change is due.
    pub(super) fn due(&self) -> Option<Instant> {
        self.certificates.as_ref().map(Certificates::due).into_iter().chain(self.password.due()).min()
    }

    pub(super) const fn certificates(&self) -> Option<&Certificates> {
        self.certificates.as_ref()
    }

    pub(super) const fn certificates_mut(&mut self) -> Option<&mut Certificates> {
        self.certificates.as_mut()
    }

    pub(super) const fn password(&mut self) -> &mut PasswordChange {
        &mut self.password
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn due_follows_the_password_change_without_certificates() {
        let mut credentials = Credentials::new(None);
        assert_eq!(credentials.due(), None);

        let end = Instant::now() + Duration::from_secs(60);
        for (phase, due) in [
            (PasswordChange::Overlapping(end), Some(end)),
            (PasswordChange::Settling(end), Some(end)),
            (PasswordChange::Idle, None),
        ] {
            *credentials.password() = phase;
            assert_eq!(credentials.due(), due, "{phase:?}");
        }
    }

    #[test]
    fn new_epoch_needs_no_delegation_without_certificates() {
        let delegation = Credentials::new(None).delegate_for(Epoch::new(2).unwrap());
        assert!(matches!(delegation, Ok(None)));
    }
}
