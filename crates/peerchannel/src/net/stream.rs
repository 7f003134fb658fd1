//! Byte streams to one member, for data that is too large for a message or needs replies.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use peerchannel_runtime::time::timeout;
use peerchannel_transport::{
    ByteStream, CloseReason, Connection, ControlStream, StreamError as ControlError,
};
use peerchannel_wire::{ChannelName, Features, MemberCertificate, MissingRight, NodeId, Rights};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::builtin::Builtin;
use super::peer::{AdmittedStream, Peer, PeerCertificate, rights_of};
use super::pool::Use;
use crate::types::StreamError;

/// Timeout for the handshake that opens a stream. The remote node answers without waiting for its
/// application.
pub(super) const ACCEPT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// The possible replies when a peer opens a byte stream: `TAKEN`, `NO_LISTENER` and `BUSY`. `TAKEN` is an
/// empty frame that accepts the stream, and data follows it. The other two refuse the stream, with a one-byte
/// reason. Refusal uses a frame because a stream reset could overtake the last admission frame.
pub(super) const TAKEN: &[u8] = &[0];
pub(super) const NO_LISTENER: &[u8] = &[1, 0];
pub(super) const BUSY: &[u8] = &[1, 1];

/// An encrypted, ordered, bidirectional byte stream between this node and one other member. It has its own
/// flow control, so a slow reader slows down only the other end of this stream.
///
/// Created by [`Channel::open_stream`](crate::Channel::open_stream) and
/// [`Channel::streams`](crate::Channel::streams). It implements [`AsyncRead`] and [`AsyncWrite`]. Call
/// [`finish`](Self::finish) before dropping it, or data in flight may be lost. The stream ends with its node,
/// and does not keep the mesh joined.
pub struct MemberStream {
    bytes: ByteStream,
    certificate: Option<PeerCertificate>,
    // Keeps the connection open.
    _usage: Use,
}

impl MemberStream {
    pub(super) fn new(
        control: ControlStream,
        certificate: Option<PeerCertificate>,
        usage: Use,
    ) -> Result<Self, ControlError> {
        Ok(Self { bytes: control.into_bytes()?, certificate, _usage: usage })
    }

    pub(super) fn connection(&self) -> &Connection {
        self.bytes.connection()
    }

    /// Returns the member at the other end, authenticated by its key.
    #[must_use]
    pub fn member(&self) -> NodeId {
        self.bytes.connection().peer()
    }

    /// Returns the rights of the member at the other end.
    #[must_use]
    pub fn rights(&self) -> &Rights {
        rights_of(self.certificate.as_deref())
    }

    pub(crate) fn certificate(&self) -> Option<&MemberCertificate> {
        self.certificate.as_deref()
    }

    fn check_member(&mut self) -> io::Result<()> {
        if self.certificate.as_mut().is_some_and(PeerCertificate::is_expelled) {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "the other member was expelled"));
        }
        Ok(())
    }

    /// Returns the smoothed round-trip time to the other member.
    #[must_use]
    pub fn rtt(&self) -> std::time::Duration {
        self.bytes.connection().rtt()
    }

    /// Closes the write side, and waits until the other node has received everything that was written. The
    /// stream can still be read. Cancel safe.
    ///
    /// # Errors
    /// Fails like a write if the other end was dropped or its node is gone.
    pub async fn finish(&mut self) -> io::Result<()> {
        self.bytes.finish().await
    }
}

impl AsyncRead for MemberStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_member()?;
        Pin::new(&mut self.bytes).poll_read(context, buffer)
    }
}

impl AsyncWrite for MemberStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_member()?;
        Pin::new(&mut self.bytes).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.bytes).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.bytes).poll_shutdown(context)
    }
}

impl fmt::Debug for MemberStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemberStream({})", self.member().short())
    }
}

/// Opens a stream, and waits until the peer has queued it for its application.
pub(crate) async fn open(
    admitted: AdmittedStream,
    channel: &ChannelName,
) -> Result<MemberStream, StreamError> {
    let (mut control, Peer { features, certificate }, usage) = admitted;
    if !features.contains(Features::BYTE_STREAMS) {
        control.reject(CloseReason::Unused);
        return Err(StreamError::Unsupported);
    }
    if Builtin::of(channel).is_none()
        && let Err(missing) = rights_of(certificate.as_deref()).check_exchange(channel)
    {
        control.reject(CloseReason::Unused);
        return Err(MissingRight::remote(missing).into());
    }
    let lost = |error: ControlError| StreamError::Unreachable(error.to_string());
    let answer = timeout(ACCEPT_TIMEOUT, async {
        control.send(frame(channel.as_str())).await?;
        control.recv().await
    });
    match answer.await {
        Ok(Ok(Some(frame))) if frame.is_empty() => {}
        Ok(Ok(Some(frame))) if frame == BUSY[1..] => return Err(StreamError::Busy),
        Ok(Ok(_)) => return Err(StreamError::NotTaken),
        Ok(Err(error)) => return Err(lost(error)),
        Err(_) => return Err(StreamError::Unreachable("it did not answer in time".to_owned())),
    }
    MemberStream::new(control, certificate, usage).map_err(lost)
}

/// Encodes a name as a length-prefixed frame.
pub(super) fn frame(text: impl AsRef<[u8]>) -> Bytes {
    let text = text.as_ref();
    let mut frame = Vec::with_capacity(2 + text.len());
    prost::encoding::encode_varint(text.len() as u64, &mut frame);
    frame.extend_from_slice(text);
    frame.into()
}
