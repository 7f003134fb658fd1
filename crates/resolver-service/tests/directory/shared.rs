//! Tests of several directory servers that share one PostgreSQL database. The tests start and stop the
//! database themselves.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use crate::postgres::Postgres;
use peerchannel_resolver::{MeshKey, Registration, Resolver, ResolverError, ResolverUri, ServiceResolver};
use peerchannel_resolver_service::{MemoryStore, PostgresStore, ServeError, Server, ServerConfig};
use peerchannel_security::Identity;
use peerchannel_transport::{ControlStream, Endpoint, EndpointConfig};
use peerchannel_wire::{RESOLVER_ALPN, RegistrationId, ResolverReply, ResolverRequest};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

const MESH: MeshKey = MeshKey::from_bytes([0x33; 32]);

/// Factor by which an operation may exceed its documented duration before the test counts as hung.
const HANG_FACTOR: u32 = 5;

/// The client's call timeout.
const CALL: Duration = Duration::from_secs(5);

fn config() -> ServerConfig {
    let mut config = ServerConfig::default();
    config.listen = (Ipv4Addr::LOCALHOST, 0).into();
    config.requests_per_second = 100_000;
    config.requests_burst = 100_000;
    config
}

async fn try_serve(store: PostgresStore, config: ServerConfig) -> Result<Server, ServeError> {
    Server::start_shared(&Identity::from_seed(&[0xd1; 32]), config, store).await
}

async fn serve(postgres: &Postgres, config: ServerConfig) -> Server {
    try_serve(PostgresStore::new(&postgres.url()).unwrap(), config).await.unwrap()
}

/// Creates a client configured with these instances, in this order.
fn client(seed: u8, servers: &[&Server]) -> (ServiceResolver, Registration) {
    let addresses: Vec<SocketAddr> = servers.iter().map(|server| server.local_address()).collect();
    client_at(seed, servers[0], &addresses)
}

/// Creates a client that expects this server's identity at these addresses.
fn client_at(seed: u8, server: &Server, addresses: &[SocketAddr]) -> (ServiceResolver, Registration) {
    let places: Vec<String> = addresses.iter().map(SocketAddr::to_string).collect();
    let uri = format!("service:{}@{}", server.node_id(), places.join(","));
    let ResolverUri::Service(addresses) = uri.parse().unwrap() else { panic!("{uri}") };
    let identity = Identity::from_seed(&[seed; 32]);
    let registration = Registration { mesh: MESH, node: identity.node_id(), addresses: at(seed.into()) };
    (ServiceResolver::new(identity, addresses), registration)
}

/// Forwards datagrams between a server and its one client, until it is dropped.
async fn relay(socket: &tokio::net::UdpSocket, server: SocketAddr) {
    let (mut client, mut buffer) = (server, vec![0; 1 << 16]);
    loop {
        let Ok((length, from)) = socket.recv_from(&mut buffer).await else { continue };
        if from != server {
            client = from;
        }
        let _ = socket.send_to(&buffer[..length], if from == server { client } else { server }).await;
    }
}

fn at(port: u16) -> Vec<SocketAddr> {
    vec![
        SocketAddr::from(([127, 0, 0, 1], port)),
        SocketAddr::from(([0x2001, 0xdb8, 0, 0, 0, 0, 0, 7], port)),
    ]
}

