//! The publishers and subscribers in the randomized test of durable channels.

use peerchannel::channel::Publish;
use peerchannel::{History, Mesh, Published, Role, SimulatedDisk, StoreOptions};
use tokio::time::{Instant, sleep, timeout};

use super::oracle::{NUMBER_HEADER, Reader};
use super::{OUTBOXES, READERS, Site, ms};

/// Starts readers that run until the test scenario ends, on one shared node or on one node each.
pub(super) async fn start_readers(site: &Site, readers: Vec<(Reader, Option<History>)>) {
    let mut mesh = site.join(READERS).await.unwrap();
    for (index, (reader, history)) in readers.into_iter().enumerate() {
        if index > 0 && !site.readers_share_nodes {
            mesh = site.join(READERS).await.unwrap();
        }
        read(site, &mesh, reader, history).await;
    }
}

async fn read(site: &Site, mesh: &Mesh, reader: Reader, history: Option<History>) {
    tracing::info!(?reader, node = %mesh.node_id().short(), "subscribing");
    let pattern =
        if history == Some(History::Latest) || reader == Reader::ValueLog { "values" } else { "log/#" };
    let mut subscription = mesh.subscribe_matching(pattern).unwrap().lossless();
    if reader == Reader::ValueLog {
        subscription = subscription.with_republished(|_| true);
    }
    if let Some(history) = history {
        subscription = subscription.history(history).await.unwrap();
    }
    let oracle = site.oracle.clone();
    tokio::spawn(async move {
        while let Some(item) = subscription.next().await {
            oracle.read(reader, item);
        }
    });
}

/// Starts a reader without history at a random time.
pub(super) async fn latecomer(site: &Site) {
    site.pause(25_000).await;
    let old = site.oracle.arrived_so_far();
    sleep(ms(5000)).await;
    start_readers(site, vec![(Reader::LatePlain, None)]).await;
    site.oracle.late_reader_started(old);
}

/// Publishes one message in each of `channels` channels. That creates so many streams that cursors must prune
/// their per-stream positions.
pub(super) async fn burst(site: &Site, channels: u16) {
    if channels == 0 || !site.pause(30_000).await {
        return;
    }
    let (mesh, mut pending) = (site.join(4).role(Role::Transient).await.unwrap(), Vec::new());
    for channel in 0..channels {
        let payload = site.oracle.unique();
        pending.push((entry(&mesh, &format!("log/burst/{channel}"), &payload, 0).await.unwrap(), payload));
    }
    await_stored(site, pending).await;
    mesh.leave().await;
}

/// On limited lines, runs successive publishers that each write 400 kB at once, to one channel or to twenty, and then
/// crash or leave.
pub(super) async fn bulk_writers(site: &Site) {
    while site.lines.is_some() && site.pause(20_000).await {
        let mesh = site.join(3).role(Role::Transient).await.unwrap();
        site.pause(2000).await;
        let channels = [1, 20][usize::from(site.below(2))];
        let mut pending = Vec::new();
        for index in 0..80 {
            let payload = site.oracle.unique();
            let channel = format!("log/bulk/{}", index % channels);
            pending.push((entry(&mesh, &channel, &payload, 5000).await.unwrap(), payload));
        }
        await_stored(site, pending).await;
        if site.below(2) == 0 {
            site.world.kill(mesh);
        } else {
            mesh.leave().await;
        }
    }
}

/// Tells the oracle which messages two archives have stored within ten seconds.
async fn await_stored(site: &Site, pending: Vec<(Published, String)>) {
    let deadline = Instant::now() + ms(10_000);
    for (published, payload) in pending {
        if published.stored_within(2, deadline.saturating_duration_since(Instant::now())).await.is_ok() {
            site.oracle.stored(payload);
        }
    }
}

/// Runs a series of short-lived readers, each of which resumes from the previous reader's cursor. Returns the
/// `History` with which the next reader should start.
pub(super) async fn cursor_runs(site: &Site) -> History {
    let mut history = History::Last(u32::MAX);
    while site.pause(10_000).await {
        let mesh = site.world.tab(site.join(READERS)).await.unwrap();
        let subscription = mesh.subscribe_matching("log/#").unwrap().lossless();
        let mut subscription = subscription.history(history.clone()).await.unwrap();
        let reading = async {
            while let Some(item) = subscription.next().await {
                site.oracle.read(Reader::Cursor, item);
            }
        };
        let _ = timeout(ms(site.below(8000).into()), reading).await;
        history = subscription.cursor().map_or(history, History::From);
        site.world.kill(mesh);
    }
    history
}

