//! The proof that follows the refusal of an expelled member (docs/protocol.md section 12.3).
//!
//! The member cannot learn of its expulsion from a neighbor, because it gets none. A refusal alone proves nothing, and
//! earlier releases read nothing after it.

use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::time::{sleep, timeout};
use peerchannel_security::{Refused, RefusedBy};
use peerchannel_transport::ControlStream;
use peerchannel_wire::limits::MEMBER_CERTIFICATE_MAX;
use peerchannel_wire::{AdmissionFrame, AdmissionRefusal, Expulsion};

use super::inbox::{Arrival, ExpulsionProof};
use super::state::MeshEntry;
use super::stream::frame;
use crate::platform::unix_time;

/// Timeout for the proof, which usually shares a packet or a flight with the refusal.
const TIMEOUT: Duration = Duration::from_secs(2);

const ADOPTION_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum size of a frame: a certificate, and the other fields of an expulsion.
const FRAME_MAX: usize = MEMBER_CERTIFICATE_MAX + 512;

/// What the peer has proved before the refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Proved {
    Nothing,
    /// That it has the password, if the mesh has one. A responder has not seen the opener's certificate yet.
    Password,
    /// Also that it has a valid certificate.
    Membership,
}

/// Sends or receives the proof after a refusal, if it is of a revoked certificate. `last` is the peer's last frame.
pub(super) async fn exchange(
    mesh: &MeshEntry,
    control: &mut ControlStream,
    refused: Refused,
    proved: Proved,
    last: Option<&AdmissionFrame>,
) {
    if refused.reason != AdmissionRefusal::Revoked {
        return;
    }
    match refused.by {
        RefusedBy::Us => _ = timeout(TIMEOUT, send(mesh, control, last)).await,
        RefusedBy::Peer if proved == Proved::Nothing => {}
        RefusedBy::Peer => _ = timeout(TIMEOUT, receive(mesh, control, proved)).await,
    }
}

async fn send(mesh: &MeshEntry, control: &mut ControlStream, last: Option<&AdmissionFrame>) -> Option<()> {
    let Some(AdmissionFrame::Certificate(shown)) = last else { return None };
    let expulsion = mesh.admission.certification()?.expulsion_of(shown)?;
    let reinstatement = mesh.reinstatement(shown);
    control.send(frame(expulsion.to_bytes())).await.ok()?;
    control.send(frame(reinstatement?)).await.ok()
}

async fn receive(mesh: &MeshEntry, control: &mut ControlStream, proved: Proved) -> Option<()> {
    control.set_frame_limit(FRAME_MAX);
    let expulsion = Expulsion::from_bytes(&control.recv().await.ok()??).ok()?;
    let certification = mesh.admission.certification()?;
    let refused = certification.own();
    let id = mesh.admission.mesh();
    let is_from_member =
        proved == Proved::Membership || certification.is_signer_current(id, &expulsion, unix_time());
    if !is_from_member || !certification.proves_own_expulsion(id, &expulsion, unix_time()) {
        return None;
    }
    let reinstatement: Option<Bytes> = control.recv().await.unwrap_or_default();
    let is_offered = reinstatement.is_some();
    mesh.inbox.send(Arrival::Expelled(Box::new(ExpulsionProof { expulsion, reinstatement }))).await.ok()?;
    // The opener then repeats the admission, instead of reporting the refusal.
    while is_offered && certification.own() == refused {
        sleep(ADOPTION_POLL_INTERVAL).await;
    }
    Some(())
}
