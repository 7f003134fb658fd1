//! Test helpers: pairs of endpoints, connections and links, a raw QUIC peer, and a proxy that can drop all
//! traffic.

use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use peerchannel_security::{Identity, Tls};
use peerchannel_transport::{
    ALPN, Connection, ControlStream, Endpoint, EndpointConfig, Lane, Link, LinkEvent, LinkReader,
};
use peerchannel_wire::EncodedFrame;
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

/// Test timeout: five times the longest specified duration, the 9.5 s for detecting a dead peer.
pub(crate) const HANG: Duration = Duration::from_secs(50);

/// Records the `measured` duration of an operation and its documented limit, `stated`. Only
/// `cargo xtask test --timings` enforces the limit, because concurrent tests distort the timing of a normal
/// run.
pub(crate) fn timing(name: &str, stated: Duration, measured: Duration) {
    let Some(file) = std::env::var_os("PEERCHANNEL_TIMINGS") else { return };
    let mut file = std::fs::OpenOptions::new().append(true).create(true).open(file).unwrap();
    let measured = measured.as_secs_f64() * 1e3;
    file.write_all(format!("{name}\t{}\t{measured:.1}\n", stated.as_millis()).as_bytes()).unwrap();
}

pub(crate) async fn within<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(HANG, future).await {
        Ok(value) => value,
        Err(_) => panic!("hangs: {what}"),
    }
}

pub(crate) fn config() -> EndpointConfig {
    let mut config = EndpointConfig::default();
    config.listen = (Ipv4Addr::LOCALHOST, 0).into();
    config
}

pub(crate) struct Pair {
    pub(crate) a: Endpoint,
    pub(crate) b: Endpoint,
    pub(crate) a_identity: Identity,
    pub(crate) b_identity: Identity,
    /// The connection's handle at endpoint `a`, which dialed it.
    pub(crate) at_a: Connection,
    pub(crate) at_b: Connection,
}

pub(crate) async fn pair() -> Pair {
    pair_with(config()).await
}

pub(crate) async fn pair_with(config: EndpointConfig) -> Pair {
    let (a_identity, b_identity) = (Identity::generate(), Identity::generate());
    let a = Endpoint::bind(&a_identity, config.clone()).unwrap();
    let b = Endpoint::bind(&b_identity, config).unwrap();
    let (at_a, at_b) = connect(&a, &b, b.local_address(), &b_identity).await;
    Pair { a, b, a_identity, b_identity, at_a, at_b }
}

pub(crate) async fn connect(
    a: &Endpoint,
    b: &Endpoint,
    address: SocketAddr,
    b_identity: &Identity,
) -> (Connection, Connection) {
    let dial = within("dial", a.connect(address, Some(b_identity.node_id())));
    let (at_a, at_b) = tokio::join!(dial, within("accept", b.accept()));
    (at_a.unwrap(), at_b.unwrap())
}

/// Opens a control stream from `a` to `b` and passes one frame over it.
pub(crate) async fn control(at_a: &Connection, at_b: &Connection) -> (ControlStream, ControlStream) {
    let mut a = at_a.open_control().await.unwrap();
    a.send(framed(b"hello")).await.unwrap();
    let mut b = within("accept control", at_b.accept_control()).await.unwrap();
    assert_eq!(b.recv().await.unwrap().unwrap(), "hello");
    assert_eq!(a.number(), b.number());
    (a, b)
}

/// Establishes a link between the two ends.
pub(crate) async fn link(at_a: &Connection, at_b: &Connection) -> ((Link, LinkReader), (Link, LinkReader)) {
    let (a, b) = control(at_a, at_b).await;
    let number = a.number();
    let (a, b) = (a.into_link(), b.into_link());
    a.0.establish(number).unwrap();
    b.0.establish(number).unwrap();
    (a, b)
}

