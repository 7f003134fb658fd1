//! Every operation is tried with each right that it needs missing, by a node that ignores its own rights.

use std::time::Duration;

use peerchannel::security::{Right, Rights};
use peerchannel::{History, Incoming, Join, Mesh, SimulatedDisk, StoreOptions};
use peerchannel_content::{ContentEvent, ContentOptions, Contents};
use peerchannel_work::{Group, Job};
use tokio::time::timeout;

use super::{Plant, invitee, items, names, wait};

const EVERY_RIGHT: &str = "publish:c read:c publish:$direct read:$direct publish:$groups/# read:$groups/# \
                           publish:$dead/# archive diagnostics invite expel";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Publish,
    PublishLarge,
    PublishVolatile,
    PublishHopLimited,
    SetValue,
    DeleteValue,
    ServeOwnHistory,
    ReadArchive,
    ReadValues,
    Request,
    Reply,
    OpenStream,
    AcceptStream,
    SendDirect,
    ReceiveDirect,
    SendFile,
    AcknowledgeJob,
    ConfirmStored,
    Diagnose,
    Invite,
    Expel,
}

/// Each operation, and the rights that it needs.
const NEEDS: [(Operation, &str); 21] = [
    (Operation::Publish, "publish:c"),
    (Operation::PublishLarge, "publish:c"),
    (Operation::PublishVolatile, "publish:c"),
    (Operation::PublishHopLimited, "publish:c"),
    (Operation::SetValue, "publish:c"),
    (Operation::DeleteValue, "publish:c"),
    (Operation::ServeOwnHistory, "publish:c"),
    (Operation::ReadArchive, "read:c"),
    (Operation::ReadValues, "read:c"),
    (Operation::Request, "publish:c"),
    (Operation::Reply, "publish:c read:c"),
    (Operation::OpenStream, "publish:c read:c"),
    (Operation::AcceptStream, "publish:c read:c"),
    (Operation::SendDirect, "publish:$direct"),
    (Operation::ReceiveDirect, "read:$direct"),
    (Operation::SendFile, "publish:c read:c"),
    (Operation::AcknowledgeJob, "read:c publish:$groups/# read:$groups/#"),
    (Operation::ConfirmStored, "archive"),
    (Operation::Diagnose, "diagnostics"),
    (Operation::Invite, "invite"),
    (Operation::Expel, "expel"),
];

async fn soon<T>(future: impl IntoFuture<Output = T>) -> Option<T> {
    timeout(Duration::from_secs(15), future.into_future()).await.ok()
}

fn archive(join: Join) -> Join {
    join.store_with(StoreOptions::on_disk(SimulatedDisk::default()))
}

/// Returns whether a subscription yields a message with this text.
async fn yields(mut subscription: peerchannel::Subscription, text: &str) -> bool {
    items(&mut subscription).await.iter().any(|item| item.trim_end_matches('\0') == text)
}

/// Returns whether the honest members accept an operation of a rogue with `rights`.
async fn is_accepted(operation: Operation, rights: &Rights) -> bool {
    let mut plant = Plant::new().await;
    let credential = plant.credential("rogue", &rights.to_string()).await;
    let mut _archive = None;
    if matches!(operation, Operation::ReadArchive | Operation::ReadValues | Operation::AcknowledgeJob) {
        let credential = plant.credential("archive", "archive").await;
        _archive = Some(archive(plant.join().member(credential)).await.unwrap());
        wait(2).await;
        plant.owner.channel("c").publish_keyed("k", "old").await.unwrap().stored(1).await.unwrap();
        wait(120).await;
    }
    let join = plant.join().member(credential).ignore_own_rights();
    let rogue = if operation == Operation::ConfirmStored { archive(join) } else { join }.await.unwrap();
    wait(2).await;
    match operation {
        Operation::Invite => match rogue.invite_member(invitee("friend", "read:c")).await {
            Ok(invitation) => plant.join().ticket(invitation.ticket()).await.is_ok(),
            Err(_) => false,
        },
        Operation::Expel => {
            let _victim = plant.member("victim", "read:c").await;
            let _ = rogue.expel("victim").await;
            wait(2).await;
            !names(&plant.owner).await.contains(&"victim".to_owned())
        }
        Operation::SendFile => sends_file(&rogue, &plant.owner).await,
        Operation::AcknowledgeJob => finishes_job(&rogue, &plant.owner).await,
        _ => attempt(operation, &rogue, &plant.owner).await,
    }
}

