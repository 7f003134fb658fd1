//! The tasks that connect the [`Engine`](crate::engine::Engine) to sockets, the mesh and the clock.
//!
//! All of them call the engine under one lock, through [`Shared::with`]. There is one task for each connection,
//! endpoint, bridge, shared subscription and running replay, and a fixed number of others.

mod channels;
mod lock;
mod share_requests;
mod shared;
mod subscriptions;
mod uplink;

mod accept;
mod connection;
mod gate;
mod proxy;
mod record_size;
mod reload;
mod socket;
mod stream;
mod tls;
mod version1;
mod websocket;

mod commit;
mod feed;
mod holds;
mod rebase;
mod records;
mod renewal;
mod replay;
mod shares;
mod values;

mod bridge;
mod import;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel::Mesh;
use peerchannel::channel::{ChannelPattern, Headers};
use peerchannel::error::MissingRight;
use peerchannel::security::{Right, Rights};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub(crate) use self::accept::{accept, serve};
use self::feed::Feed;
pub(crate) use self::gate::Gate;
use self::records::Records;
pub(crate) use self::shared::Shared;
pub(crate) use self::socket::Socket;
use self::uplink::MeshUplink;
use crate::endpoint::Endpoint;
use crate::engine::{Engine, Setup};
use crate::message::unix_ms;
use crate::options::BrokerOptions;
use crate::policy::Policy;
use crate::record::{ALL_RECORDS, CheckpointRecord, ListenerRecord};
use crate::start_error::StartError;
use crate::stats;

/// How long a listener waits for the member list. A client that connects before the mesh is known would be told that it
/// has no session.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a listener waits for the mesh's sessions, or for the next message of its history. It loads the rest while it runs.
const LOAD_TIMEOUT: Duration = Duration::from_secs(15);

/// Interval of the engine's timeouts.
const TICK: Duration = Duration::from_millis(250);

/// The default interval between updates of `$SYS`, as in Mosquitto.
const SYS_INTERVAL_MS: u64 = 10_000;

/// Bytes that a packet may have in addition to the mesh's largest payload, for its topic and properties.
const PACKET_OVERHEAD: usize = 8 << 10;

/// Creates the engine, loads the mesh's state into it, and spawns the tasks that keep it current.
pub(crate) async fn start(
    mesh: &Mesh,
    (options, endpoints): (&BrokerOptions, &[Endpoint]),
    mut gates: Vec<Gate>,
    tasks: &mut JoinSet<()>,
) -> Result<Arc<Shared>, StartError> {
    if timeout(options.neighbor_timeout, mesh.wait_online()).await.is_ok() {
        let _ = timeout(MEMBERS_TIMEOUT, mesh.wait_members()).await;
    }
    if let Some(copies @ 2..) = options.copies.filter(|_| !mesh.is_online()) {
        tracing::warn!(
            "no other member is online, so no MQTT message can be acknowledged with {copies} copies yet"
        );
    }
    for conf in &options.conf.bridges {
        bridge::check(conf).await?;
    }
    let wall_ms = unix_ms(mesh.wall_time());
    let mut records = Records::open(mesh).await.map_err(|_| StartError::Left)?;
    let listener = ListenerRecord {
        node: Bytes::copy_from_slice(mesh.node_id().as_bytes()),
        epoch: mesh.epoch().get(),
        endpoints: endpoints.iter().map(ToString::to_string).collect(),
        bridges: options.conf.bridges.iter().map(|bridge| bridge::record(bridge, wall_ms)).collect(),
        ..ListenerRecord::default()
    };
    let setup = Setup {
        run: rand::random(),
        listener,
        checkpoint: CheckpointRecord { cursor: Bytes::new(), wall_ms },
        sessions_max: options.sessions_max.min(options.conf.sessions_max.unwrap_or(usize::MAX)),
        packet_max: packet_max(mesh).min(options.conf.packet_max.unwrap_or(usize::MAX)),
        rules: options.conf.rules,
        sys_interval_ms: options
            .conf
            .sys_interval_s
            .map_or(SYS_INTERVAL_MS, |seconds| 1000 * u64::from(seconds)),
    };
    let policies = 0..gates.len();
    // No password, ACL or limit applies to the bridges.
    let bridge_policy = gates.len();
    gates.push(Gate::load(bridge_policy, Policy::default()).await?);
    let shared =
        Arc::new(Shared::new(mesh, Engine::new(setup, MeshUplink::new(mesh, options.copies)), gates));
    for policy in policies {
        shared.with(|engine| shared.gate(policy).apply(engine));
        tasks.spawn(reload::run(shared.clone(), policy));
    }
    let _ = timeout(LOAD_TIMEOUT, records.load(&shared)).await;
    let mut feed = Feed::open(&shared).await.map_err(|_| StartError::Left)?;
    feed.load(&shared).await;
    tasks.spawn(feed.run(shared.clone()));
    tasks.spawn(records.run(shared.clone()));
    tasks.spawn(commit::run(shared.clone(), options.copies));
    tasks.spawn(replay::run(shared.clone()));
    tasks.spawn(shares::run(shared.clone()));
    tasks.spawn(tick(shared.clone()));
    tasks.spawn(renewal::run(shared.clone()));
    tasks.spawn(holds::start(shared.clone(), options.held_bytes_max));
    if let Some(path) = &options.conf.database {
        Box::pin(import::run(&shared, path, &options.conf)).await?;
    }
    bridge::start(&shared, bridge_policy, options, tasks).await;
    Ok(shared)
}

/// Checks that a member may run a listener.
pub(crate) fn check_rights(rights: &Rights) -> Result<(), MissingRight> {
    rights.check(Right::Read(all_records()))?;
    rights.check(Right::Publish(all_records()))
}

fn all_records() -> ChannelPattern {
    ChannelPattern::new(ALL_RECORDS).expect("a valid pattern")
}

fn packet_max(mesh: &Mesh) -> usize {
    mesh.max_message() + PACKET_OVERHEAD
}

/// Returns whether a message with these headers was published by an MQTT listener.
fn is_from_listener(headers: &Headers) -> bool {
    headers.get(crate::message::QOS).is_some()
}

async fn tick(shared: Arc<Shared>) {
    let export = stats::exporter(shared.mesh());
    loop {
        export(&shared.with(|engine| {
            engine.tick();
            engine.stats()
        }));
        sleep(TICK).await;
    }
}
