//! The request/reply protocol, which uses one byte stream per request (docs/protocol.md section 5.9).
//!
//! ```text
//! requester                               responder
//!   ENQUIRY, channel │ length │ request ►
//!                    ◄ taken, or why not
//!                    ◄ replied or failed │ length │ reply or reason
//! ```
//!
//! The request immediately follows the channel name, so it costs one round trip after admission. The
//! requester sends nothing more while it waits; closing its side cancels the request.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_transport::{CloseReason, ControlStream, StreamError as ControlError};
use peerchannel_wire::{ChannelName, Features};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::dial::AdmittedStream;
use super::listeners::{Arrived, Listeners};
use super::pool::Use;
use super::stream::{BUSY, MemberStream, NO_LISTENER, TAKEN, frame};
use crate::types::{RequestError, log_target};

/// Maximum size of a request or a reply, in bytes. Use a [byte stream](crate::Channel::open_stream) for
/// larger data.
pub const REQUEST_MAX: usize = 1 << 20;

/// The byte that precedes the channel name to mark a stream as a request. It is ASCII ENQ, which no channel
/// name starts with.
pub(super) const ENQUIRY: u8 = 5;

/// The status byte of a response: `REPLIED` or `FAILED`. It follows the `TAKEN` frame that accepts the
/// request.
const REPLIED: u8 = 0;
const FAILED: u8 = 1;

/// Maximum length of a failure reason, in bytes.
const REASON_MAX: usize = 1024;

/// Timeout for transferring a request or its reply. One MiB takes 16 s at the minimum rate required of
/// members.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a request and waits for the reply.
pub(crate) async fn ask(
    admitted: AdmittedStream,
    channel: &ChannelName,
    payload: Bytes,
) -> Result<Bytes, RequestError> {
    let (mut control, features, usage) = admitted;
    if !features.contains(Features::BYTE_STREAMS) {
        control.reject(CloseReason::Unused);
        return Err(RequestError::Unsupported);
    }
    let lost = |error: ControlError| RequestError::Unreachable(error.to_string());
    control.send(frame([&[ENQUIRY], channel.as_str().as_bytes()].concat())).await.map_err(lost)?;
    let mut stream = MemberStream::new(control, usage).map_err(lost)?;
    // The peer may refuse the request before all of it is sent, so read the answer before checking this
    // result.
    let sent = write(&mut stream, &payload).await;
    let gone = |error: io::Error| RequestError::Gone(error.to_string());
    let mut answer = [0];
    stream.read_exact(&mut answer).await.map_err(gone)?;
    if answer[..] != *TAKEN {
        stream.read_exact(&mut answer).await.map_err(gone)?;
        return Err(if answer[..] == BUSY[1..] { RequestError::Busy } else { RequestError::NotTaken });
    }
    sent.map_err(gone)?;
    let replied = match stream.read_u8().await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(RequestError::Unanswered),
        status => status.map_err(gone)? == REPLIED,
    };
    let limit = if replied { REQUEST_MAX } else { REASON_MAX };
    let body = read(&mut stream, limit).await.map_err(gone)?;
    // Read to the end of the stream: the responder waits for that, and treats an earlier close as
    // cancellation.
    if stream.read(&mut answer).await.map_err(gone)? > 0 {
        return Err(RequestError::Gone("unexpected data after the reply".into()));
    }
    if replied { Ok(body) } else { Err(RequestError::Failed(String::from_utf8_lossy(&body).into_owned())) }
}

/// Receives an admitted member's request, and passes it to the application or refuses it.
pub(super) async fn take(listeners: &Listeners, channel: &ChannelName, control: ControlStream, usage: Use) {
    let Ok(stream) = MemberStream::new(control, usage) else { return };
    // A request that arrives too slowly is dropped, which frees its permit.
    match timeout(TRANSFER_TIMEOUT, receive(listeners, channel, stream)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(
            target: log_target::REQUEST_EXCHANGE, %error, "a request did not arrive"
        ),
        Err(_) => tracing::debug!(target: log_target::REQUEST_EXCHANGE, "a request came too slowly"),
    }
}

async fn receive(listeners: &Listeners, channel: &ChannelName, mut stream: MemberStream) -> io::Result<()> {
    let length = stream.read_u32().await? as usize;
    if length > REQUEST_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let Some(listener) = listeners.request_listener(channel) else {
        return refuse(stream, NO_LISTENER).await;
    };
    let Some(permit) = listener.permit(stream.member(), length) else {
        listeners.count_refused_request();
        return refuse(stream, BUSY).await;
    };
    let payload = read_exactly(&mut stream, length).await?;
    stream.write_all(TAKEN).await?;
    listener.hand_over(Arrived { stream, permit, payload });
    Ok(())
}

async fn refuse(mut stream: MemberStream, answer: &[u8]) -> io::Result<()> {
    stream.write_all(answer).await?;
    stream.finish().await
}

/// Sends the reply, and waits until the peer has acknowledged it.
pub(crate) async fn reply(stream: &mut MemberStream, reply: Result<&[u8], &str>) -> io::Result<()> {
    let (status, body) = match reply {
        Ok(reply) => (REPLIED, reply),
        Err(reason) => (FAILED, &reason.as_bytes()[..reason.floor_char_boundary(REASON_MAX)]),
    };
    timeout(TRANSFER_TIMEOUT, async {
        stream.write_u8(status).await?;
        write(stream, body).await?;
        stream.finish().await
    })
    .await?
}

async fn write(stream: &mut MemberStream, body: &[u8]) -> io::Result<()> {
    let length = u32::try_from(body.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    stream.write_u32(length).await?;
    stream.write_all(body).await
}

async fn read(stream: &mut MemberStream, limit: usize) -> io::Result<Bytes> {
    let length = stream.read_u32().await? as usize;
    if length > limit {
        return Err(io::ErrorKind::InvalidData.into());
    }
    read_exactly(stream, length).await
}

async fn read_exactly(stream: &mut MemberStream, length: usize) -> io::Result<Bytes> {
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    Ok(body.into())
}
