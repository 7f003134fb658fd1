//! The requester's side of a stream: sends a request or a probe, and reads the response.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Waker};

use bytes::Bytes;
use peerchannel_runtime::time::sleep;
use peerchannel_transport::{CloseReason, Connection};
use peerchannel_wire::{ChannelName, Features, MissingRight};
use tokio::io::{AsyncBufRead as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

use super::{
    ENQUIRY, HEARTBEAT_INTERVAL, Kind, READ_BUFFER, REASON_MAX, RECEIPT, SESSION, Status, Stream, malformed,
    put_field, read_field,
};
use crate::net::peer::{AdmittedStream, Peer};
use crate::net::request_queue::{Delivery, REQUEST_MAX};
use crate::net::stream::{BUSY, MemberStream, TAKEN, frame};
use crate::types::RequestError;

/// Number of consecutive heartbeat intervals without a packet after which a worker counts as gone. Intervals
/// are counted instead of time, so that a pause of this process is not taken for the worker's silence.
const SILENT_INTERVALS_MAX: u32 = 5;

/// An admitted stream to a member, ready for an exchange.
pub(crate) struct Session {
    stream: Stream,
    // Whether the member supports sessions. If not, the stream carries a single request.
    is_negotiated: bool,
    // Whether the stream is between exchanges and can carry another one.
    is_idle: bool,
}

/// The result of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Availability {
    Free,
    Busy,
    /// The member is reachable, but its release cannot be probed.
    Unknown,
}

/// Why an exchange has no result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Unserved {
    /// The application was busy, and has not seen the request.
    Declined,
    /// The responder has not read the request, which needs a new session.
    Expired,
    Error(RequestError),
}

impl From<RequestError> for Unserved {
    fn from(error: RequestError) -> Self {
        Self::Error(error)
    }
}

impl From<io::Error> for Unserved {
    fn from(error: io::Error) -> Self {
        Self::Error(RequestError::Gone(error.to_string()))
    }
}

impl Session {
    /// Starts a session on an admitted stream.
    pub(crate) async fn open(admitted: AdmittedStream) -> Result<Self, RequestError> {
        let (mut control, Peer { features, certificate }, usage) = admitted;
        if !features.contains(Features::BYTE_STREAMS) {
            control.reject(CloseReason::Unused);
            return Err(RequestError::Unsupported);
        }
        let lost = |error: peerchannel_transport::StreamError| RequestError::Unreachable(error.to_string());
        let is_negotiated = features.contains(Features::REQUEST_SESSIONS);
        if is_negotiated {
            control.send(frame(SESSION)).await.map_err(lost)?;
        }
        let stream = BufReader::with_capacity(
            READ_BUFFER,
            MemberStream::new(control, certificate, usage).map_err(lost)?,
        );
        Ok(Self { stream, is_negotiated, is_idle: true })
    }

    /// Sends a request of at most [`REQUEST_MAX`] bytes, and waits for the reply.
    pub(crate) async fn ask(
        &mut self,
        channel: &ChannelName,
        payload: &[u8],
        delivery: Delivery,
    ) -> Result<Bytes, Unserved> {
        self.check_responder(channel)?;
        if !self.is_negotiated {
            return self.ask_once(channel, payload).await;
        }
        let kind = if delivery == Delivery::Offered { Kind::Offer } else { Kind::Request };
        let mut message = header(kind, channel);
        put_field(&mut message, payload);
        let connection = self.stream.get_ref().connection().clone();
        let reply = async {
            let status = self.exchange(&message).await?;
            self.read_answer(status).await
        };
        match delivery {
            Delivery::Offered => unless_silent(&connection, reply).await,
            // No other member can take over, so only the connection's idle timeout ends the wait.
            Delivery::Queued => reply.await,
        }
    }

    /// Asks whether the member's application is free.
    pub(crate) async fn probe(&mut self, channel: &ChannelName) -> Result<Availability, Unserved> {
        self.query(Kind::Probe, channel).await
    }

    /// Like [`probe`](Self::probe), but the member delays its answer for a while if it is busy.
    pub(crate) async fn watch(&mut self, channel: &ChannelName) -> Result<Availability, Unserved> {
        self.query(Kind::Watch, channel).await
    }

    /// Returns whether the stream can carry another exchange, as far as this node knows.
    pub(crate) fn is_reusable(&mut self) -> bool {
        // Between exchanges, the responder sends something only to end the session.
        let mut context = Context::from_waker(Waker::noop());
        self.is_idle && Pin::new(&mut self.stream).poll_fill_buf(&mut context).is_pending()
    }

