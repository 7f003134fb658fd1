//! Diagnostics sessions: both ends of the stream, and the rate limit (docs/protocol.md section 5.12).
//!
//! ```text
//! reader                 member
//!   one byte           ►
//!                      ◄ a DiagnosticsReply frame        repeated
//! ```
//!
//! A session pauses after every reply and keeps its slot until the pause is over, even if the reader
//! hangs up. The limits on slots therefore bound the rate of reports, per member and in total.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use peerchannel_wire::limits::DIAGNOSTICS_REPLY_MAX;
use peerchannel_wire::{ChannelName, Diagnostics, DiagnosticsReply, FrameDecoder, NodeId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::dial::AdmittedStream;
use super::listeners::Builtin;
use super::stream::{self, MemberStream};
use crate::types::{DiagnosticsError, Left, StreamError};

/// The pause after each reply: a dashboard asks once a second.
const PAUSE: Duration = Duration::from_millis(250);

/// Most sessions (a guess: that many dashboards are open at once).
const SESSIONS_MAX: usize = 16;

/// Most sessions of one member: one that is in use, and one that it has just given up.
const SESSIONS_PER_MEMBER_MAX: usize = 2;

/// Most refusals that are being sent. Streams beyond that are reset.
const REFUSALS_MAX: usize = 16;

/// How long a refusal may take to arrive.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// A session ends after this, so that its reader has to be admitted again: a revoked certificate or a
/// replaced password then ends its access.
const LIFETIME: Duration = Duration::from_secs(60);

/// The reader's end of a session.
pub(crate) struct Session {
    stream: MemberStream,
    decoder: FrameDecoder,
}

impl Session {
    pub(crate) async fn open(admitted: AdmittedStream) -> Result<Self, StreamError> {
        let stream = stream::open(admitted, &ChannelName::new(Builtin::Diagnostics.channel())?).await?;
        Ok(Self { stream, decoder: FrameDecoder::new(DIAGNOSTICS_REPLY_MAX) })
    }

    /// Not cancel safe: drop the session with the future.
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

/// Serves sessions until the mesh is left. `report` is `None` if diagnostics are turned off.
pub(crate) async fn serve<F>(
    mut streams: mpsc::Receiver<MemberStream>,
    report: Option<impl Fn() -> F + Clone + Send + Sync + 'static>,
) where
    F: Future<Output = Result<Diagnostics, Left>> + Send + 'static,
{
    let (mut sessions, mut readers) = (JoinSet::new(), HashMap::<_, NodeId>::new());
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
            // A write that fails still costs the pause; the next read then ends the session.
            let _ = stream.write_all(&DiagnosticsReply::Report(report).encode()).await;
            sleep(PAUSE).await;
        }
    };
    let _ = timeout(LIFETIME, answer).await;
}

async fn refuse(mut stream: MemberStream, refusal: DiagnosticsReply) -> io::Result<()> {
    stream.read_u8().await?;
    stream.write_all(&refusal.encode()).await?;
    stream.finish().await
}
