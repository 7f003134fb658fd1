//! The members of a run in which every channel is sealed, and the expulsions that change its keys.

use std::path::PathBuf;

use peerchannel::Join;
use peerchannel::security::create_sealed_mesh;

use super::{MACHINES, Site};
use crate::permissions::invitee;

/// The rights of each machine. Two of the archives cannot read what they store.
const RIGHTS: [&str; MACHINES as usize] = [
    "archive read:jobs publish:jobs",
    "archive read:# read:$groups/# read:$dead/# publish:# publish:$groups/# publish:$dead/#",
    "archive",
    "archive read:# read:$groups/# read:$mqtt/# publish:# publish:$groups/# publish:$mqtt/#",
    "read:# read:$groups/# read:$dead/# publish:# publish:$groups/# publish:$dead/#",
    "archive read:# read:$groups/# read:$mqtt/# read:$dead/# publish:# publish:$groups/# publish:$mqtt/# \
     publish:$dead/#",
];

/// The member files, one for each machine.
pub(super) struct Members(tempfile::TempDir);

impl Members {
    pub(super) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(super) fn credential(&self, join: Join, member: impl std::fmt::Display) -> Join {
        join.member_file(self.file(member))
    }

    fn file(&self, member: impl std::fmt::Display) -> PathBuf {
        self.0.path().join(format!("member-{member}"))
    }

    pub(super) async fn enroll(&self, site: &Site) {
        let owner = create_sealed_mesh("lifecycle", "owner", ["#".parse().unwrap()]).unwrap();
        owner.save_new(&self.file("owner")).unwrap();
        let owner = self.credential(site.process(0), "owner").await.unwrap();
        let machines = RIGHTS.iter().enumerate().map(|(machine, rights)| (machine.to_string(), *rights));
        for (name, rights) in machines.chain([("admin".to_owned(), "expel")]) {
            let invitation = owner.invite_member(invitee(&name, rights)).await.unwrap();
            site.world
                .kill(self.credential(site.process(0), name).ticket(invitation.ticket()).await.unwrap());
        }
        site.world.kill(owner);
    }

    /// After an expulsion by the owner, publishers share its keys. After one by the admin, each makes its own.
    pub(super) async fn expel_guests(&self, site: &Site) {
        for guest in 0.. {
            if !site.pause(20_000).await {
                return;
            }
            let expeller = if site.below(2) == 0 { "owner" } else { "admin" };
            tracing::info!(expeller, "expulsion");
            let mesh = self.credential(site.process(site.below(MACHINES)), expeller).await.unwrap();
            site.pause(1000).await;
            mesh.expel(&format!("guest {guest}")).await.unwrap();
            site.pause(1000).await;
            site.world.kill(mesh);
        }
    }
}
