//! Tests of rights, enrollment, renewal and expulsion, on a simulated network.

pub(crate) mod eavesdropper;
mod enforcement;
mod enrollment;
mod expiry;
mod expulsion;
mod returns;
mod rights_change;
mod roster;
mod sealing;

use std::time::Duration;

use peerchannel::security::{Invitee, MemberCredential, Standing, create_mesh};
use peerchannel::{Incoming, Join, MemberName, Mesh, Subscription};
use tokio::time::{sleep, timeout};

use crate::common::at;
use crate::world::{World, within};

pub(crate) fn invitee(name: &str, rights: &str) -> Invitee {
    Invitee::new(MemberName::new(name).unwrap(), rights.parse().unwrap())
}

/// A mesh and its owner.
struct Plant {
    world: World,
    owner: Mesh,
}

impl Plant {
    async fn new() -> Self {
        let mut world = World::new();
        let owner = world.join_mesh("m", "").member(create_mesh("m", "owner").unwrap()).await.unwrap();
        Self { world, owner }
    }

    /// Prepares a node that finds the owner, without a credential.
    fn join(&mut self) -> Join {
        self.world.join_mesh("m", "").resolver(at(&self.owner))
    }

    async fn enroll_by(&mut self, inviter: &Mesh, invitee: Invitee) -> Mesh {
        let invitation = inviter.invite_member(invitee).await.unwrap();
        let mesh = self.join().ticket(invitation.ticket()).await.unwrap();
        invitation.enrolled().await.unwrap();
        within(mesh.wait_members()).await.unwrap();
        mesh
    }

    async fn member(&mut self, name: &str, rights: &str) -> Mesh {
        self.enroll_by(&self.owner.clone(), invitee(name, rights)).await
    }

    /// Starts a member that ignores its own rights, and its own expulsion.
    async fn rogue(&mut self, name: &str, rights: &str) -> Mesh {
        let invitation = self.owner.invite_member(invitee(name, rights)).await.unwrap();
        let mesh = self.join().ticket(invitation.ticket()).ignore_own_rights().await.unwrap();
        within(mesh.wait_members()).await.unwrap();
        mesh
    }

    /// Enrolls a member that then leaves.
    async fn credential(&mut self, name: &str, rights: &str) -> MemberCredential {
        let mesh = self.member(name, rights).await;
        mesh.leave().await;
        mesh.credential().unwrap()
    }
}

async fn wait(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

/// Returns the items that a subscription yields until it has been quiet for 10 s. Messages are given as their text.
async fn items(subscription: &mut Subscription) -> Vec<String> {
    let mut items = Vec::new();
    while let Ok(Some(item)) = timeout(Duration::from_secs(10), subscription.next()).await {
        items.push(if let Incoming::Message(message) = &item {
            message.text().into_owned()
        } else {
            item.to_string()
        });
    }
    items
}

/// Returns the sorted names of the live members.
async fn names(mesh: &Mesh) -> Vec<String> {
    let members = mesh.members().await.unwrap().into_iter();
    let alive = members.filter(|member| member.status == peerchannel::MemberStatus::Alive);
    let mut names: Vec<_> = alive.map(|member| member.name.to_string()).collect();
    names.sort();
    names
}

/// Returns the names in the roster that have a standing.
async fn with_standing(mesh: &Mesh, standing: Standing) -> Vec<String> {
    let entries = mesh.roster().await.into_iter().filter(|entry| entry.standing == standing);
    entries.map(|entry| entry.name.to_string()).collect()
}
