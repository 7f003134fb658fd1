//! Tests of a fast publisher on residential links, with 20 Mbit/s uplinks and an RTT of 80 ms, in virtual
//! time.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel::Mesh;
use peerchannel_simnet::{Conditions, Network};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep};

use crate::world::{next_message, within};

const MESSAGES: u32 = 10_000;
const SIZE: usize = 1000;

struct Homes {
    network: Network,
    members: Vec<Mesh>,
}

fn address(index: usize) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, u8::try_from(index).unwrap() + 1], 4000))
}

impl Homes {
    async fn new(count: usize, loss: f64) -> Self {
        let conditions = Conditions { uplink: Some(20_000_000), loss, ..Conditions::default() };
        let network = Network::new(1, conditions, |_, _| Duration::from_millis(40));
        let mut members = Vec::new();
        for index in 0..count {
            let join = Mesh::join("m").open().socket(network.socket(address(index)));
            members.push(join.resolver(format!("static:{}", address(0))).await.unwrap());
        }
        sleep(Duration::from_secs(15)).await;
        Self { network, members }
    }

    /// Publishes a series of messages from the first member. The returned task yields the time until the next
    /// `receivers` members have received all messages in order.
    fn stream(&self, receivers: usize) -> JoinHandle<Duration> {
        let mut receiving = JoinSet::new();
        for mesh in &self.members[1..=receivers] {
            let mut subscription = mesh.channel("c").subscribe();
            receiving.spawn(async move {
                for number in 0..MESSAGES {
                    assert_eq!(next_message(&mut subscription).await.payload[..4], number.to_be_bytes());
                }
            });
        }
        let channel = self.members[0].channel("c");
        tokio::spawn(async move {
            let begun = Instant::now();
            for number in 0..MESSAGES {
                let mut payload = number.to_be_bytes().to_vec();
                payload.resize(SIZE, 0);
                within(channel.publish(payload)).await.unwrap();
            }
            receiving.join_all().await;
            begun.elapsed()
        })
    }

    async fn until_striped(&self, batches: u64) {
        within(async {
            while self.members[0].stats().await.unwrap().mesh.batches_striped < batches {
                sleep(Duration::from_millis(10)).await;
            }
        })
        .await;
    }
}

/// Without striping, the publisher would upload four copies, and a mesh of five members would get a quarter
/// of the throughput of a mesh of two.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn striping_spreads_upload_across_the_members() {
    let two = Homes::new(2, 0.0).await.stream(1).await.unwrap();
    let homes = Homes::new(5, 0.0).await;
    let five = homes.stream(4).await.unwrap();
    let mut copies = Vec::new();
    for member in &homes.members {
        copies.push(member.stats().await.unwrap().bytes_out * 100 / (u64::from(MESSAGES) * SIZE as u64));
    }
    println!("two members: {two:?}; five: {five:?}, uploading {copies:?} % of the stream");
    assert!(five < two * 2 && copies.iter().all(|percent| *percent < 200));
}

/// The stream's receivers assert that nothing is lost, repeated or out of order.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn striped_stream_survives_loss_and_forwarder_failure() {
    let homes = Homes::new(5, 0.01).await;
    let stream = homes.stream(2);
    homes.until_striped(10).await;
    homes.network.silence(address(4));
    homes.members[3].leave().await;
    stream.await.unwrap();
}
