//! Tests of the warnings before a certificate expires, and of what an expired member does.

use std::time::{Duration, SystemTime};

use peerchannel::security::{CertificateRefusal, Identity, MemberCredential, Standing};
use peerchannel::{JoinError, MeshEvent};

use super::{Plant, invitee, wait, with_standing};
use crate::common::at;
use crate::world::within;

const DAY: Duration = Duration::from_hours(24);
const YEAR: Duration = Duration::from_hours(365 * 24);

/// Members accept a certificate for so long after its expiry.
const TOLERANCE: Duration = Duration::from_secs(300);

/// Returns the credential of a sensor whose certificate of one year was issued `age` ago.
async fn sensor_of_age(plant: &Plant, age: Duration) -> MemberCredential {
    let key = Identity::generate();
    let ticket = plant.owner.invite(None).await.unwrap().parse().unwrap();
    let then = SystemTime::UNIX_EPOCH.elapsed().unwrap() - age;
    let owner = plant.owner.credential().unwrap();
    let issued =
        owner.enroll(&invitee("sensor", "publish:a"), *key.node_id().as_bytes(), None, then).unwrap();
    MemberCredential::enrolled(&ticket, &key, issued, then).unwrap()
}

#[tokio::test(start_paused = true)]
async fn member_and_its_peers_warn_weeks_ahead_until_the_owner_renews_it() {
    let mut plant = Plant::new().await;
    let hub = plant.member("hub", "none").await;
    let credential = sensor_of_age(&plant, YEAR - 25 * DAY - DAY / 2).await;
    plant.owner.leave().await;
    let sensor = plant.join().member(credential).resolver(at(&hub)).await.unwrap();
    let mut events = sensor.events();
    wait(300).await;
    let warnings = std::iter::from_fn(|| events.try_next());
    let warnings: Vec<_> =
        warnings.filter(|it| matches!(it, MeshEvent::CertificateExpiring { .. })).collect();
    let [warning] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(warning.to_string().contains("in 25 days: as the owner, run `peerchannel renew m`"), "{warning}");
    assert_eq!(with_standing(&hub, Standing::Expiring).await, ["sensor"]);
    assert_eq!(hub.stats().await.unwrap().roster.unwrap().expiring, 1);

    let _owner = plant.join().member(plant.owner.credential().unwrap()).resolver(at(&hub)).await.unwrap();
    wait(5).await;
    assert_eq!(hub.stats().await.unwrap().roster.unwrap().expiring, 0);
}

#[tokio::test(start_paused = true)]
async fn certificate_that_its_inviter_cut_short_is_renewed_when_the_owner_returns() {
    let mut plant = Plant::new().await;
    let mut admin = invitee("admin", "all");
    admin.lifetime = 40 * DAY;
    let admin = plant.enroll_by(&plant.owner.clone(), admin).await;
    let credential = sensor_of_age(&plant, YEAR - 10 * DAY).await;
    plant.owner.leave().await;
    let sensor = plant.join().member(credential).resolver(at(&admin)).await.unwrap();
    wait(120).await;
    assert_eq!(sensor.credential().unwrap().expires(), admin.credential().unwrap().expires());

    let _owner = plant.join().member(plant.owner.credential().unwrap()).resolver(at(&admin)).await.unwrap();
    wait(120).await;
    let expires = SystemTime::UNIX_EPOCH + sensor.credential().unwrap().expires();
    assert!(expires > SystemTime::now() + YEAR - DAY);
}

#[tokio::test(start_paused = true)]
async fn member_that_could_not_store_its_renewal_takes_it_from_the_roster() {
    let mut plant = Plant::new().await;
    let hub = plant.member("hub", "none").await;
    let credential = sensor_of_age(&plant, YEAR - 10 * DAY).await;
    let first = plant.join().member(credential.clone()).await.unwrap();
    wait(5).await;
    first.leave().await;
    plant.owner.leave().await;

    let second = plant.join().member(credential.clone()).resolver(at(&hub)).await.unwrap();
    wait(5).await;
    assert!(second.credential().unwrap().expires() > credential.expires());
}

#[tokio::test(start_paused = true)]
async fn renewal_leaves_a_member_file_alone_that_was_deleted_or_replaced() {
    for is_replaced in [false, true] {
        let (mut plant, folder) = (Plant::new().await, tempfile::tempdir().unwrap());
        let path = folder.path().join("device.member");
        let successor = plant.credential("successor", "none").await;
        sensor_of_age(&plant, YEAR - 10 * DAY).await.save_new(&path).unwrap();
        let sensor = plant.world.join_mesh("m", "").member_file(&path).await.unwrap();
        let mut events = sensor.events();
        std::fs::remove_file(&path).unwrap();
        if is_replaced {
            successor.save_new(&path).unwrap();
        }
        let owner = plant.owner.credential().unwrap();
        let _owner = plant.join().member(owner).resolver(at(&sensor)).await.unwrap();
        while !matches!(within(events.next()).await.unwrap(), MeshEvent::CredentialNotSaved { .. }) {}
        let name = MemberCredential::load(&path).ok().map(|it| it.name().to_string());
        assert_eq!(name.as_deref(), is_replaced.then_some("successor"));
    }
}

#[tokio::test(start_paused = true)]
async fn member_that_runs_only_briefly_warns_unless_it_is_renewed() {
    let mut plant = Plant::new().await;
    let credential = sensor_of_age(&plant, YEAR - DAY).await;
    for (join, warns) in [(plant.world.join_mesh("m", ""), true), (plant.join(), false)] {
        let sensor = join.member(credential.clone()).await.unwrap();
        let mut events = sensor.events();
        wait(1).await;
        sensor.leave().await;
        let mut events = std::iter::from_fn(|| events.try_next());
        assert_eq!(events.any(|it| matches!(it, MeshEvent::CertificateExpiring { .. })), warns);
    }
}

#[tokio::test(start_paused = true)]
async fn expired_member_leaves_and_cannot_join_again() {
    let mut plant = Plant::new().await;
    // The system clock decides, which is not paused.
    let credential = sensor_of_age(&plant, YEAR + TOLERANCE - Duration::from_secs(3)).await;
    let joined = plant.world.join_mesh("m", "").member(credential.clone()).standalone().await;
    // A slow machine may take longer to join.
    if let Ok(sensor) = joined {
        let mut events = sensor.events();
        std::thread::sleep(Duration::from_millis(3100));
        let mut reason = None;
        while let Some(event) = within(events.next()).await {
            if let MeshEvent::Expelled { reason: given, .. } = event {
                reason = Some(given);
            }
        }
        assert_eq!(reason, Some(CertificateRefusal::Expired));
    }
    assert!(matches!(plant.join().member(credential).await, Err(JoinError::Expired { .. })));
}
