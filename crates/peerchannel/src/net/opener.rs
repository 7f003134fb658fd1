//! The dialing side of admission, on a connection that exists.

use std::fmt;
use std::time::Duration;

use peerchannel_security::{
    ADMISSION_DEADLINE, Admission, Context, EXPORTER_LABEL, Offer, Opener, Output, Refused, RefusedBy,
};
use peerchannel_transport::{CloseReason, Connection, ControlStream, StreamError};
use peerchannel_wire::{AdmissionFrame, AdmissionRefusal, Features};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::state::NodeState;
use crate::platform::unix_time;
use crate::types::Refusal;

/// How long the peer may withhold a control stream: as long as a handshake may take.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// What a control stream is opened for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Want {
    /// A link of the mesh.
    Link,
    /// A stream of an application's bytes: nothing else is offered, which says so.
    Bytes,
}

impl Want {
    fn offer(self, all: Offer) -> Offer {
        let features = match self {
            Self::Link => all.features & !Features::BYTE_STREAMS,
            Self::Bytes => all.features & Features::BYTE_STREAMS,
        };
        Offer { features, ..all }
    }
}

/// How an admission on a connection ended in vain.
pub(super) enum Ended {
    Lost(String),
    Refused(Refused),
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost(why) => f.write_str(why),
            Self::Refused(refused) => Refusal::of_admission(refused.reason, refused.by).fmt(f),
        }
    }
}

impl From<StreamError> for Ended {
    fn from(error: StreamError) -> Self {
        Self::Lost(error.to_string())
    }
}

/// What came of asking a node on a connection there is for the mesh's credential.
pub(crate) enum Proof {
    /// It has it.
    Given,
    /// It does not.
    Refused,
    /// It could not answer.
    NotNow,
}

/// Has the other end of a connection prove the mesh's credential once more. Both are admitted, and no
/// link is made of it.
pub(crate) async fn prove(node: &NodeState, admission: &Admission, connection: &Connection) -> Proof {
    // As for bytes: the other end makes no link of it, which would have it ask back.
    match be_admitted(node, admission, connection, Want::Bytes).await {
        Ok((control, _)) => {
            control.reject(CloseReason::Unused);
            Proof::Given
        }
        Err(Ended::Lost(_) | Ended::Refused(Refused { reason: AdmissionRefusal::Busy, .. })) => Proof::NotNow,
        Err(Ended::Refused(_)) => Proof::Refused,
    }
}

/// Opens a control stream and proves the mesh's credential on it. The peer may have the former password,
/// or another spelling.
pub(super) async fn be_admitted(
    node: &NodeState,
    admission: &Admission,
    connection: &Connection,
    want: Want,
) -> Result<(ControlStream, Features), Ended> {
    let mut ended = try_admission(node, admission, connection, want).await;
    let other_password =
        Refused { reason: AdmissionRefusal::BadCredential, retry_after: None, by: RefusedBy::Us };
    for fallback in admission.fallbacks() {
        if !matches!(&ended, Err(Ended::Refused(refused)) if *refused == other_password) {
            break;
        }
        ended = try_admission(node, &fallback, connection, want).await;
        // A responder that delays this network after the first failure would do so in every dial.
        if matches!(ended, Ok(_) | Err(Ended::Refused(Refused { reason: AdmissionRefusal::Busy, .. }))) {
            admission.prefer(&fallback);
        }
    }
    ended
}

async fn try_admission(
    node: &NodeState,
    admission: &Admission,
    connection: &Connection,
    want: Want,
) -> Result<(ControlStream, Features), Ended> {
    // The peer's limit of streams may be reached: then it is busy.
    let opened = timeout(OPEN_TIMEOUT, connection.open_control()).await;
    let mut control = opened
        .map_err(|_| Ended::Lost("it accepts no more control streams".to_owned()))?
        .map_err(|lost| Ended::Lost(lost.to_string()))?;
    let mut opener = start(node, admission, &control, want);
    // A peer whose flow control lets nothing through must not keep the dial either.
    let send_until = Instant::now() + ADMISSION_DEADLINE;
    loop {
        while let Some(output) = opener.poll_output() {
            match output {
                Output::Send(frame) => timeout_at(send_until, control.send(frame.encode()))
                    .await
                    .map_err(|_| Ended::Lost("it does not read the admission handshake".to_owned()))??,
                Output::Admitted(admitted) => return Ok((control, admitted.features)),
                Output::Refused(refused) => {
                    // What we said last is still delivered, without anyone waiting for it.
                    node.spawn(control.finish(CloseReason::Refused));
                    return Err(Ended::Refused(refused));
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
            Ok(Some(Ok(frame))) => opener.handle(&frame),
            Ok(Some(Err(_))) | Err(StreamError::Frame(_)) => opener.handle_malformed(),
            Ok(None) => return Err(Ended::Lost("it closed the stream during admission".to_owned())),
            Err(error) => return Err(error.into()),
        }
    }
}

fn start(node: &NodeState, admission: &Admission, control: &ControlStream, want: Want) -> Opener {
    let connection = control.connection();
    let exporter = |context: &[u8]| connection.export_keying_material(EXPORTER_LABEL, context).ok();
    let offer = want.offer(node.offer);
    let context =
        Context { me: node.id, peer: connection.peer(), offer, unix_time: unix_time(), exporter: &exporter };
    // The number of a control stream is never used twice on a connection.
    Opener::new(node.now(), &context, admission, control.number().0, rand::random())
}
