//! Tests of a node's online state, resolver queries, identity and listen address.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerchannel::resolver::{BoxFuture, Found, MeshKey, Resolver, ResolverError};
use peerchannel::{Config, Mesh, MeshEvent};
use tokio::time::sleep;

use crate::world::{World, within};

#[tokio::test(start_paused = true)]
async fn online_state_can_be_queried_observed_and_awaited() {
    let mut world = World::new();
    let ann = world.join("ann").await.unwrap();
    let mut events = ann.events();
    assert!(!ann.is_online());
    let near = format!("static:{}", ann.local_address());
    let waiting = ann.clone();
    let waiting = tokio::spawn(async move { waiting.wait_online().await });
    let bob = world.join("bob").resolver(near).await.unwrap();
    within(waiting).await.unwrap().unwrap();
    assert!(ann.is_online());
    while within(events.next()).await != Some(MeshEvent::Online) {}
    // Simulates an unplugged cable.
    world.network.silence(bob.local_address());
    while within(events.next()).await != Some(MeshEvent::Offline) {}
    assert!(!ann.is_online());
    world.network.restore(bob.local_address());
    while within(events.next()).await != Some(MeshEvent::Online) {}
}

/// A resolver backed by a shared address list, which counts its queries.
#[derive(Debug, Clone, Default)]
struct CountingResolver {
    nodes: Arc<Mutex<Vec<SocketAddr>>>,
    read: Arc<AtomicUsize>,
}

impl Resolver for CountingResolver {
    fn resolve(&self, _: MeshKey, _: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        self.read.fetch_add(1, Ordering::Relaxed);
        let nodes = self.nodes.lock().unwrap().clone();
        Box::pin(std::future::ready(Ok(nodes.into_iter().map(Found::at).collect())))
    }

    fn describe(&self) -> String {
        "a book".to_owned()
    }
}

#[tokio::test(start_paused = true)]
async fn refresh_asks_the_resolvers_at_once() {
    let mut world = World::new();
    let book = CountingResolver::default();
    let ann = world.join("ann").custom_resolver(book.clone()).await.unwrap();
    let bob = world.join("bob").await.unwrap();
    // By now the node queries its resolver twice a minute.
    sleep(Duration::from_secs(600)).await;
    book.nodes.lock().unwrap().push(bob.local_address());
    for _ in 0..20 {
        let before = book.read.load(Ordering::Relaxed);
        ann.refresh().await.unwrap();
        sleep(Duration::from_millis(100)).await;
        assert!(book.read.load(Ordering::Relaxed) > before);
    }
    assert!(ann.is_online(), "within two seconds");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn resolve_interval_sets_the_query_rate() {
    let mut world = World::new();
    let (often, rarely) = (CountingResolver::default(), CountingResolver::default());
    let mut config = Config::default();
    config.mesh.resolve_interval = Duration::from_secs(20);
    let ann = world.join("ann").custom_resolver(often.clone()).config(config).await.unwrap();
    rarely.nodes.lock().unwrap().push(ann.local_address());
    let bob = world.join("bob").custom_resolver(rarely.clone()).await.unwrap();
    within(bob.wait_online()).await.unwrap();
    sleep(Duration::from_secs(3600)).await;
    let [often, rarely] = [often, rarely].map(|book| book.read.load(Ordering::Relaxed));
    // The default interval of five minutes gives about twelve queries in an hour.
    assert!(often > 100 && rarely < 40, "{often} {rarely}");
}

#[tokio::test(start_paused = true)]
async fn mesh_handle_exposes_identity_and_address() {
    let mut world = World::new();
    let ann = world.join("ann").await.unwrap();
    let status = ann.status().await.unwrap();
    assert_eq!((ann.node_id(), ann.local_address()), (status.node, status.local_address));
    assert_eq!((ann.mesh_name().as_str(), ann.name().as_str(), ann.epoch()), ("m", "ann", status.epoch));
    let text = format!("{ann:?}");
    assert!(text.contains('m') && text.contains(&ann.node_id().short()), "{text}");
}

#[test]
fn cancelled_join_leaves_no_running_tasks() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime
        .enable_all()
        .start_paused(true)
        .max_blocking_threads(1)
        .build()
        .unwrap()
        .block_on(cancel_a_join());
}

async fn cancel_a_join() {
    let metrics = tokio::runtime::Handle::current().metrics();
    let mut world = World::new();
    sleep(Duration::from_secs(1)).await;
    let before = metrics.num_alive_tasks();
    // The join cannot finish while the only blocking thread is taken.
    let (release, held) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || held.recv());
    let join = world.join("ann").into_future();
    assert!(tokio::time::timeout(Duration::ZERO, join).await.is_err(), "no join is that quick");
    drop(release);
    within(async {
        while metrics.num_alive_tasks() > before {
            sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

/// Uses real sockets, so the OS assigns and checks addresses and ports.
#[tokio::test]
async fn node_binds_listen_address_and_reports_port() {
    let join = |address: &str| {
        Mesh::join("m").open().resolver("static:127.0.0.1:9").listen(address.parse().unwrap())
    };
    let ann = join("127.0.0.1:0").await.unwrap();
    let address = ann.local_address();
    assert!(address.port() != 0 && address.ip().is_loopback(), "{address}");
    let taken = join(&address.to_string()).await.unwrap_err().to_string();
    assert!(taken.contains(&address.to_string()) && taken.contains("in use"), "{taken}");
    ann.leave().await;
    let again = join(&address.to_string()).await.unwrap();
    assert_eq!(again.local_address(), address);
    let foreign = join("192.0.2.1:0").await.unwrap_err().to_string();
    assert!(foreign.contains("192.0.2.1"), "{foreign}");
}
