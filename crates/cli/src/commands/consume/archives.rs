//! Detection of a group whose channels no archive keeps.

use peerchannel::{Channels, MemberInfo, Mesh};

/// Waits for the member list, and returns whether it is certain that no archive keeps any of `channels`.
pub(super) async fn is_unarchived(mesh: &Mesh, channels: &Channels) -> bool {
    let Ok(members) = mesh.wait_members().await else { return false };
    for archive in members.iter().filter(|member| member.archive) {
        if may_keep(mesh, archive, channels).await {
            return false;
        }
    }
    true
}

/// Returns whether an archive has a rule for any of `channels`, or does not report all of its rules.
async fn may_keep(mesh: &Mesh, member: &MemberInfo, channels: &Channels) -> bool {
    let report = mesh.inspect(member.node).report().await;
    let Some(archive) = report.ok().and_then(|report| report.archive) else { return true };
    let mut kept =
        archive.rules.iter().map(|rule| rule.pattern.clone().map_or(Channels::All, Channels::Matching));
    // A wildcard does not match the channels of the groups themselves, whose names begin with `$`.
    let is_reserved = |channels: &Channels| channels.prefix().starts_with('$');
    archive.omitted_rules > 0
        || kept.any(|kept| kept.may_overlap(channels) && (!is_reserved(&kept) || is_reserved(channels)))
}
