//! The benchmark adapter for raw QUIC: bare quinn over a static tree, as an upper bound for the other
//! systems.
//!
//! Node `n` dials node `(n - 1) / 3`, unless a workload asks for other links. Messages have a four-byte
//! length prefix and are forwarded on every link except the incoming one. There is no joining, repair,
//! membership or signing.
//!
//! The setup matches Peer Channel's links in TLS and its provider, windows, socket buffers, and the use of
//! one runtime. Writes are likewise immediate on an idle stream and batched on a busy one.

use std::net::{SocketAddr, UdpSocket};
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use peerchannel_security::{Identity, Tls};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{
    ClientConfig, Connection, Endpoint, EndpointConfig, IdleTimeout, MtuDiscoveryConfig, RecvStream,
    SendStream, ServerConfig, TokioRuntime, TransportConfig, VarInt,
};
use socket2::SockRef;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::{Contender, Node, Result};
use crate::tally::Ear;

/// Default number of children of each node in the raw QUIC tree. Some workloads override it.
pub(crate) const FAN_OUT: usize = 3;

/// QUIC receive window per stream, in bytes. `STREAM_WINDOW` and the transport constants after it are copied
/// from peerchannel-transport's `EndpointConfig`.
const STREAM_WINDOW: u32 = 1 << 20;
const BASE_WINDOW: u32 = 512 << 10;
const SEND_WINDOW: u64 = (2 << 20) + (256 << 10);
const SOCKET_BUFFER: usize = 2 << 20;
const KEEP_ALIVE: Duration = Duration::from_secs(3);
const IDLE_TIMEOUT: Duration = Duration::from_millis(6300);
const MTU_STEP: u16 = 127;

/// Maximum bytes queued for a busy stream before publishers and readers block.
const QUEUE: usize = 256 << 10;

/// Size in bytes below which queued pieces of data are coalesced into one buffer.
const SMALL: usize = 4 << 10;

/// Maximum number of chunks per stream read.
const CHUNKS: usize = 32;

/// Raw QUIC over a static topology.
#[derive(Debug)]
pub(crate) struct Raw {
    /// Number of children per node. `None` builds a full mesh instead of a tree. A full mesh suits only idle
    /// workloads, because a forwarded message would circulate forever.
    pub(crate) fan_out: Option<usize>,
}

/// A node of the static tree over which the raw QUIC benchmark forwards messages.
#[derive(Debug)]
pub(crate) struct Branch {
    links: Vec<Arc<Outbox>>,
    _endpoint: Endpoint,
    _tasks: JoinSet<()>,
}

impl Contender for Raw {
    type Node = Branch;

    const WARM_UP: Duration = super::SHORT_WARM_UP;

    async fn start(&self, ears: Vec<Ear>) -> Result<Vec<Branch>> {
        let parent = |node: usize| self.fan_out.map(|fan_out| node.saturating_sub(1) / fan_out);
        let dials = |node: usize| parent(node).map_or(0..node, |parent| parent..node.min(parent + 1));
        let endpoints = ears.iter().map(|_| endpoint()).collect::<Result<Vec<_>>>()?;
        let addresses: Vec<SocketAddr> =
            endpoints.iter().map(Endpoint::local_addr).collect::<std::io::Result<_>>()?;
        let mut starting = JoinSet::new();
        for (ear, endpoint) in ears.into_iter().zip(endpoints) {
            let node = ear.node();
            let dialed = (node + 1..addresses.len()).filter(|other| dials(*other).contains(&node)).count();
            starting.spawn(branch(ear, endpoint, addresses[dials(node)].to_vec(), dialed));
        }
        let mut branches = Vec::new();
        while let Some(branch) = starting.join_next().await {
            branches.push(branch??);
        }
        branches.sort_by_key(|(node, _)| *node);
        Ok(branches.into_iter().map(|(_, branch)| branch).collect())
    }
}

impl Node for Branch {
    async fn publish(&self, body: Bytes) -> Result<()> {
        let length = Bytes::copy_from_slice(&u32::try_from(body.len())?.to_be_bytes());
        let pieces = [length, body];
        for link in &self.links {
            link.push(&pieces).await;
        }
        Ok(())
    }
}

/// Sets up the connections of one node. It dials each address in `dials`, and accepts the number of incoming
/// connections given by `dialed`.
async fn branch(
    ear: Ear,
    endpoint: Endpoint,
    dials: Vec<SocketAddr>,
    dialed: usize,
) -> Result<(usize, Branch)> {
    let (mut streams, client) = (Vec::new(), client()?);
    for other in dials {
        let connection = endpoint.connect_with(client.clone(), other, "raw")?.await?;
        let (mut send, recv) = connection.open_bi().await?;
        // A stream exists for the peer only once something was written.
        send.write_all(&[0]).await?;
        streams.push((connection, send, recv));
    }
    for _ in 0..dialed {
        let connection = endpoint.accept().await.ok_or("the endpoint closed")?.await?;
        let (send, mut recv) = connection.accept_bi().await?;
        recv.read_exact(&mut [0]).await?;
        streams.push((connection, send, recv));
    }
    for (connection, ..) in &streams {
        grow_windows(connection);
    }
    let links: Vec<Arc<Outbox>> = streams.iter().map(|_| Arc::default()).collect();
    let mut tasks = JoinSet::new();
    for (from, (connection, send, recv)) in streams.into_iter().enumerate() {
        tasks.spawn(write(send, links[from].clone()));
        let others = links.iter().enumerate().filter(|(to, _)| *to != from);
        let others = others.map(|(_, outbox)| outbox.clone()).collect();
        let ear = ear.clone();
        tasks.spawn(async move {
            read(recv, others, ear).await;
            drop(connection);
        });
    }
    Ok((ear.node(), Branch { links, _endpoint: endpoint, _tasks: tasks }))
}

