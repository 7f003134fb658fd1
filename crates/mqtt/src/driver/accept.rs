//! Accepting TCP connections, and their TLS handshakes and WebSocket upgrades.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use mqtt_proto::v5::DisconnectReasonCode;
use peerchannel::options::bind_tcp;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsAcceptor;

use super::connection::{self, Registration, Stream};
use super::shared::Shared;
use super::tls::ClientChain;
use super::websocket;
use crate::codec::Fault;
use crate::options::{Endpoint, StartError};

/// Delay after a failed accept, which usually means that the process has no file descriptor left.
const ACCEPT_RETRY: Duration = Duration::from_millis(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Binds an endpoint, and returns it with its port.
pub(crate) fn bind(mut endpoint: Endpoint) -> Result<(Endpoint, TcpListener), StartError> {
    let bound = bind_tcp(endpoint.address).and_then(|socket| Ok((socket.local_addr()?, socket)));
    let (address, socket) = bound.map_err(|source| StartError::Bind { endpoint, source })?;
    endpoint.address = address;
    Ok((endpoint, socket))
}

pub(crate) async fn accept(shared: Arc<Shared>, endpoint: Endpoint, socket: TcpListener) {
    let mut warn_at = Instant::now();
    loop {
        match socket.accept().await {
            Ok((stream, address)) => {
                let _ = stream.set_nodelay(true);
                let address = address.to_string();
                if endpoint.is_tls() || endpoint.is_websocket() {
                    shared.spawn_connection(serve_upgraded(
                        Registration::new(&shared, &address),
                        endpoint,
                        stream,
                    ));
                } else {
                    serve(&shared, Box::new(stream), &address);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                if Instant::now() >= warn_at {
                    warn_at = Instant::now() + WARNING_INTERVAL;
                    tracing::warn!(%endpoint, "cannot accept MQTT clients: {error}; is the limit of open files too low?");
                }
                shared.with(|engine| engine.evict());
                sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

pub(crate) fn serve(shared: &Arc<Shared>, stream: Box<dyn Stream>, address: &str) {
    let registration = Registration::new(shared, address);
    shared.spawn_connection(async move { connection::run(&registration, stream, None).await });
}

async fn serve_upgraded(registration: Registration, endpoint: Endpoint, stream: TcpStream) {
    let Registration { shared, id } = &registration;
    let upgraded = tokio::select! {
        biased;
        () = registration.closed() => return,
        upgraded = Box::pin(upgrade(shared, endpoint, stream)) => upgraded,
    };
    let (stream, chain) = match upgraded {
        Ok(upgraded) => upgraded,
        Err(cause) => return shared.with(|engine| engine.refuse(*id, &cause)),
    };
    let revoked = async {
        if let Some(chain) = &chain {
            shared.gate().revoked(chain).await;
            let fault = Fault::new(
                DisconnectReasonCode::NotAuthorized,
                "the client's certificate is no longer valid",
            );
            shared.with(|engine| engine.dismiss(*id, fault));
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = revoked => {}
        () = connection::run(&registration, stream, chain.as_ref().map(ClientChain::name)) => {}
    }
}

async fn upgrade(
    shared: &Shared,
    endpoint: Endpoint,
    stream: TcpStream,
) -> Result<(Box<dyn Stream>, Option<ClientChain>), String> {
    let (mut stream, mut chain): (Box<dyn Stream>, _) = (Box::new(stream), None);
    if endpoint.is_tls() {
        let acceptor = TlsAcceptor::from(shared.gate().tls().ok_or("the listener has no certificate")?);
        let tls =
            acceptor.accept(stream).await.map_err(|error| format!("its TLS handshake failed: {error}"))?;
        chain = tls.get_ref().1.peer_certificates().map(ClientChain::new).transpose()?;
        stream = Box::new(tls);
    }
    if endpoint.is_websocket() {
        let origins = shared.gate().origins();
        stream = Box::new(websocket::accept(stream, origins, super::packet_max(shared.mesh())).await?);
    }
    Ok((stream, chain))
}
