//! Tests of tickets that enroll, member files and renewal.

use std::time::{Duration, SystemTime};

use peerchannel::error::{EnrollError, InviteMemberError, IssueError};
use peerchannel::security::{Identity, Invitee, MemberCredential};
use peerchannel::{JoinError, MeshEvent};

use super::{Plant, invitee, names, wait};
use crate::world::within;

#[tokio::test(start_paused = true)]
async fn ticket_enrolls_one_member_whose_file_then_replaces_it() {
    let (mut plant, folder) = (Plant::new().await, tempfile::tempdir().unwrap());
    let path = folder.path().join("new/sensor.member");
    let invitation = plant.owner.invite_member(invitee("sensor", "publish:a/#")).await.unwrap();
    let ticket = invitation.ticket().to_owned();
    for _run in 0..2 {
        let sensor = plant.join().ticket(&ticket).member_file(&path).await.unwrap();
        wait(2).await;
        let members = plant.owner.members().await.unwrap();
        let member = members.iter().find(|member| member.node == sensor.node_id()).unwrap();
        assert_eq!((member.name.as_str(), member.rights.to_string().as_str()), ("sensor", "publish:a/#"));
        sensor.leave().await;
    }
    invitation.enrolled().await.unwrap();
    let second = plant.join().ticket(&ticket).await;
    assert!(matches!(second, Err(JoinError::Enroll(EnrollError::Unanswered))), "{second:?}");

    let (other, before) =
        (plant.owner.invite_member(invitee("other", "none")).await.unwrap(), std::fs::read(&path));
    let replaced = plant.join().ticket(other.ticket()).member_file(&path).await;
    assert!(matches!(replaced, Err(JoinError::AlreadyEnrolled { .. })), "{replaced:?}");
    assert_eq!(std::fs::read(&path).unwrap(), before.unwrap());
    let unwritable = plant.join().ticket(other.ticket()).member_file(path.join("below")).await;
    assert!(matches!(unwritable, Err(JoinError::MemberFile(_))), "{unwritable:?}");
    plant.join().ticket(other.ticket()).await.expect("the ticket is still unused");
}

#[tokio::test(start_paused = true)]
async fn only_one_of_two_concurrent_holders_is_enrolled() {
    let mut plant = Plant::new().await;
    let invitation = plant.owner.invite_member(invitee("sensor", "none")).await.unwrap();
    let [first, second] = [(); 2].map(|()| plant.join().ticket(invitation.ticket()).into_future());
    let (first, second) = tokio::join!(first, second);
    assert_ne!(first.is_ok(), second.is_ok());
}

#[tokio::test(start_paused = true)]
async fn inviter_grants_at_most_its_own_rights() {
    let mut plant = Plant::new().await;
    let admin = plant.member("admin", "read:a/# invite").await;
    for rights in ["read:#", "publish:a/b", "expel", "all"] {
        let refused = admin.invite_member(invitee("x", rights)).await.unwrap_err();
        assert!(
            matches!(refused, InviteMemberError::Issue(IssueError::Forbidden(_) | IssueError::Unlimited)),
            "{refused}"
        );
    }
    let mut inviter = admin.clone();
    for depth in 0..2 {
        inviter = plant.enroll_by(&inviter, invitee(&format!("deputy {depth}"), "read:a/b invite")).await;
    }
    let refused = inviter.invite_member(invitee("last", "invite")).await.unwrap_err();
    assert!(matches!(refused, InviteMemberError::Issue(IssueError::TooDeep)), "{refused}");
    plant.enroll_by(&inviter, invitee("last", "read:a/b")).await;
}

#[tokio::test]
async fn certificate_is_renewed_by_any_inviter_and_saved() {
    let (mut plant, folder) = (Plant::new().await, tempfile::tempdir().unwrap());
    let path = folder.path().join("sensor.member");
    let admin = plant.member("admin", "publish:# invite").await;
    let mut invitee: Invitee = invitee("sensor", "publish:a");
    invitee.lifetime = Duration::from_secs(3);
    let invitation = plant.owner.invite_member(invitee).await.unwrap();
    let sensor = plant.join().ticket(invitation.ticket()).member_file(&path).await.unwrap();
    let mut events = sensor.events();
    for leaver in [&plant.owner, &admin] {
        let before = MemberCredential::load(&path).unwrap().expires();
        while MemberCredential::load(&path).unwrap().expires() == before {
            while !matches!(within(events.next()).await.unwrap(), MeshEvent::CertificateRenewed { .. }) {}
        }
        assert!(names(leaver).await.contains(&"sensor".to_owned()));
        leaver.leave().await;
    }
}

#[tokio::test(start_paused = true)]
async fn member_that_joins_only_briefly_is_renewed() {
    let mut plant = Plant::new().await;
    let (owner, key) = (plant.owner.credential().unwrap(), Identity::generate());
    let ticket = plant.owner.invite(None).await.unwrap().parse().unwrap();
    let earlier = SystemTime::UNIX_EPOCH.elapsed().unwrap() - Duration::from_secs(1200);
    let mut invitee = invitee("sensor", "publish:a");
    invitee.lifetime = Duration::from_secs(1800);
    let issued = owner.enroll(&invitee, *key.node_id().as_bytes(), None, earlier).unwrap();
    let credential = MemberCredential::enrolled(&ticket, &key, issued, earlier).unwrap();

    let sensor = plant.join().member(credential.clone()).await.unwrap();
    sensor.channel("a").publish("x").await.unwrap().committed().await.unwrap();
    sensor.leave().await;
    assert!(sensor.credential().unwrap().expires() > credential.expires());
}
