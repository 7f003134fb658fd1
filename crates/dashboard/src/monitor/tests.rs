//! Tests of the dashboard's monitor loop, with complete nodes on a simulated network in virtual time.

mod archives;

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel::{Config, Join, PathKind, Role};
use peerchannel_simnet::{Conditions, Network};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::*;
use crate::topology::{Member, MemberState, ReportState};

struct World {
    network: Network,
    nodes: u8,
    updates: watch::Receiver<Option<Arc<Update>>>,
    observer: Mesh,
    dismiss: mpsc::Sender<String>,
}

fn address(node: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, node], 4000))
}

fn join(network: &Network, node: u8, name: &str) -> Join {
    let join = Mesh::join("m").open().name(name).socket(network.socket(address(node)));
    join.resolver(format!("static:{}", address(1)))
}

impl World {
    async fn new() -> Self {
        Self::with_observer(Config::default()).await
    }

    async fn with_observer(config: Config) -> Self {
        let network = Network::new(1, Conditions::default(), |_, _| Duration::from_millis(10));
        let observer = join(&network, 1, "observer").config(config).role(Role::Transient).await.unwrap();
        let (sender, updates) = watch::channel(None);
        let (dismiss, dismissals) = mpsc::channel(1);
        tokio::spawn(monitor(observer.clone(), sender, dismissals));
        Self { network, nodes: 1, updates, observer, dismiss }
    }

    fn join(&mut self, name: &str) -> Join {
        self.nodes += 1;
        join(&self.network, self.nodes, name)
    }

    async fn members<const N: usize>(&mut self, names: [&str; N]) -> [Mesh; N] {
        let mut members = Vec::new();
        for name in names {
            members.push(self.join(name).await.unwrap());
        }
        let count = usize::from(self.nodes);
        self.until(|update| update.topology.links.len() == count * (count - 1) / 2).await;
        members.try_into().unwrap()
    }

    async fn until(&mut self, holds: impl Fn(&Update) -> bool) -> Arc<Update> {
        let found = self.updates.wait_for(|update| update.as_deref().is_some_and(&holds));
        let found = timeout(Duration::from_secs(300), found).await.map(|update| update.unwrap().clone());
        found.unwrap_or_else(|_| panic!("timed out at {:#?}", self.updates.borrow())).unwrap()
    }

    async fn logged(&mut self, text: &str) -> Arc<Update> {
        self.until(|update| update.events.iter().any(|event| event.text.starts_with(text))).await
    }
}

fn named<'a>(topology: &'a Topology, name: &str) -> Option<&'a Member> {
    topology.members.iter().find(|member| member.name.as_str() == name)
}

#[tokio::test(start_paused = true)]
async fn monitor_reports_the_traffic_rates_of_links_and_channels() {
    let mut world = World::new().await;
    let [ann, bob] = world.members(["ann", "bob"]).await;
    let (channel, _inbox) = (ann.channel("c"), bob.channel("c").subscribe());
    tokio::spawn(async move {
        for _ in 0..1000 {
            channel.publish(vec![b'x'; 1000]).await.unwrap();
            sleep(Duration::from_millis(100)).await;
        }
    });
    let update =
        world.until(|update| update.traffic.channels.iter().any(|channel| channel.messages > 50)).await;
    let channel = &update.traffic.channels[0];
    assert!(
        channel.name == "c" && (9.0..=11.0).contains(&channel.rate) && channel.publishers == 1,
        "{channel:?}"
    );

    let topology = Topology::of(&world.observer, Duration::from_secs(10)).await.unwrap();
    let rates = named(&topology, "ann").unwrap().diagnostics.as_ref().unwrap().rates.unwrap();
    assert!((9.0..=11.0).contains(&rates.published), "{rates:?}");
    let ends = [ann.node_id(), bob.node_id()];
    let link = topology.links.iter().find(|link| ends.contains(&link.a) && ends.contains(&link.b)).unwrap();
    let (sent, returned) =
        if link.a == ends[0] { (link.a_to_b, link.b_to_a) } else { (link.b_to_a, link.a_to_b) };
    assert!(sent.unwrap() > 9000.0 && returned.unwrap() < 3000.0, "{link:?}");
    assert!(link.path == PathKind::Direct && (20.0..30.0).contains(&link.rtt_ms), "{link:?}");
}

#[tokio::test(start_paused = true)]
async fn crashed_member_becomes_unreachable_then_failed_then_removed() {
    let mut world = World::new().await;
    let [_ann, _bob, cleo] = world.members(["ann", "bob", "cleo"]).await;
    world.network.silence(address(2));
    let ann = |update: &Update| named(&update.topology, "ann").map(|ann| (ann.status, ann.data));
    world.until(|update| ann(update) == Some((MemberState::Alive, ReportState::Unreachable))).await;
    world.until(|update| ann(update).is_some_and(|(status, _)| status == MemberState::Failed)).await;
    let update = world.until(|update| ann(update).is_none()).await;
    assert_eq!((update.topology.links.len(), update.topology.partitions), (3, 1));

    cleo.leave().await;
    let _dan = world.join("dan").await.unwrap();
    let update = world.logged("dan joined").await;
    let last: Vec<_> = update.events.iter().rev().take(3).map(|event| event.text.as_str()).collect();
    assert_eq!(last, ["dan joined", "cleo left", "ann failed"]);
}

