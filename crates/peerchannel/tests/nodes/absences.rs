//! Tests that a reader gets what connected members hold, after any absence and through a gateway.

use std::time::Duration;

use peerchannel::{History, SimulatedDisk, StoreOptions};
use tokio::time::Instant;

use crate::site::{Access, Site, ready_items, wait};

/// Absences in minutes, on both sides of the times after which a node forgets an ended stream in a baseline (2), a
/// departed member (10) and the state of an ended stream (60).
const ABSENCES: [u64; 4] = [1, 3, 12, 65];

async fn check_absence(access: Access, minutes: u64) {
    let mut site = Site::new(access).await;
    let _hub = site.start("hub").await;
    let desk = site.start("desk").await;
    let laptop = site.start("laptop").await;
    let mut meters = [&desk, &laptop].map(|mesh| mesh.channel("meter").subscribe());
    let mut quiet = [&desk, &laptop].map(|mesh| mesh.channel("quiet").subscribe());
    site.publish_once("meter", None, "0").await;
    wait(1).await;

    site.unplug(&["laptop"]);
    wait(15).await;
    for text in ["1", "2", "3"] {
        site.publish_once("meter", None, text).await;
    }
    wait(minutes * 60).await;
    site.unplug(&[]);
    wait(150).await;

    for subscription in &mut meters {
        assert_eq!(ready_items(subscription).await, ["0", "1", "2", "3"], "{access:?}, {minutes} min");
    }
    for subscription in &mut quiet {
        assert_eq!(ready_items(subscription).await, [""; 0], "{access:?}, {minutes} min");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn returning_member_gets_what_scripts_published_and_nobody_reports_a_loss() {
    for minutes in ABSENCES {
        check_absence(Access::Open, minutes).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn returning_member_gets_the_messages_of_publishers_whose_records_have_left_the_member_table() {
    for minutes in ABSENCES {
        check_absence(Access::MemberFiles, minutes).await;
    }
}

async fn check_gateway_restart(access: Access, minutes: u64) {
    let mut site = Site::new(access).await;
    site.put_behind("remote", "gateway");
    let ann = site.start("ann").await;
    let _bob = site.start("bob").await;
    let gateway = site.start("gateway").await;
    let remote = site.start("remote").await;
    let mut news = remote.channel("news").subscribe();
    ann.channel("news").publish("0").await.unwrap();
    wait(1).await;

    site.stop(gateway).await;
    wait(1).await;
    ann.channel("news").publish("1").await.unwrap();
    site.publish_once("news", None, "2").await;
    wait(3 + minutes * 60).await;
    let gateway = site.start("gateway").await;
    let mut of_gateway = gateway.channel("news").subscribe();
    ann.channel("news").publish("3").await.unwrap();
    wait(150).await;

    assert_eq!(ready_items(&mut news).await, ["0", "1", "2", "3"], "{access:?}, {minutes} min");
    assert_eq!(ready_items(&mut of_gateway).await, ["3"], "{access:?}, {minutes} min");
}

#[tokio::test(start_paused = true)]
async fn reader_gets_what_was_published_while_its_gateway_restarted() {
    check_gateway_restart(Access::Open, 0).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reader_gets_what_was_published_while_its_gateway_was_down_for_long() {
    for minutes in ABSENCES {
        check_gateway_restart(Access::MemberFiles, minutes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn reader_behind_a_young_gateway_gets_the_whole_history_promptly() {
    for access in [Access::Open, Access::MemberFiles] {
        let mut site = Site::new(access).await;
        site.put_behind("remote", "gateway");
        let _older = [site.start("ann").await, site.start("bob").await];
        site.publish_once("news", Some("key"), "old").await;
        let _gateway = site.start("gateway").await;
        site.publish_once("news", Some("other key"), "new").await;

        for history in [History::Last(10), History::Latest] {
            let began = Instant::now();
            assert_eq!(site.read("remote", "news", history).await, ["new", "old"], "{access:?}");
            assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reader_that_was_away_for_an_hour_gets_what_precedes_the_start_of_its_gateway() {
    for access in [Access::Open, Access::MemberFiles] {
        let mut site = Site::new(access).await;
        site.put_behind("remote", "gateway");
        let _older = [site.start("ann").await, site.start("bob").await];
        let gateway = site.start("gateway").await;
        let remote = site.start("remote").await;
        let mut news = remote.channel("news").subscribe();
        site.unplug(&["remote"]);
        wait(15).await;
        let sensor = site.start("sensor").await;
        sensor.channel("news").publish("before").await.unwrap();
        site.stop(gateway).await;
        wait(5).await;
        let _gateway = site.start("gateway").await;
        sensor.channel("news").publish("since").await.unwrap();
        site.stop(sensor).await;
        wait(65 * 60).await;
        site.unplug(&[]);
        wait(150).await;
        assert_eq!(ready_items(&mut news).await, ["before", "since"], "{access:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn reader_behind_a_gateway_gets_what_only_an_archive_has() {
    for access in [Access::Open, Access::MemberFiles] {
        let mut site = Site::new(access).await;
        site.put_behind("remote", "gateway");
        let store = StoreOptions::on_disk(SimulatedDisk::default());
        let _archive = site.join("archive").store_with(store).await.unwrap();
        site.publish_once("news", Some("key"), "old").await;
        wait(5).await;
        let _gateway = site.start("gateway").await;

        for history in [History::Last(10), History::Latest] {
            assert_eq!(site.read("remote", "news", history).await, ["old"], "{access:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn returning_member_does_not_pass_old_messages_on_to_a_newcomer() {
    let mut site = Site::new(Access::Open).await;
    let _older = [site.start("ann").await, site.start("bob").await];
    let laptop = site.start("laptop").await;
    let mut of_laptop = laptop.channel("news").subscribe();
    let sensor = site.start("sensor").await;
    sensor.channel("news").publish("1").await.unwrap();
    wait(1).await;
    site.unplug(&["laptop"]);
    wait(15).await;
    sensor.channel("news").publish("2").await.unwrap();
    site.stop(sensor).await;
    wait(300).await;
    let newcomer = site.start("newcomer").await;
    let mut of_newcomer = newcomer.channel("news").subscribe();
    site.unplug(&[]);
    wait(150).await;
    assert_eq!(ready_items(&mut of_laptop).await, ["1", "2"]);
    assert_eq!(ready_items(&mut of_newcomer).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn history_comes_from_a_member_that_only_the_youngest_neighbor_reaches() {
    let mut site = Site::new(Access::Open).await;
    site.put_behind("remote", "gateway");
    let gateway = site.start("gateway").await;
    let _remote = site.start("remote").await;
    site.publish_once("news", None, "old").await;
    site.kill(gateway);
    let _younger = [site.start("ann").await, site.start("bob").await, site.start("gateway").await];
    wait(60).await;
    assert_eq!(site.read("desk", "news", History::Last(10)).await, ["old"]);
}
