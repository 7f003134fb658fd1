//! Reading and writing of replay session frames on a byte stream.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::time::{Instant, timeout};
use peerchannel_store::StoreError;
use peerchannel_wire::limits::{REPLAY_REPLY_MAX, REPLAY_REQUEST_MAX};
use peerchannel_wire::{ChannelName, DecodeError, FrameDecoder, NodeId, ReplayReply, ReplayRequest};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::host::Host;
use crate::net::{Builtin, MemberStream, stream};
use crate::types::{Left, Printable, StreamError};

/// Timeout for a write that makes no progress. A reader that stalls for longer opens a new session.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Minimum rate at which a replay frame must arrive, in bytes per second. The value is a tenth of the minimum
/// rate that a link between neighbors must sustain.
const RATE_MIN: usize = 8 << 10;

/// Size of the read buffer for replies, which fits a full batch. The buffer for requests is smaller, because
/// requests are small and a server has many sessions.
const REPLY_BUFFER: usize = 64 << 10;
const REQUEST_BUFFER: usize = 4 << 10;

/// Why a session or a local read ended early.
#[derive(Debug, Error)]
pub(crate) enum SessionError {
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Frame(#[from] DecodeError),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The session failed for the stated reason, usually sent by the other member.
    #[error("{}", Printable(.0))]
    Failed(String),
    #[error("protocol violation: {0}")]
    Violation(&'static str),
    #[error("no answer in time")]
    TimedOut(#[from] peerchannel_runtime::time::Elapsed),
    #[error(transparent)]
    Left(#[from] Left),
}

impl SessionError {
    /// Returns whether a connection to the member was tried, and none came about.
    pub(super) const fn is_unreachable(&self) -> bool {
        matches!(self, Self::TimedOut(_) | Self::Stream(StreamError::Unreachable(_)))
    }
}

/// Opens a session and sends its first request.
pub(crate) async fn connect(
    host: &Host,
    member: NodeId,
    request: &ReplayRequest,
) -> Result<MemberStream, SessionError> {
    connect_with(host, member, |_| request.encode()).await
}

/// Opens a replay session and sends its first request. Unlike [`connect`], builds the request only once the
/// session is open, by calling `request` with the measured round-trip time.
pub(super) async fn connect_with<T: AsRef<[u8]>>(
    host: &Host,
    member: NodeId,
    request: impl FnOnce(Duration) -> T,
) -> Result<MemberStream, SessionError> {
    let channel = ChannelName::new(Builtin::Replay.channel()).map_err(StreamError::from)?;
    let admitted = host.connect(member).await?;
    let began = Instant::now();
    let mut stream = stream::open(admitted, &channel).await?;
    write_frames(&mut stream, request(began.elapsed()).as_ref()).await?;
    Ok(stream)
}

pub(crate) async fn write_frames(
    stream: &mut (impl AsyncWrite + Unpin),
    mut frames: &[u8],
) -> Result<(), SessionError> {
    while !frames.is_empty() {
        if timeout(WRITE_TIMEOUT, stream.write_buf(&mut frames)).await?? == 0 {
            return Err(io::Error::from(io::ErrorKind::WriteZero).into());
        }
    }
    Ok(())
}

pub(crate) async fn write_reply(stream: &mut MemberStream, reply: &ReplayReply) -> Result<(), SessionError> {
    let mut frame = Vec::new();
    reply.encode_into(&mut frame);
    write_frames(stream, &frame).await
}

/// The reading half of a session.
pub(crate) struct FrameReader<R> {
    stream: R,
    decoder: FrameDecoder,
    buffer: Vec<u8>,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(crate) fn of_replies(stream: R) -> Self {
        Self { stream, decoder: FrameDecoder::new(REPLAY_REPLY_MAX), buffer: vec![0; REPLY_BUFFER] }
    }

    pub(crate) fn of_requests(stream: R) -> Self {
        Self::with_limit(stream, REPLAY_REQUEST_MAX)
    }

    /// Creates a reader of mostly small frames of at most `limit` bytes.
    pub(crate) fn with_limit(stream: R, limit: usize) -> Self {
        Self { stream, decoder: FrameDecoder::new(limit), buffer: vec![0; REQUEST_BUFFER] }
    }

    /// Reads the next reply, failing if the stream is idle for `idle_timeout`. Keepalive frames, which a source
    /// sends while it searches, are accepted for up to `limit`. Cancel safe.
    pub(crate) async fn reply(
        &mut self,
        idle_timeout: Duration,
        limit: Duration,
    ) -> Result<ReplayReply, SessionError> {
        let began = Instant::now();
        loop {
            match ReplayReply::decode(self.frame(idle_timeout).await?)? {
                Some(ReplayReply::Failed(why)) => return Err(SessionError::Failed(why)),
                Some(reply) => return Ok(reply),
                None if began.elapsed() > limit => return Err(SessionError::Violation("no progress")),
                None => {}
            }
        }
    }

    /// Reads the next request, failing if the stream is idle for `idle_timeout`. Cancel safe.
    pub(crate) async fn request(&mut self, idle_timeout: Duration) -> Result<ReplayRequest, SessionError> {
        Ok(ReplayRequest::decode(self.frame(idle_timeout).await?)?)
    }

    pub(crate) const fn stream(&mut self) -> &mut R {
        &mut self.stream
    }

    /// Reads the body of the next frame, failing if the stream is idle for `idle_timeout`. Cancel safe.
    pub(crate) async fn frame(&mut self, idle_timeout: Duration) -> Result<Bytes, SessionError> {
        let began = Instant::now();
        loop {
            if let Some(frame) = self.decoder.next_frame()? {
                return Ok(frame);
            }
            let earned = Duration::from_secs((self.decoder.pending() / RATE_MIN) as u64);
            if began.elapsed() > idle_timeout.saturating_add(earned) {
                return Err(SessionError::Violation("a frame that trickles"));
            }
            match timeout(idle_timeout, self.stream.read(&mut self.buffer)).await?? {
                0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                read => self.decoder.push(&self.buffer[..read]),
            }
        }
    }
}
