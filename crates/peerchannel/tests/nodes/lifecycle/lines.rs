//! A randomized test scenario on slow and unequal lines, in which publishers offer more than the lines carry, while the
//! members that share their upload pause, leave, crash and join.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chacha20::ChaCha8Rng;
use peerchannel::{Channel, Config, Incoming, Join, Lane, Mesh, Subscription};
use peerchannel_simnet::Conditions;
use peerchannel_wire::Features;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::oracle::{CHANNEL, Oracle, Publish, Verdict};
use super::world::{World, address, ms};

/// Time in which the first members find each other.
const STARTS_AT: Duration = Duration::from_secs(8);

/// Maximum wait for a commit, and for outstanding deliveries at the end.
const SETTLE_MAX: Duration = Duration::from_secs(300);

/// The bytes of one burst, which take seconds on these lines.
const BURST_BYTES: usize = 400_000;

/// The channel of the best-effort messages.
const POSITIONS: &str = "positions";

/// The channel of the live feeds.
const CAMERA: &str = "camera";

/// The prefix of the many light channels, and their number.
const SENSORS: &str = "sensors";
const SENSOR_COUNT: usize = 80;

/// The number of messages that a publisher sends to all of those.
const READINGS: usize = 12 * SENSOR_COUNT;

pub(crate) async fn run(seed: u64) -> Verdict {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let loss = if rng.random_bool(0.25) { 0.01 } else { 0.0 };
    let world = World::with(seed, Conditions { loss, jitter: 0.2, ..Conditions::default() }, ms(1000));
    let oracle = Oracle::default();
    let has_crash = Arc::new(AtomicBool::new(false));
    let mut hosts = 0..;
    let mut actor = |rng: &mut ChaCha8Rng| Actor {
        world: world.clone(),
        oracle: oracle.clone(),
        has_crash: has_crash.clone(),
        host: hosts.next().unwrap(),
        rng: ChaCha8Rng::seed_from_u64(rng.random()),
    };
    // Two members have no faults, so that there is always a custodian.
    let mut custodians = JoinSet::new();
    for _ in 0..2 {
        custodians.spawn(actor(&mut rng).steady_member());
    }
    // Above ten members, the mesh is not fully connected.
    let mut tasks = JoinSet::new();
    for _ in 0..if seed % 4 == 3 { 11 } else { rng.random_range(1..=4) } {
        tasks.spawn(actor(&mut rng).unsteady_member());
    }
    let has_readings = seed.is_multiple_of(5);
    let mut publishers = JoinSet::new();
    for _ in 0..rng.random_range(1..=2) {
        publishers.spawn(actor(&mut rng).publisher(has_readings));
    }
    let publishers = publishers.join_all().await;
    let _survivors = tasks.join_all().await;
    let deadline = Instant::now() + SETTLE_MAX;
    while Instant::now() < deadline && !oracle.verdict().violations.is_empty() {
        sleep(ms(1000)).await;
    }
    // Duplicates may still be in flight.
    sleep(ms(3000)).await;
    let mut verdict = oracle.verdict();
    let is_all_retained = publishers.iter().all(Option::is_some);
    if verdict.gaps > 0 && is_all_retained {
        verdict
            .violations
            .push(format!("{} messages are lost, although their publishers retain them", verdict.gaps));
    }
    let due_readings = (has_readings && is_all_retained).then_some(READINGS * publishers.len());
    for Custodian { positions, camera, sensors, _mesh } in custodians.join_all().await {
        verdict.violations.extend(check_order(camera, None).await.err());
        verdict.violations.extend(check_order(sensors, due_readings).await.err());
        verdict.violations.extend(check_positions(positions).await.err());
    }
    verdict
}

/// A member without faults, and its subscriptions that the oracle does not check.
struct Custodian {
    positions: Subscription,
    camera: Subscription,
    sensors: Subscription,
    _mesh: Mesh,
}

