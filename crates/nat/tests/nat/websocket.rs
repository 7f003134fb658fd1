//! Tests of input that the WebSocket listener rejects. Sessions over it are tested in `crates/netlab`.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use peerchannel_nat::{TlsIdentity, WebSocketListener};
use peerchannel_security::Identity;
use peerchannel_transport::{Endpoint, EndpointConfig};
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