#[tokio::test(start_paused = true)]
async fn healed_partition_is_logged_when_members_return_together() {
    let mut world = World::new().await;
    let _members = world.members(["ann", "bob", "cleo", "dan"]).await;
    [2, 3].into_iter().for_each(|node| world.network.silence(address(node)));
    world.logged("2 members failed together").await;
    [2, 3].into_iter().for_each(|node| world.network.restore(address(node)));
    world.logged("ann is reachable again").await;
    world.logged("a partition healed: 2 members are back").await;
    let reports =
        |update: &Update| update.topology.members.iter().filter(|m| m.data == ReportState::Ok).count();
    world.until(|update| reports(update) == 5 && update.topology.links.len() == 10).await;
}

#[tokio::test(start_paused = true)]
async fn links_of_non_reporting_member_come_from_its_peers() {
    let mut world = World::new().await;
    let mut config = Config::default();
    config.diagnostics = false;
    let _private = world.join("private").config(config).await.unwrap();
    let _ann = world.members(["ann"]).await;
    let topology = Topology::of(&world.observer, Duration::from_secs(10)).await.unwrap();
    let private = named(&topology, "private").unwrap();
    assert_eq!((private.data, &private.diagnostics), (ReportState::Disabled, &None));
    assert_eq!((topology.links.len(), topology.partitions), (3, 1));
}

#[tokio::test(start_paused = true)]
async fn stalled_subscriber_is_marked_slow_until_it_reads() {
    let mut world = World::new().await;
    let mut config = Config::default();
    config.subscription_items = 10;
    let bob = world.join("bob").config(config).await.unwrap();
    let mut inbox = bob.channel("c").subscribe();
    let [ann] = world.members(["ann"]).await;
    for _ in 0..30 {
        ann.channel("c").publish("x").await.unwrap();
    }
    let update = world.logged("bob is slow: its application").await;
    assert_eq!(named(&update.topology, "ann").unwrap().slow, None);
    while inbox.try_next().is_some() {}
    world.until(|update| named(&update.topology, "bob").unwrap().slow.is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn busy_channels_do_not_push_a_quiet_one_out_of_the_message_sample() {
    let mut world = World::new().await;
    let [ann] = world.members(["ann"]).await;
    ann.channel("quiet").publish("needle").await.unwrap();
    for number in 0..3000 {
        ann.channel(format!("busy/{}", number % 30)).publish("hay").await.unwrap();
    }
    let counted =
        |update: &Update| update.traffic.channels.iter().map(|channel| channel.messages).sum::<u64>();
    let update = world.until(|update| counted(update) == 3001).await;
    assert_eq!(update.messages.len(), 200);
    assert!(update.messages.iter().any(|message| message.text == "needle"));

    let mut seen = Seen::default();
    let mut next_page = || {
        serde_json::from_str::<Value>(
            &update.json_after(&mut seen, &GroupList::default(), &[], false).unwrap(),
        )
        .unwrap()
    };
    assert_eq!(next_page()["messages"].as_array().unwrap().len(), 200);
    let again = next_page();
    assert_eq!(
        (&again["messages"], &again["events"]),
        (&Value::Array(Vec::new()), &Value::Array(Vec::new()))
    );

    for number in 0..300 {
        ann.channel(format!("many/{number}")).publish("x").await.unwrap();
    }
    world.until(|update| update.traffic.channels.len() == 256).await;
    sleep(Duration::from_secs(70)).await;
    ann.channel("late").publish("x").await.unwrap();
    world.until(|update| update.traffic.channels.iter().any(|channel| channel.name == "late")).await;
}

#[tokio::test(start_paused = true)]
async fn topology_snapshot_includes_a_member_that_joins_while_it_is_taken() {
    let mut world = World::new().await;
    let _ann = world.members(["ann"]).await;
    let late = world.join("late");
    let (topology, _late) = tokio::join!(Topology::of(&world.observer, Duration::from_secs(10)), async {
        sleep(Duration::from_millis(500)).await;
        late.await.unwrap()
    });
    assert_eq!(named(&topology.unwrap(), "late").unwrap().data, ReportState::Ok);
}

#[tokio::test(start_paused = true)]
async fn reachable_member_without_links_is_shown_as_a_separate_partition() {
    // Without referrals, the observer and Bob link only to Ann.
    let mut config = Config::default();
    (config.mesh.full_mesh_members_max, config.mesh.referrals) = (1, false);
    let mut world = World::with_observer(config.clone()).await;
    let [ann] = world.members(["ann"]).await;
    let bob = Mesh::join("m").open().name("bob").config(config).socket(world.network.socket(address(9)));
    let bob = bob.resolver(format!("static:{}", ann.local_address())).await.unwrap();
    world.until(|update| named(&update.topology, "bob").is_some_and(|bob| bob.partition == Some(0))).await;

    ann.ban(bob.node_id(), Duration::from_secs(600)).await.unwrap();
    let update = world.until(|update| update.topology.partitions == 2).await;
    let partition = |name| named(&update.topology, name).unwrap().partition;
    assert_eq!(["observer", "ann", "bob"].map(partition), [0, 0, 1].map(Some));
}