/// Runs successive publishers that each write a stream of up to 19 messages and then crash.
pub(super) async fn steady_writer(site: &Site) {
    while site.pause(3000).await {
        let mesh = site.world.tab(site.join(3)).role(Role::Transient).await.unwrap();
        for _ in 0..site.below(20) {
            if site.pause(1500).await {
                append(site, &mesh, "log/steady").await;
            }
        }
        site.world.kill(mesh);
    }
}

/// Runs short-lived processes that each publish one message, and set or delete one key. Some are followed by
/// processes that retry a message.
pub(super) async fn one_shot_writers(site: &Site) {
    while site.pause(6000).await {
        let mesh = site.join(3 + site.below(2)).role(Role::Transient).await.unwrap();
        super::values::write(site, &mesh).await;
        append(site, &mesh, "log/one-shot").await;
        mesh.leave().await;
        if site.below(2) == 0 {
            publish_with_retries(site).await;
        }
    }
}

/// Publishes one message with an id from two or three successive processes, each of which crashes before or
/// after the message is confirmed.
async fn publish_with_retries(site: &Site) {
    let payload = site.oracle.unique();
    for _ in 0..2 + site.below(2) {
        let mesh = site.join(3 + site.below(2)).role(Role::Transient).await.unwrap();
        let published = entry(&mesh, "log/retried", &payload, 0).id(&payload).await.unwrap();
        if published.stored_within(2, ms(site.below(2000).into())).await.is_ok() {
            site.oracle.stored(payload.clone());
        }
        site.world.kill(mesh);
        site.pause(2000).await;
    }
}

/// Runs successive publishers that share an outbox, some of which crash. Returns the outbox's disk.
pub(super) async fn outbox_runs(site: &Site) -> SimulatedDisk {
    let mut disk = SimulatedDisk::default();
    let first = with_outbox(site, &disk).await;
    first.channel("greeting").publish("").await.unwrap().stored(1).await.unwrap();
    first.leave().await;
    while site.pause(10_000).await {
        let (mesh, payload) = (with_outbox(site, &disk).await, site.oracle.unique());
        let padding = if site.lines.is_some() { 70_000 } else { 0 };
        entry(&mesh, "log/outbox", &payload, padding).await.unwrap();
        site.oracle.queued(payload);
        if site.below(3) == 0 {
            site.pause(500).await;
            site.world.kill(mesh);
            disk = disk.crash(|| false);
        } else {
            let _ = timeout(ms(2000), mesh.flush_outbox()).await;
            mesh.leave().await;
        }
    }
    disk
}

pub(super) async fn with_outbox(site: &Site, disk: &SimulatedDisk) -> Mesh {
    site.join(OUTBOXES).role(Role::Transient).store_with(StoreOptions::on_disk(disk.clone())).await.unwrap()
}

/// Builds a message of a log, whose header repeats its unique `payload`.
fn entry(mesh: &Mesh, channel: &str, payload: &str, padding: usize) -> Publish {
    mesh.channel(channel).message(payload.to_owned() + &" ".repeat(padding)).header(NUMBER_HEADER, payload)
}

async fn append(site: &Site, mesh: &Mesh, channel: &str) {
    let padding = match site.below(60) {
        0 => 100_000,
        // Above 256 KiB, a message is sent in chunks.
        1 => 300_000,
        _ => 0,
    };
    let payload = site.oracle.unique();
    let mut message = entry(mesh, channel, &payload, padding);
    if channel == "log/steady" && payload.ends_with(['0', '1', '2', '3', '4', '5', '6']) {
        message = message.key("steady");
    }
    if payload.ends_with(['6', '7']) && !site.clocks_differ {
        message = message.due(mesh.wall_time() + ms(5000));
    }
    let published = message.await.unwrap();
    if published.stored_within(2, ms(4000)).await.is_ok() {
        site.oracle.stored(payload);
    }
}
