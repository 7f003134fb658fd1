//! The dialing side of admission, on an established connection.

use std::fmt;
use std::time::Duration;

use peerchannel_runtime::time::{Instant, sleep_until, timeout, timeout_at};
use peerchannel_security::{
    ADMISSION_DEADLINE, Admission, Certification, Context, EXPORTER_LABEL, Offer, Opener, Output, Refused,
    RefusedBy,
};
use peerchannel_transport::{CloseReason, Connection, ControlStream, StreamError};
use peerchannel_wire::{AdmissionFrame, AdmissionRefusal, Features};

use super::peer::Peer;
use super::proof::{self, Proved};
use super::state::{MeshEntry, NodeState};
use crate::platform::unix_time;
use crate::types::Refusal;

/// Timeout for opening a control stream, equal to the handshake timeout.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// What a control stream is opened for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A link of the mesh.
    Link,
    /// An application byte stream. The dialer signals this purpose by offering only the features of byte
    /// streams and requests.
    Bytes,
}

impl Purpose {
    fn offer(self, all: Offer) -> Offer {
        let of_streams = Features::BYTE_STREAMS | Features::REQUEST_SESSIONS;
        let features = match self {
            Self::Link => all.features & !of_streams,
            // Without byte streams there are no requests either.
            Self::Bytes if !all.features.contains(Features::BYTE_STREAMS) => Features::NONE,
            Self::Bytes => all.features & of_streams,
        };
        Offer { features, ..all }
    }
}

/// Why an admission failed.
pub(super) enum AdmissionError {
    Lost(String),
    Refused(Refused),
}

impl fmt::Display for AdmissionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost(why) => f.write_str(why),
            Self::Refused(refused) => Refusal::of_admission(refused.reason, refused.by).fmt(f),
        }
    }
}

impl From<StreamError> for AdmissionError {
    fn from(error: StreamError) -> Self {
        Self::Lost(error.to_string())
    }
}

/// The result of asking a connected peer to prove the mesh's credential.
pub(crate) enum Proof {
    /// The peer has the credential.
    Given,
    /// The admission was refused.
    Refused,
    /// The peer was busy, or the connection was lost.
    NotNow,
}

/// Repeats admission on a connection to verify that the peer still has the mesh's credential. No link is
/// created.
pub(crate) async fn prove(node: &NodeState, mesh: &MeshEntry, connection: &Connection) -> Proof {
    // Request a byte stream: a new link would make the peer ask for a proof in return.
    match run_admission(node, mesh, connection, Purpose::Bytes).await {
        Ok((control, _)) => {
            control.reject(CloseReason::Unused);
            Proof::Given
        }
        Err(
            AdmissionError::Lost(_) | AdmissionError::Refused(Refused { reason: AdmissionRefusal::Busy, .. }),
        ) => Proof::NotNow,
        Err(AdmissionError::Refused(_)) => Proof::Refused,
    }
}

/// Opens a control stream and proves the mesh's credential on it. If that fails, retries with the mesh's
/// previous password or with another spelling of the password, in case the peer uses one of them.
pub(super) async fn run_admission(
    node: &NodeState,
    mesh: &MeshEntry,
    connection: &Connection,
    purpose: Purpose,
) -> Result<(ControlStream, Peer), AdmissionError> {
    let admission = &mesh.admission;
    let own = || admission.certification().map(Certification::own);
    let shown = own();
    let mut ended = try_admission(node, mesh, admission, connection, purpose).await;
    let is_revoked = matches!(
        ended,
        Err(AdmissionError::Refused(Refused { reason: AdmissionRefusal::Revoked, by: RefusedBy::Peer, .. }))
    );
    // A reinstatement has replaced the certificate meanwhile.
    if is_revoked && own() != shown {
        ended = try_admission(node, mesh, admission, connection, purpose).await;
    }
    let other_password =
        Refused { reason: AdmissionRefusal::BadCredential, retry_after: None, by: RefusedBy::Us };
    for fallback in admission.fallbacks() {
        if !matches!(&ended, Err(AdmissionError::Refused(refused)) if *refused == other_password) {
            break;
        }
        ended = try_admission(node, mesh, &fallback, connection, purpose).await;
        // Also on `Busy`: a responder that throttles this network after the first failure would otherwise
        // block the fallback in every dial.
        if matches!(
            ended,
            Ok(_) | Err(AdmissionError::Refused(Refused { reason: AdmissionRefusal::Busy, .. }))
        ) {
            admission.prefer(&fallback);
        }
    }
    ended
}

async fn try_admission(
    node: &NodeState,
    mesh: &MeshEntry,
    admission: &Admission,
    connection: &Connection,
    purpose: Purpose,
) -> Result<(ControlStream, Peer), AdmissionError> {
    // This times out if the peer's stream limit is reached.
    let opened = timeout(OPEN_TIMEOUT, connection.open_control()).await;
    let mut control = opened
        .map_err(|_| AdmissionError::Lost("it accepts no more control streams".to_owned()))?
        .map_err(|lost| AdmissionError::Lost(lost.to_string()))?;
    let mut opener = start(node, admission, &control, purpose);
    // Deadline for sends, so that a peer cannot stall the dial through flow control.
    let send_until = Instant::now() + ADMISSION_DEADLINE;
    let mut last = None;
    loop {
        while let Some(output) = opener.poll_output() {
            match output {
                Output::Send(frame) => {
                    timeout_at(send_until, control.send(frame.encode())).await.map_err(|_| {
                        AdmissionError::Lost("it does not read the admission handshake".to_owned())
                    })??;
                }
                Output::Admitted(admitted) => {
                    let certificate = opener.peer_certificate().cloned();
                    return Ok((control, Peer::new(admitted.features, certificate, admission)));
                }
                Output::Refused(refused) => {
                    let proved = if opener.peer_certificate().is_some() {
                        Proved::Membership
                    } else {
                        Proved::Nothing
                    };
                    proof::exchange(mesh, &mut control, refused, proved, last.as_ref()).await;
                    // Flush the last frame in the background.
                    node.spawn(control.finish(CloseReason::Refused));
                    return Err(AdmissionError::Refused(refused));
                }
            }
        }
        control.set_frame_limit(opener.frame_limit());
        let deadline = opener.poll_timeout().map(|at| Instant::now() + at.saturating_sub(node.now()));
        let received = tokio::select! {
            received = control.recv() => received,
            () = sleep_until(deadline.unwrap_or_else(Instant::now)) => {
                opener.handle_timeout(node.now());
                continue;
            }
        };
        match received.map(|body| body.map(AdmissionFrame::decode)) {
            Ok(Some(Ok(frame))) => opener.handle(last.insert(frame)),
            Ok(Some(Err(_))) | Err(StreamError::Frame(_)) => opener.handle_malformed(),
            Ok(None) => return Err(AdmissionError::Lost("it closed the stream during admission".to_owned())),
            Err(error) => return Err(error.into()),
        }
    }
}

fn start(node: &NodeState, admission: &Admission, control: &ControlStream, purpose: Purpose) -> Opener {
    let connection = control.connection();
    let exporter = |context: &[u8]| connection.export_keying_material(EXPORTER_LABEL, context).ok();
    let offer = purpose.offer(node.offer);
    let context =
        Context { me: node.id, peer: connection.peer(), offer, unix_time: unix_time(), exporter: &exporter };
    // The number of a control stream is never used twice on a connection.
    Opener::new(node.now(), &context, admission, control.number().0, rand::random())
}
