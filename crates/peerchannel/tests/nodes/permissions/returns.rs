//! Tests of a reader that returns at about the time at which a publisher's certificate is revoked.

use std::time::Duration;

use peerchannel::{Config, Mesh, Subscription};
use tokio::time::sleep;

use super::{Plant, items, wait};

#[derive(Debug, Clone, Copy)]
enum Publisher {
    Running,
    Stopped,
}

#[derive(Debug, Clone, Copy)]
enum Revocation {
    Expulsion,
    ChangeOfRights,
}

const CASES: [(Publisher, Revocation); 4] = [
    (Publisher::Stopped, Revocation::ChangeOfRights),
    (Publisher::Stopped, Revocation::Expulsion),
    (Publisher::Running, Revocation::ChangeOfRights),
    (Publisher::Running, Revocation::Expulsion),
];

/// A mesh in which `display` is suspended, and has missed messages of `sensor`.
struct Absence {
    plant: Plant,
    display: Mesh,
    inbox: Subscription,
    /// A channel in which nothing is published.
    other_inbox: Subscription,
    others: [Mesh; 2],
}

impl Absence {
    async fn new(publisher: Publisher, texts: &[String]) -> Self {
        Self::with_config(Config::default(), publisher, texts).await
    }

    async fn with_config(config: Config, publisher: Publisher, texts: &[String]) -> Self {
        let mut plant = Plant::new().await;
        let sensor = plant.member("sensor", "publish:a").await;
        let credential = plant.credential("display", "read:a read:c").await;
        let display = plant.join().member(credential).config(config).await.unwrap();
        let other = plant.member("other", "read:b").await;
        let [inbox, other_inbox] = ["a", "c"].map(|channel| display.channel(channel).subscribe());
        wait(70).await;
        display.suspend().await.unwrap();
        wait(15).await;
        for text in texts {
            sensor.channel("a").publish(text.clone()).await.unwrap().committed().await.unwrap();
        }
        if matches!(publisher, Publisher::Stopped) {
            sensor.leave().await;
        }
        wait(15).await;
        Self { plant, display, inbox, other_inbox, others: [sensor, other] }
    }

    async fn revoke(&self, revocation: Revocation) {
        let (owner, rights) = (&self.plant.owner, "publish:b".parse().unwrap());
        match revocation {
            Revocation::Expulsion => _ = owner.expel("sensor").await.unwrap(),
            Revocation::ChangeOfRights => _ = owner.set_rights("sensor", &rights).await.unwrap(),
        }
    }

