//! Tests that an operation reports a failure if it does not achieve its goal.

use peerchannel::{Incoming, IncompleteReason};
use tokio::time::timeout;

use super::world::{World, ms};

#[tokio::test(start_paused = true)]
async fn messages_stay_uncommitted_if_all_peers_only_publish() {
    let world = World::new(0, 0.0, ms(0));
    let (ann, bob) = (world.join(0).await.unwrap(), world.join(1).await.unwrap());
    let published = ann.channel("c").publish("x").await.unwrap();
    bob.channel("c").publish("y").await.unwrap();
    assert!(timeout(ms(30_000), published.committed()).await.is_err() && ann.is_online());
    assert_eq!(ann.leave_within(ms(5000)).await.unwrap_err().uncommitted, 1);
    assert!(published.committed().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn last_custodian_to_leave_reports_the_messages_that_it_could_not_hand_off() {
    let world = World::new(0, 0.0, ms(0));
    let (ann, bob) = (world.join(0).await.unwrap(), world.join(1).await.unwrap());
    ann.channel("c").publish("x").await.unwrap();
    assert_eq!(ann.leave_within(ms(5000)).await, Ok(()));
    assert_eq!(bob.leave_within(ms(5000)).await.unwrap_err().not_handed_off, 1);
}

#[tokio::test(start_paused = true)]
async fn delivery_count_does_not_claim_full_delivery_if_there_are_no_other_members() {
    let mesh = World::new(0, 0.0, ms(0)).join(0).await.unwrap();
    let reached = mesh.channel("c").publish("x").await.unwrap().delivered().await.unwrap();
    assert_eq!((reached.members, reached.of, reached.is_everybody()), (0, 0, false));
}

#[tokio::test(start_paused = true)]
async fn subscription_to_invalid_channel_reports_the_cause() {
    let mesh = World::new(0, 0.0, ms(0)).join(0).await.unwrap();
    let mut subscription = mesh.channel("").subscribe();
    let Some(Incoming::Incomplete(report)) = subscription.next().await else { panic!("not told") };
    assert_eq!(report.reason, IncompleteReason::InvalidChannel);
    assert!(report.to_string().contains(&mesh.try_channel("").unwrap_err().to_string()));
    assert_eq!(subscription.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn the_empty_history_of_a_new_mesh_is_not_incomplete() {
    let world = World::new(0, 0.0, ms(0));
    let (_ann, bob) = (world.join(0).await.unwrap(), world.join(1).await.unwrap());
    let mut subscription = bob.channel("c").subscribe().history(peerchannel::History::Last(5)).await.unwrap();
    assert!(timeout(ms(2000), subscription.next()).await.is_err());
    assert!(subscription.cursor().is_some(), "the history has arrived");
}
