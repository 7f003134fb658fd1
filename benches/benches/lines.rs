//! Throughput and fairness on slow lines: complete nodes with real QUIC, on a simulated network in virtual time.
//!
//! One member publishes a chat message every 50 ms, while others or the same one keep another channel busy. A row
//! reports the rate of the slowest reader, and the chat's delay. Without arguments, it runs the [`ROWS`]:
//!
//! ```text
//! cargo xtask bench lines --simulated members=17,mbit=10,offer=2
//! ```
#![allow(clippy::print_stdout, clippy::cast_precision_loss, reason = "a benchmark prints its figures")]

use std::error::Error;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use peerchannel::{Channel, Incoming, Mesh, Subscription};
use peerchannel_content::{ContentEvent, ContentOptions, Contents};
use peerchannel_simnet::{Conditions, Network};
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

const ROWS: &[&str] = &[
    "members=2",
    "members=7",
    "members=10,offer=4",
    "members=17",
    "members=17,offer=2",
    "members=40",
    "members=17,mbit=1",
    "members=17,mbit=1,chat=500",
    "members=7,mbit=100",
    "members=7,bytes=200",
    "members=7,bytes=200000",
    "members=7,bytes=1000000",
    "members=7,publishers=3",
    "members=7,channels=100,bytes=2000",
    "members=17,channels=100,bytes=2000",
    "members=7,channels=100,bytes=2000,mbit=1",
    "members=7,channels=1000,bytes=1000",
    "members=7,rtt=80,loss=1",
    "members=7,mbit=50,up=10",
    "members=7,last_up=1",
    "members=2,file=10,mbit=5,rtt=200",
    "members=7,file=25",
    "members=17,file=25",
];

const WARM_UP: Duration = Duration::from_secs(6);
const MEASURED: Duration = Duration::from_secs(14);
const DRAIN: Duration = Duration::from_secs(2);

/// The parameters of one run. Rates are in Mbit/s.
#[derive(Debug, Clone, Copy)]
struct Row {
    members: u8,
    /// The downlink of every member, and its uplink unless `up` is set.
    mbit: u32,
    up: Option<u32>,
    /// The uplink of the last member.
    last_up: Option<u32>,
    /// The size of the busy channel's messages.
    bytes: u32,
    /// The rate at which each publisher offers them. By default, as fast as they are accepted.
    offer: Option<u32>,
    publishers: u8,
    /// The number of channels to which those messages go in turn.
    channels: u16,
    /// The size in MB of a file that the first member offers, instead of publishing in the busy channel.
    file: Option<u32>,
    /// The interval between chat messages, in ms.
    chat: u32,
    /// The round-trip time in ms, and the share of lost packets in percent.
    rtt: u32,
    loss: u32,
}

