//! The benchmark adapter for zenoh over QUIC, in peer-to-peer mode. Links are mutually authenticated, but
//! messages are not signed.
//!
//! zenoh peers do not forward, so every node links to every other. Each node is given all addresses, because
//! multicast scouting is off and zenoh's gossip does not advertise loopback addresses. zenoh brings its own
//! runtimes, with six threads in total.

use std::net::UdpSocket;
use std::time::Duration;

use bytes::Bytes;
use data_encoding::BASE64;
use zenoh::pubsub::{Publisher, Subscriber};
use zenoh::qos::CongestionControl;
use zenoh::{Config, Session};

use super::{Contender, FIRST, Interest, Node, Result, SECOND};
use crate::tally::Ear;

/// zenoh with default settings, except that congestion blocks publishers instead of dropping messages.
#[derive(Debug)]
pub(crate) struct Zenoh;

/// A peer.
#[derive(Debug)]
pub(crate) struct Peer {
    publisher: Publisher<'static>,
    _subscribers: Vec<Subscriber<()>>,
    /// The port of the first peer, which dials nobody.
    port: Option<u16>,
    session: Option<Session>,
}

impl Drop for Peer {
    /// Closes the zenoh session on another thread, because closing blocks for seconds. Blocking the caller
    /// would make the benchmark time out, and would stall the publisher while other nodes are killed.
    fn drop(&mut self) {
        let session = self.session.take();
        std::thread::spawn(move || drop(session));
    }
}

impl Contender for Zenoh {
    type Node = Peer;

    const WARM_UP: Duration = super::SHORT_WARM_UP;

    async fn start(&self, ears: Vec<Ear>) -> Result<Vec<Peer>> {
        // zenoh's TLS configuration needs a process-wide provider, so install this library's.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let certified = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()])?;
        let certificate = BASE64.encode(certified.cert.pem().as_bytes());
        let key = BASE64.encode(certified.signing_key.serialize_pem().as_bytes());
        let mut peers = Vec::new();
        let mut addresses: Vec<String> = Vec::new();
        for (ear, port) in ears.iter().cloned().zip(free_ports(ears.len())?) {
            let address = format!("quic/127.0.0.1:{port}");
            let session = zenoh::open(config(&address, &addresses, &certificate, &key)?).await?;
            let keys: &[&str] = if ear.interest() == Interest::Both { &[FIRST, SECOND] } else { &[FIRST] };
            let mut subscribers = Vec::new();
            for key in keys {
                let ear = ear.clone();
                let subscriber = session.declare_subscriber(*key);
                subscribers
                    .push(subscriber.callback(move |sample| ear.hear(&sample.payload().to_bytes())).await?);
            }
            let publisher =
                session.declare_publisher(FIRST).congestion_control(CongestionControl::Block).await?;
            let port = addresses.is_empty().then_some(port);
            peers.push(Peer { publisher, _subscribers: subscribers, port, session: Some(session) });
            addresses.push(address);
        }
        Ok(peers)
    }
}

impl Node for Peer {
    async fn publish(&self, body: Bytes) -> Result<()> {
        self.publisher.put(body).await
    }

    async fn publish_second(&self, body: Bytes) -> Result<()> {
        let session = self.session.as_ref().ok_or("the session is closed")?;
        session.put(SECOND, body).congestion_control(CongestionControl::Block).await
    }

    fn port(&self) -> Option<u16> {
        self.port
    }
}

/// Returns `count` distinct free ports. A zenoh node must know all addresses before it starts, so ports are
/// chosen in advance. They are all bound at the same time to ensure that they differ.
fn free_ports(count: usize) -> Result<Vec<u16>> {
    let sockets = (0..count).map(|_| UdpSocket::bind("127.0.0.1:0")).collect::<std::io::Result<Vec<_>>>()?;
    Ok(sockets.iter().map(|socket| Ok(socket.local_addr()?.port())).collect::<std::io::Result<_>>()?)
}

/// Returns the configuration of a peer that dials the addresses in `connect`. Startup does not wait for those
/// connections.
fn config(listen: &str, connect: &[String], certificate: &str, key: &str) -> Result<Config> {
    let config = serde_json::json!({
        "mode": "peer",
        "listen": { "endpoints": [listen] },
        "connect": { "endpoints": connect },
        "open": { "return_conditions": { "connect_scouted": false, "declares": false } },
        "scouting": { "multicast": { "enabled": false }, "gossip": { "enabled": false } },
        "transport": { "link": { "protocols": ["quic"], "tls": {
            "enable_mtls": true,
            "root_ca_certificate_base64": certificate,
            "listen_certificate_base64": certificate,
            "listen_private_key_base64": key,
            "connect_certificate_base64": certificate,
            "connect_private_key_base64": key,
        } } },
    });
    Config::from_json5(&config.to_string())
}
