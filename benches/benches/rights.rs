//! A benchmark of what rights cost in throughput: two members with limited rights against two with all rights.
//!
//! The two meshes take turns on loopback, and the result is the median of the ratios of adjacent runs.
#![allow(missing_docs, clippy::unwrap_used, clippy::print_stdout)]

use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;
use peerchannel::security::{Invitee, create_mesh};
use peerchannel::{Channel, MemberName, Mesh, Subscription};

const MESSAGES: u32 = 200_000;
const ROUNDS: usize = 31;
const TARGET: f64 = 0.97;

/// The rights of a typical device. The channel matches the last pattern of each kind.
const LIMITED: &str =
    "publish:alarms/7/# publish:logs/+/7 publish:sensors/7/# read:cmd/7/# read:config/+ read:sensors/#";

struct Pair {
    channel: Channel,
    subscription: Subscription,
}

impl Pair {
    async fn new(rights: &str) -> Self {
        let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
        let owner = Mesh::join("bench").member(create_mesh("bench", "owner").unwrap());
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
        Self { channel, subscription }
    }

    /// Returns the deliveries per second.
    async fn run(&mut self) -> f64 {
        let (channel, began) = (self.channel.clone(), Instant::now());
        let publishing = tokio::spawn(async move {
            let payload = Bytes::from(vec![7; 256]);
            for _ in 0..MESSAGES {
                channel.publish(payload.clone()).await.unwrap();
            }
        });
        for _ in 0..MESSAGES {
            self.subscription.next().await.unwrap().message().unwrap();
        }
        publishing.await.unwrap();
        f64::from(MESSAGES) / began.elapsed().as_secs_f64()
    }
}

async fn compare() {
    let (mut all, mut limited) = (Pair::new("all").await, Pair::new(LIMITED).await);
    let mut rounds = Vec::new();
    for round in 0..ROUNDS {
        rounds.push(if round % 2 == 0 {
            (all.run().await, limited.run().await)
        } else {
            let limited = limited.run().await;
            (all.run().await, limited)
        });
    }
    let quartiles = |value: fn(&(f64, f64)) -> f64| {
        let mut values: Vec<_> = rounds.iter().map(value).collect();
        values.sort_by(f64::total_cmp);
        [1, 2, 3].map(|quarter| values[quarter * ROUNDS / 4])
    };
    println!("all rights: {:.0} deliveries/s", quartiles(|(all, _)| *all)[1]);
    println!("limited:    {:.0} deliveries/s", quartiles(|(_, limited)| *limited)[1]);
    let [low, median, high] = quartiles(|(all, limited)| limited / all);
    println!("ratio:      {median:.3} (quartiles {low:.3} and {high:.3}); target: at least {TARGET}");
}

fn main() {
    tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap().block_on(compare());
}
