//! Tests of leaving a mesh: how peers learn of it, and what the leaving node reports.

use std::time::Duration;

use peerchannel::{Events, FilterView, Identity, Incoming, MemberLoss, Mesh, MeshEvent, Node, Role, Verdict};
use peerchannel_simnet::{Conditions, Network};
use tokio::time::{Instant, sleep, timeout};

const ANN: &str = "192.0.2.1:4000";
const BOB: &str = "192.0.2.2:4000";

/// Time limit for a neighbor to learn that a member has left.
const LEAVE_NOTICE_MAX: Duration = Duration::from_secs(1);

async fn member(network: &Network, name: &str, at: &str) -> (Node, Mesh) {
    let identity = Identity::from_seed(&[name.as_bytes()[0]; 32]);
    let socket = network.socket(at.parse().unwrap());
    let node = Node::options().identity_key(identity).socket(socket).start().await.unwrap();
    let mesh = node.join("home").open().name(name).resolver(format!("static:{ANN}")).await.unwrap();
    (node, mesh)
}

/// Waits for the only other member to leave or fail, and returns the time and the reason. Returns `None` if
/// that member was never reported as up.
async fn departure(events: &mut Events) -> Option<(Instant, MemberLoss)> {
    let mut is_there = false;
    // A failure would be detected within ten seconds.
    while let Ok(Some(event)) = timeout(Duration::from_secs(20), events.next()).await {
        match event {
            MeshEvent::MemberUp { .. } => is_there = true,
            MeshEvent::MemberDown { reason, .. } => return Some((Instant::now(), reason)),
            _ => {}
        }
    }
    assert!(!is_there, "a member that left is still there");
    None
}

/// Covers the moment at which Ann has accepted Bob's link but Bob has not yet received the reply.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn member_that_leaves_during_link_setup_is_not_reported_as_failed() {
    let mut departures = 0;
    for wait in (0..400).step_by(10).map(Duration::from_millis) {
        let network = Network::new(1, Conditions::default(), |_, _| Duration::from_millis(40));
        let (_ann_node, ann) = member(&network, "ann", ANN).await;
        let mut events = ann.events();
        let (_bob_node, bob) = member(&network, "bob", BOB).await;
        sleep(wait).await;
        let left = Instant::now();
        let (departure, ()) = tokio::join!(departure(&mut events), bob.leave());
        if let Some((at, reason)) = departure {
            departures += 1;
            assert_eq!(reason, MemberLoss::Left, "{wait:?} after he came");
            assert!(at - left <= LEAVE_NOTICE_MAX, "{wait:?} after he came: known {:?} later", at - left);
        }
    }
    assert!(departures > 0);
}

/// The peer receives three things at once: the published message, the notice that the publisher leaves, and
/// the reply to `Connect`. The message must be delivered regardless of which node dialed.
#[tokio::test(start_paused = true)]
async fn message_sent_just_before_leave_arrives() {
    for first_leaves in [true, false] {
        let network = Network::new(1, Conditions::default(), |_, _| Duration::from_millis(40));
        let (_ann_node, ann) = member(&network, "ann", ANN).await;
        let (_bob_node, bob) = member(&network, "bob", BOB).await;
        let (leaves, stays) = if first_leaves { (ann, bob) } else { (bob, ann) };
        let mut inbox = stays.subscribe_all();
        leaves.wait_online().await.unwrap();
        leaves.channel("c").publish_hop_limited(1, "bye").await.unwrap();
        leaves.leave().await;
        let got = timeout(LEAVE_NOTICE_MAX, inbox.next()).await;
        assert!(matches!(got, Ok(Some(Incoming::Message(_)))), "the dialed node leaves: {first_leaves}");
    }
}

/// The test blocks the driver in a propagation filter to simulate a stopped process. The stall outlasts both
/// the leave timeout and the grace period after it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving_node_reports_uncommitted_messages_even_if_its_driver_stalls() {
    const LEAVE: Duration = Duration::from_millis(500);
    let join = || Mesh::join("home").open().role(Role::Transient).listen(([127, 0, 0, 1], 0).into());
    let ann = join().resolver("none").await.unwrap();
    let bob = join().resolver(format!("static:{}", ann.local_address())).await.unwrap();
    bob.wait_members().await.unwrap();
    ann.channel("c").publish("no custodian takes this").await.unwrap();
    let stall = |_: &FilterView<'_>| {
        std::thread::sleep(3 * LEAVE);
        Verdict::LocalAndRemote
    };
    ann.channel("stall").set_filter(stall).await.unwrap();
    let stall_ann = async {
        sleep(LEAVE / 5).await;
        bob.channel("stall").publish_hop_limited(1, "now").await.unwrap();
    };
    let (left, ()) = tokio::join!(ann.leave_within(LEAVE), stall_ann);
    assert_eq!(left.unwrap_err().uncommitted, 1);
}
