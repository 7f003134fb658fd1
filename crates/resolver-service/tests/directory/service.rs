//! End-to-end tests of a directory server and its clients, over QUIC on the loopback interface.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use peerchannel_resolver::{
    Announcement, MeshKey, NodeId, Registration, Resolver, ResolverError, ResolverUri, ServiceResolver,
    keep_registered,
};
use peerchannel_resolver_service::{
    Change, DurableStore, MemoryStore, RandomShape, RegistryConfig, Server, ServerConfig, Store, StoreError,
    StoredRegistration,
};
use peerchannel_security::Identity;
use peerchannel_transport::{CloseReason, Connection, ConnectionLost, Endpoint, EndpointConfig};
use peerchannel_wire::{RESOLVER_ALPN, ResolverReply, ResolverRequest};
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};

use crate::port::ReservedPort;

const MESH: MeshKey = MeshKey::from_bytes([0x11; 32]);

fn config() -> ServerConfig {
    let mut config = ServerConfig::default();
    config.listen = (Ipv4Addr::LOCALHOST, 0).into();
    config
}

fn directory_identity() -> Identity {
    Identity::from_seed(&[0xd1; 32])
}

async fn serve(config: ServerConfig, store: impl Store) -> Server {
    Server::start(&directory_identity(), config, store).await.unwrap()
}

/// A client that is configured with the directory's URI.
struct Node {
    resolver: Arc<ServiceResolver>,
    registration: Registration,
}

fn client(seed: u8, uri: &str) -> Node {
    let ResolverUri::Service(addresses) = uri.parse().unwrap() else { panic!("{uri}") };
    let identity = Identity::from_seed(&[seed; 32]);
    let node = identity.node_id();
    let addresses_of_node = vec![SocketAddr::from(([127, 0, 0, 1], 4000 + u16::from(seed)))];
    Node {
        resolver: Arc::new(ServiceResolver::new(identity, addresses)),
        registration: Registration { mesh: MESH, node, addresses: addresses_of_node },
    }
}

fn uri_of(server: &Server) -> String {
    format!("service:{}@{}", server.node_id(), server.local_address())
}

impl Node {
    async fn register(&self) -> Result<Option<Duration>, ResolverError> {
        Ok(self.resolver.register(&self.registration).await?.lifetime)
    }

    async fn others(&self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> =
            self.resolver.resolve(MESH, 10).await.unwrap().iter().filter_map(|found| found.node).collect();
        nodes.sort();
        nodes
    }
}

/// Factor by which an operation may exceed its documented duration before the test counts as hung. These
/// tests check behavior; speed is measured separately, on an idle machine.
const HANG_FACTOR: u32 = 5;

/// Maximum expected duration of a resolver call: its five-second timeout, plus a margin.
const CALL: Duration = Duration::from_secs(6);

/// Maximum time to fail over from a dead directory address to another.
const FAIL_OVER: Duration = Duration::from_secs(2);

/// Awaits `future`, and panics if it takes longer than `stated` times `HANG_FACTOR`.
async fn within<T>(stated: Duration, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(stated * HANG_FACTOR, future).await.expect("it hangs")
}

