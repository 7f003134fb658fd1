//! A benchmark of what rights and sealing cost in throughput. Two members with limited rights are compared with two
//! that have all rights, and with two that also seal their channel.
//!
//! The meshes take turns on loopback, and each result is the median of the ratios within a round.
#![allow(missing_docs, clippy::unwrap_used, clippy::print_stdout)]

use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;
use peerchannel::security::{Invitee, create_sealed_mesh};
use peerchannel::{Channel, MemberName, Mesh, Subscription};

/// The sizes of a message, and how many a run sends.
const WORKLOADS: [(usize, u32); 2] = [(256, 100_000), (16 << 10, 5_000)];

/// Each round starts new meshes, because a pair of nodes keeps its luck with memory layout and congestion control.
const ROUNDS: usize = 60;

/// The name, rights and sealed pattern of each mesh.
const MESHES: [(&str, &str, Option<&str>); 3] =
    [("all rights", "all", None), ("limited", LIMITED, None), ("sealed", LIMITED, Some("sensors/#"))];

/// The least ratio of each later mesh to the one before it.
const TARGETS: [f64; 2] = [0.97, 0.85];

/// The rights of a typical device. The channel matches the last pattern of each kind.
const LIMITED: &str =
    "publish:alarms/7/# publish:logs/+/7 publish:sensors/7/# read:cmd/7/# read:config/+ read:sensors/#";

struct Pair {
    channel: Channel,
    subscription: Subscription,
}

impl Pair {
    async fn new(rights: &str, sealed: Option<&str>) -> Self {
        let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
        let credential = create_sealed_mesh("bench", "owner", sealed.map(|it| it.parse().unwrap())).unwrap();
        let owner = Mesh::join("bench").member(credential);
        let owner = owner.listen(loopback).resolver("none").await.unwrap();
        let enroll = async |name| {
            let invitee = Invitee::new(MemberName::new(name).unwrap(), rights.parse().unwrap());
            let invitation = owner.invite_member(invitee).await.unwrap();
            Mesh::join_ticket(invitation.ticket()).listen(loopback).await.unwrap()
        };
        let (publisher, subscriber) = (enroll("publisher").await, enroll("subscriber").await);
        let [channel, other] = [&publisher, &subscriber].map(|mesh| mesh.channel("sensors/7/temperature"));
        let subscription = other.subscribe().lossless();
        subscriber.wait_members().await.unwrap();
        owner.leave().await;
        publisher.wait_online().await.unwrap();
        Self { channel, subscription }
    }

    /// Returns the deliveries per second.
    async fn run(&mut self, (size, messages): (usize, u32)) -> f64 {
        let (channel, began) = (self.channel.clone(), Instant::now());
        let publishing = tokio::spawn(async move {
            let payload = Bytes::from(vec![7; size]);
            for _ in 0..messages {
                channel.publish(payload.clone()).await.unwrap();
            }
        });
        for _ in 0..messages {
            self.subscription.next().await.unwrap().message().unwrap();
        }
        publishing.await.unwrap();
        f64::from(messages) / began.elapsed().as_secs_f64()
    }
}

async fn compare(workload: (usize, u32)) {
    let mut rounds = Vec::new();
    for round in 0..ROUNDS {
        let mut rates = [0.0; MESHES.len()];
        for turn in 0..MESHES.len() {
            let index = (round + turn) % MESHES.len();
            let mut pair = Pair::new(MESHES[index].1, MESHES[index].2).await;
            // Fill the retention, and open the congestion window.
            pair.run(workload).await;
            rates[index] = pair.run(workload).await;
        }
        rounds.push(rates);
    }
    let quartiles = |value: &dyn Fn(&[f64; 3]) -> f64| {
        let mut values: Vec<_> = rounds.iter().map(value).collect();
        values.sort_by(f64::total_cmp);
        [1, 2, 3].map(|quarter| values[quarter * ROUNDS / 4])
    };
    for (index, (name, ..)) in MESHES.iter().enumerate() {
        print!("{} B, {name}: {:.0} deliveries/s", workload.0, quartiles(&|rates| rates[index])[1]);
        if let Some(before) = index.checked_sub(1) {
            let [low, median, high] = quartiles(&|rates| rates[index] / rates[before]);
            print!(
                ", ratio {median:.3} (quartiles {low:.3} and {high:.3}); target: at least {}",
                TARGETS[before]
            );
        }
        println!();
    }
}

fn main() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    WORKLOADS.into_iter().for_each(|workload| runtime.block_on(compare(workload)));
}