async fn attempt(operation: Operation, rogue: &Mesh, honest: &Mesh) -> bool {
    let (own, other) = (rogue.channel("c"), honest.channel("c"));
    let (live, mut requests, mut streams) = (other.subscribe(), other.requests(), other.streams());
    let history =
        async |channel: &peerchannel::Channel, history| channel.subscribe().history(history).await.unwrap();
    match operation {
        Operation::Publish => own.publish("x").await.is_ok() && yields(live, "x").await,
        Operation::PublishLarge => {
            own.publish([&b"x"[..], &vec![0; 300_000]].concat()).await.is_ok() && yields(live, "x").await
        }
        Operation::PublishVolatile => own.publish_volatile("k", "x").await.is_ok() && yields(live, "x").await,
        Operation::PublishHopLimited => {
            own.publish_hop_limited(2, "x").await.is_ok() && yields(live, "x").await
        }
        Operation::SetValue | Operation::DeleteValue => {
            other.publish_keyed("k", "genuine").await.unwrap();
            wait(1).await;
            own.publish_keyed("k", if operation == Operation::SetValue { "x" } else { "" }).await.unwrap();
            wait(1).await;
            !yields(history(&other, History::Latest).await, "genuine").await
        }
        Operation::ServeOwnHistory => {
            own.publish("x").await.unwrap();
            wait(1).await;
            yields(history(&other, History::Last(10)).await, "x").await
        }
        Operation::ReadArchive => yields(history(&own, History::Last(10)).await, "old").await,
        Operation::ReadValues => yields(history(&own, History::Latest).await, "old").await,
        Operation::Request => tokio::join!(soon(own.request(honest.node_id(), "x")), soon(requests.next()))
            .1
            .flatten()
            .is_some(),
        Operation::Reply => {
            let mut requests = own.requests();
            let answer = async { requests.next().await?.reply("x").await.ok() };
            tokio::join!(soon(other.request_any("?")), soon(answer)).0.is_some_and(|reply| reply.is_ok())
        }
        Operation::OpenStream => {
            let _stream = own.open_stream(honest.node_id()).await;
            soon(streams.next()).await.flatten().is_some()
        }
        Operation::AcceptStream => {
            let _streams = own.streams();
            other.open_stream(rogue.node_id()).await.is_ok()
        }
        Operation::SendDirect => {
            let mut directs = honest.directs();
            let _ = rogue.send_direct(honest.node_id(), "x").await;
            soon(directs.next()).await.flatten().is_some()
        }
        Operation::ReceiveDirect => honest.send_direct(rogue.node_id(), "x").await.is_ok(),
        Operation::ConfirmStored => {
            other.publish("x").await.unwrap().stored_within(1, Duration::from_secs(10)).await.is_ok()
        }
        Operation::Diagnose => rogue.inspect(honest.node_id()).report().await.is_ok(),
        Operation::Invite | Operation::Expel | Operation::SendFile | Operation::AcknowledgeJob => {
            unreachable!()
        }
    }
}

async fn sends_file(rogue: &Mesh, honest: &Mesh) -> bool {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("file"), "x").unwrap();
    let inbox = tempfile::tempdir().unwrap();
    let mut receiver = Contents::new(honest.channel("c"), ContentOptions::receive_into(inbox.path()));
    let sender = Contents::new(rogue.channel("c"), ContentOptions::default());
    sender.offer(folder.path().join("file")).await.unwrap();
    sender.offer_to(honest.node_id(), folder.path().join("file")).await.unwrap();
    soon(async { while !matches!(receiver.next().await, Some(ContentEvent::Received { .. })) {} })
        .await
        .is_some()
}

/// The honest worker is the dispatcher, and holds one job, so it gets the next one only if the rogue's
/// acknowledgement does not count.
async fn finishes_job(rogue: &Mesh, honest: &Mesh) -> bool {
    let mut dispatcher = Group::new(honest, "g").channel("c").concurrency(1).join().unwrap();
    let held = soon(dispatcher.next_job()).await.unwrap().unwrap();
    let mut worker = Group::new(rogue, "g").channel("c").join().unwrap();
    wait(3).await;
    honest.channel("c").publish("job").await.unwrap();
    soon(worker.next_job()).await.flatten().into_iter().for_each(Job::ack);
    wait(3).await;
    held.ack();
    soon(dispatcher.next_job()).await.is_none()
}

