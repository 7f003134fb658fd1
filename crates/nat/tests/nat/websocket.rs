//! Tests of the WebSocket listener. Sessions over it are tested in `crates/netlab`.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use peerchannel_nat::{TlsIdentity, WebSocketConfig, WebSocketLink, WebSocketListener, WebSocketProtocols};
use peerchannel_security::Identity;
use peerchannel_transport::{CloseReason, ConnectionLost, Dial, Endpoint, EndpointConfig};
use peerchannel_wire::WebSocketUrl;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

fn loopback() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 0).into()
}

fn certificate() -> (String, String) {
    let made = rcgen::generate_simple_self_signed(["service.invalid".to_owned()]).unwrap();
    (made.cert.pem(), made.signing_key.serialize_pem())
}

#[test]
fn error_for_invalid_certificate_or_key_states_the_cause() {
    let ((certificate, key), (_, other_key)) = (certificate(), certificate());
    let error = |certificate: &str, key: &str| {
        TlsIdentity::from_pem(certificate.as_bytes(), key.as_bytes()).unwrap_err().to_string()
    };
    assert!(error(&certificate, &certificate).contains("no usable private key"));
    assert!(error(&key, &key).contains("no certificate"));
    assert!(error(&certificate, &other_key).contains("does not match the certificate"));
}

#[tokio::test]
async fn one_port_carries_connections_with_and_without_tls() {
    let mut config = EndpointConfig::default();
    config.listen = loopback();
    let [server, client] = [(); 2].map(|()| Endpoint::bind(&Identity::generate(), config.clone()).unwrap());
    let ((certificate, key), mut protocols) = (certificate(), WebSocketProtocols::default());
    protocols.tls = Some(TlsIdentity::from_pem(certificate.as_bytes(), key.as_bytes()).unwrap());
    protocols.plain = true;
    let listener =
        WebSocketListener::serve(loopback(), protocols, &server, WebSocketConfig::default()).unwrap();
    let plain = WebSocketUrl::at(listener.local_address());
    let mut carried = tokio::task::JoinSet::new();
    for url in [plain.clone(), plain.with_tls()] {
        let link = WebSocketLink::connect_to(&client, &url).await.unwrap();
        let connection = client.dial(Dial::through(link.tunnel())).await.unwrap();
        let accepted = server.accept().await;
        carried.spawn(async move {
            (tokio::join!(link.carry(connection.clone()), connection.closed()).1, accepted)
        });
    }
    assert_eq!(listener.metrics().open, 2);
    drop(listener);
    for (lost, _) in carried.join_all().await {
        assert_eq!(lost, ConnectionLost::ClosedLocally(CloseReason::Abandoned), "it did not time out");
    }
}

#[tokio::test]
async fn listener_closes_the_connection_of_a_closed_socket() {
    let mut config = EndpointConfig::default();
    config.listen = loopback();
    let [server, client] = [(); 2].map(|()| Endpoint::bind(&Identity::generate(), config.clone()).unwrap());
    let mut protocols = WebSocketProtocols::default();
    protocols.plain = true;
    let listener =
        WebSocketListener::serve(loopback(), protocols, &server, WebSocketConfig::default()).unwrap();
    let link = WebSocketLink::connect_to(&client, &WebSocketUrl::at(listener.local_address())).await.unwrap();
    let _dialed = client.dial(Dial::through(link.tunnel())).await.unwrap();
    let accepted = server.accept().await.unwrap();
    drop(link);
    assert_eq!(accepted.closed().await, ConnectionLost::ClosedLocally(CloseReason::Abandoned));
}

#[tokio::test]
async fn plaintext_client_is_dropped() {
    let mut config = EndpointConfig::default();
    config.listen = loopback();
    let endpoint = Endpoint::bind(&Identity::generate(), config).unwrap();
    let (certificate, key) = certificate();
    let tls = TlsIdentity::from_pem(certificate.as_bytes(), key.as_bytes()).unwrap();
    let listener = WebSocketListener::bind(loopback(), tls, &endpoint, 8).await.unwrap();
    let mut socket = TcpStream::connect(listener.local_address()).await.unwrap();
    socket.write_all(b"GET /peerchannel HTTP/1.1\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    let _ = timeout(Duration::from_secs(50), socket.read_to_end(&mut answer)).await.unwrap();
    assert!(!answer.starts_with(b"HTTP"), "{answer:?}");
}
