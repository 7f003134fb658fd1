//! Tests of a slow reader whose publisher uses several channels, in virtual time (docs/protocol.md section 4.6).
//!
//! With the small configuration, each publisher sends more than retention holds, so it has to wait for the reader.

use std::time::Duration;

use peerchannel::{Config, Mesh, Role};
use tokio::time::{Instant, sleep};

use crate::lines::{Homes, RATE, address};
use crate::seeded::seeded;
use crate::world::{World, next_message};

const SIZE: usize = 2000;

/// Returns the default windows and retention at a sixteenth of their size.
fn small() -> Config {
    let mut config = Config::default();
    config.mesh.retention_bytes = 4 << 20;
    config.mesh.publish_window_bytes = 512 << 10;
    config.mesh.held_alone_bytes = 512 << 10;
    config.mesh.max_message = 64 << 10;
    config.subscription_bytes = 256 << 10;
    config
}

/// Publishes from the first member, to `channels` channels below `c/` in turn.
async fn publish(homes: &Homes, channels: u32, messages: u32) {
    for number in 0..messages {
        let channel = homes.members[0].channel(format!("c/{}", number % channels));
        channel.publish(vec![0; SIZE]).await.unwrap();
    }
}

/// The reader gets less than the minimum rate in each channel.
fn check_slow_line(channels: u32) {
    seeded(async {
        let homes = Homes::with_config(4, 0.0, &small()).await;
        homes.network.set_line(address(3), RATE / 10, RATE / 10);
        homes.spread_of_size(SIZE, channels, 6000, 9_000_000).await;
    });
}

#[test]
#[ignore = "slow"]
fn publisher_waits_for_a_slow_reader_of_8_channels() {
    check_slow_line(8);
}

#[test]
#[ignore = "slow"]
fn publisher_waits_for_a_slow_reader_of_100_channels() {
    check_slow_line(100);
}

#[test]
#[ignore = "slow"]
fn publisher_waits_for_a_slow_reader_of_4000_channels() {
    check_slow_line(4000);
}

