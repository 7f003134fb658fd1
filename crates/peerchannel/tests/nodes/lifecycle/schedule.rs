//! A randomized test scenario with subscribers that pause or change their channels, members that restart, waves of one-shot
//! publishers, and outages of the whole host. It ends with a crash, which all members must report.

use std::time::Duration;

use chacha20::ChaCha8Rng;
use peerchannel::{Config, Identity, Mesh, Role};
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::oracle::{CHANNEL, Oracle, Publish, Verdict};
use super::outages::{Outage, check_crash};
use super::world::{World, address, ms};

/// How long a publisher waits for its message to be committed. The command-line tool uses the same timeout.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for handing messages to a custodian on leave. It exceeds the sum of a subscriber's pauses, so that
/// a handoff can always succeed.
const HANDOFF_TIMEOUT: Duration = Duration::from_secs(600);

/// Maximum wait for outstanding deliveries at the end of a test run, in seconds. It covers two resolver
/// queries at their longest interval.
const SETTLE_MAX: u64 = 750;

pub(crate) async fn run(seed: u64) -> Verdict {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let world = World::new(seed, if rng.random_bool(0.25) { 0.02 } else { 0.0 }, ms(5000));
    let (oracle, mut tasks, mut hosts) = (Oracle::default(), JoinSet::new(), 0..);
    let mut actor = |rng: &mut ChaCha8Rng| Actor {
        world: world.clone(),
        oracle: oracle.clone(),
        host: hosts.next().unwrap(),
        rng: ChaCha8Rng::seed_from_u64(rng.random()),
    };
    for index in 0..rng.random_range(1..=3) {
        tasks.spawn(actor(&mut rng).subscriber(index * 8000));
    }
    for _ in 0..rng.random_range(0..=2) {
        tasks.spawn(actor(&mut rng).restarting_member());
    }
    for _ in 0..rng.random_range(2..=3) {
        let at = ms(rng.random_range(0..20_000));
        for _ in 0..if rng.random_bool(0.03) { 12 } else { rng.random_range(1..=4) } {
            tasks.spawn(actor(&mut rng).one_shot(at));
        }
    }
    tasks.spawn(actor(&mut rng).host_outages());
    for _ in 0..rng.random_range(0..=2) {
        tasks.spawn(actor(&mut rng).selective_subscriber());
    }
    let mut survivors: Vec<Mesh> = tasks.join_all().await.into_iter().flatten().collect();
    for _ in 0..SETTLE_MAX {
        if oracle.verdict().violations.is_empty() {
            break;
        }
        sleep(ms(1000)).await;
    }
    // A lone survivor blames its own network, and may take longer than the documented time.
    if survivors.len() == 1 {
        survivors.push(world.join(hosts.next().unwrap()).await.unwrap());
    }
    let victim = world.join_at_full_power(hosts.next().unwrap()).await.unwrap();
    // Duplicates may still be in flight.
    let (crash, ()) = tokio::join!(check_crash(&world, &mut rng, victim, &survivors), sleep(ms(5000)));
    let mut verdict = oracle.verdict();
    verdict.violations.extend(crash.err());
    verdict
}

struct Actor {
    world: World,
    oracle: Oracle,
    host: u16,
    rng: ChaCha8Rng,
}

/// Each role returns its node if that is still a member.
impl Actor {
    async fn subscriber(mut self, starts_within: u64) -> Option<Mesh> {
        self.wait(starts_within).await;
        let mesh = self.world.join(self.host).await.unwrap();
        self.oracle.subscribe(self.host, &mesh);
        for _ in 0..self.rng.random_range(0..=3) {
            self.wait(6000).await;
            match self.rng.random_range(0..4) {
                0 => self.world.network.hold(address(self.host)),
                1 => self.world.network.silence(address(self.host)),
                2 => mesh.suspend().await.unwrap(),
                _ => self.publish_and_commit(&mesh).await,
            }
            // A long pause exceeds the time for which digests list an ended stream.
            let longest = if self.rng.random_bool(0.1) { 150_000 } else { 12_000 };
            self.wait(longest).await;
            self.world.network.restore(address(self.host));
            mesh.resume().await.unwrap();
        }
        Some(mesh)
    }