/// Prepends the length prefix to `body`.
pub(crate) fn framed(body: &[u8]) -> Bytes {
    let mut frame = BytesMut::new();
    let mut length = body.len();
    while length >= 0x80 {
        frame.put_u8(u8::try_from(length & 0x7f).unwrap() | 0x80);
        length >>= 7;
    }
    frame.put_u8(u8::try_from(length).unwrap());
    frame.extend_from_slice(body);
    frame.freeze()
}

pub(crate) fn frame(body: &[u8]) -> EncodedFrame {
    framed(body).into()
}

/// Builds a frame that starts with `index` and has `length` body bytes, at least eight.
pub(crate) fn numbered(index: u64, length: usize) -> EncodedFrame {
    let mut body = index.to_be_bytes().to_vec();
    body.resize(length.max(8), 0xa5);
    frame(&body)
}

pub(crate) fn number_of(body: &Bytes) -> u64 {
    u64::from_be_bytes(body[..8].try_into().unwrap())
}

/// Returns the next event other than `Drained`.
pub(crate) async fn next(reader: &mut LinkReader) -> LinkEvent {
    loop {
        match within("link event", reader.recv()).await {
            LinkEvent::Drained(_) => {}
            event => return event,
        }
    }
}

/// Returns the bodies of the next `count` frames of one lane. Any other event fails the test.
pub(crate) async fn frames(reader: &mut LinkReader, lane: Lane, count: usize) -> Vec<Bytes> {
    let mut bodies = Vec::new();
    while bodies.len() < count {
        match next(reader).await {
            LinkEvent::Frames { lane: on, frames, .. } if on == lane => bodies.extend(frames),
            event => panic!("unexpected {event:?}"),
        }
    }
    bodies
}

/// Connects an authenticated raw QUIC peer, on which a test can send anything.
pub(crate) async fn raw_peer(address: SocketAddr) -> (quinn::Endpoint, quinn::Connection) {
    let tls = Tls::new(&Identity::generate(), ALPN).unwrap();
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls.client(None).unwrap().0).unwrap();
    let endpoint = quinn::Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let config = quinn::ClientConfig::new(Arc::new(crypto));
    let connecting = endpoint.connect_with(config, address, "raw.invalid").unwrap();
    let connection = within("raw handshake", connecting).await.unwrap();
    (endpoint, connection)
}

/// A UDP proxy between a dialer and `to`. It can silently drop the path, or change its source port like a
/// rebinding NAT.
pub(crate) struct Path {
    pub(crate) address: SocketAddr,
    forwarding: JoinHandle<()>,
    moves: mpsc::UnboundedSender<(UdpSocket, oneshot::Sender<()>)>,
}

impl Path {
    pub(crate) async fn to(to: SocketAddr) -> Self {
        let near = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let mut far = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = near.local_addr().unwrap();
        let (moves, mut moved) = mpsc::unbounded_channel::<(UdpSocket, oneshot::Sender<()>)>();
        let forwarding = tokio::spawn(async move {
            let (mut from_near, mut from_far) = (vec![0; 65536], vec![0; 65536]);
            let mut dialer = None;
            loop {
                tokio::select! {
                    Ok((length, from)) = near.recv_from(&mut from_near) => {
                        dialer = Some(from);
                        let _ = far.send_to(&from_near[..length], to).await;
                    }
                    Ok((length, _)) = far.recv_from(&mut from_far) => {
                        let Some(dialer) = dialer else { continue };
                        let _ = near.send_to(&from_far[..length], dialer).await;
                    }
                    Some((socket, done)) = moved.recv() => {
                        far = socket;
                        let _ = done.send(());
                    }
                }
            }
        });
        Self { address, forwarding, moves }
    }

    /// Simulates NAT rebinding: forwards the dialer's packets from a new source address, starting with the
    /// next packet. Returns the new address.
    pub(crate) async fn rebind(&self) -> SocketAddr {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = socket.local_addr().unwrap();
        let (done, is_done) = oneshot::channel();
        self.moves.send((socket, done)).unwrap();
        is_done.await.unwrap();
        address
    }

    pub(crate) fn cut(&self) {
        self.forwarding.abort();
    }
}

impl Drop for Path {
    fn drop(&mut self) {
        self.cut();
    }
}