    /// Resumes the reader, revokes the certificate after `delay`, and returns all that the reader gets.
    async fn end(mut self, delay: Duration, revocation: Revocation) -> Vec<String> {
        self.display.resume().await.unwrap();
        sleep(delay).await;
        self.revoke(revocation).await;
        wait(120).await;
        items(&mut self.inbox).await
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reader_gets_a_report_for_messages_that_were_revoked_while_it_was_away() {
    for (publisher, revocation) in CASES {
        for seconds in [1, 30, 4000] {
            let mut absence = Absence::new(publisher, &["missed".to_owned()]).await;
            absence.revoke(revocation).await;
            wait(seconds).await;
            absence.display.resume().await.unwrap();
            wait(120).await;
            let items = items(&mut absence.inbox).await;
            let is_reported = items.first().is_some_and(|item| item.contains("missing"));
            let notices = items.iter().filter(|item| item.contains("may be missing")).count();
            assert!(is_reported && notices <= 1, "{publisher:?}, {revocation:?}, {seconds} s: {items:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reader_that_has_caught_up_gets_no_report_for_a_later_revocation() {
    for (publisher, revocation) in CASES {
        let texts = ["missed".to_owned()];
        let items = Absence::new(publisher, &texts).await.end(Duration::from_secs(5), revocation).await;
        assert_eq!(items, texts, "{publisher:?}, {revocation:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reader_gets_its_messages_and_no_report_if_the_change_keeps_their_channel() {
    for (name, rights) in [("sensor", "publish:#"), ("display", "read:#")] {
        for delay_ms in [0, 100, 5000] {
            let texts = ["missed".to_owned()];
            let mut absence = Absence::new(Publisher::Running, &texts).await;
            absence.display.resume().await.unwrap();
            sleep(Duration::from_millis(delay_ms)).await;
            absence.plant.owner.set_rights(name, &rights.parse().unwrap()).await.unwrap();
            wait(120).await;
            assert_eq!(items(&mut absence.inbox).await, texts, "{name}, {delay_ms} ms");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reader_that_wakes_only_briefly_gets_the_report_and_only_in_the_channel_that_was_lost() {
    for config in [Config::default(), Config::low_power()] {
        for (publisher, revocation) in CASES {
            let mut absence = Absence::with_config(config.clone(), publisher, &["missed".to_owned()]).await;
            absence.revoke(revocation).await;
            for _ in 0..3 {
                wait(200).await;
                absence.display.resume().await.unwrap();
                wait(5).await;
                absence.display.suspend().await.unwrap();
            }
            let missed = items(&mut absence.inbox).await;
            assert!(
                missed.iter().any(|item| item.contains("missing")),
                "{publisher:?}, {revocation:?}: {missed:?}"
            );
            if let (Publisher::Running, Revocation::ChangeOfRights) = (publisher, revocation) {
                assert_eq!(items(&mut absence.other_inbox).await, [""; 0]);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn loss_of_one_reader_is_not_reported_to_the_others_if_it_gains_a_neighbor_late() {
    for seconds in [10, 25, 40] {
        let mut absence = Absence::new(Publisher::Running, &["missed".to_owned()]).await;
        let mut bystander = absence.plant.owner.channel("c").subscribe();
        absence.revoke(Revocation::ChangeOfRights).await;
        wait(30).await;
        let [_, other] = &absence.others;
        other.suspend().await.unwrap();
        absence.display.resume().await.unwrap();
        wait(seconds).await;
        other.resume().await.unwrap();
        wait(150).await;
        assert_eq!(items(&mut bystander).await, [""; 0], "{seconds} s");
        assert_eq!(items(&mut absence.other_inbox).await, [""; 0], "{seconds} s");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reader_gets_the_report_through_a_neighbor_that_joined_after_the_message() {
    let mut absence = Absence::new(Publisher::Running, &["missed".to_owned()]).await;
    absence.revoke(Revocation::ChangeOfRights).await;
    wait(30).await;
    let credential = absence.plant.credential("gateway", "read:b").await;
    let (owner, display) = (absence.plant.owner.local_address(), absence.display.local_address());
    for other in absence.others.iter().chain([&absence.plant.owner]) {
        absence.plant.world.network.block(display, other.local_address());
    }
    absence.display.resume().await.unwrap();
    let join = absence.plant.world.join_mesh("m", "").resolver(format!("static:{owner},{display}"));
    let _gateway = join.member(credential).await.unwrap();
    wait(120).await;
    let items = items(&mut absence.inbox).await;
    assert!(items.iter().any(|item| item.contains("missing")), "{items:?}");
}

mod full {
    use super::*;
    use crate::seeded::seeded;

    #[test]
    #[ignore = "large"]
    fn reader_that_is_still_catching_up_gets_every_message_or_a_report() {
        seeded(async {
            let texts: Vec<_> = (0..20).map(|number| format!("{number:20000}")).collect();
            for (publisher, revocation) in CASES {
                for delay_ms in [0, 40, 80, 120, 160, 200, 300, 600, 1500, 3000] {
                    let absence = Absence::new(publisher, &texts).await;
                    absence.plant.world.network.set_line(
                        absence.display.local_address(),
                        1_000_000,
                        1_000_000,
                    );
                    let items = absence.end(Duration::from_millis(delay_ms), revocation).await;
                    let is_reported = items.iter().any(|item| item.contains("missing"));
                    assert!(items == texts || is_reported, "{publisher:?}, {revocation:?}, {delay_ms} ms");
                }
            }
        });
    }
}
