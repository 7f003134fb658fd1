//! Tests of looking up a member by name, and of waiting for the member list.

use std::time::Duration;

use peerchannel::error::{FindMemberError, RequestError};
use tokio::time::{Instant, sleep};

use crate::world::{World, within};

#[tokio::test(start_paused = true)]
async fn member_is_found_by_its_name_and_by_both_forms_of_its_id() {
    let (ann, bob) = World::new().pair().await;
    for name in ["bob".to_owned(), bob.node_id().to_string(), bob.node_id().short()] {
        assert_eq!(ann.find_member(name).await.unwrap().node, bob.node_id());
    }
    let began = Instant::now();
    assert_eq!(ann.find_member("ann").await.unwrap_err().code(), "unknown_member");
    assert_eq!(began.elapsed().as_secs(), 5);
    assert!(ann.find_member("bob").within(Duration::ZERO).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn lookup_waits_for_a_member_and_ends_when_the_node_leaves() {
    let mut world = World::new();
    let ann = world.behind(None, "ann").await.unwrap();
    let lookup = |name| tokio::spawn(ann.find_member(name).within(Duration::MAX).into_future());
    let (cat, nobody) = (lookup("cat"), lookup("nobody"));
    let _bob = world.behind(Some(&ann), "bob").await.unwrap();
    sleep(Duration::from_secs(20)).await;
    let joined = world.behind(Some(&ann), "cat").await.unwrap();
    assert_eq!(within(cat).await.unwrap().unwrap().node, joined.node_id());
    ann.leave().await;
    assert!(matches!(within(nobody).await.unwrap(), Err(FindMemberError::Left(_))));
}

#[tokio::test(start_paused = true)]
async fn active_member_is_preferred_to_a_suspended_one_of_its_name() {
    let mut world = World::new();
    let ann = world.behind(None, "ann").await.unwrap();
    let first = world.behind(Some(&ann), "bob").await.unwrap();
    let second = world.behind(Some(&ann), "bob").await.unwrap();
    sleep(Duration::from_secs(5)).await;
    let error = ann.find_member("bob").await.unwrap_err();
    assert!(matches!(&error, FindMemberError::Ambiguous { nodes, .. } if nodes.len() == 2), "{error}");
    assert!(error.to_string().contains(&second.node_id().to_string()));

    first.suspend().await.unwrap();
    sleep(Duration::from_secs(5)).await;
    assert_eq!(ann.find_member("bob").await.unwrap().node, second.node_id());

    second.leave().await;
    assert!(ann.find_member("bob").await.unwrap().suspended);
    let active = ann.find_member("bob").skip_suspended();
    assert_eq!(active.clone().await.unwrap_err().code(), "unknown_member");
    first.resume().await.unwrap();
    assert_eq!(active.within(Duration::from_secs(60)).await.unwrap().node, first.node_id());
}

#[tokio::test(start_paused = true)]
async fn wait_for_the_member_list_counts_toward_the_timeout_of_a_request() {
    let mut world = World::new();
    let ann = world.behind(None, "ann").await.unwrap();
    let (channel, limit) = (ann.channel("c"), Duration::from_secs(30));
    assert!(channel.request_all("x").await.unwrap().failures.is_empty());
    assert_eq!(channel.request_all("x").wait_members().await.unwrap_err(), RequestError::Nobody);

    let began = Instant::now();
    let all = tokio::spawn(channel.request_all("x").wait_members().within(limit).into_future());
    let any = tokio::spawn(channel.request_any("x").wait_members().within(limit).into_future());
    sleep(limit / 2).await;
    let bob = world.behind(Some(&ann), "bob").await.unwrap();
    let _never_read = bob.channel("c").requests();
    assert_eq!(all.await.unwrap().unwrap().failures, [(bob.node_id(), RequestError::TimedOut(limit))]);
    assert!(any.await.unwrap().is_err());
    assert_eq!(began.elapsed().as_secs(), limit.as_secs());
}
