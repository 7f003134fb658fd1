//! Tests that flood a member with traffic from unauthenticated peers. They measure the flood's cost to the
//! member, relative to a normal load of 1000 messages per second, and check that the mesh keeps working.
//!
//! `cargo test --workspace --test processes floods::full -- --nocapture` prints the table of docs/internals/attacks.md.
//! The figures come from `/proc`, so these tests run only on Linux.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::common::{ONLINE, Place, Proc};
use peerchannel_security::{Identity, Tls};
use peerchannel_transport::ALPN;
use quinn::{Connection, Endpoint, SendStream, TransportConfig, VarInt};
use serde_json::json;
use tokio::net::UdpSocket;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

/// How long each attack lasts.
const ATTACK: Duration = Duration::from_secs(5);

/// Message rate of the baseline load, measured without an attack.
const PER_SECOND: u32 = 1000;

/// Target for the CPU cost of an attack, as a multiple of the baseline load.
const FACTOR: f64 = 2.0;

/// Maximum growth of the flooded node's memory over all attacks, in bytes. It allows for 1024 connections of
/// 36 KB each, 1024 streams, and memory retained by the allocator.
const MEMORY_MAX: u64 = 128 << 20;

const HALF_OPEN: usize = 10_000;

/// Maximum amplification factor toward an unvalidated address (RFC 9000 section 8.1).
const AMPLIFICATION_MAX: f64 = 3.0;

/// Number of concurrent attacker tasks.
const WORKERS: usize = 8;

/// Returns the CPU time that a process has used.
fn cpu(process: &Proc) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.pid())).unwrap();
    // The parenthesized name may contain spaces; user and system time are the 14th and 15th fields.
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    let ticks: u64 = fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap();
    Duration::from_millis(ticks * 10)
}

/// An unauthenticated QUIC client that ignores the mesh protocol.
#[derive(Clone)]
struct RawClient {
    endpoint: Endpoint,
    victim: SocketAddr,
}

impl RawClient {
    fn new(victim: SocketAddr, transport: TransportConfig) -> Self {
        let (tls, _) = Tls::new(&Identity::generate(), ALPN).unwrap().client(None).unwrap();
        let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap();
        let mut config = quinn::ClientConfig::new(Arc::new(crypto));
        config.transport_config(Arc::new(transport));
        let mut endpoint = Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        endpoint.set_default_client_config(config);
        Self { endpoint, victim }
    }

    async fn connect(&self) -> Option<Connection> {
        self.endpoint.connect(self.victim, "node.invalid").ok()?.await.ok()
    }

    /// Connects, opens a control stream and sends `bytes` on it.
    async fn send_control(&self, bytes: &[u8]) -> Option<(Connection, SendStream, quinn::RecvStream)> {
        let connection = self.connect().await?;
        let (mut send, recv) = connection.open_bi().await.ok()?;
        send.write_all(bytes).await.ok()?;
        Some((connection, send, recv))
    }
}

/// Runs `act` repeatedly on `WORKERS` concurrent tasks for `lasts`, and returns the number of runs.
async fn repeat_for<F: Future<Output = ()> + Send + 'static>(lasts: Duration, act: impl Fn() -> F) -> usize {
    let (until, mut working, mut count) = (Instant::now() + lasts, JoinSet::new(), 0);
    while Instant::now() < until {
        while working.len() < WORKERS {
            working.spawn(act());
            count += 1;
        }
        let _ = tokio::time::timeout(lasts / 10, working.join_next()).await;
    }
    count
}

/// Number of datagrams in a ClientHello with a post-quantum key share.
const HELLO_DATAGRAMS: u8 = 2;

/// Returns the Destination Connection ID of a long header packet (RFC 9000 section 17.2).
fn destination_cid(packet: &[u8]) -> Option<&[u8]> {
    let length = usize::from(*packet.get(5)?);
    packet.get(6..6 + length)
}

