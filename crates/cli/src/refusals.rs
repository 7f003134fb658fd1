//! Detection of permanent admission failures. These are caused by this node's own credential, so retrying
//! cannot fix them.

use std::time::Duration;

use peerchannel::{CertificateRefusal, Mesh, MeshEvent, Refusal, TicketRefusal};
use tokio::time::{Instant, sleep_until};

use crate::failure::Failure;

/// Grace period after a refusal, in which another peer may still admit this node. The refusal may have come
/// from a node of another mesh that has the same name but a different credential.
pub(crate) const REFUSED_GRACE: Duration = Duration::from_secs(1);

/// Time for which this node keeps waiting for its ticket's issuer to admit it, after other members have
/// refused the ticket. The issuer may take as long as a dial timeout to answer.
const INVITER_GRACE: Duration = Duration::from_secs(6);

/// The message for a refused password.
pub(crate) const WRONG_PASSWORD: &str = "wrong password for this mesh";

/// If `reason` is a permanent refusal, returns how long to wait before giving up, and a remedy for the user.
/// The wait allows another peer to admit this node.
fn advice(reason: &Refusal) -> Option<(Duration, String)> {
    let (grace, text) = match reason {
        Refusal::BadCredential => (REFUSED_GRACE, format!("{WRONG_PASSWORD}: ask a member for it")),
        Refusal::Certificate { reason, own: true } => {
            let text = match reason {
                CertificateRefusal::NotYetValid => "or wait until it becomes valid",
                CertificateRefusal::Declined => "ask the mesh's operator",
                CertificateRefusal::Revoked => {
                    "if only its inviter was expelled, ask for `peerchannel reinstate MESH --member NAME`; otherwise \
                     delete the member file and ask for a new invitation, or ask the CA's operator for a new \
                     certificate (`peerchannel cert issue DIR NAME`)"
                }
                _ => {
                    "with a member file, delete it and ask for a new invitation; otherwise ask the operator of \
                     this mesh's CA for a new one (`peerchannel cert issue DIR NAME`)"
                }
            };
            (REFUSED_GRACE, text.to_owned())
        }
        Refusal::Ticket(TicketRefusal::Elsewhere) => (
            INVITER_GRACE,
            "that member does not answer: the ticket was used up or has expired; ask for a new one"
                .to_owned(),
        ),
        Refusal::Ticket(_) => (
            REFUSED_GRACE,
            "a member can create one with `peerchannel invite MESH --admit --ask-password`".to_owned(),
        ),
        _ => return None,
    };
    Some((grace, text))
}

/// Returns whether a refusal proves only that two nodes differ in their password, CA or clock. Either may be wrong, and
/// any host on the LAN can cause it.
const fn is_disagreement(reason: &Refusal) -> bool {
    use CertificateRefusal::{Expired, NotYetValid, UnknownIssuer};
    matches!(
        reason,
        Refusal::BadCredential | Refusal::Certificate { reason: UnknownIssuer | NotYetValid | Expired, .. }
    )
}

/// Formats a refusal with its remedy, if one is known.
pub(crate) fn explained(event: &MeshEvent) -> String {
    let MeshEvent::Refused { reason, .. } = event else { return event.to_string() };
    match (advice(reason), reason) {
        (Some((_, advice)), _) => format!("{event}; {advice}"),
        // The peer may not be a member of this mesh.
        (None, Refusal::Certificate { reason: CertificateRefusal::UnknownIssuer, own: false }) => {
            format!(
                "{event}; `init` or `create` may have been run on both machines, which makes two meshes: move this \
                 machine's member file away, and join by invitation; with your own CA, check that --ca names the mesh's CA"
            )
        }
        (None, Refusal::UnknownMesh) => {
            format!("{event}; check whether the mesh uses a password, certificates, both, or --open")
        }
        _ => event.to_string(),
    }
}

/// Returns the failure of a command, if `event` reports that its own node is expelled or has expired.
pub(crate) fn own_expulsion(mesh: &Mesh, event: &MeshEvent) -> Option<Failure> {
    let text = match event {
        MeshEvent::Expelled { node, .. } if *node != mesh.node_id() => return None,
        MeshEvent::Expelled { reason: CertificateRefusal::Expired, .. } => {
            "this member's certificate has expired: check this machine's clock, or delete the member file and ask for \
             a new invitation"
        }
        MeshEvent::Expelled { .. } => {
            "this member was expelled, so its certificate is revoked: it needs a new invitation or certificate, or \
             `peerchannel reinstate MESH --member NAME` if only its inviter was expelled"
        }
        _ => return None,
    };
    Some(Failure::runtime(text))
}

