//! The simulated mesh, and the things that happen to it.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use peerchannel::{Config, Incoming, Join, Mesh, Role, Subscription};
use peerchannel_security::Identity;
use peerchannel_simnet::{Conditions, Network};
use peerchannel_work::{Consumer, Group};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::Result;

const CHANNEL: &str = "c";

/// Time from the start of one call to the next.
const INTERVAL: Duration = Duration::from_secs(5);

/// Virtual time after which a message counts as lost.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Duration of a visit or an outage, and of the pause after it.
const EPISODE: Duration = Duration::from_secs(60);

const ARCHIVE_PORT: u16 = 4000;
const SUBSCRIBER_PORT: u16 = 4001;
const WORKER_PORT: u16 = 4002;
const VISITOR_PORT: u16 = 4003;

/// The calls' ports are reused, because the simulated network keeps counters for each address.
const FIRST_CALL_PORT: u16 = 10_000;
const CALL_PORTS: u16 = 200;

/// The identities of the calls.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Identities {
    New,
    One,
}

pub(crate) struct World {
    site: Site,
    _members: [Mesh; 3],
    subscription: Subscription,
    consumer: Consumer,
    identities: Identities,
    calls: u32,
    folder: TempDir,
}

/// The network and the clock that all nodes share.
struct Site {
    network: Network,
    began: Instant,
    began_wall: SystemTime,
}

impl World {
    pub(crate) async fn start(identities: Identities) -> Result<Self> {
        let network = Network::new(1, Conditions::default(), |_, _| Duration::from_millis(1));
        let site = Site { network, began: Instant::now(), began_wall: SystemTime::now() };
        // The temporary folder may be in memory.
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
        let archive = site.join(ARCHIVE_PORT).store(folder.path().join("store")).await?;
        let subscriber = site.join(SUBSCRIBER_PORT).await?;
        let worker = site.join(WORKER_PORT).await?;
        let subscription = subscriber.channel(CHANNEL).subscribe();
        let consumer = Group::new(&worker, "g").channel(CHANNEL).join()?;
        sleep(Duration::from_secs(30)).await;
        let members = [archive, subscriber, worker];
        Ok(Self { site, _members: members, subscription, consumer, identities, calls: 0, folder })
    }

    /// Does what `peerchannel publish` does, and checks that the subscriber and the worker get the message.
    pub(crate) async fn call(&mut self) -> Result {
        let next = Instant::now() + INTERVAL;
        self.calls += 1;
        timeout(TIMEOUT, self.publish()).await??;
        timeout(TIMEOUT, self.expect()).await??;
        sleep_until(next).await;
        Ok(())
    }

    /// Lets a new member join, subscribe, stay for a while and leave.
    pub(crate) async fn visit(&self) -> Result {
        let mesh = self.site.join(VISITOR_PORT).await?;
        let _subscription = mesh.channel(CHANNEL).subscribe();
        timeout(TIMEOUT, mesh.wait_online()).await??;
        sleep(EPISODE).await;
        mesh.leave().await;
        sleep(EPISODE).await;
        Ok(())
    }

    /// Cuts the subscriber off until its links have failed, and lets it reconnect.
    pub(crate) async fn reconnect(&mut self) -> Result {
        self.site.network.silence(address(SUBSCRIBER_PORT));
        sleep(EPISODE).await;
        self.site.network.restore(address(SUBSCRIBER_PORT));
        sleep(EPISODE).await;
        self.call().await
    }

    /// Returns the bytes that each of `calls` calls costs a low-power member which reads another channel, beyond what that
    /// member sends and receives in an idle mesh.
    pub(crate) async fn bystander_bytes(&mut self, calls: u32) -> Result<f64> {
        let mesh = self.site.join(VISITOR_PORT).config(Config::low_power()).await?;
        let _subscription = mesh.channel("quiet").subscribe();
        sleep(10 * EPISODE).await;
        let start = self.site.bytes_at(VISITOR_PORT);
        sleep(calls * INTERVAL).await;
        let idle = self.site.bytes_at(VISITOR_PORT) - start;
        for _ in 0..calls {
            self.call().await?;
        }
        let busy = self.site.bytes_at(VISITOR_PORT) - start - idle;
        mesh.leave().await;
        Ok((busy as f64 - idle as f64) / f64::from(calls))
    }

    /// Returns the bytes that all nodes have sent, with IP headers.
    pub(crate) fn sent_bytes(&self) -> u64 {
        let ports = (ARCHIVE_PORT..=VISITOR_PORT).chain(FIRST_CALL_PORT..FIRST_CALL_PORT + CALL_PORTS);
        ports.map(|port| self.site.network.sent(address(port)).bytes).sum()
    }

    async fn publish(&self) -> Result {
        let port = FIRST_CALL_PORT + u16::try_from(self.calls % u32::from(CALL_PORTS))?;
        let mut config = Config::default();
        config.mesh.selective = true;
        let mut join = self.site.join(port).config(config).role(Role::Transient);
        if self.identities == Identities::One {
            join = join.identity_key(Identity::from_seed(&[1; 32]));
        }
        let mesh = join.state_folder(self.folder.path().join("state")).await?;
        mesh.channel(CHANNEL).publish(self.calls.to_string()).await?.committed().await?;
        mesh.leave().await;
        Ok(())
    }

    /// Fails unless the last call's message is the next one of both the subscriber and the worker.
    async fn expect(&mut self) -> Result {
        let text = self.calls.to_string();
        match self.subscription.next().await {
            Some(Incoming::Message(message)) if message.text() == text => {}
            other => return Err(format!("{other:?} instead of message {text}").into()),
        }
        let job = self.consumer.next_job().await.ok_or("the worker has stopped")?;
        if job.text() != text {
            return Err(format!("job {} instead of job {text}", job.text()).into());
        }
        job.ack();
        Ok(())
    }
}

impl Site {
    /// Prepares a node whose wall clock follows virtual time.
    fn join(&self, port: u16) -> Join {
        let began = self.began;
        let began_wall = self.began_wall;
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

    /// Returns the bytes that a node has sent and received.
    fn bytes_at(&self, port: u16) -> u64 {
        self.network.sent(address(port)).bytes + self.network.received_bytes(address(port))
    }
}

fn address(port: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], port))
}
