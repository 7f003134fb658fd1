//! Members behind NATs without port forwarding, over a simulated network in virtual time.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel::{Config, DirectError, DirectFailure, Features, Identity, IncomingDirect, Mesh, Node};
use peerchannel_simnet::{Conditions, Network};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep, timeout};

const HUB: &str = "192.0.2.1:4000";

/// Time limit for any direct message, including one that needs a new path.
const FOUND: Duration = Duration::from_secs(10);

/// Starts a member that links only to the hub. The caller must keep the `Node` alive.
async fn member(network: &Network, name: &str, at: &str, features: Features) -> (Node, Mesh) {
    let seed = [name.len() as u8 + name.as_bytes()[0]; 32];
    let socket = network.socket(at.parse().unwrap());
    let options = Node::options().identity_key(Identity::from_seed(&seed)).socket(socket).offer(features);
    let node = options.start().await.unwrap();
    let mut config = Config::default();
    config.mesh.referrals = false;
    let join = node.join("home").open().name(name).config(config);
    let mesh = join.resolver(format!("static:{HUB}")).await.unwrap();
    (node, mesh)
}

/// Starts a public hub, and Ann and Bob behind separate NATs.
async fn apart(features: Features) -> (Network, [(Node, Mesh); 3]) {
    let network = Network::new(1, Conditions::default(), |_, _| Duration::from_millis(20));
    let at = |text: &str| text.parse::<SocketAddr>().unwrap();
    network.put_behind_router(at("10.1.0.2:4000"), at("198.51.100.7:50001"));
    network.put_behind_router(at("10.2.0.2:4000"), at("203.0.113.9:50002"));
    let hub = member(&network, "hub", HUB, features).await;
    let ann = member(&network, "ann", "10.1.0.2:4000", features).await;
    let bob = member(&network, "bob", "10.2.0.2:4000", features).await;
    while bob.1.members().await.unwrap().len() < 3 || ann.1.members().await.unwrap().len() < 3 {
        sleep(Duration::from_millis(100)).await;
    }
    (network, [hub, ann, bob])
}

/// Time limit for an introduction: one second of dialing Bob's advertised address, plus a few round trips.
const INTRODUCED: Duration = Duration::from_millis(1500);

#[tokio::test(start_paused = true)]
async fn members_behind_two_routers_send_each_other_private_messages_and_streams() {
    let (_network, [_hub, (_a, ann), (_b, bob)]) = apart(Features::SUPPORTED).await;
    let neighbors = ann.status().await.unwrap().neighbors.len();
    assert_eq!(neighbors, 1, "the hub");
    let mut inbox = bob.directs();
    timeout(INTRODUCED, ann.send_direct(bob.node_id(), "psst")).await.unwrap().unwrap();
    let IncomingDirect::Direct(direct) = inbox.next().await.unwrap() else { panic!("no message") };
    assert_eq!((direct.from, &direct.payload[..]), (ann.node_id(), &b"psst"[..]));

    // Tests the opposite direction after the first link has expired, so that a new introduction is needed.
    sleep(Duration::from_secs(60)).await;
    let mut streams = ann.channel("files").streams();
    let calling = tokio::spawn(async move {
        let files = bob.channel("files");
        let mut call = timeout(INTRODUCED, files.open_stream(ann.node_id())).await.unwrap().unwrap();
        call.write_all(b"a long one").await.unwrap();
        call.finish().await.unwrap();
        bob
    });
    let mut taken = timeout(FOUND, streams.next()).await.unwrap().unwrap();
    let mut text = String::new();
    taken.read_to_string(&mut text).await.unwrap();
    assert_eq!(text, "a long one");
    calling.await.unwrap();
}

/// The link opened for the first request stays open while it is in use.
#[tokio::test(start_paused = true)]
async fn requests_through_routers_wait_for_an_introduction_once() {
    let (_network, [_hub, (_a, ann), (_b, bob)]) = apart(Features::SUPPORTED).await;
    let mut requests = bob.channel("clock").requests();
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            request.reply("noon").await.unwrap();
        }
    });
    for number in 0..30 {
        let asked = Instant::now();
        ann.channel("clock").request(bob.node_id(), "what time is it?").await.unwrap();
        let most = if number == 0 { INTRODUCED } else { Duration::from_millis(200) };
        assert!(asked.elapsed() <= most, "request {number} took {:?}", asked.elapsed());
        sleep(Duration::from_secs(3)).await;
    }
}

/// QUIC migrates the connection to the hub, which then observes Bob's new address.
#[tokio::test(start_paused = true)]
async fn a_member_is_found_after_its_router_gave_it_another_port() {
    let (network, [(_h, hub), (_a, ann), (_b, bob)]) = apart(Features::SUPPORTED).await;
    let outside: SocketAddr = "203.0.113.9:50099".parse().unwrap();
    network.put_behind_router("10.2.0.2:4000".parse().unwrap(), outside);
    sleep(Duration::from_secs(30)).await;
    let neighbors = hub.status().await.unwrap().neighbors;
    assert!(neighbors.iter().any(|neighbor| neighbor.address == outside), "{neighbors:?}");
    timeout(INTRODUCED, ann.send_direct(bob.node_id(), "psst")).await.unwrap().unwrap();
}

/// Silencing a node's private address also drops its traffic through the NAT.
#[tokio::test(start_paused = true)]
async fn a_member_behind_a_router_that_falls_silent_is_lost() {
    let (network, [(_h, hub), _ann, _bob]) = apart(Features::SUPPORTED).await;
    network.silence("10.1.0.2:4000".parse().unwrap());
    sleep(Duration::from_secs(30)).await;
    assert_eq!(hub.status().await.unwrap().neighbors.len(), 1);
}

/// Control case: shows that the other tests depend on introductions.
#[tokio::test(start_paused = true)]
async fn without_introductions_they_do_not_reach_each_other() {
    let features = Features::from_bits(Features::SUPPORTED.bits() & !Features::INTRODUCTIONS.bits());
    let (_network, [_hub, (_a, ann), (_b, bob)]) = apart(features).await;
    let sent = timeout(FOUND * 2, ann.send_direct(bob.node_id(), "psst")).await.unwrap();
    assert!(matches!(sent, Err(DirectError::Failed(DirectFailure::Unreachable))), "{sent:?}");
}
