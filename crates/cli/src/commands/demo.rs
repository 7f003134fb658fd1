//! `demo`: runs a whole mesh in this process and verifies every message.
//!
//! Every node is a full one, with its own key, UDP port and connections; they share nothing but the process.
//! The messages that each member received are compared with those that the others published, and the exit
//! status reports whether they match.

mod checks;
mod figures;
mod live;
mod payload;

use std::io::{IsTerminal as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use peerchannel::{Mesh, MeshStats, Node};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout_at};

use self::checks::{DeliveryCounts, Receiver, Verdict, Workload};
use self::figures::{Figures, grouped, millis};
use self::payload::{Clock, Phase};
use crate::args::{DEMO_NODES_MAX, DemoArgs};
use crate::commands::key::random_passphrase;
use crate::failure::{Failure, with_causes};
use crate::loopback;
use crate::output::say;
use crate::signals::Stop;

/// Base timeout for the whole demo.
const TIME_LIMIT: Duration = Duration::from_secs(30);

/// Time added to the demo's timeout for each node. A node's password key derivation alone takes up to half a
/// second.
const TIME_PER_NODE: Duration = Duration::from_secs(1);

/// Target number of message transmissions in the demo's load phase, summed over all links. A machine with two
/// cores needs about a second for this load. `--messages` overrides the target.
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

/// Runs the demo. The error describes the guarantee that was violated.
pub(super) async fn run(args: &DemoArgs, mut stop: Stop) -> Result<(), Failure> {
    if args.nodes > DEMO_NODES_MAX && !args.dashboard {
        return Err(Failure::usage(format!("--nodes must be 2 to {DEMO_NODES_MAX} without --dashboard")));
    }
    // Fail early: without loopback UDP, the nodes would search for each other until the timeout.
    loopback::echo_v4().map_err(|error| {
        let advice = loopback::advice();
        Failure::runtime(format!("UDP does not work on 127.0.0.1 ({error}), which the demo needs: {advice}"))
    })?;
    if args.dashboard {
        return live::run(args, stop).await;
    }
    let time = TIME_LIMIT + TIME_PER_NODE * u32::from(args.nodes);
    let limit = tokio::time::Instant::now() + time;
    tokio::select! {
        result = timeout_at(limit, demo(args)) => match result {
            Ok(result) => result,
            Err(_) => Err(Failure::runtime(format!("the demo did not finish within {} s", time.as_secs()))),
        },
        () = stop.requested() => Err(Failure::runtime("stopped before everything was checked")),
    }
}

async fn demo(args: &DemoArgs) -> Result<(), Failure> {
    let nodes = usize::from(args.nodes);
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
    let formed = form(&members, started).await?;
    say(&format!(
        "  formed     {} over QUIC; both ends of each link proved the password\n\
         \x20            without revealing it (CPace); ready after {}",
        shape(&members).await?,
        millis(formed)
    ))?;

    let clock = Clock::start();
    let load_messages = args.messages.unwrap_or_else(|| load_messages(nodes));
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
async fn join(nodes: usize) -> Result<Vec<Mesh>, Failure> {
    let password = random_passphrase();
    let mut started = Vec::with_capacity(nodes);
    for _ in 0..nodes {
        let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        started.push(Node::options().listen(listen).start().await?);
    }
    let Some(first) = started.first().map(Node::local_address) else {
        return Err(Failure::usage("--nodes must be at least 2"));
    };
    let mut joins = JoinSet::new();
    for (index, node) in started.into_iter().enumerate() {
        // The first node's only seed is itself, which is harmless.
        let join =
            node.join(MESH).password(password.clone()).name(name(index)).resolver(format!("static:{first}"));
        joins.spawn(async move { (index, join.await) });
    }
    let mut members = Vec::with_capacity(nodes);
    while let Some(joined) = joins.join_next().await {
        let (index, mesh) =
            joined.map_err(|error| Failure::runtime(format!("a node did not start: {error}")))?;
        members.push((index, mesh?));
    }
    members.sort_by_key(|(index, _)| *index);
    Ok(members.into_iter().map(|(_, mesh)| mesh).collect())
}

fn name(index: usize) -> String {
    NAMES.get(index).map_or_else(|| format!("node {}", index + 1), |name| (*name).to_owned())
}

/// Waits until every member knows all the others and has enough links. Returns the time since `started`.
async fn form(members: &[Mesh], started: Instant) -> Result<Duration, Failure> {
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

async fn shape(members: &[Mesh]) -> Result<String, Failure> {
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
) -> Result<Duration, Failure> {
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
            Ok::<(), peerchannel::PublishError>(())
        });
    }
    let expected = workload.deliveries(phase);
    loop {
        while let Some(published) = publishers.try_join_next() {
            match published {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    return Err(Failure::runtime(format!(
                        "a member cannot publish: {}",
                        with_causes(&error)
                    )));
                }
                Err(error) => return Err(Failure::runtime(format!("a publisher task failed: {error}"))),
            }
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
) -> Result<(), Failure> {
    let figures = Figures::new(workload, verdicts, stats, load, LOAD_BYTES);
    say(&figures.to_string())?;
    let faults: Vec<String> = verdicts.iter().flat_map(|verdict| verdict.faults.iter().cloned()).collect();
    if faults.is_empty() && verdicts.len() == workload.members {
        return say("\nEvery member received every message from all the others, exactly once and in order.");
    }
    Err(Failure::runtime(format!("delivery guarantees were violated:\n  {}", faults.join("\n  "))))
}

/// Draws the progress line if stdout is a terminal.
fn live(text: &str) {
    let mut stdout = std::io::stdout();
    if stdout.is_terminal() {
        // Ignore errors: the progress line is cosmetic, and results are printed and checked elsewhere.
        let _ = write!(stdout, "\r\x1b[K  {text}").and_then(|()| stdout.flush());
    }
}

fn live_end() {
    let mut stdout = std::io::stdout();
    if stdout.is_terminal() {
        let _ = write!(stdout, "\r\x1b[K").and_then(|()| stdout.flush());
    }
}
