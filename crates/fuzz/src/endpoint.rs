//! A fuzz target in which an unauthenticated peer attacks a real node. The peer sends unidirectional and
//! bidirectional streams, datagrams and raw UDP garbage.
//!
//! The node is in an open mesh, so the peer can also complete admission first. The node then parses the
//! peer's bytes as link frames. Node and peer share one thread. The node must answer or close every stream
//! that the peer ends.

use std::net::SocketAddr;
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use peerchannel::{Identity, Mesh};
use peerchannel_security::{Admission, Context, EXPORTER_LABEL, Offer, Opener, Output, Tls};
use peerchannel_transport::ALPN;
use peerchannel_wire::{AdmissionFrame, FrameDecoder, MeshName, NodeId, limits};
use quinn::{Connection, RecvStream, SendStream, VarInt};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use crate::corpus;
use crate::steps::{Step, push, steps};

const CONTROL: u8 = 0;
const DATA_LANE: u8 = 1;
const DATAGRAM: u8 = 2;
const GARBAGE: u8 = 3;
const MEMBER: u8 = 4;
const KINDS: u8 = 5;

const MESH: &str = "fuzzed";

/// Timeout after which an operation counts as hung: five times the ten-second admission timeout.
const HANG: Duration = Duration::from_secs(50);

/// Retry delay after a refused connection, which lets the per-network handshake budget refill.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Number of panics in this process. It includes panics in spawned tasks, which tokio catches and would
/// otherwise hide.
static PANICS: AtomicUsize = AtomicUsize::new(0);

struct Harness {
    runtime: Runtime,
    node: Mesh,
    client: quinn::Endpoint,
    me: NodeId,
}