/// Starts handshakes that stall after the ClientHello. They pass through a relay, which drops all later
/// packets from the client, including its close. The relay also drops all packets from the server except
/// Retry.
async fn half_open(victim: SocketAddr) -> usize {
    let relay = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let stranger = RawClient::new(relay.local_addr().unwrap(), TransportConfig::default());
    let (there, back) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let (to_victim, from_victim) = (there.clone(), back.clone());
    let relaying = tokio::spawn(async move {
        let (mut packet, mut client, mut said) = (vec![0; 2048], None, HashMap::<Vec<u8>, u8>::new());
        while let Ok((length, from)) = relay.recv_from(&mut packet).await {
            let is_retry = packet[0] & 0xf0 == 0xf0;
            let to = if from == victim {
                client.filter(|_| is_retry)
            } else {
                client = Some(from);
                let connection = destination_cid(&packet[..length]).unwrap_or_default().to_vec();
                let said = said.entry(connection).or_default();
                *said = said.saturating_add(1);
                (*said <= HELLO_DATAGRAMS).then_some(victim)
            };
            if from == victim {
                from_victim.fetch_add(length, Ordering::Relaxed);
            } else if to.is_some() {
                to_victim.fetch_add(length, Ordering::Relaxed);
            }
            if let Some(to) = to {
                let _ = relay.send_to(&packet[..length], to).await;
            }
        }
    });
    let mut open = std::collections::VecDeque::new();
    for number in 0..HALF_OPEN {
        open.extend(stranger.endpoint.connect(stranger.victim, "node.invalid"));
        // Keep each attempt until its packets are sent. The victim never sees it close.
        if open.len() > 256 {
            open.pop_front();
        }
        if number % 16 == 0 {
            tokio::time::sleep(ATTACK / (2 * HALF_OPEN as u32 / 16)).await;
        }
    }
    // Wait until the last handshake has timed out.
    tokio::time::sleep(ATTACK).await;
    relaying.abort();
    let (there, back) = (there.load(Ordering::Relaxed), back.load(Ordering::Relaxed));
    let factor = back as f64 / there as f64;
    println!("  {there} bytes of strangers caused {back}: {factor:.2}");
    assert!(factor <= AMPLIFICATION_MAX, "{factor:.2} bytes for each of a stranger's");
    HALF_OPEN
}

/// Opens control streams that start a frame and never finish it, on every connection that the victim accepts.
async fn slow_loris(victim: SocketAddr, lasts: Duration) -> usize {
    let stranger = RawClient::new(victim, TransportConfig::default());
    let (until, mut held) = (Instant::now() + lasts, Vec::new());
    for _ in 0..64 {
        let Some(connection) = stranger.connect().await else { continue };
        for _ in 0..32 {
            let Ok(Ok((mut send, recv))) = tokio::time::timeout(lasts / 50, connection.open_bi()).await
            else {
                break;
            };
            let _ = send.write_all(b"\x20").await;
            held.push((connection.clone(), send, recv));
        }
    }
    tokio::time::sleep_until(until.into()).await;
    held.len()
}

fn attack(name: &str, victim: SocketAddr, lasts: Duration) -> usize {
    let runtime = Runtime::new().unwrap();
    let deaf = || {
        let mut transport = TransportConfig::default();
        transport.stream_receive_window(VarInt::from_u32(0));
        transport
    };
    let count = runtime.block_on(async {
        match name {
            "half-open handshakes" => half_open(victim).await,
            "streams that say a byte" => slow_loris(victim, lasts).await,
            "connections" => {
                let stranger = RawClient::new(victim, TransportConfig::default());
                repeat_for(lasts, || {
                    let stranger = stranger.clone();
                    async move { drop(stranger.connect().await) }
                })
                .await
            }
            "frames without admission" => {
                let stranger = RawClient::new(victim, TransportConfig::default());
                repeat_for(lasts, || {
                    let stranger = stranger.clone();
                    async move {
                        let pings = [0x03, 0x2a, 0x01, 0x08].repeat(16_000);
                        if let Some((_connection, _send, mut recv)) = stranger.send_control(&pings).await {
                            let _ = recv.read_to_end(4096).await;
                        }
                    }
                })
                .await
            }
            "streams of unknown kinds" => {
                let stranger = RawClient::new(victim, TransportConfig::default());
                let connection = stranger.connect().await.unwrap();
                repeat_for(lasts, || {
                    let connection = connection.clone();
                    async move {
                        let Ok(mut stream) = connection.open_uni().await else { return };
                        let _ = stream.write_all(&[0xff; 1000]).await;
                        let _ = stream.stopped().await;
                    }
                })
                .await
            }
            "peers that take no answer" => {
                let stranger = RawClient::new(victim, deaf());
                let mut held = Vec::new();
                for _ in 0..200 {
                    held.extend(stranger.send_control(b"\x05hello").await);
                }
                tokio::time::sleep(lasts / 2).await;
                held.len()
            }
            other => panic!("{other}?"),
        }
    });
    runtime.shutdown_background();
    count
}

