//! The commands of `node --json` that enroll, list, expel and reinstate members, and change their rights.

use peerchannel::Mesh;
use peerchannel::security::{Invitee, Rights};

use crate::json::{Line, PermissionLine, PermissionReply, Reference, RosterLine};
use crate::output::Lines;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum PermissionCommand {
    Invite(Invitee),
    Expel(String),
    Expulsions,
    Roster,
    PreviewExpulsion(String),
    Reinstate(Vec<String>),
    SetRights(String, Rights),
}

impl PermissionCommand {
    /// Runs the command, and returns its last line. An invitation first writes its ticket to `lines`.
    pub(super) async fn run(self, mesh: Mesh, lines: Lines, reference: Option<Reference>) -> String {
        let line = |reply| PermissionLine { reply, reference: reference.clone() }.text();
        let error = |cmd, code, error: &dyn std::fmt::Display| {
            Line::error(reference.clone(), cmd, error).with_code(code).text()
        };
        match self {
            Self::Invite(invitee) => {
                let name = invitee.name.to_string();
                let enrolled = async {
                    let invitation = mesh.invite_member(invitee).await?;
                    let ticket = invitation.ticket().to_owned();
                    // If stdout is closed, the main task stops the node.
                    let _ =
                        lines.line(line(PermissionReply::Invitation { name: name.clone(), ticket })).await;
                    invitation.enrolled().await
                };
                match enrolled.await {
                    Ok(()) => line(PermissionReply::Enrolled { name }),
                    Err(why) => error("invite", why.code(), &why),
                }
            }
            Self::Expel(name) => match mesh.expel(&name).await {
                Ok(nodes) => line(PermissionReply::Expulsion {
                    name,
                    nodes: nodes.iter().map(ToString::to_string).collect(),
                }),
                Err(why) => error("expel", why.code(), &why),
            },
            Self::Roster => line(PermissionReply::Roster { members: RosterLine::list(&mesh.roster().await) }),
            Self::PreviewExpulsion(name) => match mesh.preview_expulsion(&name).await {
                Ok(members) => {
                    line(PermissionReply::ExpulsionPreview { name, members: RosterLine::list(&members) })
                }
                Err(why) => error("expel", why.code(), &why),
            },
            Self::Reinstate(names) => match mesh.reinstate(&names).await {
                Ok(()) => line(PermissionReply::Reinstated { names }),
                Err(why) => error("invite", why.code(), &why),
            },
            Self::SetRights(name, rights) => match mesh.set_rights(&name, &rights).await {
                Ok(changed) => line(PermissionReply::RightsSet { name, rights: rights.to_string(), changed }),
                Err(why) => error("invite", why.code(), &why),
            },
            Self::Expulsions => match mesh.expelled().await {
                Ok(names) => line(PermissionReply::Expulsions {
                    names: names.iter().map(ToString::to_string).collect(),
                }),
                Err(left) => error("left", "left", &left),
            },
        }
    }
}
