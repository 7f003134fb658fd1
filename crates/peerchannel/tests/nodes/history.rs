//! Tests of subscriptions that begin with history.

use std::time::Duration;

use peerchannel::resolver::{BoxFuture, Found, MeshKey, Resolver, ResolverError};
use peerchannel::{Config, Cursor, History, HistoryError, Incoming, Join, Mesh, Message, Subscription};
use peerchannel_simnet::{Conditions, Network};
use tokio::sync::watch;

use crate::common::{join, next_message, pair, within};

/// A resolver that withholds its answer until `wait` becomes true.
#[derive(Debug)]
struct GatedResolver {
    found: Found,
    wait: watch::Receiver<bool>,
}

impl Resolver for GatedResolver {
    fn resolve(&self, _: MeshKey, _: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        let mut wait = self.wait.clone();
        Box::pin(async move {
            let _ = wait.wait_for(|may| *may).await;
            Ok(vec![self.found.clone()])
        })
    }

    fn describe(&self) -> String {
        "somebody who is late".into()
    }
}

async fn publish(mesh: &Mesh, numbers: std::ops::Range<u32>) {
    let mut last = None;
    for number in numbers {
        last = Some(mesh.channel("log").publish(number.to_string()).await.unwrap());
    }
    within(last.unwrap().committed()).await.unwrap();
}

/// Reads `count` messages, and returns the number and history flag of each.
async fn read(inbox: &mut Subscription, count: usize) -> Vec<(u32, bool)> {
    let mut seen = Vec::new();
    for _ in 0..count {
        let message: Message = next_message(inbox).await;
        seen.push((message.text().parse().unwrap(), message.history));
    }
    seen
}

fn numbered(numbers: std::ops::Range<u32>, history: bool) -> Vec<(u32, bool)> {
    numbers.map(|number| (number, history)).collect()
}

/// Starts two members on a simulated network with a delay of 5 ms.
async fn simulated_pair() -> (Network, Mesh, Mesh) {
    let network = Network::new(1, Conditions::default(), |_, _| Duration::from_millis(5));
    let (ann, bob) = (simulated(&network, 1).await.unwrap(), simulated(&network, 2).await.unwrap());
    within(ann.wait_online()).await.unwrap();
    (network, ann, bob)
}

/// Prepares a node at address `10.0.0.host`, whose resolver returns the address of host number `host - 1`.
fn simulated(network: &Network, host: u8) -> Join {
    Mesh::join("history")
        .open()
        .socket(network.socket(([10, 0, 0, host], 1).into()))
        .resolver(format!("static:10.0.0.{}:1", host - 1))
}