impl Row {
    fn parse(text: &str) -> Result<Self, Box<dyn Error>> {
        let mut row = Self {
            members: 7,
            mbit: 10,
            up: None,
            last_up: None,
            bytes: 8000,
            offer: None,
            publishers: 1,
            channels: 1,
            file: None,
            chat: 50,
            rtt: 2,
            loss: 0,
        };
        for setting in text.split(',') {
            let (name, value) = setting.split_once('=').ok_or(format!("{setting:?} is not NAME=NUMBER"))?;
            match name {
                "members" => row.members = value.parse()?,
                "mbit" => row.mbit = value.parse()?,
                "up" => row.up = Some(value.parse()?),
                "last_up" => row.last_up = Some(value.parse()?),
                "bytes" => row.bytes = value.parse()?,
                "offer" => row.offer = Some(value.parse()?),
                "publishers" => row.publishers = value.parse()?,
                "channels" => row.channels = value.parse()?,
                "file" => row.file = Some(value.parse()?),
                "chat" => row.chat = value.parse()?,
                "rtt" => row.rtt = value.parse()?,
                "loss" => row.loss = value.parse()?,
                _ => return Err(format!("{name:?} is not a field of {row:?}").into()),
            }
        }
        if row.publishers >= row.members || row.offer == Some(0) || row.chat == 0 || row.channels == 0 {
            return Err(format!(
                "{text}: needs more members than publishers, and `offer`, `chat` and `channels` above 0"
            )
            .into());
        }
        Ok(row)
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let typed: Vec<String> = std::env::args().skip(1).filter(|arg| arg != "--bench").collect();
    let rows: Vec<&str> =
        if typed.is_empty() { ROWS.to_vec() } else { typed.iter().map(String::as_str).collect() };
    println!("| Row | Slowest reader, Mbit/s | Chat median, ms | Chat p99, ms | Duplicates, % |");
    println!("|---|---:|---:|---:|---:|");
    for text in rows {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build()?;
        println!("| `{text}` | {} |", runtime.block_on(run(Row::parse(text)?))?);
    }
    Ok(())
}

/// Runs a row, and returns the cells of its figures.
async fn run(row: Row) -> Result<String, Box<dyn Error>> {
    let members = join(row).await?;
    let began = Instant::now();
    let end = began + WARM_UP + MEASURED;
    let chat_interval = Duration::from_millis(row.chat.into());
    let mut delays = JoinSet::new();
    for mesh in &members[usize::from(row.publishers)..] {
        delays.spawn(read_delays(mesh.channel("chat").subscribe(), began, chat_interval));
    }
    let mut publishers = JoinSet::new();
    publishers.spawn(publish(vec![members[0].channel("chat")], 64, chat_interval, end));
    let mut rates = JoinSet::new();
    if let Some(megabytes) = row.file {
        rates.spawn(FileTransfer::start(&members, megabytes).await?.rate());
    } else {
        let (publishing, reading) = members.split_at(row.publishers.into());
        for mesh in reading {
            rates.spawn(read_rate(mesh.subscribe_matching("busy/+")?, began + WARM_UP));
        }
        let interval = Duration::from_micros(row.offer.map_or(0, |mbit| u64::from(row.bytes * 8 / mbit)));
        for mesh in publishing {
            let channels = (0..row.channels).map(|number| mesh.channel(format!("busy/{number}"))).collect();
            publishers.spawn(publish(channels, row.bytes as usize, interval, end + DRAIN));
        }
    }
    sleep(WARM_UP).await;
    let (warm_duplicates, warm_delivered) = count_messages(&members).await?;
    let slowest = rates.join_all().await.into_iter().fold(f64::INFINITY, f64::min);
    let mut delays = delays.join_all().await.concat();
    delays.sort_unstable();
    let expected =
        (members.len() - usize::from(row.publishers)) * MEASURED.div_duration_f32(chat_interval) as usize;
    let percentile = |percent: usize| {
        delays.get(expected * percent / 100).map_or("late".to_owned(), |delay| delay.as_millis().to_string())
    };
    let (duplicates, delivered) = count_messages(&members).await?;
    let duplicates = (duplicates - warm_duplicates) as f64 * 100.0 / (delivered - warm_delivered) as f64;
    Ok(format!("{slowest:.2} | {} | {} | {duplicates:.1}", percentile(50), percentile(99)))
}

/// Returns the number of duplicate and of delivered messages at all members.
async fn count_messages(members: &[Mesh]) -> Result<(u64, u64), Box<dyn Error>> {
    let mut duplicates = 0;
    let mut delivered = 0;
    for mesh in members {
        let stats = mesh.stats().await?.mesh;
        duplicates += stats.duplicates;
        delivered += stats.delivered;
    }
    Ok((duplicates, delivered))
}

/// Starts the members, each behind a line with a queue of 50 ms, and waits until their links have settled.
async fn join(row: Row) -> Result<Vec<Mesh>, Box<dyn Error>> {
    let loss = f64::from(row.loss) / 100.0;
    let conditions = Conditions { loss, uplink_queue: Duration::from_millis(50), ..Conditions::default() };
    let network = Network::new(1, conditions, move |_, _| Duration::from_millis(u64::from(row.rtt)) / 2);
    let address = |number: u8| SocketAddr::from(([10, 0, number, 1], 4000));
    let mut members = Vec::new();
    for number in 1..=row.members {
        let up = row.last_up.filter(|_| number == row.members).or(row.up).unwrap_or(row.mbit);
        network.set_line(address(number), u64::from(up) * 1_000_000, u64::from(row.mbit) * 1_000_000);
        let join = Mesh::join("lines").open().socket(network.socket(address(number)));
        members.push(join.resolver(format!("static:{}", address(1))).await?);
    }
    sleep(Duration::from_secs(15)).await;
    Ok(members)
}

/// Publishes a message of `bytes` bytes every `interval`, or as soon after that as it is accepted, to `channels` in turn.
async fn publish(channels: Vec<Channel>, bytes: usize, interval: Duration, end: Instant) {
    let payload = Bytes::from(vec![7; bytes]);
    let mut due = Instant::now();
    for channel in channels.iter().cycle() {
        if due >= end || !matches!(timeout_at(end + DRAIN, channel.publish(payload.clone())).await, Ok(Ok(_)))
        {
            return;
        }
        due += interval;
        if !interval.is_zero() {
            sleep_until(due).await;
        }
    }
}

/// Returns the Mbit/s that a subscription gets in the measured period, which starts at `from`.
async fn read_rate(mut subscription: Subscription, from: Instant) -> f64 {
    let mut bytes = 0;
    while let Ok(Some(item)) = timeout_at(from + MEASURED, subscription.next()).await {
        if let Incoming::Message(message) = item
            && Instant::now() >= from
        {
            bytes += message.payload.len();
        }
    }
    bytes as f64 * 8e-6 / MEASURED.as_secs_f64()
}

/// A file that the first member offers to all others.
struct FileTransfer {
    megabytes: u32,
    offered: Instant,
    _sender: Contents,
    receivers: Vec<Contents>,
    _folder: TempDir,
}

impl FileTransfer {
    async fn start(members: &[Mesh], megabytes: u32) -> Result<Self, Box<dyn Error>> {
        let folder = tempfile::tempdir()?;
        let mut receivers = Vec::new();
        for mesh in &members[1..] {
            let inbox = folder.path().join(mesh.node_id().to_string());
            fs::create_dir(&inbox)?;
            receivers.push(Contents::new(mesh.channel("files"), ContentOptions::receive_into(inbox)));
        }
        let path = folder.path().join("file");
        File::create(&path)?.set_len(u64::from(megabytes) * 1_000_000)?;
        let sender = Contents::new(members[0].channel("files"), ContentOptions::default());
        sender.offer(path).await?;
        Ok(Self { megabytes, offered: Instant::now(), _sender: sender, receivers, _folder: folder })
    }

    /// Returns the Mbit/s from the offer until the last member has stored the file, or 0 if a download fails.
    async fn rate(mut self) -> f64 {
        for receiver in &mut self.receivers {
            loop {
                match receiver.next().await {
                    Some(ContentEvent::Received { .. }) => break,
                    Some(ContentEvent::Failed { .. }) | None => return 0.0,
                    Some(_) => {}
                }
            }
        }
        f64::from(self.megabytes) * 8.0 / self.offered.elapsed().as_secs_f64()
    }
}

/// Returns the delays of the chat messages that were due after the warm-up.
async fn read_delays(mut subscription: Subscription, began: Instant, interval: Duration) -> Vec<Duration> {
    let mut delays = Vec::new();
    let mut due = began;
    while let Ok(Some(_)) = timeout_at(began + WARM_UP + MEASURED + DRAIN, subscription.next()).await {
        if due >= began + WARM_UP {
            delays.push(due.elapsed());
        }
        due += interval;
    }
    delays
}