/// Tracks why this node has not been admitted.
#[derive(Debug, Default)]
pub(crate) struct RefusalTracker {
    /// Whether any peer has admitted this node. Later refusals then come from nodes outside the mesh.
    admitted: bool,
    /// Whether a disagreement is blamed on the peer, and is no reason to give up.
    is_credential_trusted: bool,
    // The time at which a permanent refusal becomes final, and its explanation.
    verdict: Option<(Instant, String)>,
    // The explanation of the last inconclusive refusal.
    hint: Option<String>,
}

impl RefusalTracker {
    /// Blames the peer for each later refusal that either side may have caused.
    pub(crate) const fn trust_credential(&mut self) {
        self.is_credential_trusted = true;
    }

    /// Blames this node again.
    pub(crate) const fn distrust_credential(&mut self) {
        self.is_credential_trusted = false;
    }

    /// Records an event. Returns whether it is a permanent refusal. The caller should not report such a
    /// refusal yet, since another peer may still admit this node.
    pub(crate) fn note(&mut self, event: &MeshEvent) -> bool {
        match event {
            MeshEvent::Online => *self = Self { admitted: true, ..Self::default() },
            // The refusal was of the previous certificate.
            MeshEvent::CertificateRenewed { .. } => self.verdict = None,
            MeshEvent::Refused { reason, .. }
                if !self.admitted && self.is_credential_trusted && is_disagreement(reason) =>
            {
                self.hint = Some(explained(event));
            }
            MeshEvent::Refused { reason, .. } if !self.admitted => {
                let Some((grace, _)) = advice(reason) else {
                    if !matches!(reason, Refusal::Oneself | Refusal::DuplicateNeighbor) {
                        self.hint = Some(explained(event));
                    }
                    return false;
                };
                let due = Instant::now() + grace;
                // Of several refusals, report the one that becomes final first.
                if self.verdict.as_ref().is_none_or(|(before, _)| due < *before) {
                    self.verdict = Some((due, explained(event)));
                }
                return true;
            }
            _ => {}
        }
        false
    }

    /// Waits until a peer has permanently refused this node, and the grace period for admission by another
    /// peer has expired. Returns the refusal's explanation.
    pub(crate) async fn final_refusal(&self) -> String {
        match &self.verdict {
            Some((due, why)) => {
                sleep_until(*due).await;
                why.clone()
            }
            None => std::future::pending().await,
        }
    }

    /// Returns the best available explanation of why this node has not been admitted.
    pub(crate) fn why(&self) -> Option<&str> {
        self.verdict.as_ref().map(|(_, why)| why).or(self.hint.as_ref()).map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(reason: Refusal) -> MeshEvent {
        let address = Some(([192, 0, 2, 1], 1).into());
        MeshEvent::Refused { node: None, address, reason }
    }

    #[test]
    fn disagreement_is_final_only_until_the_own_credential_is_trusted() {
        use CertificateRefusal::{Expired, NotYetValid, Revoked, UnknownIssuer};

        let certificate = |reason| refused(Refusal::Certificate { reason, own: true });
        let mut running = RefusalTracker::default();
        running.trust_credential();
        let others = [UnknownIssuer, NotYetValid, Expired].map(certificate);
        for event in others.into_iter().chain([refused(Refusal::BadCredential)]) {
            assert!(RefusalTracker::default().note(&event), "{event}");
            assert!(!running.note(&event), "{event}");
        }
        assert!(running.why().is_some_and(|why| why.contains(WRONG_PASSWORD)), "{running:?}");
        assert!(running.note(&certificate(Revoked)));
        assert!(running.note(&refused(Refusal::Ticket(TicketRefusal::Expired))));
    }

    #[test]
    fn tracker_reports_the_most_urgent_refusal_until_node_is_admitted() {
        let mut refusals = RefusalTracker::default();
        assert!(!refusals.note(&refused(Refusal::UnknownMesh)));
        assert!(refusals.why().is_some_and(|why| why.contains("certificates, both")), "{refusals:?}");
        assert!(refusals.note(&refused(Refusal::Ticket(TicketRefusal::Elsewhere))));
        assert!(refusals.why().is_some_and(|why| why.contains("used up")), "{refusals:?}");
        let (reason, own) = (CertificateRefusal::Expired, true);
        assert!(refusals.note(&refused(Refusal::Certificate { reason, own })));
        let (due, why) = refusals.verdict.as_ref().unwrap();
        assert!(*due <= Instant::now() + REFUSED_GRACE && why.contains("has expired"), "{why}");

        refusals.note(&MeshEvent::Online);
        assert!(!refusals.note(&refused(Refusal::BadCredential)), "a stranger");
        assert_eq!(refusals.why(), None);
    }
}
