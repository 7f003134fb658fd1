//! `probe`: asks a running command whether it is ready or alive.

use std::error::Error;
use std::net::SocketAddr;

use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use peerchannel::Bytes;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::args::{ProbeArgs, Settings, duration_text, service};
use crate::failure::Failure;
use crate::health::{LIVENESS_PATH, READINESS_PATH};
use crate::output::say;
use crate::printable::printable;
use crate::signals::Stop;

/// Maximum size of an answer in bytes. A real one is a few words.
const BODY_MAX: usize = 16 << 10;

pub(super) async fn run(args: &ProbeArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let address = settings
        .service_metrics()
        .and_then(service::local_address)
        .ok_or_else(|| Failure::usage("give the same --metrics [ADDR:]PORT as to the running command"))?;
    let (path, state) = if args.live { (LIVENESS_PATH, "alive") } else { (READINESS_PATH, "ready") };
    let answer = tokio::select! {
        answer = timeout(args.timeout, get(address, path)) => answer,
        () = stop.requested() => return Err(Failure::Interrupted),
    };
    let why = match answer {
        Ok(Ok((StatusCode::OK, body))) if body == "ok\n" => return say(state),
        Ok(Ok((StatusCode::SERVICE_UNAVAILABLE, body))) => printable(String::from_utf8_lossy(&body).trim()),
        Ok(Ok(_)) => format!("{address} is another program, or a release without {path}"),
        Ok(Err(error)) => format!("{address}: {error}; is the command running with this --metrics?"),
        Err(_) => format!("no answer from {address} within {}", duration_text(args.timeout)),
    };
    Err(Failure::runtime(format!("not {state}: {why}")))
}

async fn get(address: SocketAddr, path: &str) -> Result<(StatusCode, Bytes), Box<dyn Error + Send + Sync>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(TcpStream::connect(address).await?)).await?;
    // Its errors also fail the request.
    tokio::spawn(connection);
    let request = Request::get(path).header(HOST, address.to_string()).body(Empty::<Bytes>::new())?;
    let (head, body) = sender.send_request(request).await?.into_parts();
    Ok((head.status, Limited::new(body, BODY_MAX).collect().await?.to_bytes()))
}
