//! Diagnostics sessions: both ends of the stream, and the rate limit (docs/protocol.md section 5.12).
//!
//! ```text
//! reader                 member
//!   one byte           ►
//!                      ◄ a DiagnosticsReply frame        repeated
//! ```
//!
//! The number of concurrent sessions is limited. A session sleeps after every reply, and counts against the
//! limit until the sleep ends, even if the reader disconnects. The session limits therefore bound the rate of
//! reports, per member and in total.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use peerchannel_runtime::time::{sleep, timeout};
use peerchannel_wire::limits::DIAGNOSTICS_REPLY_MAX;
use peerchannel_wire::{ChannelName, Diagnostics, DiagnosticsReply, FrameDecoder, NodeId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::builtin::Builtin;
use super::peer::AdmittedStream;
use super::stream::{self, MemberStream};
use crate::types::{DiagnosticsError, Left, StreamError};

/// Delay after each diagnostics reply, which limits the rate of reports. It is short enough for a dashboard
/// that polls once a second.
const REPLY_DELAY: Duration = Duration::from_millis(250);

/// Maximum number of sessions (a guess at the number of concurrently open dashboards).
const SESSIONS_MAX: usize = 16;

/// Maximum number of concurrent diagnostics sessions per requesting member. It allows for one session in use,
/// and one that the member has just abandoned.
const SESSIONS_PER_MEMBER_MAX: usize = 2;

/// Maximum number of refusals of diagnostics sessions that are being sent at a time. Beyond it, a stream is
/// reset without a reply.
const REFUSALS_MAX: usize = 16;

/// Timeout for sending a refusal.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum duration of a diagnostics session. The requesting member must then pass admission again, so a
/// revoked certificate or a changed password ends its access.
const LIFETIME: Duration = Duration::from_secs(60);

/// The requesting member's end of a diagnostics session.
pub(crate) struct Session {
    stream: MemberStream,
    decoder: FrameDecoder,
}

impl Session {
    pub(crate) async fn open(admitted: AdmittedStream) -> Result<Self, StreamError> {
        let stream = stream::open(admitted, &ChannelName::new(Builtin::Diagnostics.channel())?).await?;
        Ok(Self { stream, decoder: FrameDecoder::new(DIAGNOSTICS_REPLY_MAX) })
    }

    /// Requests one report. Not cancel safe: if the future is dropped, drop the session too.
    pub(crate) async fn request(&mut self) -> Result<Diagnostics, DiagnosticsError> {
        match self.exchange().await.map_err(|error| DiagnosticsError::Unreachable(error.to_string()))? {
            DiagnosticsReply::Report(report) => Ok(report),
            DiagnosticsReply::Disabled => Err(DiagnosticsError::Disabled),
            DiagnosticsReply::Busy => Err(DiagnosticsError::Busy),
            _ => Err(DiagnosticsError::Unsupported),
        }
    }

    async fn exchange(&mut self) -> io::Result<DiagnosticsReply> {
        self.stream.write_u8(0).await?;
        let mut buffer = [0; 2048];
        loop {
            if let Some(frame) = self.decoder.next_frame().map_err(io::Error::other)? {
                return DiagnosticsReply::decode(frame).map_err(io::Error::other);
            }
            match self.stream.read(&mut buffer).await? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => self.decoder.push(&buffer[..read]),
            }
        }
    }
}

/// Serves sessions until the node leaves the mesh. `report` is `None` if diagnostics are disabled.
pub(crate) async fn serve<F>(
    mut streams: mpsc::Receiver<MemberStream>,
    report: Option<impl Fn() -> F + Clone + Send + Sync + 'static>,
) where
    F: Future<Output = Result<Diagnostics, Left>> + Send + 'static,
{
    let mut sessions = JoinSet::new();
    let mut readers = HashMap::<_, NodeId>::new();
    let mut refusals = JoinSet::new();
    while let Some(stream) = streams.recv().await {
        while let Some(ended) = sessions.try_join_next_with_id() {
            readers.remove(&ended.map_or_else(|error| error.id(), |(id, ())| id));
        }
        while refusals.try_join_next().is_some() {}
        let reader = stream.member();
        let has_slot = readers.len() < SESSIONS_MAX
            && readers.values().filter(|other| **other == reader).count() < SESSIONS_PER_MEMBER_MAX;
        let refusal = match &report {
            Some(report) if has_slot => {
                readers.insert(sessions.spawn(session(stream, report.clone())).id(), reader);
                continue;
            }
            Some(_) => DiagnosticsReply::Busy,
            None => DiagnosticsReply::Disabled,
        };
        if refusals.len() < REFUSALS_MAX {
            refusals.spawn(timeout(REFUSAL_TIMEOUT, refuse(stream, refusal)));
        }
    }
}

async fn session<F>(mut stream: MemberStream, report: impl Fn() -> F)
where
    F: Future<Output = Result<Diagnostics, Left>>,
{
    let answer = async {
        while stream.read_u8().await.is_ok()
            && let Ok(report) = report().await
        {
            // The delay applies even after a failed write; the next read then ends the session.
            let _ = stream.write_all(&DiagnosticsReply::Report(report).encode()).await;
            sleep(REPLY_DELAY).await;
        }
    };
    let _ = timeout(LIFETIME, answer).await;
}

async fn refuse(mut stream: MemberStream, refusal: DiagnosticsReply) -> io::Result<()> {
    stream.read_u8().await?;
    stream.write_all(&refusal.encode()).await?;
    stream.finish().await
}