/// Checks that best-effort messages have arrived, none twice, and no volatile one after a later one.
async fn check_positions(mut positions: Subscription) -> Result<(), String> {
    let mut seen = HashSet::new();
    let mut latest = HashMap::new();
    while let Ok(Some(Incoming::Message(message))) = timeout(ms(1), positions.next()).await {
        let is_volatile = message.lane == Lane::Volatile;
        let number = message.payload[0];
        if !seen.insert((message.from, is_volatile, number)) {
            return Err(format!("position {number} is delivered twice"));
        }
        if is_volatile && latest.insert(message.from, number) > Some(number) {
            return Err(format!("position {number} is delivered after a later one"));
        }
    }
    if latest.is_empty() { Err("no volatile message is delivered".to_owned()) } else { Ok(()) }
}

/// Checks that the messages and gaps of each stream follow one another without a hole or an overlap.
///
/// If a number of messages is `due`, all of them must arrive, without a gap.
async fn check_order(mut subscription: Subscription, due: Option<usize>) -> Result<(), String> {
    let mut positions = HashMap::new();
    let mut missing = due.unwrap_or(0);
    let patience = |missing| if missing > 0 { SETTLE_MAX } else { ms(1) };
    while let Ok(Some(item)) = timeout(patience(missing), subscription.next()).await {
        let (from, channel, first, last) = match item {
            Incoming::Message(message) => (message.from, message.channel, message.sequence, message.sequence),
            Incoming::Gap(gap) if due.is_none() => (gap.from, gap.channel, gap.first, gap.last),
            Incoming::Gap(gap) => {
                return Err(format!("{gap:?}, although its publisher retains the messages"));
            }
            _ => continue,
        };
        let previous = positions.insert((from, channel.clone()), last).unwrap_or_default();
        if first != previous.next() {
            return Err(format!("message {first} follows {previous} in {channel}"));
        }
        missing = missing.saturating_sub(1);
    }
    if missing == 0 { Ok(()) } else { Err(format!("{missing} messages are missing")) }
}

/// Publishes a live feed of about 2 Mbit/s, in which every tenth frame is sent in chunks.
async fn publish_feed(channel: Channel) {
    // These fail once the publisher has left.
    let _ = channel.set_max_delay(Some(ms(2000))).await;
    for number in 0..40 {
        let _ = channel.publish(vec![0; if number % 10 == 5 { 100_000 } else { 15_000 }]).await;
        sleep(ms(100)).await;
    }
}

/// Publishes about 2 Mbit/s for four seconds, to channels that are each quiet.
async fn publish_readings(mesh: Mesh) {
    for number in 0..READINGS {
        // This fails once the publisher has left.
        let _ = mesh.channel(format!("{SENSORS}/{}", number % SENSOR_COUNT)).publish(vec![0; 1000]).await;
        sleep(ms(4)).await;
    }
}

/// Publishes each position as a volatile and as a hop-limited message, for the five seconds in which faults begin.
async fn publish_positions(channel: Channel) {
    for number in 0..20 {
        // Both fail once the publisher has left.
        let _ = channel.publish_volatile("key", vec![number]).await;
        let _ = channel.publish_hop_limited(1, vec![number]).await;
        sleep(ms(250)).await;
    }
}

struct Actor {
    world: World,
    oracle: Oracle,
    /// Whether a member that has joined will crash, or has crashed.
    has_crash: Arc<AtomicBool>,
    host: u16,
    rng: ChaCha8Rng,
}

/// Each role returns its node if that is still a member.
impl Actor {
    async fn steady_member(mut self) -> Custodian {
        let mesh = self.on_line().config(Config::default()).await.unwrap();
        self.oracle.subscribe(self.host, &mesh);
        let positions = mesh.channel(POSITIONS).subscribe();
        let camera = mesh.channel(CAMERA).subscribe();
        let sensors = mesh.subscribe_matching(format!("{SENSORS}/#")).unwrap();
        Custodian { positions, camera, sensors, _mesh: mesh }
    }