async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !holds().await {
        assert!(start.elapsed() < Duration::from_secs(20) * HANG_FACTOR, "{what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn registration_lifecycle_works_end_to_end() {
    let server = serve(config(), MemoryStore).await;
    let (ann, bob) = (client(1, &uri_of(&server)), client(2, &uri_of(&server)));
    assert_eq!(ann.resolver.refresh(&ann.registration).await, Err(ResolverError::NotFound));
    assert_eq!(ann.register().await, Ok(Some(Duration::from_mins(10))));
    assert_eq!(bob.register().await, Ok(Some(Duration::from_mins(10))));

    let found = bob.resolver.resolve(MESH, 10).await.unwrap();
    assert_eq!(found.len(), 1, "not itself: {found:?}");
    assert_eq!(found[0].node, Some(ann.registration.node));
    assert_eq!(found[0].addresses, ann.registration.addresses);
    assert_eq!(bob.resolver.resolve(MeshKey::from_bytes([9; 32]), 10).await, Ok(vec![]));

    assert!(ann.resolver.refresh(&ann.registration).await.unwrap().lifetime.is_some());
    let mut moved = ann.registration.clone();
    moved.addresses = vec!["127.0.0.1:9999".parse().unwrap()];
    let _ = ann.resolver.update(&moved).await.unwrap();
    assert_eq!(bob.resolver.resolve(MESH, 10).await.unwrap()[0].addresses, moved.addresses);

    ann.resolver.unregister(&moved).await.unwrap();
    assert_eq!(bob.others().await, []);
    ann.resolver.unregister(&moved).await.unwrap();
    assert!(ann.resolver.can_share_referrals());

    let metrics = server.metrics();
    assert_eq!(
        (metrics.registers, metrics.updates, metrics.unregisters, metrics.registrations),
        (2, 1, 1, 1)
    );
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn durable_registrations_survive_restart() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("directory.redb");
    let mut config = config();
    let port = ReservedPort::new();
    config.listen = port.address();
    let server = serve(config.clone(), DurableStore::open(&path).unwrap()).await;
    let uri = uri_of(&server);
    let (ann, bob) = (client(1, &uri), client(2, &uri));
    ann.register().await.unwrap();
    bob.register().await.unwrap();
    // Simulate a crash, without draining or closing. The store's file is unlocked once its thread has exited.
    drop(server);
    let mut store = None;
    eventually("the file is free", async || {
        store = DurableStore::open(&path).ok();
        store.is_some()
    })
    .await;
    let mut server = None;
    let store = store.unwrap();
    // The port is free when the old endpoint's last task ended.
    let mut store = Some(store);
    eventually("the port is free", async || {
        let taken = match store.take() {
            Some(store) => store,
            None => match DurableStore::open(&path) {
                Ok(store) => store,
                Err(_) => return false,
            },
        };
        server = Server::start(&directory_identity(), config.clone(), taken).await.ok();
        server.is_some()
    })
    .await;
    let server = server.unwrap();
    assert_eq!(server.metrics().registrations, 2);
    // The existing resolvers keep working, and their registrations are intact.
    assert_eq!(bob.others().await, [ann.registration.node]);
    assert!(ann.resolver.refresh(&ann.registration).await.is_ok());
    let carol = client(3, &uri);
    assert_eq!(carol.others().await.len(), 2);
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn client_reregisters_after_directory_loses_state() {
    let mut config = config();
    // Refreshes happen about every two seconds, which tolerates a machine stall of the same length.
    config.registry.lifetime = Duration::from_secs(5);
    let port = ReservedPort::new();
    config.listen = port.address();
    let server = serve(config.clone(), MemoryStore).await;
    let uri = uri_of(&server);
    let (ann, bob) = (client(1, &uri), client(2, &uri));
    let announcement = Announcement { addresses: ann.registration.addresses.clone(), wakes: 0 };
    let (announced, receiver) = watch::channel(announcement);
    let kept =
        tokio::spawn(keep_registered(ann.resolver.clone(), ann.registration.clone(), receiver, |_, _| {}));
    eventually("registered", async || bob.others().await == [ann.registration.node]).await;
    server.shutdown().await;

    let mut server = None;
    eventually("the port is free", async || {
        server = Server::start(&directory_identity(), config.clone(), MemoryStore).await.ok();
        server.is_some()
    })
    .await;
    eventually("registered again", async || {
        bob.resolver.resolve(MESH, 5).await.is_ok_and(|found| found.len() == 1)
    })
    .await;
    // Refreshing keeps the registration alive beyond one lease.
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(bob.others().await, [ann.registration.node]);
    // A changed address is registered automatically.
    let moved: Vec<SocketAddr> = vec!["127.0.0.1:9999".parse().unwrap()];
    announced.send(Announcement { addresses: moved.clone(), wakes: 0 }).unwrap();
    eventually("the new address", async || {
        let found = bob.resolver.resolve(MESH, 5).await;
        found.is_ok_and(|found| found.iter().any(|ann| ann.addresses == moved))
    })
    .await;
    drop(announced);
    kept.await.unwrap();
    assert_eq!(bob.others().await, [], "taken back at the end");
    server.unwrap().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exceeding_a_quota_returns_a_quota_error() {
    let mut config = config();
    config.registry = RegistryConfig::default();
    config.registry.mesh_registrations_max = 1;
    config.requests_per_second = 1;
    config.requests_burst = 6;
    let server = serve(config, MemoryStore).await;
    let (ann, bob) = (client(1, &uri_of(&server)), client(2, &uri_of(&server)));
    ann.register().await.unwrap();
    match bob.register().await {
        Err(ResolverError::Quota { reason, .. }) => assert!(reason.contains("this mesh has 1"), "{reason}"),
        other => panic!("{other:?}"),
    }
    let mut throttled = None;
    for _ in 0..10 {
        if let Err(error) = bob.resolver.resolve(MESH, 1).await {
            throttled = Some(error);
        }
    }
    assert!(matches!(&throttled, Some(ResolverError::Quota { .. })), "{throttled:?}");
    assert!(throttled.unwrap().to_string().contains("rate limit exceeded"));
    let again = client(2, &uri_of(&server));
    let error = again.resolver.resolve(MESH, 1).await.unwrap_err();
    assert!(matches!(error, ResolverError::Quota { .. }), "another connection is no other client: {error}");
    let metrics = server.metrics();
    assert_eq!(metrics.quota_refusals, 1);
    assert!(metrics.throttled > 0);
    server.shutdown().await;
}

/// Opens a raw QUIC connection with the resolver ALPN, on which a test can send anything.
async fn raw(server: &Server) -> (Endpoint, Connection) {
    let mut config = EndpointConfig::default();
    config.listen = (Ipv4Addr::LOCALHOST, 0).into();
    config.alpn = RESOLVER_ALPN.to_vec();
    let endpoint = Endpoint::bind(&Identity::generate(), config).unwrap();
    let connection = endpoint.connect(server.local_address(), Some(server.node_id())).await.unwrap();
    (endpoint, connection)
}

#[tokio::test]
async fn protocol_violation_closes_only_that_client() {
    let server = serve(config(), MemoryStore).await;
    let ann = client(1, &uri_of(&server));
    ann.register().await.unwrap();
    let garbage: [&'static [u8]; 4] = [
        &[0xff; 64],                  // no length
        &[0x84, 0x80, 0x01, 0, 0, 0], // longer than any request
        &[4, 0xff, 0xff, 0xff, 0xff], // no message
        &[3, 0x08, 1, 0x6a],          // an unknown kind
    ];
    for bytes in garbage {
        let (_endpoint, connection) = raw(&server).await;
        let mut stream = connection.open_control().await.unwrap();
        stream.send(Bytes::from_static(bytes)).await.unwrap();
        let lost = within(Duration::from_secs(5), connection.closed()).await;
        assert_eq!(lost, ConnectionLost::ClosedByPeer(CloseReason::ProtocolViolation), "{bytes:?}");
    }
    assert_eq!(server.metrics().violations, 4);
    assert!(ann.resolver.refresh(&ann.registration).await.is_ok());

    // As a control, the same steps succeed with a valid request.
    let (_endpoint, connection) = raw(&server).await;
    let mut stream = connection.open_control().await.unwrap();
    stream.set_frame_limit(1024);
    stream.send(ResolverRequest::Settings.encode(7)).await.unwrap();
    let reply = ResolverReply::decode(stream.recv().await.unwrap().unwrap()).unwrap();
    assert!(matches!(reply, (7, ResolverReply::Settings { control_mesh_shape: false, .. })));
    server.shutdown().await;
}

#[tokio::test]
async fn per_node_connection_limit_is_enforced() {
    let mut config = config();
    config.client_connections_max = 1;
    config.clients_max = 2;
    let server = serve(config, MemoryStore).await;
    let (endpoint, first) = raw(&server).await;
    eventually("served", async || server.metrics().clients == 1).await;
    let second = endpoint.connect(server.local_address(), None).await.unwrap();
    assert_eq!(second.closed().await, ConnectionLost::ClosedByPeer(CloseReason::Busy));
    let ann = client(1, &uri_of(&server));
    ann.register().await.unwrap();
    first.close(CloseReason::Unused);
    eventually("gone", async || server.metrics().clients == 1).await;
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_with_wrong_key_is_refused() {
    let server = serve(config(), MemoryStore).await;
    let other = Identity::from_seed(&[0xee; 32]).node_id();
    let ann = client(1, &format!("service:{other}@{}", server.local_address()));
    match ann.register().await {
        Err(ResolverError::WrongDirectory { expected, .. }) => assert_eq!(expected, other),
        unexpected => panic!("{unexpected:?}"),
    }
    assert_eq!(server.metrics().registers, 0);
    let bob = client(2, &format!("service:{}", server.local_address()));
    bob.register().await.unwrap();
    assert!(bob.resolver.describe().contains("not authenticated"));
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_skips_unreachable_addresses_of_a_directory() {
    let server = serve(config(), MemoryStore).await;
    // A bound socket that never answers.
    let dead = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let uri = format!(
        "service:{}@{},no-such-host.invalid:1,{}",
        server.node_id(),
        dead.local_addr().unwrap(),
        server.local_address()
    );
    let ann = client(1, &uri);
    // Must succeed within one call, which times out after five seconds.
    within(CALL, ann.register()).await.unwrap();
    server.shutdown().await;
}

/// One-way delay that the UDP proxy adds.
const PROXY_DELAY: Duration = Duration::from_millis(250);

/// Proxies datagrams between one client and a directory, delayed and in order.
async fn relay(place: UdpSocket, directory: SocketAddr) {
    let out = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    // Discard datagrams sent before the proxy started.
    let mut bytes = [0; 2048];
    while place.try_recv_from(&mut bytes).is_ok() {}
    let (mut bytes_back, mut client) = ([0; 2048], None);
    let (travel, mut travelling) = mpsc::unbounded_channel::<(Instant, Vec<u8>, SocketAddr)>();
    let (place, out) = (&place, &out);
    let arrive = async {
        while let Some((due, datagram, to)) = travelling.recv().await {
            tokio::time::sleep_until(due.into()).await;
            let from = if to == directory { out } else { place };
            let _ = from.send_to(&datagram, to).await;
        }
    };
    let depart = async {
        loop {
            let (datagram, to) = tokio::select! {
                Ok((length, from)) = place.recv_from(&mut bytes) => {
                    client = Some(from);
                    (bytes[..length].to_vec(), directory)
                }
                Ok((length, _)) = out.recv_from(&mut bytes_back) => {
                    let Some(client) = client else { continue };
                    (bytes_back[..length].to_vec(), client)
                }
            };
            travel.send((Instant::now() + PROXY_DELAY, datagram, to)).unwrap();
        }
    };
    tokio::join!(arrive, depart);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn client_avoids_a_hung_directory_after_one_timeout() {
    let mut config = EndpointConfig::default();
    config.listen = (Ipv4Addr::LOCALHOST, 0).into();
    config.alpn = RESOLVER_ALPN.to_vec();
    let hanging = Endpoint::bind(&directory_identity(), config).unwrap();
    let accepting = hanging.clone();
    let held = tokio::spawn(async move {
        let mut connections = Vec::new();
        while let Some(connection) = accepting.accept().await {
            connections.push(connection);
        }
    });
    // The working directory is distant and unreachable until the first call has ended, so that call must hit
    // the hung one.
    let server = serve(self::config(), MemoryStore).await;
    let place = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let (key, far) = (server.node_id(), place.local_addr().unwrap());
    let ann = client(1, &format!("service:{key}@{},{far}", hanging.local_address()));
    let error = within(CALL, ann.register()).await.unwrap_err();
    assert!(matches!(error, ResolverError::TimedOut { .. }), "{error}");
    let way = tokio::spawn(relay(place, server.local_address()));
    // The next call goes to the other address, although the near one would answer sooner.
    within(CALL, ann.register()).await.unwrap();
    assert_eq!(server.metrics().registers, 1);
    way.abort();
    held.abort();
    server.shutdown().await;
}

/// A faulty directory's handler, which maps a request number and request to a raw reply.
type Lie = fn(u64, ResolverRequest) -> Option<Bytes>;

/// Starts a directory that answers requests with `lie`. `None` closes the connection.
fn lying(lie: Lie) -> (Endpoint, tokio::task::JoinHandle<()>) {
    let mut config = EndpointConfig::default();
    config.listen = (Ipv4Addr::LOCALHOST, 0).into();
    config.alpn = RESOLVER_ALPN.to_vec();
    let endpoint = Endpoint::bind(&directory_identity(), config).unwrap();
    let accepting = endpoint.clone();
    let task = tokio::spawn(async move {
        while let Some(connection) = accepting.accept().await {
            let Ok(mut stream) = connection.accept_control().await else { continue };
            while let Ok(Some(frame)) = stream.recv().await {
                let (number, request) = ResolverRequest::decode(frame).unwrap();
                if request == ResolverRequest::Settings {
                    continue;
                }
                let Some(answer) = lie(number, request) else { break };
                let _ = stream.send(answer).await;
            }
            connection.close(CloseReason::Abandoned);
        }
    });
    (endpoint, task)
}

#[tokio::test(flavor = "multi_thread")]
async fn client_fails_over_after_an_invalid_reply() {
    let lies: [(&str, Lie); 4] = [
        ("another kind", |number, _| Some(ResolverReply::Unregistered.encode(number))),
        ("another number", |number, _| Some(ResolverReply::Resolved(vec![]).encode(number + 7))),
        ("no message", |_, _| Some(Bytes::from_static(&[4, 0xff, 0xff, 0xff, 0xff]))),
        ("nothing", |_, _| None),
    ];
    let honest = serve(config(), MemoryStore).await;
    let bob = client(2, &uri_of(&honest));
    bob.register().await.unwrap();
    for (what, lie) in lies {
        let (liar, task) = lying(lie);
        let (key, place) = (honest.node_id(), liar.local_address());
        let ann = client(1, &format!("service:{key}@{place}"));
        let error = within(CALL, ann.resolver.resolve(MESH, 9)).await.unwrap_err();
        let expected = match what {
            "nothing" => matches!(error, ResolverError::Unreachable { .. }),
            _ => matches!(error, ResolverError::Misbehaved { .. }),
        };
        assert!(expected, "{what}: {error}");
        // With a second, working directory, the call succeeds.
        let ann = client(1, &format!("service:{key}@{place},{}", honest.local_address()));
        let found = within(CALL, ann.resolver.resolve(MESH, 9)).await.unwrap();
        assert_eq!(found.len(), 1, "{what}");
        task.abort();
    }
    honest.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_fails_over_from_a_dead_directory_within_two_seconds() {
    let first = serve(config(), MemoryStore).await;
    let place = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = ReservedPort::new();
    let (key, near, other) = (first.node_id(), place.local_addr().unwrap(), port.address());
    let ann = client(1, &format!("service:{key}@{near},{other}"));
    let way = tokio::spawn(relay(place, first.local_address()));
    within(CALL, ann.register()).await.unwrap();

    let mut config = config();
    config.listen = other;
    let second = serve(config, MemoryStore).await;
    // Simulate a power loss: the client receives no close frame.
    way.abort();
    let vanished = Instant::now();
    within(FAIL_OVER, ann.register()).await.unwrap();
    println!("another directory took over within {:?}", vanished.elapsed());
    assert_eq!(second.metrics().registrations, 1);
    first.shutdown().await;
    second.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_fail_within_the_timeout_until_directory_is_reachable() {
    let port = ReservedPort::new();
    let place = port.address();
    let ann = client(1, &format!("service:{}@{place}", directory_identity().node_id()));
    assert!(within(CALL, ann.register()).await.is_err());
    let mut config = config();
    config.listen = place;
    let server = serve(config, MemoryStore).await;
    eventually("found", async || ann.register().await.is_ok()).await;
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_registrations_share_a_commit() {
    let directory = tempfile::tempdir().unwrap();
    let store = DurableStore::open(directory.path().join("directory.redb")).unwrap();
    let server = serve(config(), store).await;
    let uri = uri_of(&server);
    let nodes: Vec<Node> = (1..=40).map(|seed| client(seed, &uri)).collect();
    let tasks: Vec<_> =
        nodes.into_iter().map(|node| tokio::spawn(async move { (node.register().await, node).0 })).collect();
    for task in tasks {
        assert!(task.await.unwrap().is_ok());
    }
    let metrics = server.metrics();
    assert_eq!(metrics.changes_committed, 40);
    println!("40 registrations in {} commits", metrics.commits);
    assert_eq!(metrics.registrations, 40);
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_that_shapes_the_topology_forbids_its_clients_to_share_referrals() {
    let mut config = config();
    config.registry.shaper = Some(Arc::new(RandomShape));
    let server = serve(config, MemoryStore).await;
    let ann = client(1, &uri_of(&server));
    ann.register().await.unwrap();
    assert!(!ann.resolver.can_share_referrals());
    server.shutdown().await;
}

/// A slow store that fails its first commits and persists nothing.
#[derive(Debug)]
struct Flaky {
    takes: Duration,
    failures: u32,
}

impl Store for Flaky {
    fn load(&mut self, _: &mut dyn FnMut(StoredRegistration)) -> Result<(), StoreError> {
        Ok(())
    }
    fn commit(&mut self, _: &[Change]) -> Result<(), StoreError> {
        std::thread::sleep(self.takes);
        if self.failures == 0 {
            return Ok(());
        }
        self.failures -= 1;
        Err(StoreError::Io { path: "flaky".into(), detail: "no space left on device".into() })
    }
    fn describe(&self) -> String {
        "flaky".into()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_commit_is_not_acknowledged() {
    let server = serve(config(), Flaky { takes: Duration::ZERO, failures: 2 }).await;
    let ann = client(1, &uri_of(&server));
    for _ in 0..2 {
        let error = ann.register().await.unwrap_err();
        assert!(matches!(error, ResolverError::Unavailable { .. }), "{error}");
    }
    ann.register().await.unwrap();
    assert_eq!(server.metrics().commits_failed, 2);
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_can_remove_a_registration_whose_register_call_was_cancelled() {
    let server = serve(config(), Flaky { takes: Duration::from_millis(300), failures: 0 }).await;
    let ann = client(1, &uri_of(&server));
    tokio::select! {
        answer = ann.register() => panic!("before it was stored: {answer:?}"),
        () = eventually("there", async || server.metrics().registrations == 1) => {}
    }
    ann.resolver.unregister(&ann.registration).await.unwrap();
    assert_eq!(server.metrics().registrations, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn low_power_client_stays_for_ten_idle_timeouts() {
    let mut config = config();
    config.idle_timeout = Duration::from_millis(200);
    let server = serve(config, MemoryStore).await;
    let (node, start) = (client(1, &uri_of(&server)), Instant::now());
    node.register().await.unwrap();
    eventually("the client is disconnected", async || server.metrics().clients == 0).await;
    assert!(start.elapsed() >= Duration::from_secs(2), "{:?}", start.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn low_power_clients_stay_in_at_most_half_of_the_slots() {
    let mut config = config();
    (config.idle_timeout, config.clients_max) = (Duration::from_millis(500), 1);
    let server = serve(config, MemoryStore).await;
    let node = client(1, &uri_of(&server));
    node.register().await.unwrap();
    let gone = eventually("the client is disconnected", async || server.metrics().clients == 0);
    tokio::time::timeout(Duration::from_millis(4500), gone).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_of_one_node_do_not_lock_out_its_other_meshes() {
    let mut config = config();
    (config.idle_timeout, config.client_connections_max) = (Duration::from_secs(4), 2);
    let server = serve(config, MemoryStore).await;
    let meshes = [(); 3].map(|()| client(1, &uri_of(&server)));
    meshes[0].register().await.unwrap();
    meshes[1].register().await.unwrap();
    // The client would close a connection after 50 s, and the server after 40 s.
    let freed = eventually("a slot is free", async || server.metrics().clients < 2);
    tokio::time::timeout(Duration::from_secs(20), freed).await.unwrap();
    meshes[2].register().await.unwrap();
}

#[tokio::test]
async fn shutdown_does_not_wait_for_idle_clients() {
    let mut config = config();
    // With this timeout, a drain that waited for an idle client would hang the test.
    config.drain_timeout = Duration::from_hours(1);
    let server = serve(config, MemoryStore).await;
    let nodes: Vec<Node> = (1..=8).map(|seed| client(seed, &uri_of(&server))).collect();
    for node in &nodes {
        node.register().await.unwrap();
    }
    let (_endpoint, silent) = raw(&server).await;
    within(Duration::from_secs(3), server.shutdown()).await;
    assert_eq!(silent.closed().await, ConnectionLost::ClosedByPeer(CloseReason::Shutdown));
    assert!(nodes[0].register().await.is_err());
}
