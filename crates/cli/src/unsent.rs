//! Error messages for a failed direct message, made more specific by the recipient's member status.

use peerchannel::error::DirectFailureReason;
use peerchannel::{DirectError, MemberStatus, Mesh, NodeId};

/// Returns the reason code and the human-readable text for a failed direct message.
pub(crate) async fn unsent(mesh: &Mesh, to: NodeId, error: &DirectError) -> (&'static str, String) {
    if to == mesh.node_id() {
        return ("oneself", "that is this node: direct messages go to other members".to_owned());
    }
    let members = mesh.members().await.unwrap_or_default();
    let known = members.iter().find(|member| member.node == to);
    explain(error, known.map(|member| (member.status, member.suspended)))
}

/// Returns the reason code and text for `error`. If the recipient was unreachable or unknown, its member
/// status gives a more specific explanation.
fn explain(error: &DirectError, receiver: Option<(MemberStatus, bool)>) -> (&'static str, String) {
    let missed = matches!(
        error,
        DirectError::Failed(DirectFailureReason::Unreachable | DirectFailureReason::UnknownMember)
    );
    let missed_receiver = if missed { receiver } else { None };
    let (word, text) = match missed_receiver {
        Some((MemberStatus::Left, _)) => ("left_mesh", "the member has left the mesh"),
        Some((MemberStatus::Failed, _)) => {
            ("failed", "the member has failed and is unreachable: try again when it is back")
        }
        Some((MemberStatus::Alive, true)) => {
            ("suspended", "the member is suspended: try again when it resumes")
        }
        _ => return (error.code(), error.to_string()),
    };
    (word, text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_for_an_unreachable_recipient_is_explained_by_its_member_status() {
        let unreachable = DirectError::Failed(DirectFailureReason::Unreachable);
        let word = |status, suspended| explain(&unreachable, Some((status, suspended))).0;
        assert_eq!(word(MemberStatus::Alive, true), "suspended");
        assert_eq!(word(MemberStatus::Alive, false), "unreachable");
        assert_eq!(word(MemberStatus::Failed, true), "failed");
        assert_eq!(word(MemberStatus::Left, false), "left_mesh");
        assert_eq!(explain(&unreachable, None).0, "unreachable");
        // The message may have arrived, so the recipient's later status is irrelevant.
        let lost = DirectError::Failed(DirectFailureReason::Lost);
        assert_eq!(explain(&lost, Some((MemberStatus::Failed, false))).0, "lost");
    }
}
