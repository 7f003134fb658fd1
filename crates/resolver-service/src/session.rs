//! The session of one directory client, whose requests are handled sequentially.
//!
//! If a client misbehaves, the server closes that client's connection with a reason. Other clients are
//! unaffected.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_transport::{CloseReason, Connection, ControlStream, StreamError};
use peerchannel_wire::limits::RESOLVER_FRAME_MAX;
use peerchannel_wire::{NodeId, ResolverRefusal, ResolverRefusalKind, ResolverReply, ResolverRequest};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::server::{Client, Shared};

/// Timeout for a client to open its first stream, equal to the admission timeout (protocol.md section 2).
const FIRST_STREAM_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for sending one reply to a client. A reply takes between one and a dozen packets. A client that
/// does not accept its reply in time is disconnected.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of consecutive requests that the server refuses because of the rate limit. A client that
/// keeps sending beyond this number is disconnected.
const THROTTLED_MAX: u32 = 200;

/// Number of periods into which the idle timeout is divided. After each, an idle client's stay is reviewed.
const IDLE_PERIODS: u32 = 4;

/// Number of such periods for which a client on a low-power connection may stay without a request. With the
/// defaults, that is the lifetime of a registration.
const LOW_POWER_IDLE_PERIODS: u32 = 10 * IDLE_PERIODS;

/// Serves a client until it disconnects or the server stops, and logs the reason.
pub(crate) async fn serve(
    shared: &Arc<Shared>,
    connection: &Connection,
    usage: &Client,
    mut stop: watch::Receiver<bool>,
) {
    let client = connection.peer();
    let stream = tokio::select! {
        stream = timeout(FIRST_STREAM_TIMEOUT, connection.accept_control()) => stream,
        _ = stop.wait_for(|stop| *stop) => return connection.close(CloseReason::Shutdown),
    };
    let mut stream = match stream {
        Ok(Ok(stream)) => stream,
        Ok(Err(_)) => return,
        Err(_) => return connection.close(CloseReason::DeadlinePassed),
    };
    stream.set_frame_limit(RESOLVER_FRAME_MAX);
    let reason = requests(shared, connection, usage, &mut stream, &mut stop).await;
    if reason == CloseReason::ProtocolViolation {
        shared.counters.violations.add(1);
    }
    tracing::debug!(client = %client.short(), %reason, "a client goes");
    if matches!(reason, CloseReason::Shutdown | CloseReason::Unused) {
        // The last reply arrives before the connection closes.
        stream.finish(reason).await;
    }
    connection.close(reason);
}

async fn requests(
    shared: &Arc<Shared>,
    connection: &Connection,
    usage: &Client,
    stream: &mut ControlStream,
    stop: &mut watch::Receiver<bool>,
) -> CloseReason {
    let client = connection.peer();
    let config = &shared.config;
    let (mut throttled, mut idle_periods) = (0, 0);
    loop {
        let frame = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return CloseReason::Shutdown,
            frame = timeout(config.idle_timeout / IDLE_PERIODS, stream.recv()) => frame,
        };
        idle_periods = if frame.is_err() { idle_periods + 1 } else { 0 };
        if frame.is_err() && idle_periods < idle_periods_max(shared, connection, usage) {
            continue;
        }
        let frame = match frame {
            Ok(Ok(Some(frame))) => frame,
            // The client ended the stream or was idle. It reconnects when needed.
            Ok(Ok(None)) | Err(_) => return CloseReason::Unused,
            Ok(Err(StreamError::Frame(error))) => {
                tracing::debug!(client = %client.short(), %error, "a client sent an invalid frame");
                return CloseReason::ProtocolViolation;
            }
            Ok(Err(StreamError::Truncated)) => return CloseReason::ProtocolViolation,
            Ok(Err(_)) => return CloseReason::Abandoned,
        };
        let (number, request) = match ResolverRequest::decode(frame) {
            Ok(request) => request,
            Err(error) => {
                tracing::debug!(client = %client.short(), %error, "a client sent an invalid request");
                return CloseReason::ProtocolViolation;
            }
        };
        let may_ask = usage.rate().take(shared.started.elapsed());
        let reply = if may_ask {
            throttled = 0;
            tokio::select! {
                biased;
                // The client has failed over to another instance and may have made newer changes there, so
                // this stale request must be cancelled. This happens after the process was suspended.
                _ = connection.closed() => return CloseReason::Abandoned,
                reply = answer(shared, client, &request) => reply,
            }
        } else {
            throttled += 1;
            shared.counters.throttled.add(1);
            if throttled > THROTTLED_MAX {
                return CloseReason::Busy;
            }
            let per_second = config.requests_per_second;
            refused(
                ResolverRefusalKind::Quota,
                format!("rate limit exceeded: more than {per_second} requests per second"),
            )
        };
        match timeout(REPLY_TIMEOUT, stream.send(reply.encode(number))).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return CloseReason::Abandoned,
            Err(_) => return CloseReason::TooSlow,
        }
    }
}

/// Returns for how many periods a client may currently stay without a request.
fn idle_periods_max(shared: &Shared, connection: &Connection, usage: &Client) -> u32 {
    let config = &shared.config;
    if !connection.is_low_power() {
        IDLE_PERIODS
    } else if usage.connections() > config.client_connections_max / 2 {
        // A node has one connection per mesh, so idle ones would lock out its other meshes.
        1
    } else if shared.counters.clients.read() > config.clients_max as u64 / 2 {
        IDLE_PERIODS
    } else {
        LOW_POWER_IDLE_PERIODS
    }
}

/// Handles a request and waits until its changes are stored.
async fn answer(shared: &Arc<Shared>, client: NodeId, request: &ResolverRequest) -> ResolverReply {
    shared.counters.count_request(request);
    if let (Some(meshes), Some(mesh)) = (&shared.config.meshes, request.mesh())
        && !meshes.contains(mesh)
    {
        shared.counters.quota_refusals.add(1);
        return refused(ResolverRefusalKind::Quota, "it does not serve this mesh".to_owned());
    }
    let mut reply = shared.directory.answer(client, request).await;
    if let ResolverReply::Settings { certificate, .. } = &mut reply {
        *certificate = shared.certificate();
    }
    if let ResolverReply::Refused(ResolverRefusal { kind: ResolverRefusalKind::Quota, .. }) = &reply {
        shared.counters.quota_refusals.add(1);
    }
    reply
}

fn refused(kind: ResolverRefusalKind, detail: String) -> ResolverReply {
    ResolverReply::Refused(ResolverRefusal { kind, detail })
}
