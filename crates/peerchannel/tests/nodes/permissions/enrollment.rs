//! Tests of tickets that enroll, member files and renewal.

use std::time::Duration;

use peerchannel::error::{EnrollError, InviteMemberError, IssueError};
use peerchannel::security::{Invitee, MemberCredential};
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
    let last = plant.enroll_by(&inviter, invitee("last", "read:a/b invite")).await;
    let refused = last.invite_member(invitee("x", "none")).await.unwrap_err();
    assert!(matches!(refused, InviteMemberError::Issue(IssueError::TooLong)), "{refused}");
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
