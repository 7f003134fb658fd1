//! The JSON lines about enrollment and expulsion.

use std::time::UNIX_EPOCH;

use peerchannel::security::RosterEntry;
use serde::Serialize;

use super::{Reference, millis, text_of};

/// The reply to a command about the members of a mesh with rights.
#[derive(Debug, Serialize)]
pub(crate) struct PermissionLine {
    #[serde(flatten)]
    pub(crate) reply: PermissionReply,
    #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
    pub(crate) reference: Option<Reference>,
}

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum PermissionReply {
    /// A ticket waits for its newcomer.
    Invitation { name: String, ticket: String },
    /// The newcomer has its certificate.
    Enrolled { name: String },
    /// A name is expelled; `nodes` are those of that name that this node knew.
    Expulsion { name: String, nodes: Vec<String> },
    /// The names that have been expelled.
    Expulsions { names: Vec<String> },
    /// Everybody that was enrolled.
    Roster { members: Vec<RosterLine> },
    /// The members that an expulsion of `name` would remove.
    ExpulsionPreview { name: String, members: Vec<RosterLine> },
    /// These members have new certificates.
    Reinstated { names: Vec<String> },
    /// A member has these rights; `changed` is false if it had them before.
    RightsSet { name: String, rights: String, changed: bool },
}

/// One enrolled member.
#[derive(Debug, Serialize)]
pub(crate) struct RosterLine {
    name: String,
    rights: String,
    inviters: Vec<String>,
    expires_ms: u64,
    standing: &'static str,
    owner: bool,
    online: bool,
}

impl RosterLine {
    pub(crate) fn list(entries: &[RosterEntry]) -> Vec<Self> {
        let line = |entry: &RosterEntry| Self {
            name: entry.name.to_string(),
            rights: entry.rights.to_string(),
            inviters: entry.inviters.iter().map(ToString::to_string).collect(),
            expires_ms: millis(entry.expires.duration_since(UNIX_EPOCH).unwrap_or_default()),
            standing: entry.standing.name(),
            owner: entry.is_owner,
            online: entry.is_online,
        };
        entries.iter().map(line).collect()
    }

    #[cfg(test)]
    pub(super) const fn sample() -> Self {
        Self {
            name: String::new(),
            rights: String::new(),
            inviters: Vec::new(),
            expires_ms: 1,
            standing: "valid",
            owner: true,
            online: true,
        }
    }
}

impl PermissionLine {
    pub(crate) fn text(&self) -> String {
        text_of(self)
    }

    /// Returns one line of each kind, with every field.
    #[cfg(test)]
    pub(super) fn samples() -> [Self; 8] {
        let text = String::new;
        [
            PermissionReply::Invitation { name: text(), ticket: text() },
            PermissionReply::Enrolled { name: text() },
            PermissionReply::Expulsion { name: text(), nodes: Vec::new() },
            PermissionReply::Expulsions { names: Vec::new() },
            PermissionReply::Roster { members: vec![RosterLine::sample()] },
            PermissionReply::ExpulsionPreview { name: text(), members: Vec::new() },
            PermissionReply::Reinstated { names: Vec::new() },
            PermissionReply::RightsSet { name: text(), rights: text(), changed: true },
        ]
        .map(|reply| Self { reply, reference: Some(Reference::new(&1.into())) })
    }
}
