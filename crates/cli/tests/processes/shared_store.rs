//! End-to-end tests of directory instances that share one database, while instances are killed, suspended and
//! replaced.

mod compare;
mod failover;
mod pooler;
mod tls;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use peerchannel::resolver::{MeshKey, Registration, Resolver, ResolverError, ResolverUri};
use peerchannel::{Identity, NodeId};
use peerchannel_resolver::ServiceResolver;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::common::postgres::Postgres;
use crate::common::{Place, Proc, peerchannel, run, skip, timing};

const MESH: MeshKey = MeshKey::from_bytes([0x44; 32]);

/// Time limit for a directory to start serving.
const STARTUP_LIMIT: Duration = Duration::from_secs(2);

/// Time limit for failover to another instance.
const FAIL_OVER: Duration = Duration::from_secs(2);

/// A wait fails as hung after this multiple of its expected duration.
const HANG_FACTOR: u32 = 5;

const CLIENTS: u8 = 16;

/// Number of meshes in which each test client registers in turn.
///
/// With a single mesh, the client's next write would replace a registration that a directory crash had lost.
/// The test could then miss the loss.
const MESHES: u16 = 40;

const fn mesh_of(port: u16) -> MeshKey {
    MeshKey::from_bytes([(port % MESHES) as u8; 32])
}

fn directory(place: &Place, postgres: &Postgres, listen: &str) -> Proc {
    let mut command = peerchannel(["resolver", "serve", "--json", "--listen", listen]);
    command.args(["--store", &postgres.url(), "--identity"]).arg(place.path("directory.key"));
    Proc::start("directory", command)
}

fn uri_of(directory: &Proc) -> String {
    directory.wait("listening", STARTUP_LIMIT).event["resolver"].as_str().unwrap().to_owned()
}

/// Creates a client for the directories in `uri`.
fn client(identity: Identity, uri: &str) -> ServiceResolver {
    let ResolverUri::Service(addresses) = uri.parse().unwrap() else { panic!("{uri}") };
    ServiceResolver::new(identity, addresses)
}

/// A client's last acknowledged write to one registration.
#[derive(Debug, Clone, Copy)]
struct Acknowledged {
    /// The registered port, or `None` after unregistering.
    port: Option<u16>,
    /// When the request was sent.
    asked: Instant,
    /// The port of the latest unacknowledged write, if the client sent one after the acknowledged write.
    tried: Option<u16>,
}

#[derive(Default)]
struct Load {
    known: Mutex<BTreeMap<(MeshKey, NodeId), Acknowledged>>,
    over: AtomicBool,
    calls: AtomicU64,
    failures: Mutex<Vec<String>>,
}

impl Load {
    /// Registers with increasing ports, sometimes unregisters, and resolves the mesh after each write.
    async fn run(&self, identity: Identity, uri: String, mut rng: SmallRng) {
        let node = identity.node_id();
        let resolver = client(identity, &uri);
        let mut port: u16 = 1000;
        while !self.over.load(Ordering::Relaxed) {
            port += 1;
            let addresses = vec![SocketAddr::from(([127, 0, 0, 1], port))];
            let mesh = mesh_of(port);
            let registration = Registration { mesh, node, addresses };
            let unregisters = rng.random_bool(0.1);
            let asked = Instant::now();
            let stored = match unregisters {
                true => resolver.unregister(&registration).await,
                false => resolver.register(&registration).await.map(|_| ()),
            };
            self.calls.fetch_add(2, Ordering::Relaxed);
            match stored {
                Ok(()) => {
                    let port = (!unregisters).then_some(port);
                    let acknowledged = Acknowledged { port, asked, tried: None };
                    self.known.lock().unwrap().insert((mesh, node), acknowledged);
                }
                Err(error) => {
                    self.failures.lock().unwrap().push(format!("{:?}: {error}", asked.elapsed()));
                    if let Some(known) = self.known.lock().unwrap().get_mut(&(mesh, node)) {
                        known.tried = Some(port);
                    }
                }
            }
            if let Err(error) = resolver.resolve(mesh, 8).await {
                self.failures.lock().unwrap().push(format!("look-up: {error}"));
            }
            // Stay below the directory's limit of 20 requests per second.
            tokio::time::sleep(Duration::from_millis(rng.random_range(100..200))).await;
        }
    }

