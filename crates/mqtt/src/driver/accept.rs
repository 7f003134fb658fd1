//! Accepting connections, and their PROXY headers, TLS handshakes and WebSocket upgrades.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use mqtt_proto::v5::DisconnectReasonCode;
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsAcceptor;

use super::connection::{self, Registration};
use super::shared::Shared;
use super::socket::Socket;
use super::stream::Stream;
use super::tls::ClientChain;
use super::{proxy, record_size, websocket};
use crate::auth::PolicyId;
use crate::codec::Fault;
use crate::endpoint::Scheme;

/// Delay after a failed accept, which usually means that the process has no file descriptor left.
const ACCEPT_RETRY: Duration = Duration::from_millis(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) async fn accept(shared: Arc<Shared>, policy: PolicyId, scheme: Scheme, socket: Socket) {
    let mut warn_at = Instant::now();
    loop {
        match socket.accept().await {
            Ok((stream, address)) => {
                if scheme.is_tls || scheme.is_websocket || shared.gate(policy).policy().is_proxied {
                    let registration = Registration::new(&shared, policy, &address);
                    shared.spawn_connection(serve_upgraded(registration, scheme, stream));
                } else {
                    serve(&shared, policy, stream, &address);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                if Instant::now() >= warn_at {
                    warn_at = Instant::now() + WARNING_INTERVAL;
                    tracing::warn!(
                        "cannot accept MQTT clients: {error}; is the limit of open files too low?"
                    );
                }
                shared.with(|engine| engine.evict());
                sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

pub(crate) fn serve(shared: &Arc<Shared>, policy: PolicyId, stream: Box<dyn Stream>, address: &str) {
    let registration = Registration::new(shared, policy, address);
    shared.spawn_connection(async move { connection::run(&registration, stream, None).await });
}

async fn serve_upgraded(registration: Registration, scheme: Scheme, stream: Box<dyn Stream>) {
    let Registration { shared, id, .. } = &registration;
    let upgraded = tokio::select! {
        biased;
        () = registration.closed() => return,
        upgraded = Box::pin(upgrade(&registration, scheme, stream)) => upgraded,
    };
    let (stream, chain) = match upgraded {
        Ok(upgraded) => upgraded,
        Err(cause) => return shared.with(|engine| engine.refuse(*id, &cause)),
    };
    let revoked = async {
        if let Some(chain) = &chain {
            registration.gate().revoked(chain).await;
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
        () = connection::run(&registration, stream, chain.as_ref().and_then(ClientChain::user)) => {}
    }
}

async fn upgrade(
    registration: &Registration,
    scheme: Scheme,
    mut stream: Box<dyn Stream>,
) -> Result<(Box<dyn Stream>, Option<ClientChain>), String> {
    let (shared, gate) = (&registration.shared, registration.gate());
    if gate.policy().is_proxied
        && let Some(address) = proxy::read_header(&mut stream).await?
    {
        shared.with(|engine| engine.set_address(registration.id, &address.to_string()));
    }
    let mut chain = None;
    if scheme.is_tls {
        let failed = |error| format!("its TLS handshake failed: {error}");
        let mut config = gate.tls().ok_or("the listener has no certificate")?;
        let (limit, unread) = record_size::peek(stream).await.map_err(failed)?;
        if limit.is_some() {
            Arc::make_mut(&mut config).max_fragment_size = limit;
        }
        let tls = TlsAcceptor::from(config).accept(unread).await.map_err(failed)?;
        if let Some(certificates) = tls.get_ref().1.peer_certificates() {
            chain = Some(ClientChain::new(certificates, gate.policy().certificates)?);
        }
        stream = Box::new(tls);
    }
    if scheme.is_websocket {
        stream = Box::new(websocket::accept(stream, gate.origins(), super::packet_max(shared.mesh())).await?);
    }
    Ok((stream, chain))
}
