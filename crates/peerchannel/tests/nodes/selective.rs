//! Tests of members that receive only the channels that they subscribe to.

use std::time::Duration;

use peerchannel::{Config, History, Join, Mesh, SimulatedDisk, StoreOptions};
use tokio::time::sleep;

use crate::world::{World, next_message, within};

const SETTLED: Duration = Duration::from_secs(10);

fn join(world: &mut World, name: &str) -> Join {
    world.join(name).resolver("static:10.0.0.1:4000")
}

/// Starts three full members and a low-power one, which is last.
async fn four(world: &mut World) -> [Mesh; 4] {
    let seed = join(world, "seed").await.unwrap();
    let camera = join(world, "camera").await.unwrap();
    let viewer = join(world, "viewer").await.unwrap();
    sleep(SETTLED).await;
    let phone = join(world, "phone").config(Config::low_power()).await.unwrap();
    sleep(SETTLED).await;
    [seed, camera, viewer, phone]
}

#[tokio::test(start_paused = true)]
async fn low_power_member_receives_under_two_percent_of_other_channels() {
    let [_seed, camera, _viewer, phone] = four(&mut World::new()).await;
    let mut quiet = phone.channel("quiet").subscribe();
    let before = phone.stats().await.unwrap().bytes_in;
    for _ in 0..100 {
        camera.channel("video").publish(vec![7; 10_000]).await.unwrap();
        camera.channel("video").message(vec![7; 10_000]).key("frame").await.unwrap();
        sleep(Duration::from_millis(10)).await;
    }
    camera.channel("quiet").publish("for you").await.unwrap();
    assert_eq!(next_message(&mut quiet).await.text(), "for you");
    sleep(SETTLED).await;
    let stats = phone.stats().await.unwrap();
    assert!(stats.bytes_in - before < 40_000, "{}", stats.bytes_in - before);
    assert_eq!((stats.mesh.selecting, stats.mesh.stand_ins, stats.mesh.streams), (1, 0, 1));
}

#[tokio::test(start_paused = true)]
async fn dropped_subscriptions_to_idle_channels_stop_counting() {
    let [_seed, _camera, _viewer, phone] = four(&mut World::new()).await;
    let selecting = async || {
        sleep(SETTLED).await;
        phone.stats().await.unwrap().mesh.selecting
    };
    let all = phone.subscribe_all();
    assert_eq!(selecting().await, 0);
    drop(all);
    assert_eq!(selecting().await, 1);

    let mut many: Vec<_> =
        (0..300).map(|number| phone.channel(format!("idle/{number}")).subscribe()).collect();
    assert_eq!(selecting().await, 0);
    many.truncate(1);
    assert_eq!(selecting().await, 1);
}

#[tokio::test(start_paused = true)]
async fn history_and_values_of_a_new_channel_survive_the_loss_of_a_custodian() {
    let mut world = World::new();
    let [seed, camera, _viewer, phone] = four(&mut world).await;
    for (key, value) in [("door", "open"), ("door", "closed"), ("light", "on")] {
        camera.channel("home").message(value).key(key).await.unwrap().committed().await.unwrap();
    }
    camera.leave().await;
    world.network.silence(seed.local_address());
    sleep(6 * SETTLED).await;
    for (history, expected) in [(History::Last(2), ["closed", "on"]), (History::Latest, ["closed", "on"])] {
        let mut past =
            within(phone.channel("home").subscribe().history(history).into_future()).await.unwrap();
        assert_eq!([next_message(&mut past).await.text(), next_message(&mut past).await.text()], expected);
    }
}

#[tokio::test(start_paused = true)]
async fn new_reader_gets_the_history_that_only_a_selective_member_holds() {
    let mut world = World::new();
    let [seed, camera, viewer, phone] = four(&mut world).await;
    let mut live = phone.channel("home").subscribe();
    sleep(SETTLED).await;
    camera.channel("home").publish("old").await.unwrap();
    assert_eq!(next_message(&mut live).await.text(), "old");
    for crashed in [seed, camera, viewer] {
        world.network.silence(crashed.local_address());
    }
    sleep(12 * SETTLED).await;
    let _older = world.behind(Some(&phone), "older").await.unwrap();
    sleep(SETTLED).await;
    let younger = world.behind(Some(&phone), "younger").await.unwrap();
    sleep(2 * SETTLED).await;
    let reader = world.behind(Some(&younger), "reader").await.unwrap();
    let history = reader.channel("home").subscribe().history(History::Last(10));
    let mut past = within(history.into_future()).await.unwrap();
    assert_eq!(next_message(&mut past).await.text(), "old");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn member_with_many_selective_neighbors_gets_the_history_of_older_members() {
    let mut world = World::new();
    let _first = join(&mut world, "first").config(Config::low_power()).await.unwrap();
    let second = join(&mut world, "second").config(Config::low_power()).await.unwrap();
    let publisher = join(&mut world, "publisher").await.unwrap();
    sleep(SETTLED).await;
    within(publisher.channel("home").publish("old").await.unwrap().committed()).await.unwrap();
    publisher.leave().await;
    // Later members are not told of a stream that ended this long ago.
    sleep(18 * SETTLED).await;
    let mut later: Vec<Mesh> = Vec::new();
    for number in 0..30 {
        let mut config = Config::default();
        config.mesh.selective = number >= 5;
        let known = later.last().unwrap_or(&second).local_address();
        let join = world.join(&format!("later-{number}")).resolver(format!("static:{known}"));
        later.push(join.config(config).await.unwrap());
        sleep(SETTLED / 10).await;
    }
    sleep(6 * SETTLED).await;
    for reader in later[5..].iter().rev() {
        let history = reader.channel("home").subscribe().history(History::Last(10));
        let mut past = within(history.into_future()).await.unwrap();
        assert_eq!(next_message(&mut past).await.text(), "old");
    }
}

#[tokio::test(start_paused = true)]
async fn archive_with_the_low_power_preset_stays_a_full_member() {
    let mut world = World::new();
    let [_seed, camera, _viewer, _phone] = four(&mut world).await;
    let store = StoreOptions::on_disk(SimulatedDisk::default());
    let archive = join(&mut world, "archive").config(Config::low_power()).store_with(store).await.unwrap();
    sleep(SETTLED).await;
    within(camera.channel("video").publish("frame").await.unwrap().stored(1)).await.unwrap();
    assert_eq!(archive.stats().await.unwrap().mesh.selecting, 0);
}
