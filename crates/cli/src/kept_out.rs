//! What keeps a node out of a mesh however long it waits: its own credential.

use std::time::Duration;

use peerchannel::{CertificateRefusal, MeshEvent, Refusal, TicketRefusal};
use tokio::time::{Instant, sleep_until};

/// How long a node that was refused waits for another that takes it: one with the same mesh
/// name and another credential must not keep others apart.
pub(crate) const REFUSED_GRACE: Duration = Duration::from_secs(1);

/// The same for a ticket that others than its inviter refuse: that one may take longer to answer than
/// a dial may.
const INVITER_GRACE: Duration = Duration::from_secs(6);

/// What it means that others do not accept the password.
pub(crate) const WRONG_PASSWORD: &str = "wrong password for this mesh";

/// What to do about a refusal that no waiting mends, and how long another node may still see it
/// otherwise.
fn advice(reason: &Refusal) -> Option<(Duration, String)> {
    let (grace, text) = match reason {
        Refusal::BadCredential => (REFUSED_GRACE, format!("{WRONG_PASSWORD}: ask a member for it")),
        Refusal::Certificate { reason, own: true } => {
            let text = match reason {
                CertificateRefusal::NotYetValid => "or wait until it becomes valid",
                CertificateRefusal::Declined => "ask the mesh's operator",
                _ => "ask the operator of this mesh's CA for a new one (`peerchannel cert issue DIR NAME`)",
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

/// A refusal with what to do about it, if there is something.
pub(crate) fn explained(event: &MeshEvent) -> String {
    let MeshEvent::Refused { reason, .. } = event else { return event.to_string() };
    match (advice(reason), reason) {
        (Some((_, advice)), _) => format!("{event}; {advice}"),
        // It may be a stranger.
        (None, Refusal::Certificate { reason: CertificateRefusal::UnknownIssuer, own: false }) => {
            format!("{event}; if that node is a member, check that --ca names the mesh's CA")
        }
        (None, Refusal::UnknownMesh) => {
            format!("{event}; check whether the mesh uses a password, certificates, both, or --open")
        }
        _ => event.to_string(),
    }
}

/// What is known of why nobody takes this node.
#[derive(Debug, Default)]
pub(crate) struct KeptOut {
    /// Somebody did: whoever does not is the stranger.
    admitted: bool,
    // Why waiting is in vain, and until when somebody may show that it is not.
    verdict: Option<(Instant, String)>,
    // The last refusal that says less.
    hint: Option<String>,
}

impl KeptOut {
    /// Takes note of an event. Tells whether it will be told as the reason to give up.
    pub(crate) fn note(&mut self, event: &MeshEvent) -> bool {
        match event {
            MeshEvent::Online => *self = Self { admitted: true, ..Self::default() },
            MeshEvent::Refused { reason, .. } if !self.admitted => {
                let Some((grace, _)) = advice(reason) else {
                    if !matches!(reason, Refusal::Oneself | Refusal::DuplicateNeighbor) {
                        self.hint = Some(explained(event));
                    }
                    return false;
                };
                let due = Instant::now() + grace;
                // What comes first of several is told, unless another is certain sooner.
                if self.verdict.as_ref().is_none_or(|(before, _)| due < *before) {
                    self.verdict = Some((due, explained(event)));
                }
                return true;
            }
            _ => {}
        }
        false
    }

    /// Why waiting is in vain, as soon as that is certain.
    pub(crate) async fn certain(&self) -> String {
        match &self.verdict {
            Some((due, why)) => {
                sleep_until(*due).await;
                why.clone()
            }
            None => std::future::pending().await,
        }
    }

    /// The best explanation so far.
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
    fn what_is_certain_sooner_is_told_and_who_was_let_in_is_not_kept_out() {
        let mut kept_out = KeptOut::default();
        assert!(!kept_out.note(&refused(Refusal::UnknownMesh)));
        assert!(kept_out.why().is_some_and(|why| why.contains("certificates, both")), "{kept_out:?}");
        assert!(kept_out.note(&refused(Refusal::Ticket(TicketRefusal::Elsewhere))));
        assert!(kept_out.why().is_some_and(|why| why.contains("used up")), "{kept_out:?}");
        let (reason, own) = (CertificateRefusal::Expired, true);
        assert!(kept_out.note(&refused(Refusal::Certificate { reason, own })));
        let (due, why) = kept_out.verdict.as_ref().unwrap();
        assert!(*due <= Instant::now() + REFUSED_GRACE && why.contains("has expired"), "{why}");

        kept_out.note(&MeshEvent::Online);
        assert!(!kept_out.note(&refused(Refusal::BadCredential)), "a stranger");
        assert_eq!(kept_out.why(), None);
    }
}