#[test]
#[ignore = "slow"]
fn publisher_waits_for_a_lossless_subscription_to_many_channels() {
    seeded(async {
        const MESSAGES: u32 = 4000;
        for channels in [8, 100] {
            let homes = Homes::with_config(2, 0.0, &small()).await;
            let mut reader = homes.members[1].subscribe_matching("c/#").unwrap().lossless();
            let read = async {
                for _ in 0..MESSAGES {
                    next_message(&mut reader).await;
                    // 80 kB/s.
                    sleep(Duration::from_millis(25)).await;
                }
            };
            tokio::join!(publish(&homes, channels, MESSAGES), read);
        }
    });
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn publisher_of_many_channels_waits_for_a_selective_reader_that_is_not_its_neighbor() {
    const MESSAGES: u32 = 8000;
    let mut world = World::new();
    let publisher = world.behind(None, "publisher").config(small()).role(Role::Custodian).await.unwrap();
    let gateway =
        world.behind(Some(&publisher), "gateway").config(small()).role(Role::Custodian).await.unwrap();
    let mut config = small();
    config.mesh.selective = true;
    let distant = world.behind(Some(&gateway), "distant").config(config).await.unwrap();
    world.network.block(publisher.local_address(), distant.local_address());
    let mut reader = distant.subscribe_matching("c/1/#").unwrap().lossless();
    sleep(Duration::from_secs(15)).await;
    let publish = async {
        for number in 0..MESSAGES {
            let channel = publisher.channel(format!("c/{}/{}", number % 2, number % 200));
            channel.publish(vec![0; SIZE]).await.unwrap();
        }
    };
    let read = async {
        for _ in 0..MESSAGES / 2 {
            next_message(&mut reader).await;
            // 80 kB/s.
            sleep(Duration::from_millis(25)).await;
        }
    };
    tokio::join!(publish, read);
}

/// The member keeps up with all other channels, which must not count as progress of the stalled subscription.
#[test]
#[ignore = "slow"]
fn stalled_subscription_to_one_of_many_channels_delays_the_publisher_only_briefly() {
    seeded(async {
        for channels in [8, 100] {
            let mut config = small();
            config.subscription_bytes = 16 << 10;
            let homes = Homes::with_config(2, 0.0, &config).await;
            let _all = homes.members[1].subscribe_matching("c/#").unwrap();
            let _stalled = homes.members[1].channel("c/3").subscribe().lossless();
            let begun = Instant::now();
            // The line alone takes 10 s.
            publish(&homes, channels, 6000).await;
            assert!(begun.elapsed() < Duration::from_secs(45), "{:?} for {channels}", begun.elapsed());
        }
    });
}

/// The camera's channel fills retention several times while the reader works through its backlog.
#[test]
#[ignore = "slow"]
fn fast_channel_neither_waits_for_the_slow_reader_of_others_nor_evicts_its_messages() {
    seeded(async {
        const MESSAGES: u32 = 1500;
        for channels in [1, 100] {
            let homes = Homes::with_config(3, 0.0, &small()).await;
            let _viewer = homes.members[1].channel("camera").subscribe();
            let mut reader = homes.members[2].subscribe_matching("c/#").unwrap().lossless();
            let read = async {
                for _ in 0..MESSAGES {
                    next_message(&mut reader).await;
                    sleep(Duration::from_millis(25)).await;
                }
            };
            let (begun, mut frames) = (Instant::now(), 0);
            let film = async {
                loop {
                    homes.members[0].channel("camera").publish(vec![0; SIZE]).await.unwrap();
                    frames += 1;
                }
            };
            tokio::select! {
                _ = async { tokio::join!(publish(&homes, channels, MESSAGES), read) } => {}
                _ = film => {}
            }
            let rate = frames * SIZE as u64 * 8 / begun.elapsed().as_secs();
            assert!(rate > RATE / 3, "{rate} bit/s beside {channels} channels");
        }
    });
}

/// The burst fits into the default window, and needs two minutes on the slow line. The offers alone take 20 s of it, and
/// are more than the reader stores.
#[test]
#[ignore = "slow"]
fn burst_to_thousands_of_channels_does_not_time_out_at_a_slow_reader() {
    seeded(async {
        let homes = Homes::with_config(4, 0.0, &Config::default()).await;
        homes.network.set_line(address(3), RATE / 10, RATE / 10);
        let took = homes.spread_of_size(SIZE, 5000, 7500, 9_000_000).await;
        assert!(took < Duration::from_secs(240), "{took:?}");
    });
}

/// One of the reader's sources crashes, one freezes, and a new member lacks the earlier messages.
#[test]
#[ignore = "slow"]
fn slow_reader_of_many_channels_outlasts_the_failure_of_its_sources() {
    seeded(async {
        const MESSAGES: u32 = 7500;
        let homes = Homes::with_config(4, 0.0, &Config::default()).await;
        homes.network.set_line(address(3), RATE / 10, RATE / 10);
        let _fast = [1, 2].map(|index| homes.members[index].subscribe_matching("c/#").unwrap());
        let mut reader = homes.members[3].subscribe_matching("c/#").unwrap();
        let read = async {
            for _ in 0..MESSAGES {
                next_message(&mut reader).await;
            }
        };
        let fail = async {
            sleep(Duration::from_secs(5)).await;
            homes.network.silence(address(1));
            homes.network.hold(address(2));
            sleep(Duration::from_secs(5)).await;
            homes.network.set_line(address(4), RATE, RATE);
            let join = Mesh::join("m").open().socket(homes.network.socket(address(4)));
            let newcomer = join.resolver(format!("static:{}", address(0))).await.unwrap();
            let subscription = newcomer.subscribe_matching("c/#").unwrap();
            sleep(Duration::from_secs(35)).await;
            homes.network.restore(address(2));
            (newcomer, subscription)
        };
        let begun = Instant::now();
        let _newcomer = tokio::join!(publish(&homes, 200, MESSAGES), read, fail);
        // The line alone takes 125 s, and about 300 if repair repeats the pulls that are still queued.
        assert!(begun.elapsed() < Duration::from_secs(240), "{:?}", begun.elapsed());
    });
}
