//! Tests of expulsions: their reach, their storage, and what they leave alone.

use peerchannel::error::{ExpelError, ExpulsionFault};
use peerchannel::security::create_mesh;
use peerchannel::{History, JoinError, MeshEvent, SimulatedDisk, StoreOptions};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{Plant, invitee, items, names, wait};
use crate::common::at;

#[tokio::test(start_paused = true)]
async fn expulsion_reaches_a_partitioned_member_and_survives_its_restart() {
    let (mut plant, folder) = (Plant::new().await, tempfile::tempdir().unwrap());
    let path = folder.path().join("ann.member");
    plant.credential("ann", "read:#").await.save_new(&path).unwrap();
    let (ann, guest) = (plant.join().member_file(&path).await.unwrap(), plant.rogue("guest", "read:#").await);
    wait(2).await;
    plant.world.network.partition([ann.local_address(), guest.local_address()]);
    assert_eq!(plant.owner.expel("guest").await.unwrap(), [guest.node_id()]);
    wait(30).await;
    assert_eq!(names(&ann).await, ["ann", "guest"]);
    plant.world.network.partition([]);
    wait(60).await;
    assert_eq!(names(&ann).await, ["ann", "owner"]);

    for mesh in [&plant.owner, &ann, &guest] {
        mesh.leave().await;
    }
    let ann = plant.join().member_file(&path).await.unwrap();
    let guest = plant.join().member(guest.credential().unwrap()).resolver(at(&ann)).await.unwrap();
    wait(20).await;
    assert!(!guest.is_online() && !ann.is_online());

    let stored =
        std::fs::read_dir(folder.path().join("ann.member.expulsions")).unwrap().next().unwrap().unwrap();
    std::fs::write(stored.path(), "peerchannel-expulsion 1\n").unwrap();
    let damaged = plant.join().member_file(&path).await;
    assert!(matches!(damaged, Err(JoinError::Certificate(_))), "{damaged:?}");
}

#[tokio::test(start_paused = true)]
async fn node_that_learns_of_its_own_expulsion_leaves_and_cannot_join_again() {
    let (mut plant, folder) = (Plant::new().await, tempfile::tempdir().unwrap());
    let path = folder.path().join("sensor.member");
    plant.credential("sensor", "publish:a").await.save_new(&path).unwrap();
    let sensor = plant.join().member_file(&path).standalone().await.unwrap();
    wait(2).await;
    let mut events = sensor.events();
    plant.owner.expel("sensor").await.unwrap();
    let mut is_reported = false;
    while let Some(event) = crate::world::within(events.next()).await {
        is_reported |= matches!(event, MeshEvent::Expelled { node, .. } if node == sensor.node_id());
    }
    assert!(is_reported && sensor.channel("a").publish("x").await.is_err());
    assert!(matches!(plant.join().member_file(&path).await, Err(JoinError::Expelled { .. })));
}

#[tokio::test(start_paused = true)]
async fn member_that_was_expelled_while_away_leaves_whoever_dials() {
    for dials in [true, false] {
        let mut plant = Plant::new().await;
        let credential = plant.credential("sensor", "publish:a").await;
        plant.owner.expel("sensor").await.unwrap();
        let join = if dials { plant.join() } else { plant.world.join_mesh("m", "") };
        let sensor = join.member(credential).standalone().await.unwrap();
        let mut events = sensor.events();
        let ann = if dials { None } else { Some(plant.credential("ann", "none").await) };
        let _ann = match ann {
            Some(ann) => Some(plant.join().member(ann).resolver(at(&sensor)).await.unwrap()),
            None => None,
        };
        let mut is_reported = false;
        while let Some(event) = crate::world::within(events.next()).await {
            is_reported |= matches!(event, MeshEvent::Expelled { node, .. } if node == sensor.node_id());
        }
        assert!(is_reported && sensor.channel("a").publish("x").await.is_err(), "dials: {dials}");
    }
}