    /// Waits until every client has an acknowledgement for a request sent after `since`, and returns the
    /// elapsed time.
    fn all_answered(&self, since: Instant) -> Duration {
        loop {
            let known = self.known.lock().unwrap().clone();
            let answered = known.iter().filter(|(_, known)| known.asked > since).map(|((_, node), _)| node);
            if answered.collect::<BTreeSet<_>>().len() == usize::from(CLIENTS) {
                return since.elapsed();
            }
            assert!(
                since.elapsed() < FAIL_OVER * HANG_FACTOR,
                "no answer: {:?}",
                self.failures.lock().unwrap()
            );
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

#[test]
fn registrations_in_a_shared_database_survive_directory_failover() {
    let test = "registrations_in_a_shared_database_survive_directory_failover";
    let postgres = match Postgres::start() {
        Ok(postgres) => postgres,
        Err(why) => return skip(test, &why),
    };
    let seed = std::env::var("SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(20_261_217);
    println!("replay with SEED={seed} (the moments differ a little)");
    let mut rng = SmallRng::seed_from_u64(seed);
    let place = Place::open();
    let places = [place.reserve_address(), place.reserve_address()];
    let mut directories = vec![directory(&place, &postgres, &places[0])];
    let first = uri_of(&directories[0]);
    directories.push(directory(&place, &postgres, &places[1]));
    let second = uri_of(&directories[1]);
    // Half of the clients try one directory first, and half the other.
    let uris = [format!("{first},{}", places[1]), format!("{second},{}", places[0])];

    let load = Arc::<Load>::default();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let clients: Vec<_> = (1..=CLIENTS)
        .map(|number| {
            let (load, uri) = (load.clone(), uris[usize::from(number % 2)].clone());
            let rng = SmallRng::seed_from_u64(seed + u64::from(number));
            let identity = Identity::from_seed(&[number; 32]);
            runtime.spawn(async move { load.run(identity, uri, rng).await })
        })
        .collect();
    load.all_answered(Instant::now());

    // Suspend one, as in a VM migration. The requests queued when it resumes are duplicates or stale.
    directories[0].signal("STOP");
    println!(
        "a directory was stopped: all clients were answered {:?} later",
        load.all_answered(Instant::now())
    );
    std::thread::sleep(Duration::from_millis(rng.random_range(0..2000)));
    directories[0].signal("CONT");

    // Kill and restart each directory.
    for (index, place_of) in places.iter().enumerate() {
        std::thread::sleep(Duration::from_millis(rng.random_range(0..500)));
        directories.remove(0).crash();
        let took = load.all_answered(Instant::now());
        timing("another directory answers after one was killed", FAIL_OVER, took);
        println!("directory {index} was killed: all clients were answered {took:?} later");
        directories.push(directory(&place, &postgres, place_of));
        uri_of(&directories[1]);
    }
    // Replace each directory in turn, as in a rolling upgrade.
    for place_of in &places {
        std::thread::sleep(Duration::from_millis(rng.random_range(0..500)));
        let mut old = directories.remove(0);
        old.terminate();
        let (status, _) = old.wait_end(Duration::from_secs(6));
        assert_eq!(status.code(), Some(0), "{}", old.stderr());
        directories.push(directory(&place, &postgres, place_of));
        uri_of(&directories[1]);
        load.all_answered(Instant::now());
    }
    load.over.store(true, Ordering::Relaxed);
    runtime.block_on(async {
        for client in clients {
            client.await.unwrap();
        }
    });

    let (calls, failures) = (load.calls.load(Ordering::Relaxed), load.failures.lock().unwrap().clone());
    println!("{calls} calls, {} of them failed: {failures:?}", failures.len());
    let look = client(Identity::from_seed(&[0xff; 32]), &first);
    let mut stored: BTreeMap<(MeshKey, NodeId), u16> = BTreeMap::new();
    for mesh in (0..MESHES).map(mesh_of) {
        let found = runtime.block_on(look.resolve(mesh, 32)).unwrap();
        stored.extend(found.iter().map(|found| ((mesh, found.node.unwrap()), found.addresses[0].port())));
    }
    for (place, known) in load.known.lock().unwrap().iter() {
        let stored = stored.get(place).copied();
        let is_last =
            stored == known.port || known.tried.is_some_and(|tried| stored.is_none_or(|port| port <= tried));
        assert!(is_last, "SEED={seed}: {place:?} is at {stored:?}, acknowledged was {known:?}");
    }
    assert!(failures.len() as u64 * 20 < calls, "clients were left alone: {failures:?}");
}

#[test]
fn database_outage_is_reported_without_busy_loop() {
    let mut postgres = match Postgres::start() {
        Ok(postgres) => postgres,
        Err(why) => return skip("database_outage_is_reported_without_busy_loop", &why),
    };
    let place = Place::open();
    let service = directory(&place, &postgres, "127.0.0.1:0");
    let uri = uri_of(&service);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let identity = Identity::from_seed(&[1; 32]);
    let registration = Registration {
        mesh: MESH,
        node: identity.node_id(),
        addresses: vec!["127.0.0.1:7".parse().unwrap()],
    };
    let ann = client(identity, &uri);
    let _ = runtime.block_on(ann.register(&registration)).unwrap();

    postgres.crash();
    let (cpu, away) = (service.cpu(), Instant::now());
    let mut asked = 0;
    while away.elapsed() < Duration::from_secs(10) {
        let error = runtime.block_on(ann.register(&registration)).unwrap_err();
        assert!(matches!(error, ResolverError::Unavailable { .. }), "{error}");
        asked += 1;
        std::thread::sleep(Duration::from_millis(100));
    }
    if let (Some(before), Some(now)) = (cpu, service.cpu()) {
        println!("{:?} of processor time and {asked} answers in 10 s without the database", now - before);
        assert!(now - before < Duration::from_secs(2), "it spins: {:?}", now - before);
    }
    let mut another = peerchannel(["resolver", "serve", "--listen", "127.0.0.1:0", "--identity"]);
    another.arg(place.path("directory.key"));
    another.env("PEERCHANNEL_STORE", postgres.url().replace("directory@", "directory:hunter2@"));
    let ran = run(another, "", STARTUP_LIMIT);
    ran.expect(1, &["cannot use the database", "127.0.0.1"]);
    assert!(!ran.stderr.contains("hunter2"), "{}", ran.stderr);

    postgres.restart();
    let back = Instant::now();
    while runtime.block_on(ann.refresh(&registration)).is_err() {
        assert!(back.elapsed() < Duration::from_secs(6) * HANG_FACTOR, "it does not come back");
        std::thread::sleep(Duration::from_millis(20));
    }
    timing("a directory goes on when its database is back", Duration::from_secs(6), back.elapsed());
}

#[test]
fn invalid_store_option_is_a_usage_error() {
    let place = Place::open();
    let files = std::fs::read_dir(place.path("")).unwrap().count();
    let check = |store: &str, more: &[&str], parts: &[&str]| {
        let mut command = peerchannel(["resolver", "serve", "--listen", "127.0.0.1:0", "--store", store]);
        command.args(more).current_dir(place.path(""));
        run(command, "", STARTUP_LIMIT).expect(2, parts);
    };
    check("postgres://ann@/names", &[], &["names no host", "postgres://USER@HOST:PORT/DATABASE"]);
    check("host=127.0.0.1 port=1 passfile=x", &[], &["passfile is not supported"]);
    check("postgres://127.0.0.1:1?sslrootcert=system&sslmode=require", &[], &["needs sslmode=verify-full"]);
    assert_eq!(std::fs::read_dir(place.path("")).unwrap().count(), files, "no store was created");
    check("memory", &["--store-ca", "ca.pem"], &["--store-ca is for a database"]);
}

#[test]
fn existing_file_is_the_store_even_if_named_like_a_connection_string() {
    let place = Place::open();
    for store in ["./port=4400.db", "port=4400.db"] {
        let mut command =
            peerchannel(["resolver", "serve", "--json", "--listen=127.0.0.1:0", "--store", store]);
        command.current_dir(place.path(""));
        uri_of(&Proc::start("directory", command));
    }
    assert!(place.path("port=4400.db.key").exists() && !place.path("peerchannel-directory.key").exists());
}
