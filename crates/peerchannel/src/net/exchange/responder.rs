//! The responder's side of a stream: reads requests, queues them for the application, and writes its answers.
//!
//! The stream's own task sends the heartbeats, so they do not depend on the application.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::time::{Instant, sleep, timeout, timeout_at};
use peerchannel_wire::{ChannelName, NodeId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};

use super::{
    HEARTBEAT_INTERVAL, Kind, READ_BUFFER, REASON_MAX, RECEIPT, Status, Stream, malformed, put_field,
    read_exactly, read_field, read_length,
};
use crate::net::listeners::{Listeners, SESSION_LIFETIME};
use crate::net::request_queue::{Answer, Permit, REQUEST_MAX, RequestQueue, Verdict};
use crate::net::stream::{BUSY, MemberStream, NO_LISTENER, TAKEN};
use crate::types::log_target;

/// Timeout for transferring a request or its reply. One MiB takes 16 s at the minimum rate required of
/// members.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum delay of the answer to a watch. It is well below the silence after which a requester gives up.
const WATCH_MAX: Duration = Duration::from_secs(2);

/// Maximum length of the channel field in bytes, which any valid name fits into.
const CHANNEL_MAX: usize = 1024;

/// Serves the exchanges of a session until it ends. `began` is when its admission began.
pub(in crate::net) async fn serve_session(listeners: &Listeners, stream: MemberStream, began: Instant) {
    log_end(session(listeners, &mut BufReader::with_capacity(READ_BUFFER, stream), began).await);
}

/// Serves a stream that carries a single request.
pub(in crate::net) async fn serve_single(listeners: &Listeners, channel: &ChannelName, stream: MemberStream) {
    log_end(single(listeners, channel, &mut BufReader::with_capacity(READ_BUFFER, stream)).await);
}

/// Returns the queue of a channel, if it has one and the requester may publish in it.
fn queue_for(listeners: &Listeners, channel: &ChannelName, stream: &Stream) -> Option<Arc<RequestQueue>> {
    let queue = listeners.request_queue(channel)?;
    listeners.permits(stream.get_ref().rights().check_publish(channel)).then_some(queue)
}

fn log_end(result: io::Result<()>) {
    if let Err(error) = result {
        tracing::debug!(target: log_target::REQUEST_EXCHANGE, %error, "a request stream ended");
    }
}

async fn session(listeners: &Listeners, stream: &mut Stream, began: Instant) -> io::Result<()> {
    let last = loop {
        let kind = match timeout_at(began + SESSION_LIFETIME, stream.read_u8()).await {
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Ok(kind) if listeners.is_session_valid(began) => kind?,
            _ => break Status::Expired,
        };
        match exchange(listeners, Kind::decode(kind)?, stream).await? {
            Some(last @ (Status::NoListener | Status::Overloaded)) => break last,
            Some(status) => send(stream, &[status as u8]).await?,
            None => {}
        }
    };
    finish(stream, &[last as u8]).await
}

/// Handles one exchange of a session. Returns the status that is still to be sent, if any.
async fn exchange(listeners: &Listeners, kind: Kind, stream: &mut Stream) -> io::Result<Option<Status>> {
    let name = timeout(TRANSFER_TIMEOUT, read_field(stream, CHANNEL_MAX)).await??;
    let channel = str::from_utf8(&name).ok().and_then(|name| ChannelName::new(name).ok());
    let Some(queue) = queue_for(listeners, &channel.ok_or_else(malformed)?, stream) else {
        return Ok(Some(Status::NoListener));
    };
    let from = stream.get_ref().member();
    if kind == Kind::Watch {
        let _ = timeout(WATCH_MAX, queue.watch(from, stream.get_ref().rtt())).await;
    }
    if matches!(kind, Kind::Probe | Kind::Watch) {
        return Ok(Some(availability(&queue, from)));
    }
    let Some((payload, _permit)) = receive(listeners, &queue, stream).await? else {
        return Ok(Some(Status::Overloaded));
    };
    let queued = match kind {
        Kind::Offer => queue.offer(from, payload),
        _ => Some((queue.push(from, payload), HEARTBEAT_INTERVAL)),
    };
    let decline = || {
        listeners.counters().declined.increment();
        Ok(Some(Status::Busy))
    };
    let Some((mut pending, first_check)) = queued else { return decline() };
    let mut check = pin!(sleep(first_check));
    let verdict = loop {
        tokio::select! {
            biased;
            error = cancellation(stream) => return Err(error),
            verdict = &mut pending.verdict => break verdict,
            () = &mut check => {}
        }
        if kind == Kind::Offer && pending.lapse() {
            return decline();
        }
        send(stream, &[Status::Alive as u8]).await?;
        check.as_mut().reset(Instant::now() + HEARTBEAT_INTERVAL);
    };
    match verdict {
        Ok(Verdict::Answered(answer, report)) => {
            timeout(TRANSFER_TIMEOUT, deliver(stream, &answer)).await??;
            let _ = report.send(());
            Ok(None)
        }
        Ok(Verdict::Untaken) => Ok(Some(Status::NoListener)),
        Err(_) => Ok(Some(Status::Dropped)),
    }
}

