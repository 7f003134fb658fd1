//! The HTTP accept loop, which limits the number of connections and their idle time. These limits apply
//! before the access token is checked.

use std::convert::Infallible;
use std::time::Duration;

use axum::Router;
use axum::serve::Listener;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// Maximum number of connections. Further ones wait in the listen backlog. A browser opens up to six.
const CONNECTIONS_MAX: usize = 128;

/// How long a connection may take to send the head of its next request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves `router` forever. Dropping the future closes the listener and every connection.
pub(crate) async fn serve(mut listener: TcpListener, router: Router) -> Infallible {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            // Unlike the listener's own method, this one waits and retries after an error.
            (stream, _) = Listener::accept(&mut listener), if connections.len() < CONNECTIONS_MAX => {
                let service = TowerToHyperService::new(router.clone());
                connections.spawn(http.serve_connection(TokioIo::new(stream), service));
            }
            Some(_ended) = connections.join_next() => {}
        }
    }
}