    async fn unsteady_member(mut self) -> Option<Mesh> {
        if self.rng.random_bool(0.2) {
            sleep(STARTS_AT).await;
            self.wait(6000).await;
        }
        let join = self.on_line();
        let mesh = match self.rng.random_range(0..12) {
            0 | 1 => self.world.tab(join),
            2 => join.offer(Features::SUPPORTED & !Features::SWARM),
            _ => join,
        };
        let mesh = mesh.await.unwrap();
        let fault = self.rng.random_range(0..6);
        tracing::info!(host = self.host, node = %mesh.node_id().short(), fault, "member");
        self.has_crash.fetch_or(fault == 0, Ordering::Relaxed);
        // The oracle expects nothing of a member that crashes, and others are bystanders at first.
        let subscribes_early = fault != 0 && self.rng.random_bool(0.7);
        if subscribes_early {
            self.oracle.subscribe(self.host, &mesh);
        }
        sleep(STARTS_AT).await;
        self.wait(6000).await;
        match fault {
            0 => {
                self.world.kill(mesh);
                return None;
            }
            1 => {
                let _ = mesh.leave_within(SETTLE_MAX).await;
                return None;
            }
            2 => self.world.network.hold(address(self.host)),
            3 => self.world.network.silence(address(self.host)),
            4 => mesh.suspend().await.unwrap(),
            _ => {}
        }
        self.wait(15_000).await;
        self.world.network.restore(address(self.host));
        mesh.resume().await.unwrap();
        if !subscribes_early {
            self.oracle.subscribe(self.host, &mesh);
        }
        Some(mesh)
    }

    async fn publisher(mut self, has_readings: bool) -> Option<Mesh> {
        let mut config = Config::default();
        if has_readings {
            // The windows fill, and reopen only when the roll calls that the sensors share are answered.
            config.mesh.max_message = 320 << 10;
            config.mesh.publish_window_bytes = 320 << 10;
            config.mesh.held_alone_bytes = 320 << 10;
        }
        let mesh = self.on_line().config(config).await.unwrap();
        sleep(STARTS_AT).await;
        tokio::spawn(publish_positions(mesh.channel(POSITIONS)));
        if self.rng.random_bool(0.3) {
            tokio::spawn(publish_feed(mesh.channel(CAMERA)));
        }
        if has_readings {
            tokio::spawn(publish_readings(mesh.clone()));
        }
        let mut publishes = Vec::new();
        for _ in 0..3 {
            self.wait(4000).await;
            let size = [3000, 20_000, 100_000, 300_000][self.rng.random_range(0..4)];
            tracing::info!(size, node = %mesh.node_id().short(), "burst");
            let key = if self.rng.random_bool(0.2) { "key" } else { "" };
            for _ in 0..BURST_BYTES.div_ceil(size) {
                let at = Instant::now();
                let payload =
                    format!("message {} of host {}", publishes.len(), self.host) + &" ".repeat(size);
                let published = mesh.channel(CHANNEL).publish_keyed(key, payload.clone()).await.unwrap();
                publishes.push(Publish { host: self.host, from: mesh.node_id(), at, payload, published });
            }
        }
        let last = &publishes.last().unwrap().published;
        timeout(SETTLE_MAX, last.committed()).await.expect("no custodian has the messages").unwrap();
        self.oracle.succeeded(publishes);
        if self.rng.random() {
            return Some(mesh);
        }
        // A quick leave may end with the only copy at the member that crashes, unknown to all others.
        if self.has_crash.load(Ordering::Relaxed) {
            let _ = mesh.leave_within(SETTLE_MAX).await;
        } else {
            mesh.leave().await;
        }
        None
    }

    /// Prepares a node whose downlink has 1 to 16 Mbit/s, and whose uplink may have a quarter of that.
    fn on_line(&mut self) -> Join {
        let downlink = 1_000_000 << self.rng.random_range(0..=4);
        let uplink = if self.rng.random_bool(0.3) { downlink / 4 } else { downlink };
        self.world.network.set_line(address(self.host), uplink.max(1_000_000), downlink);
        self.world.join(self.host)
    }

    async fn wait(&mut self, most_ms: u64) {
        sleep(ms(self.rng.random_range(0..=most_ms))).await;
    }
}
