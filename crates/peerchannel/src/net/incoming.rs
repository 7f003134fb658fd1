//! The dispatch of an admitted member's stream to its listener, or to the responder of requests.

use super::builtin::Builtin;
use super::exchange;
use super::listeners::Listeners;
use super::peer::{AdmittedStream, Peer, rights_of};
use super::stream::{ACCEPT_TIMEOUT, BUSY, MemberStream, NO_LISTENER, TAKEN};
use bytes::Bytes;
use peerchannel_runtime::time::{Instant, timeout};
use peerchannel_transport::CloseReason;
use peerchannel_wire::ChannelName;
use tokio::sync::mpsc;

/// Passes an admitted member's stream or request to the application, or refuses it. `began` is when the
/// admission began.
pub(super) async fn take(listeners: &Listeners, admitted: AdmittedStream, began: Instant) {
    let (mut control, Peer { certificate, .. }, usage) = admitted;
    let Ok(Ok(Some(name))) = timeout(ACCEPT_TIMEOUT, control.recv()).await else { return };
    if name == exchange::SESSION {
        let Ok(stream) = MemberStream::new(control, certificate, usage) else { return };
        return exchange::serve_session(listeners, stream, began).await;
    }
    let (asks, name) = match name.strip_prefix(&[exchange::ENQUIRY]) {
        Some(name) => (true, name),
        None => (false, &*name),
    };
    let Some(channel) = str::from_utf8(name).ok().and_then(|name| ChannelName::new(name).ok()) else {
        return control.reject(CloseReason::ProtocolViolation);
    };
    if asks {
        let Ok(stream) = MemberStream::new(control, certificate, usage) else { return };
        return exchange::serve_single(listeners, &channel, stream).await;
    }
    let mut listener = listeners.stream_listener(&channel);
    if listener.is_some()
        && !listeners.permits(Builtin::check_opener(&channel, rights_of(certificate.as_deref())))
    {
        listener = None;
    }
    let (answer, permit) = match listener.map(mpsc::Sender::try_reserve_owned) {
        Some(Ok(permit)) => (TAKEN, Some(permit)),
        Some(Err(mpsc::error::TrySendError::Full(_))) => (BUSY, None),
        Some(Err(mpsc::error::TrySendError::Closed(_))) | None => (NO_LISTENER, None),
    };
    // Drop the stream if the peer's flow control blocks even this reply.
    let Ok(Ok(())) = timeout(ACCEPT_TIMEOUT, control.send(Bytes::from_static(answer))).await else { return };
    match permit {
        Some(permit) => {
            if let Ok(stream) = MemberStream::new(control, certificate, usage) {
                permit.send(stream);
            }
        }
        None => control.finish(CloseReason::Refused).await,
    }
}