/// Joins after a delay that exceeds any message's transit time. Without the delay, a message published
/// shortly before the join could be delivered as new (docs/protocol.md section 4.16). On a real clock, the
/// delay needed depends on the machine's load.
async fn join_late(join: Join) -> Mesh {
    tokio::time::sleep(Duration::from_secs(1)).await;
    join.await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn late_joiner_gets_history_then_live_messages() {
    let (network, ann, _bob) = simulated_pair().await;
    publish(&ann, 0..20).await;
    let cid = join_late(simulated(&network, 3)).await;
    let mut inbox = within(cid.channel("log").subscribe().history(History::Last(5))).await.unwrap();
    assert_eq!(read(&mut inbox, 5).await, numbered(15..20, true));
    publish(&ann, 20..25).await;
    assert_eq!(read(&mut inbox, 5).await, numbered(20..25, false));
    // The publisher also gets the history, with its messages flagged as its own.
    let mut own =
        ann.channel("log").subscribe().history(History::Since(Duration::from_secs(600))).await.unwrap();
    let first = next_message(&mut own).await;
    assert!(first.own && first.history && first.text() == "0");
    assert_eq!(read(&mut own, 24).await, numbered(1..25, true));
}

#[tokio::test(start_paused = true)]
async fn own_messages_after_subscribing_are_no_history() {
    // The node's later messages are spread over the replay, or are a burst that must not displace the history.
    for (pause, count, due) in [(Duration::from_millis(10), 1000, 0..11), (Duration::ZERO, 5, 6..10)] {
        let (network, ann, _bob) = simulated_pair().await;
        publish(&ann, 0..10).await;
        let cid = join_late(simulated(&network, 3)).await;
        let log = cid.channel("log");
        log.publish("10").await.unwrap();
        let mut inbox = within(log.subscribe().history(History::Last(count))).await.unwrap();
        for number in 100..200 {
            log.publish(number.to_string()).await.unwrap();
            tokio::time::sleep(pause).await;
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        publish(&ann, 11..12).await;
        let mut seen = Vec::new();
        while seen.last() != Some(&(11, false)) {
            seen.extend(read(&mut inbox, 1).await);
        }
        // The wall clock barely moves in virtual time, so either publisher's messages may count as the last ones.
        assert!(numbered(due, true).iter().all(|message| seen.contains(message)), "{seen:?}");
        assert!(seen.iter().all(|(number, _)| *number <= 11), "{seen:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn own_value_right_after_subscribing_leaves_its_key_with_a_value() {
    let (network, ann, _bob) = simulated_pair().await;
    within(ann.channel("log").publish_keyed("key", "0").await.unwrap().committed()).await.unwrap();
    let cid = join_late(simulated(&network, 3)).await;
    let mut values = within(cid.channel("log").subscribe().history(History::Latest)).await.unwrap();
    cid.channel("log").publish_keyed("key", "1").await.unwrap();
    assert_eq!(next_message(&mut values).await.key, "key");
}

#[tokio::test(start_paused = true)]
async fn history_is_complete_if_the_first_neighbor_joined_late() {
    for history in [History::Last(5), History::Since(Duration::from_secs(600)), History::Latest] {
        // The newcomer is near its seed, and far from the members that have the messages.
        let host = |address: std::net::SocketAddr| address.to_string();
        let delay = move |from, to| {
            let is_near = [from, to].map(host).iter().all(|host| host.as_str() >= "10.0.0.3");
            Duration::from_millis(if is_near { 1 } else { 80 })
        };
        let network = Network::new(1, Conditions::default(), delay);
        let (ann, _bob) = (simulated(&network, 1).await.unwrap(), simulated(&network, 2).await.unwrap());
        let value = ann.channel("log").publish_keyed("key", "0").await.unwrap();
        within(value.committed()).await.unwrap();
        let seed = join_late(simulated(&network, 3)).await;
        within(seed.wait_members()).await.unwrap();
        let newcomer = join_late(simulated(&network, 4)).await;
        let mut inbox = within(newcomer.channel("log").subscribe().history(history)).await.unwrap();
        assert_eq!(read(&mut inbox, 1).await, numbered(0..1, true));
    }
}

/// Returns the first item in the history of a newcomer that is `distance` away from all members that have it.
///
/// A chain of `gateways` members that have joined later leads to them.
async fn first_item_from_distant_members(distance: Duration, gateways: u8) -> Incoming {
    let delay = move |from: std::net::SocketAddr, to: std::net::SocketAddr| {
        let [from, to] = [from, to].map(|address| match address.ip() {
            std::net::IpAddr::V4(ip) => ip.octets()[3].max(2),
            std::net::IpAddr::V6(_) => 0,
        });
        if from.abs_diff(to) > 1 { distance } else { Duration::from_millis(1) }
    };
    let network = Network::new(1, Conditions::default(), delay);
    let (ann, _bob) = (simulated(&network, 1).await.unwrap(), simulated(&network, 2).await.unwrap());
    publish(&ann, 0..1).await;
    let mut chain = Vec::new();
    for host in 3..3 + gateways {
        let gateway = join_late(simulated(&network, host)).await;
        within(gateway.wait_members()).await.unwrap();
        chain.push(gateway);
    }
    let newcomer = join_late(simulated(&network, 3 + gateways)).await;
    let mut inbox = within(newcomer.channel("log").subscribe().history(History::Last(5))).await.unwrap();
    tokio::time::timeout(Duration::from_secs(60), inbox.next()).await.unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn history_comes_from_a_slow_or_unreachable_member_that_joined_before_all_custodians() {
    for distance in [Duration::from_millis(700), Duration::from_secs(3600)] {
        let item = first_item_from_distant_members(distance, 1).await;
        assert!(matches!(&item, Incoming::Message(message) if message.text() == "0"), "{item:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn history_is_reported_as_incomplete_if_no_older_member_answers() {
    let item = first_item_from_distant_members(Duration::from_secs(3600), 2).await;
    assert!(matches!(item, Incoming::Incomplete(_)), "{item:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn subscription_resumes_from_cursor_after_restart() {
    let (ann, bob) = pair("cursor").await;
    let mut inbox = bob.channel("log").subscribe().history(History::Last(0)).await.unwrap();
    publish(&ann, 0..10).await;
    assert_eq!(read(&mut inbox, 7).await, numbered(0..7, false));
    let stored = inbox.cursor().unwrap().to_string();
    within(bob.leave()).await;
    publish_alone(&ann, 10..20).await;
    // Buffered messages arrive with the first link, so discovery is delayed until the subscription exists.
    let (subscribed, wait) = watch::channel(false);
    let found = Found { node: Some(ann.node_id()), addresses: vec![ann.local_address()] };
    let bob = join("cursor").name("bob").custom_resolver(GatedResolver { found, wait }).await.unwrap();
    let cursor: Cursor = stored.parse().unwrap();
    let inbox = bob.channel("log").subscribe().history(History::From(cursor.clone()));
    let mut inbox = within(inbox).await.unwrap();
    assert_eq!(inbox.cursor(), Some(cursor), "nothing was read yet");
    subscribed.send(true).unwrap();
    assert_eq!(read(&mut inbox, 3).await, numbered(7..10, true));
    // These were published while Ann had no neighbor, so they arrive as new messages.
    assert_eq!(read(&mut inbox, 10).await, numbered(10..20, false));
    publish(&ann, 20..21).await;
    assert_eq!(read(&mut inbox, 1).await, numbered(20..21, false));
}

/// Publishes without waiting for a commit, since there is no peer to acknowledge.
async fn publish_alone(mesh: &Mesh, numbers: std::ops::Range<u32>) {
    for number in numbers {
        mesh.channel("log").publish(number.to_string()).await.unwrap();
    }
}

#[tokio::test]
async fn subscriber_gets_an_error_or_a_loss_report_if_history_is_unavailable() {
    let mesh = join("alone").await.unwrap();
    assert!(mesh.channel("a").subscribe().cursor().is_none(), "it did not begin with history");
    let all = mesh.subscribe_all().history(History::Last(1)).await;
    assert_eq!(all.unwrap_err(), HistoryError::AllChannels);
    // While the node is alone, the subscription waits for a peer that may have history.
    let mut waiting = mesh.channel("a").subscribe().history(History::Last(1)).await.unwrap();
    assert!(waiting.try_next().is_none());
    mesh.leave().await;
    let Some(Incoming::Incomplete(report)) = within(waiting.next()).await else { panic!("not told") };
    assert_eq!(report.reason, peerchannel::IncompleteReason::HistoryUnanswered);
    assert!(within(waiting.next()).await.is_none());
    let left = mesh.channel("a").subscribe().history(History::Last(1)).await;
    assert!(matches!(left, Err(HistoryError::Left(_))));
}

async fn set_values(mesh: &Mesh, count: u32) {
    for key in 0..count {
        let published = mesh.channel("log").publish_keyed(key.to_string(), vec![0; 1000]).await.unwrap();
        within(published.committed()).await.unwrap();
    }
}

/// A cursor taken while the latest values are still being read would skip the remaining values on resuming,
/// so the subscription must not return one.
#[tokio::test(flavor = "multi_thread")]
async fn cursor_is_none_while_listing_latest_values() {
    let (ann, bob) = pair("values").await;
    set_values(&ann, 3).await;
    let mut inbox = bob.channel("log").subscribe().history(History::Latest).await.unwrap();
    for _ in 0..3 {
        assert_eq!(inbox.cursor(), None);
        next_message(&mut inbox).await;
    }
    assert!(inbox.cursor().is_some());
}

#[tokio::test(start_paused = true)]
async fn reader_gets_all_latest_values_even_if_they_exceed_its_queue_size() {
    let (network, ann, _bob) = simulated_pair().await;
    set_values(&ann, 40).await;
    let mut config = Config::default();
    config.subscription_bytes = 40_000;
    let cid = join_late(simulated(&network, 3).config(config)).await;
    let mut inbox = cid.channel("log").subscribe().history(History::Latest).await.unwrap();
    for key in (0..40).map(|key| key.to_string()).collect::<std::collections::BTreeSet<_>>() {
        assert_eq!(next_message(&mut inbox).await.key_text(), key);
    }
}

#[tokio::test(start_paused = true)]
async fn last_messages_are_complete_while_new_ones_keep_arriving() {
    for pattern in ["log", "+"] {
        let (network, ann, _bob) = simulated_pair().await;
        publish(&ann, 0..100).await;
        let ticker = tokio::spawn(async move {
            for number in 100..3000_u32 {
                ann.channel("log").publish(number.to_string()).await.unwrap();
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        });
        let cy = join_late(simulated(&network, 3)).await;
        let inbox = if pattern == "log" {
            cy.channel("log").subscribe()
        } else {
            cy.subscribe_matching(pattern).unwrap()
        };
        let mut inbox = inbox.history(History::Last(50)).await.unwrap();
        let seen = read(&mut inbox, 100).await;
        let first = seen[0].0;
        let expected = [numbered(first..first + 50, true), numbered(first + 50..first + 100, false)];
        assert_eq!(seen, expected.concat(), "{pattern}");
        ticker.abort();
    }
}
