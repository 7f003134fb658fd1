//! A simulated network for the lifecycle tests, whose hosts discover each other in a seeded order.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chacha20::ChaCha8Rng;
use peerchannel::resolver::{BoxFuture, Found, Lease, MeshKey, Registration, Resolver, ResolverError};
use peerchannel::{Config, Join, Mesh, NodeId};
use peerchannel_simnet::{Conditions, Network};
use peerchannel_wire::Features;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

pub(crate) const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

pub(crate) fn address(host: u16) -> SocketAddr {
    ([192, 0, 2, u8::try_from(host % 250 + 1).unwrap()], 4000 + host).into()
}

#[derive(Debug, Clone)]
pub(crate) struct World {
    pub(crate) network: Network,
    seed: u64,
    began: Instant,
    /// How far the wall clock has jumped forward.
    stepped: Arc<Mutex<Duration>>,
    discovery_max: Duration,
    registered: Arc<Mutex<BTreeMap<SocketAddr, (NodeId, Instant)>>>,
}

impl World {
    /// Creates a network in which half of the host pairs discover each other immediately, and the others
    /// within `discovery_max`.
    pub(crate) fn new(seed: u64, loss: f64, discovery_max: Duration) -> Self {
        Self::with(seed, Conditions { loss, jitter: 0.2, ..Conditions::default() }, discovery_max)
    }

    pub(crate) fn with(seed: u64, conditions: Conditions, discovery_max: Duration) -> Self {
        let delay =
            move |a: SocketAddr, b: SocketAddr| ms(1 + (seed + u64::from(a.port() ^ b.port()) * 7) % 20);
        Self {
            network: Network::new(seed, conditions, delay),
            seed,
            began: Instant::now(),
            stepped: Arc::default(),
            discovery_max,
            registered: Arc::default(),
        }
    }

    /// Simulates a power failure of a node.
    pub(crate) fn kill(&self, mesh: Mesh) {
        self.network.silence(mesh.local_address());
        self.registered.lock().unwrap().remove(&mesh.local_address());
        drop(mesh);
    }

    /// Prepares a node on `host`, with default options. A third of the hosts use the low-power preset, if the
    /// seed is not a multiple of three.
    pub(crate) fn join(&self, host: u16) -> Join {
        self.join_without_credential(host).open()
    }

    pub(crate) fn join_without_credential(&self, host: u16) -> Join {
        let resolver = Discovery { world: self.clone(), host, since: Instant::now() };
        let join = Mesh::join("lifecycle").socket(self.network.socket(address(host)));
        let saves_power = self.has_low_power_hosts() && (self.seed + u64::from(host)) % 3 == 2;
        let config = if saves_power { Config::low_power() } else { Config::default() };
        let join = join.custom_resolver(resolver).wall_clock(self.clock()).config(config);
        if !saves_power && self.predates_selection(host) {
            return join.offer(Features::SUPPORTED & !Features::SELECTION);
        }
        join
    }

    /// With every fifth seed, half of the hosts are like a release that does not know selective members.
    const fn predates_selection(&self, host: u16) -> bool {
        self.seed % 5 == 4 && host.is_multiple_of(2)
    }

    pub(crate) const fn has_low_power_hosts(&self) -> bool {
        !self.seed.is_multiple_of(3)
    }

    /// Prepares a node on `host` that does not save power.
    pub(crate) fn join_at_full_power(&self, host: u16) -> Join {
        self.join(host).config(Config::default())
    }

    /// Makes a node intermittent, like a browser tab, if the seed is odd. With every other such seed, it is also
    /// selective.
    pub(crate) fn tab(&self, join: Join) -> Join {
        let mut config = Config::default();
        config.mesh.intermittent = true;
        config.mesh.selective = self.seed % 4 == 1;
        if self.seed % 2 == 1 { join.config(config) } else { join }
    }

    /// Returns an unskewed wall clock that follows virtual time.
    pub(crate) fn clock(&self) -> impl Fn() -> SystemTime + use<> {
        let began = self.began;
        let stepped = self.stepped.clone();
        move || UNIX_EPOCH + Duration::from_secs(1_800_000_000) + began.elapsed() + *stepped.lock().unwrap()
    }

    /// Steps the wall clock of all hosts forward.
    pub(crate) fn step_clock(&self, by: Duration) {
        *self.stepped.lock().unwrap() += by;
    }
}

#[derive(Debug)]
struct Discovery {
    world: World,
    host: u16,
    since: Instant,
}

impl Discovery {
    fn delay(&self, other: SocketAddr) -> Duration {
        let pair = u64::from(self.host) << 16 | u64::from(other.port());
        let share: f64 = ChaCha8Rng::seed_from_u64(self.world.seed << 32 | pair).random_range(-1.0..1.0);
        self.world.discovery_max.mul_f64(share.max(0.0))
    }
}

impl Resolver for Discovery {
    fn resolve(&self, _: MeshKey, _: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        Box::pin(async move {
            tokio::time::sleep(ms(50)).await;
            let registered = self.world.registered.lock().unwrap();
            let visible = registered
                .iter()
                .filter(|(at, (_, since))| self.since.max(*since).elapsed() >= self.delay(**at));
            Ok(visible.map(|(at, (node, _))| Found { node: Some(*node), addresses: vec![*at] }).collect())
        })
    }

    fn describe(&self) -> String {
        "seeded discovery".to_owned()
    }

    fn answers_in_parts(&self) -> bool {
        self.world.seed % 2 == 1
    }

    fn register<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        self.world.registered.lock().unwrap().insert(address(self.host), (registration.node, Instant::now()));
        Box::pin(async { Ok(Lease::PERMANENT) })
    }

    fn unregister<'a>(&'a self, _: &'a Registration) -> BoxFuture<'a, Result<(), ResolverError>> {
        self.world.registered.lock().unwrap().remove(&address(self.host));
        Box::pin(async { Ok(()) })
    }
}
