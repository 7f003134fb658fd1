//! What admission has established about a peer.

use std::ops::Deref;
use std::sync::Arc;

use peerchannel_security::{Admission, Certification};
use peerchannel_transport::ControlStream;
use peerchannel_wire::{Features, MemberCertificate, Rights};

use super::pool::Use;

#[derive(Debug, Clone)]
pub(crate) struct Peer {
    /// The features that both ends support.
    pub(super) features: Features,
    pub(super) certificate: Option<PeerCertificate>,
}

impl Peer {
    pub(super) fn new(
        features: Features,
        shown: Option<Arc<MemberCertificate>>,
        admission: &Admission,
    ) -> Self {
        let certificate = shown.zip(admission.certification().cloned());
        let certificate =
            certificate.map(|(shown, certification)| PeerCertificate { shown, certification, checked: 0 });
        Self { features, certificate }
    }
}

/// A certificate that admission has verified, and that an expulsion can invalidate later.
#[derive(Debug, Clone)]
pub(super) struct PeerCertificate {
    shown: Arc<MemberCertificate>,
    certification: Certification,
    /// The number of expulsions that are known not to apply.
    checked: u64,
}

impl PeerCertificate {
    /// Parses the certificate only after a new expulsion.
    pub(super) fn is_expelled(&mut self) -> bool {
        let count = self.certification.expulsion_count();
        if count != self.checked && self.certification.is_expelled(&self.shown) {
            return true;
        }
        self.checked = count;
        false
    }
}

impl Deref for PeerCertificate {
    type Target = MemberCertificate;

    fn deref(&self) -> &MemberCertificate {
        &self.shown
    }
}

pub(super) fn rights_of(certificate: Option<&MemberCertificate>) -> &Rights {
    static ALL: Rights = Rights::ALL;
    certificate.map_or(&ALL, MemberCertificate::rights)
}

/// An admitted control stream, what is known of its peer, and a guard that keeps the connection
/// open.
pub(crate) type AdmittedStream = (ControlStream, Peer, Use);