fn endpoint() -> Result<Endpoint> {
    let socket = UdpSocket::bind(SocketAddr::from(([127, 0, 0, 1], 0)))?;
    // Best effort: the OS may cap the buffer sizes.
    let _ = SockRef::from(&socket).set_recv_buffer_size(SOCKET_BUFFER);
    let _ = SockRef::from(&socket).set_send_buffer_size(SOCKET_BUFFER);
    let tls = Tls::new(&Identity::generate(), b"raw")?;
    let mut server = ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls.server()?)?));
    server.transport_config(Arc::new(transport()));
    Ok(Endpoint::new(EndpointConfig::default(), Some(server), socket, Arc::new(TokioRuntime))?)
}

fn client() -> Result<ClientConfig> {
    let tls = Tls::new(&Identity::generate(), b"raw")?;
    let mut client = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls.client(None)?.0)?));
    client.transport_config(Arc::new(transport()));
    Ok(client)
}

fn transport() -> TransportConfig {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.minimum_change(MTU_STEP);
    let mut transport = TransportConfig::default();
    transport
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(IdleTimeout::try_from(IDLE_TIMEOUT).ok())
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(BASE_WINDOW))
        .send_window(u64::from(BASE_WINDOW))
        .mtu_discovery_config(Some(mtu));
    transport
}

/// Raises the flow control windows to those of this library's established links.
fn grow_windows(connection: &Connection) {
    connection.set_receive_window(VarInt::from_u32(BASE_WINDOW + 3 * STREAM_WINDOW));
    connection.set_send_window(u64::from(BASE_WINDOW) + SEND_WINDOW);
}

/// The send queue of one stream.
#[derive(Debug, Default)]
struct Outbox {
    waiting: Mutex<Waiting>,
    filled: Notify,
    emptied: Notify,
}

/// Data queued for sending. Small messages are coalesced into larger chunks, because QUIC repeatedly scans
/// its list of unacknowledged chunks.
#[derive(Debug, Default)]
struct Waiting {
    pieces: Vec<Bytes>,
    gathered: BytesMut,
    bytes: usize,
}

impl Waiting {
    fn add(&mut self, piece: &Bytes) {
        self.bytes += piece.len();
        if piece.len() < SMALL {
            self.gathered.extend_from_slice(piece);
        } else {
            self.seal();
            self.pieces.push(piece.clone());
        }
    }

    fn take(&mut self) -> Vec<Bytes> {
        self.seal();
        self.bytes = 0;
        std::mem::take(&mut self.pieces)
    }

    fn seal(&mut self) {
        if !self.gathered.is_empty() {
            self.pieces.push(self.gathered.split().freeze());
        }
    }
}

impl Outbox {
    /// Enqueues the pieces, waiting for capacity if necessary.
    async fn push(&self, pieces: &[Bytes]) {
        while !self.try_push(pieces) {
            let mut emptied = pin!(self.emptied.notified());
            emptied.as_mut().enable();
            if self.try_push(pieces) {
                return;
            }
            emptied.await;
        }
    }

    fn try_push(&self, pieces: &[Bytes]) -> bool {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.bytes >= QUEUE {
            return false;
        }
        let was_empty = waiting.bytes == 0;
        pieces.iter().for_each(|piece| waiting.add(piece));
        drop(waiting);
        if was_empty {
            self.filled.notify_one();
        }
        true
    }

    /// Waits until the queue is non-empty, then drains it.
    async fn take(&self) -> Vec<Bytes> {
        loop {
            let pieces = self.waiting.lock().unwrap_or_else(PoisonError::into_inner).take();
            if !pieces.is_empty() {
                self.emptied.notify_waiters();
                return pieces;
            }
            self.filled.notified().await;
        }
    }
}

async fn write(mut stream: SendStream, outbox: Arc<Outbox>) {
    while stream.write_all_chunks(&mut outbox.take().await).await.is_ok() {}
}

/// Delivers and forwards incoming data, in whole messages.
async fn read(mut stream: RecvStream, others: Vec<Arc<Outbox>>, ear: Ear) {
    let mut chunks = vec![Bytes::new(); CHUNKS];
    let mut buffer = BytesMut::new();
    while let Ok(Some(count)) = stream.read_chunks(&mut chunks).await {
        buffer.reserve(chunks[..count].iter().map(Bytes::len).sum());
        for chunk in &mut chunks[..count] {
            buffer.extend_from_slice(&std::mem::take(chunk));
        }
        let whole = buffer.split_to(whole_messages(&buffer)).freeze();
        if whole.is_empty() {
            continue;
        }
        for other in &others {
            other.push(std::slice::from_ref(&whole)).await;
        }
        deliver(&whole, &ear);
    }
}

/// Returns the length of the prefix of `bytes` that consists of complete messages.
fn whole_messages(bytes: &[u8]) -> usize {
    let mut end = 0;
    while let Some(length) = bytes[end..].first_chunk::<4>() {
        let next = end + 4 + u32::from_be_bytes(*length) as usize;
        if next > bytes.len() {
            break;
        }
        end = next;
    }
    end
}

fn deliver(mut messages: &[u8], ear: &Ear) {
    while !messages.is_empty() {
        let length = messages.get_u32() as usize;
        ear.hear(&messages[..length]);
        messages.advance(length);
    }
}
