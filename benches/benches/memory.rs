//! A benchmark of the memory of long-running members while one-shot publishers come and go.
//!
//! An archive, a subscriber and the worker of a consumer group run with default settings in this process, on a
//! simulated network in virtual time. Every 5 s, a new node joins, publishes one message and leaves. The members'
//! tables hold up to 65,536 streams, so their memory must be level once more publishers than that have left.

use std::error::Error;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use peerchannel::{Config, Incoming, Join, Mesh, Role, Subscription};
use peerchannel_simnet::{Conditions, Network};
use peerchannel_work::{Consumer, Group};
use tokio::time::{Instant, sleep, sleep_until, timeout};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

const CHANNEL: &str = "c";
const INTERVAL: Duration = Duration::from_secs(5);

/// Virtual time after which a message counts as lost.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Number of rows in the table.
const ROWS: u32 = 8;

/// The port of the archive. The other two members have the next ones.
const ARCHIVE_PORT: u16 = 4000;

/// The publishers' ports are reused, because the simulated network keeps counters for each address.
const FIRST_PUBLISHER_PORT: u16 = 10_000;
const PUBLISHER_PORTS: u32 = 2000;

struct World {
    network: Network,
    began: Instant,
    began_wall: SystemTime,
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result {
    let publishers = if std::env::args().any(|argument| argument == "--quick") { 1600 } else { 80_000 };
    let network = Network::new(1, Conditions::default(), |_, _| Duration::from_millis(1));
    let world = World { network, began: Instant::now(), began_wall: SystemTime::now() };

    // The temporary folder may be in memory.
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let _archive = world.join(ARCHIVE_PORT).store(folder.path()).await?;
    let subscriber = world.join(ARCHIVE_PORT + 1).await?;
    let worker = world.join(ARCHIVE_PORT + 2).await?;
    let mut subscription = subscriber.channel(CHANNEL).subscribe();
    let mut consumer = Group::new(&worker, "g").channel(CHANNEL).join()?;
    sleep(Duration::from_secs(30)).await;

    println!("| Publishers | Hours | Memory of three members, MiB |\n|---:|---:|---:|");
    for number in 1..=publishers {
        let next = Instant::now() + INTERVAL;
        timeout(TIMEOUT, world.publish(number)).await??;
        timeout(TIMEOUT, expect(&mut subscription, &mut consumer, number)).await??;
        sleep_until(next).await;
        if number % (publishers / ROWS) == 0 {
            let hours = world.began.elapsed().as_secs_f64() / 3600.0;
            println!("| {number} | {hours:.1} | {:.1} |", anonymous_kib()? / 1024.0);
        }
    }
    Ok(())
}

impl World {
    /// Prepares a node whose wall clock follows virtual time.
    fn join(&self, port: u16) -> Join {
        let (began, began_wall) = (self.began, self.began_wall);
        let resolver = if port == ARCHIVE_PORT {
            "none".to_owned()
        } else {
            format!("static:{}", address(ARCHIVE_PORT))
        };
        Mesh::join("bench")
            .open()
            .socket(self.network.socket(address(port)))
            .resolver(resolver)
            .wall_clock(move || began_wall + began.elapsed())
    }

    /// Does what `peerchannel publish` does.
    async fn publish(&self, number: u32) -> Result {
        let port = FIRST_PUBLISHER_PORT + u16::try_from(number % PUBLISHER_PORTS)?;
        let mut config = Config::default();
        config.mesh.selective = true;
        let mesh = self.join(port).config(config).role(Role::Transient).await?;
        mesh.channel(CHANNEL).publish(number.to_string()).await?.committed().await?;
        mesh.leave().await;
        Ok(())
    }
}

fn address(port: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], port))
}

/// Fails unless `number` is the next message of both the subscriber and the worker.
async fn expect(subscription: &mut Subscription, consumer: &mut Consumer, number: u32) -> Result {
    let text = number.to_string();
    match subscription.next().await {
        Some(Incoming::Message(message)) if message.text() == text => {}
        other => return Err(format!("{other:?} instead of message {number}").into()),
    }
    let job = consumer.next_job().await.ok_or("the worker has stopped")?;
    if job.text() != text {
        return Err(format!("job {} instead of job {number}", job.text()).into());
    }
    job.ack();
    Ok(())
}

/// Returns this process's resident memory without mapped files.
fn anonymous_kib() -> Result<f64> {
    let status = std::fs::read_to_string("/proc/self/status").map_err(|_| "this benchmark needs Linux")?;
    let value = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB"));
    Ok(value.ok_or("the kernel does not report RssAnon")?.trim().parse()?)
}