const ATTACKS: [&str; 6] = [
    "half-open handshakes",
    "connections",
    "frames without admission",
    "streams of unknown kinds",
    "streams that say a byte",
    "peers that take no answer",
];

#[test]
fn messages_are_delivered_after_each_short_flood() {
    let place = Place::new();
    let mut ann = place.node("ann", &[]);
    let bob = place.node("bob", &[&ann.addr()]);
    bob.wait("online", ONLINE);
    // The half-open flood has a fixed size, which takes seconds.
    for name in &ATTACKS[1..] {
        attack(name, bob.addr().parse().unwrap(), ATTACK / 10);
        ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": name }));
        bob.wait_from(0, "message", ONLINE, |event| event["payload"] == *name);
    }
    assert!(bob.all("neighbor_down").is_empty());
}

mod full {
    use super::*;

    #[test]
    fn unauthenticated_flood_has_bounded_cpu_and_memory() {
        let place = Place::new();
        let mut ann = place.node("ann", &[]);
        let bob = place.node("bob", &[&ann.addr()]);
        bob.wait("online", ONLINE);
        let victim: SocketAddr = bob.addr().parse().unwrap();
        let idle = bob.memory_max().unwrap();

        // Measure the baseline load.
        let (before, started) = (cpu(&bob), Instant::now());
        let messages = PER_SECOND * ATTACK.as_secs() as u32;
        for number in 1..=messages {
            ann.send(&json!({ "cmd": "publish", "channel": "work", "payload": format!("{number:<100}") }));
            std::thread::sleep((ATTACK * number / messages).saturating_sub(started.elapsed()));
        }
        let last = format!("{messages:<100}");
        bob.wait_from(0, "message", ATTACK, |event| event["payload"] == last.as_str());
        let usual = cpu(&bob) - before;
        println!("{:<28}{:>8} in 5 s{:>8.2} s of CPU", "messages", messages, usual.as_secs_f64());

        let mut worst = 0.0_f64;
        for name in ATTACKS {
            let before = cpu(&bob);
            let count = attack(name, victim, ATTACK);
            let cost = cpu(&bob) - before;
            let factor = cost.as_secs_f64() / usual.as_secs_f64();
            println!("{name:<28}{count:>8} in 5 s{:>8.2} s of CPU: {factor:.2}", cost.as_secs_f64());
            worst = worst.max(factor);
            // The mesh still delivers messages.
            ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": name }));
            bob.wait_from(0, "message", Duration::from_secs(2), |event| event["payload"] == name);
        }
        let grown = bob.memory_max().unwrap().saturating_sub(idle);
        println!("memory: {} MB, {} MB more than idle", bob.memory_max().unwrap() >> 20, grown >> 20);
        // The real cost is measured on an idle machine (docs/internals/attacks.md). On a shared one, this test can only
        // detect unbounded cost.
        println!("worst: {worst:.2}, at most {FACTOR} is wanted");
        assert!(worst <= 5.0 * FACTOR, "{worst:.2} times the work of {PER_SECOND} messages a second");
        assert!(grown <= MEMORY_MAX, "{grown} bytes more than idle");
        assert!(bob.all("neighbor_down").is_empty());
    }
}
