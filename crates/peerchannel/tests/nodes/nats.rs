//! Tests of members behind NATs without port forwarding, on a simulated network in virtual time.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel::{Config, DirectError, DirectFailure, Features, Identity, IncomingDirect, Mesh, Node};
use peerchannel_simnet::{Conditions, Network};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep, timeout};

const HUB: &str = "192.0.2.1:4000";

/// Time limit for any direct message, including one that needs a new path.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts a member that links only to the publicly reachable node at `HUB`. The caller must keep the `Node`
/// alive.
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
async fn behind_two_nats(features: Features) -> (Network, [(Node, Mesh); 3]) {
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

/// Time limit for reaching a member behind a NAT by hole punching: one second of dialing its advertised
/// address, plus a few round trips.
const INTRODUCTION_TIMEOUT: Duration = Duration::from_millis(1500);

#[tokio::test(start_paused = true)]
async fn direct_messages_and_streams_cross_two_nats() {
    let (_network, [_hub, (_a, ann), (_b, bob)]) = behind_two_nats(Features::SUPPORTED).await;
    let neighbors = ann.status().await.unwrap().neighbors.len();
    assert_eq!(neighbors, 1, "the hub");
    let mut inbox = bob.directs();
    timeout(INTRODUCTION_TIMEOUT, ann.send_direct(bob.node_id(), "psst")).await.unwrap().unwrap();
    let IncomingDirect::Direct(direct) = inbox.next().await.unwrap() else { panic!("no message") };
    assert_eq!((direct.from, &direct.payload[..]), (ann.node_id(), &b"psst"[..]));

    // Tests the opposite direction after the first link has expired, so that a new introduction is needed.
    sleep(Duration::from_secs(60)).await;
    let mut streams = ann.channel("files").streams();
    let calling = tokio::spawn(async move {
        let files = bob.channel("files");
        let mut call =
            timeout(INTRODUCTION_TIMEOUT, files.open_stream(ann.node_id())).await.unwrap().unwrap();
        call.write_all(b"a long one").await.unwrap();
        call.finish().await.unwrap();
        bob
    });
    let mut taken = timeout(DIRECT_TIMEOUT, streams.next()).await.unwrap().unwrap();
    let mut text = String::new();
    taken.read_to_string(&mut text).await.unwrap();
    assert_eq!(text, "a long one");
    calling.await.unwrap();
}

/// The link opened for the first request stays open while it is in use.
#[tokio::test(start_paused = true)]
async fn requests_across_nats_need_one_introduction() {
    let (_network, [_hub, (_a, ann), (_b, bob)]) = behind_two_nats(Features::SUPPORTED).await;
    let mut requests = bob.channel("clock").requests();
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            request.reply("noon").await.unwrap();
        }
    });
    for number in 0..30 {
        let asked = Instant::now();
        ann.channel("clock").request(bob.node_id(), "what time is it?").await.unwrap();
        let most = if number == 0 { INTRODUCTION_TIMEOUT } else { Duration::from_millis(200) };
        assert!(asked.elapsed() <= most, "request {number} took {:?}", asked.elapsed());
        sleep(Duration::from_secs(3)).await;
    }
}

/// After Bob's NAT assigns him a new address, QUIC migrates his connection to the public hub node. The hub
/// thereby learns the new address.
#[tokio::test(start_paused = true)]
async fn member_is_reachable_after_nat_rebinding() {
    let (network, [(_h, hub), (_a, ann), (_b, bob)]) = behind_two_nats(Features::SUPPORTED).await;
    let outside: SocketAddr = "203.0.113.9:50099".parse().unwrap();
    network.put_behind_router("10.2.0.2:4000".parse().unwrap(), outside);
    sleep(Duration::from_secs(30)).await;
    let neighbors = hub.status().await.unwrap().neighbors;
    assert!(neighbors.iter().any(|neighbor| neighbor.address == outside), "{neighbors:?}");
    timeout(INTRODUCTION_TIMEOUT, ann.send_direct(bob.node_id(), "psst")).await.unwrap().unwrap();
}

/// The test drops all traffic of a node's private address, which includes its traffic through the NAT.
#[tokio::test(start_paused = true)]
async fn silent_member_behind_nat_is_disconnected() {
    let (network, [(_h, hub), _ann, _bob]) = behind_two_nats(Features::SUPPORTED).await;
    network.silence("10.1.0.2:4000".parse().unwrap());
    sleep(Duration::from_secs(30)).await;
    assert_eq!(hub.status().await.unwrap().neighbors.len(), 1);
}

/// Control case: shows that the other tests in this file pass only because of introductions.
#[tokio::test(start_paused = true)]
async fn peers_behind_nats_are_unreachable_without_introductions() {
    let features = Features::from_bits(Features::SUPPORTED.bits() & !Features::INTRODUCTIONS.bits());
    let (_network, [_hub, (_a, ann), (_b, bob)]) = behind_two_nats(features).await;
    let sent = timeout(DIRECT_TIMEOUT * 2, ann.send_direct(bob.node_id(), "psst")).await.unwrap();
    assert!(matches!(sent, Err(DirectError::Failed(DirectFailure::Unreachable))), "{sent:?}");
}