    fn check_responder(&self, channel: &ChannelName) -> Result<(), RequestError> {
        Ok(self.stream.get_ref().rights().check_exchange(channel).map_err(MissingRight::remote)?)
    }

    async fn query(&mut self, kind: Kind, channel: &ChannelName) -> Result<Availability, Unserved> {
        self.check_responder(channel)?;
        if !self.is_negotiated {
            return Ok(Availability::Unknown);
        }
        let connection = self.stream.get_ref().connection().clone();
        let availability = match unless_silent(&connection, self.exchange(&header(kind, channel))).await? {
            Status::Free => Availability::Free,
            Status::Busy => Availability::Busy,
            _ => return Err(malformed().into()),
        };
        self.is_idle = true;
        Ok(availability)
    }

    /// Sends a message, and returns the status of the response unless it ends the session.
    async fn exchange(&mut self, message: &[u8]) -> Result<Status, Unserved> {
        self.is_idle = false;
        // The peer may refuse a request before all of it is sent. If the stream broke, the read fails too.
        let _ = self.stream.write_all(message).await;
        loop {
            match Status::decode(self.stream.read_u8().await?)? {
                Status::Alive => {}
                Status::NoListener => return Err(RequestError::NotTaken.into()),
                Status::Overloaded => return Err(RequestError::Busy.into()),
                Status::Expired => return Err(Unserved::Expired),
                status => return Ok(status),
            }
        }
    }

    async fn read_answer(&mut self, status: Status) -> Result<Bytes, Unserved> {
        if matches!(status, Status::Busy | Status::Dropped) {
            self.is_idle = true;
            return Err(if status == Status::Busy {
                Unserved::Declined
            } else {
                RequestError::Unanswered.into()
            });
        }
        let answer = self.read_body(status).await?;
        // The answer is valid even if the responder is gone by now.
        self.is_idle = self.stream.write_u8(RECEIPT).await.is_ok();
        Ok(answer?)
    }

    async fn read_body(&mut self, status: Status) -> io::Result<Result<Bytes, RequestError>> {
        match status {
            Status::Replied => Ok(Ok(read_field(&mut self.stream, REQUEST_MAX).await?)),
            Status::Failed => {
                let reason = read_field(&mut self.stream, REASON_MAX).await?;
                Ok(Err(RequestError::Failed(String::from_utf8_lossy(&reason).into_owned())))
            }
            _ => Err(malformed()),
        }
    }

    /// Sends the only request of a stream to a member without sessions.
    async fn ask_once(&mut self, channel: &ChannelName, payload: &[u8]) -> Result<Bytes, Unserved> {
        self.is_idle = false;
        let mut message = frame([&[ENQUIRY], channel.as_str().as_bytes()].concat()).to_vec();
        put_field(&mut message, payload);
        // The peer may refuse a request before all of it is sent. If the stream broke, the read fails too.
        let _ = self.stream.write_all(&message).await;
        if [self.stream.read_u8().await?] != TAKEN {
            let is_busy = self.stream.read_u8().await? == BUSY[1];
            return Err(if is_busy { RequestError::Busy } else { RequestError::NotTaken }.into());
        }
        let status = match self.stream.read_u8().await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                return Err(RequestError::Unanswered.into());
            }
            status => Status::decode(status?)?,
        };
        let answer = self.read_body(status).await?;
        // Read to the end of the stream: the responder treats an earlier close as cancellation.
        let _ = self.stream.read_u8().await;
        Ok(answer?)
    }
}

fn header(kind: Kind, channel: &ChannelName) -> Vec<u8> {
    let mut message = vec![kind as u8];
    put_field(&mut message, channel.as_str().as_bytes());
    message
}

/// Runs an exchange until the peer has been silent for too long. Any packet counts as a sign of life, because
/// heartbeats have the lowest priority on a connection that may be saturated.
async fn unless_silent<T>(
    connection: &Connection,
    exchange: impl Future<Output = Result<T, Unserved>>,
) -> Result<T, Unserved> {
    let mut exchange = pin!(exchange);
    let mut received = connection.stats().udp_bytes_received;
    let mut silent = 0;
    while silent < SILENT_INTERVALS_MAX {
        tokio::select! {
            biased;
            result = &mut exchange => return result,
            () = sleep(HEARTBEAT_INTERVAL.max(connection.rtt())) => {}
        }
        let before = std::mem::replace(&mut received, connection.stats().udp_bytes_received);
        silent = if received == before { silent + 1 } else { 0 };
    }
    Err(RequestError::Gone("it stopped responding".to_owned()).into())
}