impl Harness {
    fn make() -> Self {
        static COUNT_PANICS: Once = Once::new();
        COUNT_PANICS.call_once(|| {
            let hook = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |info| {
                PANICS.fetch_add(1, Ordering::Relaxed);
                hook(info);
            }));
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let loopback: SocketAddr = ([127, 0, 0, 1], 0).into();
        let identity = Identity::generate();
        let (node, client) = runtime.block_on(async {
            let node = Mesh::join(MESH)
                .listen(loopback)
                .resolver("static:127.0.0.1:9")
                .open()
                .await
                .expect("loopback");
            let mut client = quinn::Endpoint::client(loopback).expect("loopback");
            let tls =
                Tls::new(&identity, ALPN).and_then(|tls| tls.client(Some(node.node_id()))).expect("keys").0;
            let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls).expect("TLS 1.3");
            client.set_default_client_config(quinn::ClientConfig::new(std::sync::Arc::new(crypto)));
            (node, client)
        });
        Self { runtime, node, client, me: identity.node_id() }
    }

    async fn visit(&self, input: &[u8]) {
        let Ok(connection) = timeout(HANG, self.connect()).await else { panic!("strangers are not let in") };
        for step in steps(input).take(16) {
            if connection.close_reason().is_some() {
                break;
            }
            let took = timeout(HANG, self.take(&connection, step)).await;
            assert!(took.is_ok(), "a stream without an end: {step:?}");
        }
        connection.close(VarInt::from_u32(0), b"");
    }

    /// Connects to the fuzzed node, and retries for as long as the node's handshake rate limit refuses the
    /// connection.
    async fn connect(&self) -> Connection {
        loop {
            let address = self.node.local_address();
            let connecting = self.client.connect(address, "node.invalid").expect("it can be dialed");
            match connecting.await {
                Ok(connection) => return connection,
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Executes one step of the fuzz input on `connection`. Returns `None` if the node closed the stream or
    /// connection.
    async fn take(&self, connection: &Connection, Step { what, target, body }: Step<'_>) -> Option<()> {
        match what % KINDS {
            CONTROL => {
                let (mut send, mut recv) = connection.open_bi().await.ok()?;
                send.write_all(body).await.ok()?;
                end(&mut send, target);
                while let Ok(Some(_)) = recv.read_chunk(4096, true).await {}
            }
            DATA_LANE => {
                let mut send = connection.open_uni().await.ok()?;
                send.write_all(body).await.ok()?;
                // A stream that this side reset gives no completion signal to wait for.
                if end(&mut send, target) {
                    let _ = send.stopped().await;
                }
            }
            DATAGRAM => drop(connection.send_datagram(Bytes::copy_from_slice(body))),
            GARBAGE => {
                let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.ok()?;
                socket.send_to(body, self.node.local_address()).await.ok()?;
            }
            MEMBER => {
                let (mut send, mut recv) = self.admitted(connection).await?;
                send.write_all(body).await.ok()?;
                end(&mut send, target);
                while let Ok(Some(_)) = recv.read_chunk(4096, true).await {}
            }
            _ => {}
        }
        Some(())
    }

    /// Completes admission, which in an open mesh only needs the mesh's name.
    async fn admitted(&self, connection: &Connection) -> Option<(SendStream, RecvStream)> {
        let (mut send, mut recv) = connection.open_bi().await.ok()?;
        let mut opener = {
            let exporter = |context: &[u8]| {
                let mut key = [0; 32];
                connection.export_keying_material(&mut key, EXPORTER_LABEL, context).ok().map(|()| key)
            };
            let (me, peer) = (self.me, self.node.node_id());
            let context =
                Context { me, peer, offer: Offer::default(), unix_time: Duration::ZERO, exporter: &exporter };
            let number = u32::try_from(VarInt::from(send.id()).into_inner()).ok()?;
            Opener::new(
                Duration::ZERO,
                &context,
                &Admission::open(&MeshName::new(MESH).ok()?),
                number,
                [7; 32],
            )
        };
        let mut decoder = FrameDecoder::new(limits::ADMISSION_FRAME_MAX);
        loop {
            while let Some(output) = opener.poll_output() {
                match output {
                    Output::Send(frame) => send.write_all(&frame.encode()).await.ok()?,
                    Output::Admitted(_) => return Some((send, recv)),
                    Output::Refused(_) => return None,
                }
            }
            match decoder.next_frame().ok()? {
                Some(frame) => opener.handle(&AdmissionFrame::decode(frame).ok()?),
                None => decoder.push(&recv.read_chunk(4096, true).await.ok()??.bytes),
            }
        }
    }
}

/// Finishes or resets the stream. Returns `true` if it was finished.
fn end(send: &mut SendStream, target: u8) -> bool {
    let in_order = target % 4 != 3;
    let _ = if in_order { send.finish() } else { send.reset(VarInt::from_u32(target.into())) };
    in_order
}

pub(crate) fn run(input: &[u8]) {
    thread_local!(static HARNESS: Harness = Harness::make());
    HARNESS.with(|place| place.runtime.block_on(place.visit(input)));
    assert_eq!(PANICS.load(Ordering::Relaxed), 0, "a task of the node panicked");
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let frame = |name: &str| {
        let (_, frame) = corpus::golden().find(|(golden, _)| *golden == name).expect("golden");
        frame
    };
    let mut strange = Vec::new();
    push(&mut strange, CONTROL, 0, b"\x05hello");
    push(&mut strange, CONTROL, 3, &frame("ping"));
    push(&mut strange, CONTROL, 0, &AdmissionFrame::Admitted.encode());
    push(&mut strange, DATA_LANE, 0, &frame("lane_header_interactive"));
    push(&mut strange, DATA_LANE, 3, b"GET / HTTP/1.1\r\n\r\n");
    push(&mut strange, DATAGRAM, 0, &frame("volatile_datagram"));
    push(&mut strange, GARBAGE, 0, &[0xc0; 40]);
    let mut members = Vec::new();
    push(&mut members, MEMBER, 0, &[frame("connect"), frame("ping")].concat());
    push(&mut members, MEMBER, 0, &[frame("ping"), frame("members")].concat());
    push(&mut members, MEMBER, 0, b"\xff\xff\xff\xff\x7f");
    vec![strange, members]
}
