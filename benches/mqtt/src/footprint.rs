//! What a broker with persistence needs at the size of a large site: memory, disk writes, and the time of a restart.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::Result;
use crate::client::Client;
use crate::systems::{Running, System};

const RETAINED: usize = 40_000;
const SESSIONS: usize = 20_000;
const REPLY_TOPICS: usize = 50_000;
const PASSING_CLIENTS: usize = 50_000;

/// The number of sessions that have a queue at a restart, and the messages in each.
const QUEUES: usize = 2000;
const QUEUED: usize = 10;

pub const PAYLOAD: [u8; 100] = [b'x'; 100];

/// The number of clients that connect at the same time.
const CONCURRENT_CLIENTS: usize = 100;

/// How long disk writes are measured. It spans several of the listener's deferred syncs.
const QUIET_SECONDS: u32 = 120;

/// The time that a broker gets to finish its background work before it is measured.
const SETTLE: Duration = Duration::from_secs(3);

const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy)]
pub enum Case {
    Retained,
    Sessions,
    ReplyTopics,
    Wills,
    DiskWrites,
    Restart,
}

/// Each case with its row and its target.
pub const CASES: [(Case, &str, &str); 6] = [
    (Case::Retained, "Memory with 40,000 retained messages, MB", "twice Mosquitto's"),
    (Case::Sessions, "Memory with 20,000 sessions, MB", "twice Mosquitto's"),
    (Case::ReplyTopics, "Memory after 25,000 and 50,000 reply topics, MB", "under 25, and level"),
    (Case::Wills, "Memory after 25,000 and 50,000 clients with wills, MB", "under 25, and level"),
    (Case::DiskWrites, "Disk writes for one QoS 0 message a second, GB a day", "0.1"),
    (Case::Restart, "Time from a restart until 2,000 sessions have their queues, s", "twice Mosquitto's"),
];

pub async fn print_table(binary: &Path, cases: &[(Case, &str, &str)]) -> Result<()> {
    println!("\n| Footprint | Mosquitto | Listener | Target |\n|---|---:|---:|---|");
    for (case, name, target) in cases {
        let mut figures = Vec::new();
        for system in [System::Mosquitto, System::Listeners(1)] {
            let mut running = Running::start(system, binary, true).await?;
            figures.push(timeout(TIMEOUT, case.measure(&mut running)).await??);
        }
        println!("| {name} | {} | {target} |", figures.join(" | "));
    }
    Ok(())
}

impl Case {
    async fn measure(self, running: &mut Running) -> Result<String> {
        let address = running.first();
        match self {
            Self::Retained => {
                let mut gateway = Client::connect(address, "gateway").await?;
                gateway.publish_all((0..RETAINED).map(state_topic), &PAYLOAD, true).await?;
                read_retained(address, RETAINED).await?;
                memory(running).await
            }
            Self::Sessions => {
                create_sessions(address, SESSIONS).await?;
                memory(running).await
            }
            Self::ReplyTopics => {
                let mut server = Client::connect(address, "server").await?;
                let mut figures = Vec::new();
                for numbers in [0..REPLY_TOPICS / 2, REPLY_TOPICS / 2..REPLY_TOPICS] {
                    server
                        .publish_all(numbers.map(|number| format!("replies/{number}")), &PAYLOAD, false)
                        .await?;
                    figures.push(memory(running).await?);
                }
                Ok(figures.join(", "))
            }
            Self::Wills => {
                let mut figures = Vec::new();
                for numbers in [0..PASSING_CLIENTS / 2, PASSING_CLIENTS / 2..PASSING_CLIENTS] {
                    for_each_client(numbers, |number| async move {
                        let id = format!("passing-{number}");
                        Client::connect_with_will(address, &id, &format!("status/{id}"))
                            .await?
                            .disconnect()
                            .await
                    })
                    .await?;
                    figures.push(memory(running).await?);
                }
                Ok(figures.join(", "))
            }
            Self::DiskWrites => quiet_disk_writes(running).await,
            Self::Restart => restart(running).await,
        }
    }
}

pub fn state_topic(number: usize) -> String {
    format!("site/dev{:05}/point{}/state", number / 10, number % 10)
}

/// Subscribes to the topics of [`state_topic`], and waits for their retained messages.
pub async fn read_retained(address: SocketAddr, count: usize) -> Result<()> {
    let mut subscriber = Client::connect(address, "subscriber").await?;
    subscriber.subscribe("site/#", 1).await?;
    Ok(subscriber.receive_all(count).await?)
}

async fn memory(running: &Running) -> Result<String> {
    sleep(SETTLE).await;
    Ok(format!("{:.1}", running.memory()?.anonymous))
}

async fn quiet_disk_writes(running: &Running) -> Result<String> {
    let mut controller = Client::resume(running.first(), "controller").await?;
    controller.subscribe("alarm", 1).await?;
    let mut sensor = Client::connect(running.first(), "sensor").await?;
    sleep(2 * SETTLE).await;
    let before = running.written_bytes()?;
    for _ in 0..QUIET_SECONDS {
        sensor.publish_unacknowledged("hall/temperature", b"21.5").await?;
        sleep(Duration::from_secs(1)).await;
    }
    let per_second = (running.written_bytes()? - before) / f64::from(QUIET_SECONDS);
    Ok(format!("{:.3}", per_second * 86_400.0 / 1e9))
}

async fn restart(running: &mut Running) -> Result<String> {
    let address = running.first();
    create_sessions(address, QUEUES).await?;
    let topics = (0..QUEUES * QUEUED).map(|number| command_topic(number % QUEUES));
    Client::connect(address, "gateway").await?.publish_all(topics, &PAYLOAD, false).await?;
    sleep(SETTLE).await;

    let began = Instant::now();
    running.restart_first().await?;
    let mut devices = JoinSet::new();
    for number in 0..QUEUES {
        let mut device = Client::resume(address, &format!("device-{number}")).await?;
        devices.spawn(async move { device.receive_all(QUEUED).await.map(|()| device) });
    }
    let devices = devices.join_all().await;
    let elapsed = began.elapsed();
    devices.into_iter().try_for_each(|device| device.map(drop))?;
    Ok(format!("{:.1}", elapsed.as_secs_f64()))
}

/// Creates persistent sessions that are disconnected, each with one subscription.
async fn create_sessions(address: SocketAddr, count: usize) -> Result<()> {
    for_each_client(0..count, |number| async move {
        let mut device = Client::resume(address, &format!("device-{number}")).await?;
        device.subscribe(&command_topic(number), 1).await?;
        device.disconnect().await
    })
    .await
}

fn command_topic(device: usize) -> String {
    format!("devices/{device}/commands")
}

async fn for_each_client<F>(numbers: std::ops::Range<usize>, run: impl Fn(usize) -> F) -> Result<()>
where
    F: Future<Output = std::io::Result<()>> + Send + 'static,
{
    let mut clients = JoinSet::new();
    for number in numbers {
        if clients.len() == CONCURRENT_CLIENTS
            && let Some(result) = clients.join_next().await
        {
            result??;
        }
        clients.spawn(run(number));
    }
    Ok(clients.join_all().await.into_iter().collect::<std::io::Result<()>>()?)
}
