//! The request/reply protocol (docs/protocol.md section 5.9).
//!
//! A *session* is an admitted byte stream that carries one exchange after another:
//!
//! ```text
//! requester                                     responder
//!   SESSION ►
//!   request or offer │ channel │ payload ►
//!                          ◄ alive, every second
//!                          ◄ the answer, or why the request was declined
//!   RECEIPT, after an answer ►
//!   probe or watch │ channel ►
//!                          ◄ free, busy or no listener
//! ```
//!
//! With a member that lacks the feature *request-sessions*, a stream carries a single request:
//!
//! ```text
//!   ENQUIRY, channel │ payload ►
//!                          ◄ taken, or why not
//!                          ◄ replied or failed │ reply or reason
//! ```
//!
//! In both forms, the requester sends nothing while it waits, and closing its side cancels the request.

mod responder;
mod session;
mod turns;

use std::io;
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use tokio::io::{AsyncReadExt as _, BufReader};

use super::stream::MemberStream;

pub(super) use self::responder::{serve_session, serve_single};
pub(crate) use self::session::{Availability, Session, Unserved};
pub(crate) use self::turns::{IN_FLIGHT_MAX, Lane, Turn, Turns};

/// The byte that precedes the channel name to mark a stream as a single request. It is ASCII ENQ, which no
/// channel name starts with.
pub(super) const ENQUIRY: u8 = 5;

/// The first frame of a session. It is not a valid channel name.
pub(super) const SESSION: &[u8] = &[6];

/// The byte with which a requester confirms that it has read an answer.
const RECEIPT: u8 = 4;

/// Maximum length of a failure reason, in bytes.
const REASON_MAX: usize = 1024;

/// Interval at which a responder shows that it is still working on a request.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Size of a stream's read buffer in bytes. A small request or reply is read with one call into QUIC.
const READ_BUFFER: usize = 2048;

type Stream = BufReader<MemberStream>;

/// The first byte of an exchange in a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A request that waits for the application.
    Request = 0,
    /// A request that is declined unless the application is free.
    Offer = 1,
    /// A query whether the application is free.
    Probe = 2,
    /// A probe whose answer is delayed while the application is busy.
    Watch = 3,
}

impl Kind {
    fn decode(byte: u8) -> io::Result<Self> {
        let all = [Self::Request, Self::Offer, Self::Probe, Self::Watch];
        all.into_iter().find(|kind| *kind as u8 == byte).ok_or_else(malformed)
    }
}

/// The first byte of a response. A stream with a single request uses only `Replied` and `Failed`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    /// The reply follows.
    Replied = 0,
    /// The application's reason follows.
    Failed = 1,
    /// The application dropped the request.
    Dropped = 2,
    /// The channel has no listener. Ends the session.
    NoListener = 3,
    /// Too many requests are pending. Ends the session.
    Overloaded = 4,
    /// The application is not free.
    Busy = 5,
    /// The application is free.
    Free = 6,
    /// The session's admission has expired, and no further exchange is read.
    Expired = 7,
    /// The request is still pending, and another status follows.
    Alive = 8,
}

impl Status {
    fn decode(byte: u8) -> io::Result<Self> {
        let all = [
            Self::Replied,
            Self::Failed,
            Self::Dropped,
            Self::NoListener,
            Self::Overloaded,
            Self::Busy,
            Self::Free,
            Self::Expired,
            Self::Alive,
        ];
        all.into_iter().find(|status| *status as u8 == byte).ok_or_else(malformed)
    }
}

/// Appends a field: its length in 4 bytes, big-endian, and its bytes.
fn put_field(message: &mut Vec<u8>, field: &[u8]) {
    message.reserve(size_of::<u32>() + field.len());
    message.put_u32(u32::try_from(field.len()).expect("a field has at most REQUEST_MAX bytes"));
    message.put_slice(field);
}

async fn read_field(stream: &mut Stream, limit: usize) -> io::Result<Bytes> {
    let length = read_length(stream, limit).await?;
    read_exactly(stream, length).await
}

async fn read_length(stream: &mut Stream, limit: usize) -> io::Result<usize> {
    let length = stream.read_u32().await? as usize;
    if length > limit { Err(malformed()) } else { Ok(length) }
}

async fn read_exactly(stream: &mut Stream, length: usize) -> io::Result<Bytes> {
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    Ok(body.into())
}

fn malformed() -> io::Error {
    io::ErrorKind::InvalidData.into()
}