    /// Changes its channels a few times. It subscribes for good at any moment, even while it is cut off.
    async fn selective_subscriber(mut self) -> Option<Mesh> {
        let mut config = Config::default();
        config.mesh.selective = true;
        let mesh = self.world.join(self.host).config(config).await.unwrap();
        for _ in 0..self.rng.random_range(0..=3) {
            let _subscription = mesh.channel(if self.rng.random() { CHANNEL } else { "other" }).subscribe();
            self.wait(4000).await;
        }
        if self.rng.random_bool(0.3) {
            self.world.network.silence(address(self.host));
        }
        self.wait(8000).await;
        self.oracle.subscribe(self.host, &mesh);
        self.wait(12_000).await;
        self.world.network.restore(address(self.host));
        Some(mesh)
    }

    async fn restarting_member(mut self) -> Option<Mesh> {
        let key = self.rng.random();
        for life in (0..self.rng.random_range(1..=3)).rev() {
            self.wait(5000).await;
            let mesh = self.world.join(self.host).identity_key(Identity::from_seed(&key)).await.unwrap();
            let subscribes = self.rng.random_bool(0.7);
            if subscribes {
                self.oracle.subscribe(self.host, &mesh);
            }
            self.wait(4000).await;
            if self.rng.random() {
                self.publish_and_commit(&mesh).await;
            }
            self.wait(4000).await;
            if life == 0 && subscribes && !self.rng.random::<bool>() {
                return Some(mesh);
            }
            let _ = mesh.leave_within(HANDOFF_TIMEOUT).await;
        }
        None
    }

    async fn one_shot(mut self, at: Duration) -> Option<Mesh> {
        sleep(at).await;
        self.wait(200).await;
        let join = self.world.join(self.host);
        let join = if self.rng.random() { self.world.tab(join.role(Role::Transient)) } else { join };
        let mesh = join.await.unwrap();
        if self.rng.random() {
            let _ = timeout(COMMIT_TIMEOUT, mesh.wait_online()).await;
        }
        if self.rng.random_bool(0.25) {
            let publishes = self.publish(&mesh).await;
            let left = if self.host.is_multiple_of(2) {
                mesh.leave_within(COMMIT_TIMEOUT).await
            } else {
                mesh.flush_and_leave(COMMIT_TIMEOUT).await
            };
            if left.is_ok() {
                self.oracle.succeeded(publishes);
            }
            return None;
        }
        self.publish_and_commit(&mesh).await;
        if self.rng.random_bool(0.2) {
            // The publisher crashes.
            self.world.network.silence(address(self.host));
        } else {
            mesh.leave().await;
        }
        None
    }

    async fn host_outages(mut self) -> Option<Mesh> {
        if self.rng.random() {
            self.wait(20_000).await;
            Outage::of_host(&mut self.rng).inject(&self.world, &[]).await;
        }
        None
    }

    async fn publish_and_commit(&mut self, mesh: &Mesh) {
        let publishes = self.publish(mesh).await;
        let is_committed = if self.host.is_multiple_of(2) {
            timeout(COMMIT_TIMEOUT, publishes.last().unwrap().published.committed()).await == Ok(Ok(()))
        } else {
            timeout(COMMIT_TIMEOUT, mesh.flush()).await == Ok(Ok(()))
        };
        if is_committed {
            self.oracle.succeeded(publishes);
        }
    }

    async fn publish(&mut self, mesh: &Mesh) -> Vec<Publish> {
        let mut publishes = Vec::new();
        for number in 0..self.rng.random_range(1..=3) {
            self.wait(100).await;
            let (at, payload) = (Instant::now(), format!("message {number} of host {}", self.host));
            let channel = mesh.channel(CHANNEL);
            let published = if number == 2 {
                channel.message(payload.clone()).wait_online(COMMIT_TIMEOUT).await.unwrap()
            } else {
                channel.publish(payload.clone()).await.unwrap()
            };
            publishes.push(Publish { host: self.host, from: mesh.node_id(), at, payload, published });
        }
        publishes
    }

    async fn wait(&mut self, most_ms: u64) {
        sleep(ms(self.rng.random_range(0..=most_ms))).await;
    }
}
