//! The demo of Peer Channel, which runs a whole mesh in this process and verifies every message.
//!
//! Every node is a full one, with its own key, UDP port and connections; they share nothing but the process.
//! The messages that each member received are compared with those that the others published.
//!
//! `peerchannel demo` and a checkout's `cargo demo` both call [`run`]. It is a crate of its own so that the
//! second builds only the library, and none of the command's dependencies.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), peerchannel_demo::DemoError> {
//! peerchannel_demo::run(2, Some(10)).await
//! # }
//! ```

mod checks;
mod figures;
mod payload;

use std::io::{self, IsTerminal as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use peerchannel::{JoinError, Left, Mesh, MeshStats, Node, PublishError, StartError};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::checks::{DeliveryCounts, Receiver, Verdict, Workload};
use crate::figures::{Figures, grouped, millis};
use crate::payload::{Clock, Phase};

/// Base timeout for the whole demo.
const TIME_LIMIT: Duration = Duration::from_secs(30);

/// Time added to the demo's timeout for each node. A node's password key derivation alone takes up to half a
/// second.
const TIME_PER_NODE: Duration = Duration::from_secs(1);

/// Target number of message transmissions in the demo's load phase, summed over all links. A machine with two
/// cores needs about a second for this load. The caller's number of messages overrides the target.
const LOAD_COPIES: usize = 112_000;

/// Upper bound on the default number of messages that each member publishes in the demo's load phase.
const LOAD_MESSAGES_MAX: usize = 250;

/// The mesh's name.
const MESH: &str = "demo";

/// The channel in which the demo publishes, both when it measures latency and when it measures throughput.
const CHANNEL: &str = "demo";

/// Number of messages that each member publishes while the demo measures latency.
const LATENCY_MESSAGES: u32 = 20;

/// Interval between a member's messages while the demo measures latency.
const LATENCY_INTERVAL: Duration = Duration::from_millis(25);

/// Message size while the demo measures latency, in bytes. It is about the size of a chat line.
const LATENCY_BYTES: usize = 64;

/// Message size while the demo measures throughput under load, in bytes.
const LOAD_BYTES: usize = 1024;

/// Interval between redraws of the progress line.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Names of the first members. Further members are numbered.
const NAMES: [&str; 12] =
    ["ann", "bob", "cleo", "dan", "eve", "finn", "gil", "hana", "ivo", "jana", "kai", "lea"];

/// Runs a mesh of `nodes` members on loopback, and prints its progress and figures to stdout.
///
/// Each member publishes `messages` messages under load; the default depends on the size of the mesh.
/// Dropping the future stops the nodes without leaving the mesh.
///
/// # Errors
///
/// Fails unless every member received every message of the others, exactly once and in order.
pub async fn run(nodes: u16, messages: Option<u32>) -> Result<(), DemoError> {
    if nodes < 2 {
        return Err(DemoError::TooFewNodes);
    }
    let limit = TIME_LIMIT + TIME_PER_NODE * u32::from(nodes);
    timeout(limit, demo(nodes.into(), messages)).await.map_err(|_| DemoError::TimedOut(limit))?
}

/// Returns the name of the member at `index`, counted from 0.
#[must_use]
pub fn member_name(index: usize) -> String {
    NAMES.get(index).map_or_else(|| format!("node {}", index + 1), |name| (*name).to_owned())
}

/// The reason why the demo failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DemoError {
    /// The caller asked for fewer than two nodes.
    #[error("the demo needs at least 2 nodes")]
    TooFewNodes,
    /// A node could not open its port.
    #[error(transparent)]
    Start(#[from] StartError),
    /// A node could not join the mesh.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The nodes started, but did not connect.
    #[error("the nodes did not find each other: allow UDP on 127.0.0.1 in the local firewall")]
    NotConnected,
    /// A member stopped before the end.
    #[error(transparent)]
    Left(#[from] Left),
    /// A member's message was refused.
    #[error("a member cannot publish")]
    Publish(#[from] PublishError),
    /// One of the demo's tasks panicked.
    #[error("a task of the demo failed")]
    Task(#[from] tokio::task::JoinError),
    /// The demo exceeded this time limit.
    #[error("the demo did not finish within {} s", .0.as_secs())]
    TimedOut(Duration),
    /// Messages were lost, repeated, reordered or corrupted, as each string describes.
    #[error("delivery guarantees were violated:\n  {}", .0.join("\n  "))]
    Violated(Vec<String>),
    /// The report could not be printed.
    #[error("cannot write to stdout")]
    Stdout(#[source] io::Error),
}

async fn demo(nodes: usize, messages: Option<u32>) -> Result<(), DemoError> {
    say(&format!(
        "A mesh of {nodes} nodes, each with its own key and UDP port on 127.0.0.1, no server.\n\
         They share the mesh name {MESH:?} and a password, and bootstrap from one seed address.\n"
    ))?;
    let started = Instant::now();
    let members = join(nodes).await?;
    say(&format!(
        "  started    {nodes} nodes, each deriving a key from the password, which makes guessing slow\n\
         \x20            and costly (Argon2id, 64 MiB per guess)"
    ))?;
    let formed =
        timeout(TIME_LIMIT, form(&members, started)).await.map_err(|_| DemoError::NotConnected)??;
    say(&format!(
        "  formed     {} over QUIC; both ends of each link proved the password\n\
         \x20            without revealing it (CPace); ready after {}",
        shape(&members).await?,
        millis(formed)
    ))?;

    let clock = Clock::start();
    let load_messages = messages.unwrap_or_else(|| load_messages(nodes));
    let workload = Workload { members: nodes, latency: LATENCY_MESSAGES, load: load_messages };
    let progress = DeliveryCounts::default();
    let mut receivers = JoinSet::new();
    for (index, mesh) in members.iter().enumerate() {
        let receiver =
            Receiver::new(index, mesh.channel(CHANNEL).subscribe(), workload, clock, progress.clone());
        receivers.spawn(receiver.run());
    }
    let latency =
        publish(&members, Phase::Latency, LATENCY_MESSAGES, LATENCY_BYTES, clock, &progress, workload)
            .await?;
    say(&format!(
        "  phase 1    every member published {LATENCY_MESSAGES} messages of {LATENCY_BYTES} bytes, {} ms apart, in {}",
        LATENCY_INTERVAL.as_millis(),
        millis(latency)
    ))?;
    let load = publish(&members, Phase::Load, load_messages, LOAD_BYTES, clock, &progress, workload).await?;
    say(&format!(
        "  phase 2    every member published {} messages of {LOAD_BYTES} bytes at full speed, in {}\n",
        grouped(load_messages.into()),
        millis(load)
    ))?;

    // Wait briefly, so that a duplicate still in flight is caught by the check.
    sleep(Duration::from_millis(200)).await;
    progress.stop();
    let verdicts: Vec<Verdict> = receivers.join_all().await;
    let mut stats = Vec::new();
    for mesh in &members {
        stats.push(mesh.stats().await?);
    }
    let mut leaving = JoinSet::new();
    for mesh in members {
        leaving.spawn(async move { mesh.leave().await });
    }
    leaving.join_all().await;
    report(&workload, &verdicts, &stats, load)
}

/// Returns the default number of messages per member in the load phase. The calculation assumes that a
/// flooded message crosses every link about once.
fn load_messages(nodes: usize) -> u32 {
    let links = if nodes <= FULL_MESH_MAX { nodes * (nodes - 1) / 2 } else { nodes * 5 };
    let messages = (LOAD_COPIES / (nodes * links * 2).max(1)).clamp(1, LOAD_MESSAGES_MAX);
    u32::try_from(messages).unwrap_or(u32::MAX)
}

/// Starts the nodes and joins them concurrently, with the first node's address as the seed.
async fn join(nodes: usize) -> Result<Vec<Mesh>, DemoError> {
    let password = format!("{:032x}", rand::random::<u128>());
    let mut started = Vec::with_capacity(nodes);
    for _ in 0..nodes {
        let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        started.push(Node::options().listen(listen).start().await?);
    }
    let first = started.first().map(Node::local_address).ok_or(DemoError::TooFewNodes)?;
    let mut joins = JoinSet::new();
    for (index, node) in started.into_iter().enumerate() {
        // The first node's only seed is itself, which is harmless.
        let seed = format!("static:{first}");
        let join = node.join(MESH).password(password.clone()).name(member_name(index)).resolver(seed);
        joins.spawn(async move { (index, join.await) });
    }
    let mut members = Vec::with_capacity(nodes);
    while let Some(joined) = joins.join_next().await {
        let (index, mesh) = joined?;
        members.push((index, mesh?));
    }
    members.sort_by_key(|(index, _)| *index);
    Ok(members.into_iter().map(|(_, mesh)| mesh).collect())
}

/// Waits until every member knows all the others and has enough links. Returns the time since `started`.
async fn form(members: &[Mesh], started: Instant) -> Result<Duration, DemoError> {
    let count = members.len() as u64;
    loop {
        let mut links = 0;
        let mut known = 0;
        let mut complete = 0;
        for mesh in members {
            let stats = mesh.stats().await?.mesh;
            links += stats.neighbors;
            known += u64::from(stats.members == count);
            // Small meshes are fully connected; in larger ones each member has a few links.
            let wanted = if members.len() <= FULL_MESH_MAX { count - 1 } else { LINKS_WANTED };
            complete += u64::from(stats.neighbors >= wanted);
        }
        if known == count && complete == count {
            live_end();
            return Ok(started.elapsed());
        }
        live(&format!("forming: {}, {known} of {count} members know all others", links_text(links / 2)));
        sleep(Duration::from_millis(20)).await;
    }
}

/// Largest mesh that is fully connected (the library's default).
const FULL_MESH_MAX: usize = 9;

/// Number of links that each demo member should have if the mesh is too large to be fully connected. It
/// equals the library's default minimum.
const LINKS_WANTED: u64 = 6;

async fn shape(members: &[Mesh]) -> Result<String, DemoError> {
    let mut ends = 0;
    for mesh in members {
        ends += mesh.stats().await?.mesh.neighbors;
    }
    let kind = if members.len() <= FULL_MESH_MAX { "fully connected" } else { "partially connected" };
    Ok(format!("{kind}, {}", links_text(ends / 2)))
}

fn links_text(links: u64) -> String {
    if links == 1 { "1 link".to_owned() } else { format!("{links} links") }
}

/// Publishes from all members concurrently, and waits until every member has received every message.
async fn publish(
    members: &[Mesh],
    phase: Phase,
    messages: u32,
    bytes: usize,
    clock: Clock,
    progress: &DeliveryCounts,
    workload: Workload,
) -> Result<Duration, DemoError> {
    let began = Instant::now();
    let mut publishers = JoinSet::new();
    for (index, mesh) in members.iter().enumerate() {
        let channel = mesh.channel(CHANNEL);
        publishers.spawn(async move {
            for number in 0..messages {
                channel.publish(payload::encode(phase, index, number, clock, bytes)).await?;
                if phase == Phase::Latency {
                    sleep(LATENCY_INTERVAL).await;
                }
            }
            Ok::<(), PublishError>(())
        });
    }
    let expected = workload.deliveries(phase);
    loop {
        while let Some(published) = publishers.try_join_next() {
            published??;
        }
        let received = progress.received(phase);
        if publishers.is_empty() && received >= expected {
            live_end();
            return Ok(began.elapsed());
        }
        live(&format!("{} of {} deliveries checked", grouped(received), grouped(expected)));
        tokio::select! {
            () = progress.reached(phase, expected) => {}
            () = sleep(PROGRESS_INTERVAL) => {}
        }
    }
}

fn report(
    workload: &Workload,
    verdicts: &[Verdict],
    stats: &[MeshStats],
    load: Duration,
) -> Result<(), DemoError> {
    let figures = Figures::new(workload, verdicts, stats, load, LOAD_BYTES);
    say(&figures.to_string())?;
    let faults: Vec<String> = verdicts.iter().flat_map(|verdict| verdict.faults.iter().cloned()).collect();
    if faults.is_empty() && verdicts.len() == workload.members {
        return say("\nEvery member received every message from all the others, exactly once and in order.");
    }
    Err(DemoError::Violated(faults))
}

fn say(text: &str) -> Result<(), DemoError> {
    writeln!(io::stdout(), "{text}").map_err(DemoError::Stdout)
}

/// Draws the progress line if stdout is a terminal.
fn live(text: &str) {
    let mut stdout = io::stdout();
    if stdout.is_terminal() {
        // Ignore errors: the progress line is cosmetic, and results are printed and checked elsewhere.
        let _ = write!(stdout, "\r\x1b[K  {text}").and_then(|()| stdout.flush());
    }
}

fn live_end() {
    let mut stdout = io::stdout();
    if stdout.is_terminal() {
        let _ = write!(stdout, "\r\x1b[K").and_then(|()| stdout.flush());
    }
}