async fn eventually(what: &str, stated: Duration, mut holds: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !holds().await {
        assert!(start.elapsed() < stated * HANG_FACTOR, "{what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A low-level client that sends arbitrary requests and returns the raw replies.
struct Raw {
    stream: ControlStream,
    _endpoint: Endpoint,
}

impl Raw {
    async fn new(seed: u8, server: &Server) -> Self {
        let mut config = EndpointConfig::default();
        config.listen = (Ipv4Addr::LOCALHOST, 0).into();
        config.alpn = RESOLVER_ALPN.to_vec();
        let endpoint = Endpoint::bind(&Identity::from_seed(&[seed; 32]), config).unwrap();
        let connection = endpoint.connect(server.local_address(), Some(server.node_id())).await.unwrap();
        let mut stream = connection.open_control().await.unwrap();
        stream.set_frame_limit(peerchannel_wire::limits::RESOLVER_FRAME_MAX);
        Self { stream, _endpoint: endpoint }
    }

    async fn ask(&mut self, request: &ResolverRequest) -> ResolverReply {
        self.stream.send(request.encode(1)).await.unwrap();
        let reply = tokio::time::timeout(CALL * HANG_FACTOR, self.stream.recv()).await.expect("it hangs");
        ResolverReply::decode(reply.unwrap().unwrap()).unwrap().1
    }
}

macro_rules! postgres_or_skip {
    ($test:literal) => {
        match Postgres::start() {
            Ok(postgres) => postgres,
            Err(why) => return skip($test, &why),
        }
    };
}

/// Reports a skipped test on stdout and to `cargo xtask test`.
fn skip(test: &str, reason: &str) {
    println!("SKIPPED {test}: {reason}");
    let Some(file) = std::env::var_os("PEERCHANNEL_SKIPS") else { return };
    let mut file = std::fs::OpenOptions::new().append(true).create(true).open(file).unwrap();
    std::io::Write::write_all(&mut file, format!("{test}: {reason}\n").as_bytes()).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn acknowledged_change_is_visible_to_all_instances() {
    let postgres = postgres_or_skip!("acknowledged_change_is_visible_to_all_instances");
    // Both instances find an empty database and race to create the tables.
    let (one, two) = tokio::join!(serve(&postgres, config()), serve(&postgres, config()));
    let (ann, mut registration) = client(1, &[&one, &two]);
    let (bob, of_bob) = client(2, &[&two]);
    let _ = ann.register(&registration).await.unwrap();
    let found = bob.resolve(MESH, 5).await.unwrap();
    assert_eq!(found.len(), 1);
    assert_eq!((found[0].node, &found[0].addresses), (Some(registration.node), &registration.addresses));
    let _ = bob.register(&of_bob).await.unwrap();

    // The registration is still valid at the other instance after the first has shut down.
    one.shutdown().await;
    assert!(ann.refresh(&registration).await.is_ok(), "known by its name");
    registration.addresses = at(99);
    let _ = ann.update(&registration).await.unwrap();
    assert_eq!(bob.resolve(MESH, 5).await.unwrap()[0].addresses, registration.addresses);
    assert_eq!(ann.resolve(MESH, 5).await.unwrap()[0].node, Some(of_bob.node), "not itself");

    // Knowing a registration id is not enough to modify it: it belongs to a node key.
    let three = serve(&postgres, config()).await;
    let name = postgres.sql(
        "SELECT encode(registration, 'hex') FROM peerchannel.registration ORDER BY addresses DESC LIMIT 1",
    );
    let bytes: Vec<u8> =
        (0..16).map(|at| u8::from_str_radix(&name[at * 2..at * 2 + 2], 16).unwrap()).collect();
    let stolen = RegistrationId::from_bytes(bytes.try_into().unwrap());
    let mut thief = Raw::new(3, &three).await;
    let gone = thief.ask(&ResolverRequest::Unregister { mesh: MESH, registration: stolen }).await;
    assert_eq!(gone, ResolverReply::Unregistered);
    let refreshed = thief.ask(&ResolverRequest::Refresh { mesh: MESH, registration: stolen }).await;
    assert_eq!(refreshed, ResolverReply::Refreshed(None));
    assert_eq!(bob.resolve(MESH, 5).await.unwrap()[0].addresses, registration.addresses);

    ann.unregister(&registration).await.unwrap();
    assert_eq!(bob.resolve(MESH, 5).await, Ok(vec![]));
    eventually("counted", Duration::from_secs(1), async || three.metrics().registrations == 1).await;
    two.shutdown().await;
    three.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn database_gives_the_same_replies_as_the_in_memory_registry() {
    let postgres = postgres_or_skip!("database_gives_the_same_replies_as_the_in_memory_registry");
    let seed = std::env::var("SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(20_261_217);
    println!("replay with SEED={seed}");
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut config = config();
    config.registry.client_registrations_max = 3;
    config.registry.mesh_registrations_max = 4;
    config.registry.registrations_max = 10;
    let model = Server::start(&Identity::from_seed(&[0xd1; 32]), config.clone(), MemoryStore).await.unwrap();
    let shared = serve(&postgres, config).await;
    let mut clients = Vec::new();
    for seed in 1..=6 {
        clients.push((Raw::new(seed, &model).await, Raw::new(seed, &shared).await));
    }
    // The latest registration id per mesh and client, in the model and in the database.
    let mut names = HashMap::<(u8, usize), (RegistrationId, RegistrationId)>::new();
    let (mut refused, mut registered) = (0, 0);
    for step in 0..1500 {
        let (mesh, client) = (rng.random_range(0..5), rng.random_range(0..clients.len()));
        let nobodys = RegistrationId::from_bytes([0xee; 16]);
        let known = names.get(&(mesh, client)).filter(|_| rng.random_bool(0.9));
        let known = known.copied().unwrap_or((nobodys, nobodys));
        let (verb, port) = (rng.random_range(0..8), rng.random_range(1..u16::MAX));
        let nodes_max = if rng.random_bool(0.5) { 2 } else { 10 };
        let request = |registration| {
            let mesh = MeshKey::from_bytes([mesh; 32]);
            match verb {
                0..=2 => ResolverRequest::Register { mesh, addresses: at(port) },
                3 => ResolverRequest::Update { mesh, registration, addresses: at(port) },
                4 => ResolverRequest::Refresh { mesh, registration },
                5 => ResolverRequest::Unregister { mesh, registration },
                _ => ResolverRequest::Resolve { mesh, nodes_max },
            }
        };
        let (of_model, of_shared) = &mut clients[client];
        let expected = of_model.ask(&request(known.0)).await;
        let found = of_shared.ask(&request(known.1)).await;
        let context = format!("step {step}, SEED={seed}: {:?}", request(known.1));
        match (expected, found) {
            (
                ResolverReply::Registered { registration: expected, lifetime },
                ResolverReply::Registered { registration: found, lifetime: other },
            ) => {
                assert_eq!(lifetime, other, "{context}");
                assert_eq!(expected == known.0, found == known.1, "{context}: the name stays or is new");
                names.insert((mesh, client), (expected, found));
                registered += 1;
            }
            (ResolverReply::Resolved(mut expected), ResolverReply::Resolved(mut found)) => {
                assert_eq!(expected.len(), found.len(), "{context}");
                // If there are more nodes than requested, the two samples may differ.
                if nodes_max == 10 {
                    expected.sort_by_key(|node| node.node());
                    found.sort_by_key(|node| node.node());
                    assert_eq!(expected, found, "{context}");
                }
            }
            (expected, found) => {
                refused += u32::from(matches!(expected, ResolverReply::Refused(_)));
                assert_eq!(expected, found, "{context}");
            }
        }
    }
    assert!(refused > 20 && registered > 100, "it was about something: {refused} {registered}");
    let (expected, counted) = (model.metrics(), || shared.metrics());
    eventually("the same counts", Duration::from_secs(1), async || {
        (counted().registrations, counted().meshes) == (expected.registrations, expected.meshes)
    })
    .await;
    model.shutdown().await;
    shared.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn expired_lease_is_not_served_and_is_deleted() {
    let postgres = postgres_or_skip!("expired_lease_is_not_served_and_is_deleted");
    let mut config = config();
    config.registry.lifetime = Duration::from_secs(2);
    let (one, two) = (serve(&postgres, config.clone()).await, serve(&postgres, config).await);
    let ((ann, registration), (bob, _)) = (client(1, &[&one]), client(2, &[&two]));
    let started = Instant::now();
    let _ = ann.register(&registration).await.unwrap();
    let acknowledged = Instant::now();
    let mut seen = 0;
    loop {
        let asked = Instant::now();
        let found = bob.resolve(MESH, 5).await.unwrap();
        if found.is_empty() {
            assert!(started.elapsed() >= Duration::from_secs(2), "it ended early");
            break;
        }
        assert!(asked < acknowledged + Duration::from_secs(2), "served after its lease");
        seen += 1;
    }
    println!("found {seen} times before the lease was over");
    let rows = || postgres.sql("SELECT count(*) FROM peerchannel.registration");
    eventually("removed", Duration::from_secs(2), async || rows() == "0").await;
    eventually("counted", Duration::from_secs(2), async || two.metrics().registrations == 0).await;
    assert_eq!(postgres.sql("SELECT registrations, meshes FROM peerchannel.directory"), "0|0");
    assert_eq!(one.metrics().expired + two.metrics().expired, 1);
    assert_eq!(ann.refresh(&registration).await, Err(ResolverError::NotFound));
    one.shutdown().await;
    two.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn directory_is_unavailable_until_a_crashed_database_restarts() {
    let mut postgres = postgres_or_skip!("directory_is_unavailable_until_a_crashed_database_restarts");
    let (one, two) = (serve(&postgres, config()).await, serve(&postgres, config()).await);
    let ((ann, registration), (bob, _)) = (client(1, &[&one, &two]), client(2, &[&two, &one]));
    let _ = ann.register(&registration).await.unwrap();
    postgres.crash();
    for _ in 0..3 {
        let (asked, error) = (Instant::now(), ann.register(&registration).await.unwrap_err());
        assert!(matches!(error, ResolverError::Unavailable { .. }), "{error}");
        assert!(asked.elapsed() < CALL * HANG_FACTOR);
        let error = bob.resolve(MESH, 5).await.unwrap_err();
        assert!(matches!(error, ResolverError::Unavailable { .. }), "{error}");
    }
    assert!(one.metrics().commits_failed > 0, "who watches the directory sees that it stores nothing");
    postgres.restart();
    let back = Instant::now();
    eventually("it goes on", Duration::from_secs(10), async || {
        bob.resolve(MESH, 5).await.is_ok_and(|found| found[0].node == Some(registration.node))
    })
    .await;
    println!("the directory was back {:?} after its database", back.elapsed());
    eventually("changes, too", Duration::from_secs(10), async || ann.refresh(&registration).await.is_ok())
        .await;
    // After the schema is dropped, the tables are recreated and clients register again.
    postgres.sql("DROP SCHEMA peerchannel CASCADE");
    eventually("made anew", Duration::from_secs(10), async || ann.register(&registration).await.is_ok())
        .await;
    one.shutdown().await;
    two.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn client_skips_a_server_that_has_lost_its_database() {
    let postgres = postgres_or_skip!("client_skips_a_server_that_has_lost_its_database");
    let mut other = Postgres::start().unwrap();
    let (cut_off, well) = (serve(&other, config()).await, serve(&postgres, config()).await);
    other.crash();
    // The client races its addresses, so the second stays silent until the first has been asked.
    let gate = tokio::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let open_gate = async {
        eventually("the first address is asked", CALL, async || cut_off.metrics().registers > 0).await;
        relay(&gate, well.local_address()).await;
    };
    let (ann, registration) = client_at(1, &well, &[cut_off.local_address(), gate.local_addr().unwrap()]);
    let calls = async {
        let _ = ann.register(&registration).await.expect("by the second address");
        assert_eq!((cut_off.metrics().registers, well.metrics().registers), (1, 1));
        let _ = ann.refresh(&registration).await.expect("there at once");
        assert_eq!(cut_off.metrics().refreshes, 0);
    };
    tokio::select! {
        () = calls => {}
        () = open_gate => unreachable!("the relay does not end"),
    }
    cut_off.shutdown().await;
    well.shutdown().await;
}

/// Generates a PEM certificate and key for 127.0.0.1.
fn certificate() -> (String, String) {
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate =
        rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().self_signed(&key).unwrap();
    (certificate.pem(), key.serialize_pem())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn database_tls_and_password_are_supported() {
    let ((certificate, key), (foreign, _)) = (certificate(), certificate());
    let prepare = |data: &std::path::Path| {
        use std::os::unix::fs::PermissionsExt as _;
        std::fs::write(data.join("server.crt"), &certificate).unwrap();
        std::fs::write(data.join("server.key"), key).unwrap();
        let owners = std::fs::Permissions::from_mode(0o600);
        std::fs::set_permissions(data.join("server.key"), owners).unwrap();
        let rules = "hostnossl all keeper 127.0.0.1/32 reject\nhostssl all keeper 127.0.0.1/32 scram-sha-256\n\
                     host all directory 127.0.0.1/32 trust\n";
        std::fs::write(data.join("pg_hba.conf"), rules).unwrap();
    };
    let postgres = match Postgres::start_with(&["ssl = on"], prepare) {
        Ok(postgres) => postgres,
        Err(why) => return skip("database_tls_and_password_are_supported", &why),
    };
    postgres.sql("CREATE ROLE keeper LOGIN PASSWORD 'correct horse'");
    postgres.sql("GRANT CREATE ON DATABASE postgres TO keeper");
    let folder = tempfile::tempdir().unwrap();
    let (ours, others) = (folder.path().join("ours.pem"), folder.path().join("others.pem"));
    std::fs::write(&ours, &certificate).unwrap();
    std::fs::write(&others, foreign).unwrap();
    let url = postgres.url().replace("directory@", "keeper:battery@");
    let store = PostgresStore::new(&url).unwrap();

    let refused = async |store: PostgresStore, part: &str| {
        let error = try_serve(store, config()).await.unwrap_err().to_string();
        assert!(error.contains(part) && !error.contains("battery"), "{error}");
    };
    let plain = PostgresStore::new(&format!("{url}?sslmode=disable")).unwrap();
    refused(plain.password("correct horse"), "no encryption").await;
    refused(store.clone().authority(&others).unwrap().password("correct horse"), "certificate").await;
    refused(store.clone().authority(&ours).unwrap(), "password authentication failed").await;
    refused(PostgresStore::new(&format!("{url}?sslmode=require")).unwrap(), "authority").await;

    let server =
        try_serve(store.authority(&ours).unwrap().password("correct horse"), config()).await.unwrap();
    let (ann, registration) = client(1, &[&server]);
    let _ = ann.register(&registration).await.unwrap();
    assert_eq!(postgres.sql("SELECT count(*) FROM pg_stat_ssl WHERE ssl AND pid <> pg_backend_pid()"), "3");
    server.shutdown().await;
}
