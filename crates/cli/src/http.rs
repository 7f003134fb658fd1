//! The HTTP server of `--metrics` and `web`.

use std::convert::Infallible;

use http_body_util::Full;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use peerchannel::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};

pub(crate) type Response = hyper::Response<Full<Bytes>>;

/// Maximum size of a request's head in bytes, as in common web servers.
const HEAD_MAX: usize = 16 << 10;

/// Answers one request, and closes the connection. A reverse proxy must not reuse it for a WebSocket.
pub(crate) async fn serve_once<F: Future<Output = Response>>(
    connection: impl AsyncRead + AsyncWrite + Unpin,
    respond: impl Fn(Request<Incoming>) -> F,
) {
    let service = service_fn(|request| {
        let response = respond(request);
        async { Ok::<_, Infallible>(response.await) }
    });
    let mut http = http1::Builder::new();
    // A client may close its sending side after the request, as `nc` does.
    http.keep_alive(false).half_close(true).max_buf_size(HEAD_MAX);
    if let Err(error) = http.serve_connection(TokioIo::new(connection), service).await {
        tracing::debug!(%error, "an HTTP request failed");
    }
}