#[tokio::test(start_paused = true)]
async fn many_expulsions_of_an_expelled_member_are_all_signed_again() {
    let mut plant = Plant::new().await;
    let admin = plant.member("admin", "expel").await;
    for guest in 0..40 {
        admin.expel(&guest.to_string()).await.unwrap();
    }
    wait(5).await;
    plant.owner.expel("admin").await.unwrap();
    let late = plant.member("late", "none").await;
    wait(5).await;
    assert_eq!(late.expelled().await.unwrap().len(), 41);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn expelling_an_inviter_removes_its_invitees_and_keeps_its_expulsions() {
    let mut plant = Plant::new().await;
    let admin = plant.member("admin", "read:# invite expel").await;
    let (_friend, _guest) =
        (plant.enroll_by(&admin, invitee("friend", "read:a")).await, plant.member("guest", "none").await);
    let _ann = plant.member("ann", "none").await;
    assert!(matches!(admin.expel("owner").await, Err(ExpelError::Owner)));
    assert!(matches!(admin.expel("admin").await, Err(ExpelError::Invalid(ExpulsionFault::Oneself))));
    admin.expel("guest").await.unwrap();
    wait(2).await;
    plant.owner.expel("admin").await.unwrap();
    wait(2).await;
    let late = plant.member("late", "none").await;
    wait(2).await;
    assert_eq!(names(&late).await, ["ann", "late", "owner"]);
    assert_eq!(
        late.expelled().await.unwrap().iter().map(ToString::to_string).collect::<Vec<_>>(),
        ["admin", "guest"]
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn member_cannot_evade_its_expulsion_by_expelling_the_signer_in_a_partition() {
    let mut plant = Plant::new().await;
    let (admin, thief) = (plant.member("admin", "all").await, plant.rogue("thief", "all").await);
    let ann = plant.member("ann", "none").await;
    wait(2).await;
    plant.world.network.partition([ann.local_address(), thief.local_address()]);
    admin.expel("thief").await.unwrap();
    thief.expel("admin").await.unwrap();
    wait(30).await;
    plant.world.network.partition([]);
    wait(90).await;
    assert_eq!(names(&ann).await, ["ann", "owner"]);
    assert_eq!(names(&plant.owner).await, ["admin", "ann", "owner"]);

    plant.owner.expel("admin").await.unwrap();
    let _admin = plant.member("admin", "all").await;
    wait(30).await;
    for mesh in [&plant.owner, &ann] {
        assert_eq!(names(mesh).await, ["admin", "ann", "owner"]);
    }
}

#[tokio::test(start_paused = true)]
async fn member_with_limits_cannot_expel_one_with_all_rights() {
    let mut plant = Plant::new().await;
    let credential = plant.credential("second", "all").await;
    let admin = plant.member("admin", "expel").await;
    wait(900).await;
    assert!(matches!(admin.expel("second").await, Err(ExpelError::Unrestricted)));
    admin.leave().await;
    let admin = plant.join().member(admin.credential().unwrap()).ignore_own_rights().await.unwrap();
    admin.expel("second").await.unwrap();
    let _second = plant.join().member(credential).await.unwrap();
    wait(5).await;
    assert_eq!(names(&plant.owner).await, ["admin", "owner", "second"]);
    plant.owner.expel("admin").await.unwrap();
    wait(5).await;
    assert_eq!(names(&plant.owner).await, ["owner", "second"]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn nobody_can_expel_the_owner() {
    let mut plant = Plant::new().await;
    let (credential, ann) = (plant.credential("thief", "all").await, plant.member("ann", "none").await);
    plant.owner.leave().await;
    wait(900).await;
    let honest = plant.join().member(credential.clone()).resolver(at(&ann)).await.unwrap();
    assert!(matches!(honest.expel("owner").await, Err(ExpelError::Owner)));
    honest.leave().await;
    let thief = plant.join().member(credential).resolver(at(&ann)).ignore_own_rights().await.unwrap();
    thief.expel("owner").await.unwrap();
    let owner = plant.join().member(plant.owner.credential().unwrap()).resolver(at(&ann)).await.unwrap();
    wait(10).await;
    assert_eq!(ann.expelled().await.unwrap().len(), 1);
    owner.expel("thief").await.unwrap();
    wait(30).await;
    assert_eq!(names(&ann).await, ["ann", "owner"]);
}

#[tokio::test(start_paused = true)]
async fn open_stream_of_an_expelled_member_carries_nothing_more() {
    let mut plant = Plant::new().await;
    let guest = plant.rogue("guest", "read:c publish:c").await;
    // A second mesh on the node keeps the connection open.
    let _invitation = plant.owner.invite_member(invitee("ann", "none")).await.unwrap();
    let mut streams = plant.owner.channel("c").streams();
    let mut sent = guest.channel("c").open_stream(plant.owner.node_id()).await.unwrap();
    let mut accepted = streams.next().await.unwrap();
    sent.write_all(b"ab").await.unwrap();
    assert_eq!(accepted.read_u8().await.unwrap(), b'a');
    plant.owner.expel("guest").await.unwrap();
    assert!(accepted.read_u8().await.is_err() && accepted.write_all(b"secret").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn expulsions_of_an_earlier_mesh_of_the_same_name_do_not_apply() {
    let (mut plant, folder) = (Plant::new().await, tempfile::tempdir().unwrap());
    let path = folder.path().join("owner.member");
    plant.owner.credential().unwrap().save(&path).unwrap();
    plant.join().member_file(&path).await.unwrap().expel("ann").await.unwrap();
    create_mesh("m", "owner").unwrap().save(&path).unwrap();
    assert!(plant.join().member_file(&path).await.unwrap().expelled().await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn expelled_name_can_be_invited_again_without_its_old_key() {
    let mut plant = Plant::new().await;
    for _round in 0..2 {
        let sensor = plant.member("sensor", "publish:a").await;
        plant.owner.expel("sensor").await.unwrap();
        wait(5).await;
        assert!(!sensor.is_online());
    }
    let (_sensor, late) = (plant.member("sensor", "publish:a").await, plant.member("late", "none").await);
    wait(5).await;
    assert_eq!(names(&late).await, ["late", "owner", "sensor"]);
}

#[tokio::test(start_paused = true)]
async fn stored_messages_of_an_expelled_member_stay_readable() {
    let mut plant = Plant::new().await;
    let credential = plant.credential("archive", "archive").await;
    let _archive = plant
        .join()
        .member(credential)
        .store_with(StoreOptions::on_disk(SimulatedDisk::default()))
        .await
        .unwrap();
    let sensor = plant.rogue("sensor", "publish:a").await;
    wait(2).await;
    sensor.channel("a").publish_keyed("k", "before").await.unwrap().stored(1).await.unwrap();
    plant.owner.expel("sensor").await.unwrap();
    wait(1).await;
    sensor.channel("a").publish_keyed("k", "after").await.unwrap();
    let late = plant.member("late", "read:a").await;
    for reader in [&plant.owner, &late] {
        for history in [History::Last(9), History::Latest] {
            let mut subscription = reader.channel("a").subscribe().history(history).await.unwrap();
            assert_eq!(items(&mut subscription).await, ["before"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn history_stays_complete_if_its_publisher_is_expelled_while_it_is_read() {
    let mut plant = Plant::new().await;
    let credential = plant.credential("archive", "archive").await;
    let store = StoreOptions::on_disk(SimulatedDisk::default());
    let _archive = plant.join().member(credential).store_with(store).await.unwrap();
    let sensor = plant.member("sensor", "publish:a").await;
    wait(2).await;
    // More batches than a subscription reads ahead.
    let sent: Vec<String> = (0..20).map(|number| number.to_string()).collect();
    for text in &sent {
        sensor.channel("a").publish(text.clone()).await.unwrap().stored(1).await.unwrap();
    }
    let late = plant.member("late", "read:a").await;
    let mut subscription = late.channel("a").subscribe().history(History::Last(99)).await.unwrap();
    wait(2).await;
    plant.owner.expel("sensor").await.unwrap();
    wait(1).await;
    assert_eq!(items(&mut subscription).await, sent);
}
