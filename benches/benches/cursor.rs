//! A benchmark of archive cursors. It measures the size of a cursor, the time to resume from a cursor, and
//! the time to read the last ten messages. The archive holds one message per publisher, and the number of
//! publishers varies.
//!
//! Each archive's store is filled directly with signed batches. Readers join the archive over QUIC on
//! loopback.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use peerchannel::{Cursor, History, Incoming, Join, Mesh, Role, Subscription};
use peerchannel_security::{Identity, mesh_id};
use peerchannel_store::{Changes, Limits, Rules, Store};
use peerchannel_wire::{
    ChannelName, CredentialKind, Epoch, LoggedBatch, MeshName, Sequence, StreamId, UnsignedBatch,
};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

const MESH: &str = "bench";
const CHANNEL: &str = "c";

/// Number of readers measured for each median time.
const RUNS: usize = 21;

/// Number of streams written per transaction while the benchmark fills an archive's store.
const COMMIT: u64 = 10_000;

struct Figures {
    cursor_bytes: usize,
    largest_bytes: usize,
    rate: f64,
    resume: Duration,
    last_ten: Duration,
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Result {
    let many = if std::env::args().any(|argument| argument == "--quick") { 100_000 } else { 1_000_000 };
    let (few, most) = (measure(10_000).await?, measure(many).await?);
    println!("| | 10000 streams | {many} streams | Ratio |\n|---|---:|---:|---:|");
    let row = |name: &str, figure: fn(&Figures) -> f64| {
        println!(
            "| {name} | {:.1} | {:.1} | {:.2} |",
            figure(&few),
            figure(&most),
            figure(&most) / figure(&few)
        );
    };
    row("cursor after reading all, kB", |figures| figures.cursor_bytes as f64 / 1e3);
    row("largest cursor meanwhile, kB", |figures| figures.largest_bytes as f64 / 1e3);
    row("reading all, k messages/s", |figures| figures.rate / 1e3);
    row("resuming, ms", |figures| figures.resume.as_secs_f64() * 1e3);
    row("last ten messages, ms", |figures| figures.last_ten.as_secs_f64() * 1e3);
    Ok(())
}

async fn measure(streams: u64) -> Result<Figures> {
    // The temporary folder may be in memory.
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    fill(folder.path(), streams)?;
    let archive = join("none")?.store(folder.path()).await?;
    let (cursor, largest_bytes, rate) = read_all(&archive, streams).await?;

    // The message that a resumed reader waits for.
    let channel = archive.channel(CHANNEL);
    channel.publish(streams.to_string()).await?.stored(1).await?;
    let (mut resume, mut last_ten) = (Vec::new(), Vec::new());
    for _ in 0..RUNS {
        resume.push(time(&archive, History::From(cursor.clone()), streams..streams + 1).await?);
        last_ten.push(time(&archive, History::Last(10), streams - 9..streams + 1).await?);
    }
    archive.leave().await;
    let (resume, last_ten) = (median(resume), median(last_ten));
    Ok(Figures { cursor_bytes: cursor.to_string().len(), largest_bytes, rate, resume, last_ten })
}

/// Fills a store with one stream per millisecond, ending at the current time.
fn fill(folder: &Path, streams: u64) -> Result {
    let mesh = mesh_id(&MeshName::new(MESH)?, CredentialKind::Open);
    let store = Store::open(folder, mesh, Rules::default().keep_all(Limits::default()))?;
    let began_ms = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())? - streams;
    for first in (0..streams).step_by(COMMIT as usize) {
        let mut changes = Changes::default();
        for number in first..streams.min(first + COMMIT) {
            let (identity, at) = (Identity::generate(), began_ms + number);
            let epoch = Epoch::new(at).ok_or("no epoch")?;
            let stream = StreamId { origin: identity.node_id(), epoch, channel: ChannelName::new(CHANNEL)? };
            let batch = UnsignedBatch::new(Sequence::ZERO.next(), at, vec![number.to_string().into()])
                .ok_or("no batch")?;
            let signature = identity.sign(batch.transcript(&mesh, &stream).as_bytes());
            changes.append(LoggedBatch {
                stream,
                batch: Arc::new(batch.sign(Some(signature))),
                stored_ms: at,
            });
        }
        store.commit(&changes, began_ms + first + COMMIT)?;
    }
    Ok(())
}

/// Reads the whole archive. Returns the final cursor, the length of the largest cursor in text form, and the
/// read rate in messages per second.
async fn read_all(archive: &Mesh, streams: u64) -> Result<(Cursor, usize, f64)> {
    let (reader, began) = (reader(archive).await?, Instant::now());
    let mut all = reader.channel(CHANNEL).subscribe().history(History::Last(u32::MAX)).await?;
    let mut largest = 0;
    for number in 0..streams {
        expect(&mut all, number).await?;
        // Measure the cursor after every 256th message, which includes the last message of each page.
        if number % 256 == 255 {
            largest = largest.max(all.cursor().ok_or("no cursor")?.to_string().len());
        }
    }
    let rate = streams as f64 / began.elapsed().as_secs_f64();
    if let Ok(extra) = tokio::time::timeout(Duration::from_secs(1), all.next()).await {
        return Err(format!("{extra:?} after the last message").into());
    }
    let cursor = all.cursor().ok_or("no cursor")?;
    reader.leave().await;
    Ok((cursor, largest, rate))
}

/// Connects a reader, then measures the time from its subscription until it has received the messages in
/// `numbers`.
async fn time(archive: &Mesh, history: History, numbers: std::ops::Range<u64>) -> Result<Duration> {
    let (reader, began) = (reader(archive).await?, Instant::now());
    let mut subscription = reader.channel(CHANNEL).subscribe().history(history).await?;
    for number in numbers {
        expect(&mut subscription, number).await?;
    }
    let elapsed = began.elapsed();
    reader.leave().await;
    Ok(elapsed)
}

async fn expect(subscription: &mut Subscription, number: u64) -> Result {
    match subscription.next().await {
        Some(Incoming::Message(message)) if message.text() == number.to_string() => Ok(()),
        other => Err(format!("{other:?} instead of message {number}").into()),
    }
}

fn join(resolver: &str) -> Result<Join> {
    Ok(Mesh::join(MESH).open().listen("127.0.0.1:0".parse()?).resolver(resolver))
}

async fn reader(archive: &Mesh) -> Result<Mesh> {
    let mesh = join(&format!("static:{}", archive.local_address()))?.role(Role::Transient).await?;
    mesh.wait_members().await?;
    Ok(mesh)
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}