fn availability(queue: &RequestQueue, member: NodeId) -> Status {
    match (queue.is_open(), queue.is_free_for(member)) {
        (false, _) => Status::NoListener,
        (true, true) => Status::Free,
        (true, false) => Status::Busy,
    }
}

/// Sends an answer in a session, and waits for its receipt.
async fn deliver(stream: &mut Stream, answer: &Answer) -> io::Result<()> {
    stream.write_all(&encode(&[], answer)).await?;
    if stream.read_u8().await? == RECEIPT { Ok(()) } else { Err(malformed()) }
}

async fn single(listeners: &Listeners, channel: &ChannelName, stream: &mut Stream) -> io::Result<()> {
    let Some(queue) = queue_for(listeners, channel, stream) else { return finish(stream, NO_LISTENER).await };
    let Some((payload, _permit)) = receive(listeners, &queue, stream).await? else {
        return finish(stream, BUSY).await;
    };
    let mut pending = queue.push(stream.get_ref().member(), payload);
    let verdict = tokio::select! {
        biased;
        error = cancellation(stream) => return Err(error),
        verdict = &mut pending.verdict => verdict,
    };
    match verdict {
        Ok(Verdict::Answered(answer, report)) => {
            finish(stream, &encode(TAKEN, &answer)).await?;
            let _ = report.send(());
            Ok(())
        }
        Ok(Verdict::Untaken) => finish(stream, NO_LISTENER).await,
        Err(_) => finish(stream, TAKEN).await,
    }
}

/// Reads a request's payload, or returns `None` if too many requests are pending. A request that arrives too
/// slowly is dropped, which frees its permit.
async fn receive(
    listeners: &Listeners,
    queue: &RequestQueue,
    stream: &mut Stream,
) -> io::Result<Option<(Bytes, Permit)>> {
    timeout(TRANSFER_TIMEOUT, async {
        let length = read_length(stream, REQUEST_MAX).await?;
        let Some(permit) = queue.permit(stream.get_ref().member(), length) else {
            listeners.counters().refused.increment();
            return Ok(None);
        };
        Ok(Some((read_exactly(stream, length).await?, permit)))
    })
    .await?
}

/// Waits until the requester has closed the stream. It sends nothing while it waits. Cancel safe.
async fn cancellation(stream: &mut Stream) -> io::Error {
    stream.read_u8().await.err().unwrap_or_else(malformed)
}

fn encode(prefix: &[u8], answer: &Answer) -> Vec<u8> {
    let (status, body) = match answer {
        Answer::Reply(reply) => (Status::Replied, &reply[..]),
        Answer::Failure(why) => (Status::Failed, &why.as_bytes()[..why.floor_char_boundary(REASON_MAX)]),
    };
    let mut message = [prefix, &[status as u8]].concat();
    put_field(&mut message, body);
    message
}

async fn send(stream: &mut Stream, bytes: &[u8]) -> io::Result<()> {
    timeout(TRANSFER_TIMEOUT, stream.write_all(bytes)).await?
}

/// Sends the last bytes of a stream, and waits until the peer has acknowledged them.
async fn finish(stream: &mut Stream, bytes: &[u8]) -> io::Result<()> {
    timeout(TRANSFER_TIMEOUT, async {
        stream.write_all(bytes).await?;
        stream.get_mut().finish().await
    })
    .await?
}