async fn check(operations: &[(Operation, &str)]) {
    let every: Vec<Right> = EVERY_RIGHT.parse::<Rights>().unwrap().limits().unwrap().to_vec();
    for (operation, needs) in operations {
        let needs: Rights = needs.parse().unwrap();
        // An inviter needs something to grant.
        let extra = (*operation == Operation::Invite).then(|| "read:c".parse().unwrap());
        let least = Rights::only(needs.limits().unwrap().iter().cloned().chain(extra)).unwrap();
        assert!(is_accepted(*operation, &least).await, "{operation:?} with only {least}");
        for missing in needs.limits().unwrap() {
            // An archive copies every channel.
            let is_kept = |right: &&Right| {
                *right != missing && (**right != Right::Archive || !matches!(missing, Right::Read(_)))
            };
            let others = Rights::only(every.iter().filter(is_kept).cloned()).unwrap();
            assert!(!is_accepted(*operation, &others).await, "{operation:?} without {missing}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn members_accept_messages_and_serve_history_only_with_the_rights() {
    check(&NEEDS[..9]).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn members_accept_other_operations_only_with_the_rights() {
    check(&NEEDS[9..]).await;
}

#[tokio::test(start_paused = true)]
async fn forbidden_calls_fail_with_the_missing_right() {
    let mut plant = Plant::new().await;
    let (guest, owner) = (plant.member("guest", "read:a").await, plant.owner.node_id());
    let (readable, hidden) = (guest.channel("a"), guest.channel("b"));
    let report = hidden.subscribe().next().await;
    assert!(matches!(report, Some(Incoming::Incomplete(_))));
    let credential = guest.credential().unwrap();
    for (error, right) in [
        (readable.publish("x").await.unwrap_err().to_string(), "publish:a"),
        (readable.publish_keyed("k", "").await.unwrap_err().to_string(), "publish:a"),
        (readable.publish_volatile("k", "x").await.unwrap_err().to_string(), "publish:a"),
        (readable.request_any("x").await.unwrap_err().to_string(), "publish:a"),
        (readable.open_stream(owner).await.unwrap_err().to_string(), "publish:a"),
        (report.unwrap().to_string(), "read:b"),
        (hidden.subscribe().history(History::Latest).await.unwrap_err().to_string(), "read:b"),
        (guest.send_direct(owner, "x").await.unwrap_err().to_string(), "publish:$direct"),
        (guest.inspect(owner).report().await.unwrap_err().to_string(), "diagnostics"),
        (guest.invite_member(invitee("x", "none")).await.unwrap_err().to_string(), "invite"),
        (guest.expel("x").await.unwrap_err().to_string(), "expel"),
        (Group::new(&guest, "g").channel("b").join().unwrap_err().to_string(), "read:b"),
        (archive(plant.join().member(credential)).await.unwrap_err().to_string(), "archive"),
    ] {
        assert!(error.contains(&format!("this member lacks the right `{right}`")), "{error}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn pattern_yields_the_readable_channels_without_a_loss_report() {
    for has_archive in [false, true] {
        let mut plant = Plant::new().await;
        let credential = plant.credential("relay", "archive").await;
        let join = plant.join().member(credential);
        let _relay = if has_archive { archive(join) } else { join }.await.unwrap();
        let guest = plant.member("guest", "read:a/#").await;
        let mut live = guest.subscribe_all();
        let publish = async |owner: &Mesh| {
            for channel in ["a/1", "b", "a/2"] {
                owner.channel(channel).publish_keyed("k", channel).await.unwrap();
            }
        };
        publish(&plant.owner).await;
        assert_eq!(items(&mut live).await, ["a/1", "a/2"]);
        let late = plant.member("late", "read:a/#").await;
        for (reader, history) in
            [(&guest, History::Latest), (&late, History::Latest), (&late, History::Last(9))]
        {
            let mut subscription = reader.subscribe_matching("#").unwrap().history(history).await.unwrap();
            assert_eq!(items(&mut subscription).await, ["a/1", "a/2"], "archive: {has_archive}");
        }
        for (channel, number) in [("a/1", 1), ("a/1", 2), ("a/2", 3), ("b", 4), ("b", 5), ("b", 6)] {
            plant.owner.channel(channel).publish(number.to_string()).await.unwrap();
            wait(1).await;
        }
        let mut last = late.subscribe_matching("#").unwrap().history(History::Last(2)).await.unwrap();
        assert_eq!(items(&mut last).await, ["2", "3"], "archive: {has_archive}");
    }
}

#[tokio::test(start_paused = true)]
async fn retained_messages_outlive_the_memory_of_their_publisher() {
    let mut plant = Plant::new().await;
    let _live = plant.owner.channel("a").subscribe();
    let sensor = plant.member("sensor", "publish:a").await;
    sensor.channel("a").publish_keyed("k", "value").await.unwrap();
    sensor.leave().await;
    wait(1800).await;
    let reader = plant.member("reader", "read:a").await;
    let mut values = reader.channel("a").subscribe().history(History::Latest).await.unwrap();
    assert_eq!(items(&mut values).await, ["value"]);
}

#[tokio::test(start_paused = true)]
async fn checkpoint_counts_only_from_a_member_that_may_read_the_jobs() {
    for (rights, counts) in [("read:c", true), ("read:other", false)] {
        let mut plant = Plant::new().await;
        let rogue = plant.rogue("rogue", &format!("{rights} publish:$groups/# read:$groups/#")).await;
        let _custody = plant.owner.subscribe_all();
        let mut worker = Group::new(&rogue, "g").channel("c").join().unwrap();
        wait(3).await;
        plant.owner.channel("c").publish("job").await.unwrap();
        soon(worker.next_job()).await.unwrap().unwrap().ack();
        worker.close().await.unwrap();
        let mut honest = Group::new(&plant.owner, "g").channel("c").join().unwrap();
        assert_eq!(soon(honest.next_job()).await.is_none(), counts, "{rights}");
    }
}

#[tokio::test(start_paused = true)]
async fn list_has_only_the_channels_that_the_member_may_read() {
    let mut plant = Plant::new().await;
    let guest = plant.member("guest", "read:public/#").await;
    for name in ["public/news", "salaries"] {
        plant.owner.channel(name).publish("x").await.unwrap();
    }
    wait(5).await;
    let list = guest.list_channels(&peerchannel::Channels::All).await.unwrap();
    let names: Vec<_> = list.channels.iter().map(|info| info.name.as_str()).collect();
    assert_eq!((names, list.complete), (vec!["public/news"], true));
}
