//! Tests of the roster, of the preview of an expulsion, and of reinstatement.

use peerchannel::error::{ExpelError, InviteMemberError, IssueError, ReinstateError, ReinstateFault};
use peerchannel::security::{RosterEntry, Standing, create_sealed_mesh};
use peerchannel::{Features, JoinError, Mesh, MeshEvent};

use super::{Plant, invitee, items, names, wait, with_standing};
use crate::common::at;
use crate::world::{World, within};

fn listed(entries: &[RosterEntry]) -> Vec<&str> {
    entries.iter().map(|entry| entry.name.as_str()).collect()
}

async fn fault_of(mesh: &Mesh, name: &str) -> ReinstateFault {
    match mesh.reinstate([name]).await {
        Err(ReinstateError::Refused { fault, .. }) => fault,
        other => panic!("{name}: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn roster_lists_members_that_are_offline_and_survives_a_restart() {
    let (mut plant, folder) = (Plant::new().await, tempfile::tempdir().unwrap());
    let path = folder.path().join("ann.member");
    plant.credential("ann", "read:#").await.save_new(&path).unwrap();
    let admin = plant.member("admin", "read:# invite").await;
    plant.enroll_by(&admin, invitee("sensor", "read:a")).await.leave().await;
    plant.credential("guest", "none").await;
    plant.owner.expel("guest").await.unwrap();
    admin.leave().await;

    let ann = plant.join().member_file(&path).await.unwrap();
    within(ann.wait_members()).await.unwrap();
    wait(2).await;
    let roster = ann.roster().await;
    assert_eq!(listed(&roster), ["admin", "ann", "guest", "owner", "sensor"]);
    assert_eq!(roster.iter().map(|it| it.is_online).collect::<Vec<_>>(), [false, true, false, true, false]);
    assert_eq!(roster[2].standing, Standing::Expelled);
    assert!(roster[3].is_owner && roster[0].inviters.is_empty());
    assert_eq!((roster[4].rights.to_string().as_str(), roster[4].inviters[0].as_str()), ("read:a", "admin"));
    assert_eq!(ann.stats().await.unwrap().roster.unwrap().active, 4);

    ann.leave().await;
    plant.owner.leave().await;
    let alone = plant.join().member_file(&path).await.unwrap();
    assert_eq!(listed(&alone.roster().await), listed(&roster));
}

#[tokio::test(start_paused = true)]
async fn member_that_cannot_exchange_the_roster_is_listed_once_it_is_seen() {
    let mut plant = Plant::new().await;
    let credential = plant.credential("old", "none").await;
    plant.owner.leave().await;
    let owner = plant.world.join_mesh("m", "").member(plant.owner.credential().unwrap()).await.unwrap();
    assert!(matches!(owner.preview_expulsion("old").await, Err(ExpelError::Unknown)));
    let features = Features::SUPPORTED & !Features::BYTE_STREAMS;
    let old = plant.join().member(credential).resolver(at(&owner)).offer(features).await.unwrap();
    within(old.wait_members()).await.unwrap();
    old.leave().await;
    assert_eq!(listed(&owner.preview_expulsion("old").await.unwrap()), ["old"]);
}

#[tokio::test(start_paused = true)]
async fn roster_is_complete_only_while_its_only_inviter_is_online() {
    let mut plant = Plant::new().await;
    assert!(!plant.owner.is_roster_complete().await, "its own copy may come from a backup");
    let ann = plant.member("ann", "expel").await;
    wait(2).await;
    assert!(plant.owner.is_roster_complete().await && ann.is_roster_complete().await);
    plant.owner.leave().await;
    wait(2).await;
    assert!(!ann.is_roster_complete().await);

    let mut plant = Plant::new().await;
    let _admin = plant.member("admin", "read:# invite").await;
    wait(2).await;
    assert!(!plant.owner.is_roster_complete().await);
}

#[tokio::test(start_paused = true)]
async fn preview_lists_the_invitees_and_expels_nobody() {
    let mut plant = Plant::new().await;
    let admin = plant.member("admin", "read:# invite expel").await;
    let deputy = plant.enroll_by(&admin, invitee("deputy", "read:# invite expel")).await;
    plant.enroll_by(&deputy, invitee("sensor", "read:a")).await.leave().await;
    plant.credential("ann", "all").await;
    wait(2).await;
    assert_eq!(listed(&plant.owner.preview_expulsion("admin").await.unwrap()), ["admin", "deputy", "sensor"]);
    assert!(matches!(plant.owner.preview_expulsion("admni").await, Err(ExpelError::Unknown)));
    assert!(matches!(admin.preview_expulsion("ann").await, Err(ExpelError::Unrestricted)));
    assert!(matches!(deputy.preview_expulsion("admin").await, Err(ExpelError::Invalid(_))));
    assert!(plant.owner.expelled().await.unwrap().is_empty());
    plant.owner.expel("admin").await.unwrap();
    assert!(plant.owner.preview_expulsion("admin").await.unwrap().is_empty());
    assert_eq!(with_standing(&plant.owner, Standing::InviterExpelled).await, ["deputy", "sensor"]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn kept_members_keep_running_and_lose_no_message() {
    for sealed in [vec![], vec!["#".parse().unwrap()]] {
        let mut world = World::new();
        let credential = create_sealed_mesh("m", "owner", sealed).unwrap();
        let owner = world.join_mesh("m", "").member(credential).await.unwrap();
        let mut plant = Plant { world, owner };
        let admin = plant.member("admin", "read:# publish:# invite").await;
        let sensor = plant.enroll_by(&admin, invitee("sensor", "publish:a")).await;
        let display = plant.enroll_by(&admin, invitee("display", "read:a")).await;
        let puppet = plant.enroll_by(&admin, invitee("puppet", "read:a")).await;
        let mut inbox = display.channel("a").subscribe().lossless();
        wait(2).await;

        let publish = async {
            for number in 0..40 {
                sensor.channel("a").publish(number.to_string()).await.unwrap();
                tokio::time::sleep(std::time::Duration::from_millis(250)).await;
            }
        };
        let expel = async {
            wait(2).await;
            plant.owner.expel("admin").await.unwrap();
            plant.owner.reinstate(["sensor", "display"]).await.unwrap();
        };
        tokio::join!(publish, expel);
        wait(10).await;
        assert_eq!(items(&mut inbox).await, (0..40).map(|number| number.to_string()).collect::<Vec<_>>());
        for mesh in [&plant.owner, &sensor, &display] {
            assert_eq!(names(mesh).await, ["display", "owner", "sensor"]);
        }
        assert!(puppet.members().await.is_err() && admin.members().await.is_err());
        assert_eq!(with_standing(&sensor, Standing::InviterExpelled).await, ["puppet"]);
    }
}

#[tokio::test(start_paused = true)]
async fn stopped_member_is_reinstated_by_any_member_while_the_owner_is_offline() {
    let (mut plant, folder) = (Plant::new().await, tempfile::tempdir().unwrap());
    let path = folder.path().join("sensor.member");
    let hub = plant.member("hub", "none").await;
    let admin = plant.member("admin", "publish:# invite").await;
    let sensor = plant.enroll_by(&admin, invitee("sensor", "publish:a")).await;
    sensor.leave().await;
    sensor.credential().unwrap().save_new(&path).unwrap();
    plant.owner.expel("admin").await.unwrap();
    let _refused = plant.join().member_file(&path).await.unwrap();
    wait(20).await;
    assert!(matches!(plant.join().member_file(&path).await, Err(JoinError::Expelled { .. })));

    plant.owner.reinstate(["sensor"]).await.unwrap();
    plant.owner.leave().await;
    for _run in 0..2 {
        let sensor = plant.join().member_file(&path).resolver(at(&hub)).await.unwrap();
        let mut events = sensor.events();
        within(sensor.channel("a").publish("x").await.unwrap().committed()).await.unwrap();
        assert!(!std::iter::from_fn(|| events.try_next()).any(|it| matches!(it, MeshEvent::Refused { .. })));
        assert_eq!(sensor.rights().to_string(), "publish:a");
        sensor.leave().await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reinstatement_grants_nothing_that_an_invitation_could_not() {
    let mut plant = Plant::new().await;
    let helper = plant.member("helper", "read:a invite").await;
    let admin = plant.member("admin", "read:# invite").await;
    for (name, rights) in [("wide", "read:#"), ("twin", "read:a"), ("twin", "read:a"), ("thief", "read:a")] {
        plant.enroll_by(&admin, invitee(name, rights)).await.leave().await;
    }
    wait(2).await;
    assert_eq!(fault_of(&helper, "thief").await, ReinstateFault::Active);
    plant.owner.expel("thief").await.unwrap();
    plant.owner.expel("admin").await.unwrap();
    wait(2).await;
    assert!(matches!(fault_of(&helper, "wide").await, ReinstateFault::Issue(IssueError::Forbidden(_))));
    assert_eq!(fault_of(&plant.owner, "twin").await, ReinstateFault::Ambiguous);
    assert_eq!(fault_of(&plant.owner, "nobody").await, ReinstateFault::Unknown);
    for name in ["thief", "admin"] {
        assert_eq!(fault_of(&plant.owner, name).await, ReinstateFault::Final);
    }
    assert!(plant.owner.reinstate(["wide", "thief"]).await.is_err());
    assert_eq!(with_standing(&plant.owner, Standing::Valid).await, ["helper", "owner"]);
}

#[tokio::test(start_paused = true)]
async fn reinstated_inviter_invites_again_once_it_is_renewed() {
    let mut plant = Plant::new().await;
    let hub = plant.member("hub", "none").await;
    let admin = plant.member("admin", "read:# invite").await;
    let deputy = plant.enroll_by(&admin, invitee("deputy", "read:a invite")).await;
    deputy.leave().await;
    plant.owner.expel("admin").await.unwrap();
    plant.owner.reinstate(["deputy"]).await.unwrap();
    plant.owner.leave().await;

    let deputy = plant.join().member(deputy.credential().unwrap()).resolver(at(&hub)).await.unwrap();
    wait(10).await;
    let early = deputy.invite_member(invitee("ann", "read:a")).await;
    assert!(matches!(early, Err(InviteMemberError::Issue(IssueError::AwaitsRenewal))), "{early:?}");
    let owner = plant.join().member(plant.owner.credential().unwrap()).resolver(at(&hub)).await.unwrap();
    wait(5).await;
    let _ann = plant.enroll_by(&deputy, invitee("ann", "read:a")).await;
    wait(5).await;
    assert_eq!(names(&owner).await, ["ann", "deputy", "hub", "owner"]);
}
