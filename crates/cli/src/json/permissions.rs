//! The JSON lines about enrollment and expulsion.

use serde::Serialize;
use serde_json::Value;

use super::text_of;

/// The reply to `invite`, `expel` or `expulsions`.
#[derive(Debug, Serialize)]
pub(crate) struct PermissionLine {
    #[serde(flatten)]
    pub(crate) reply: PermissionReply,
    #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
    pub(crate) reference: Option<Value>,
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
}

impl PermissionLine {
    pub(crate) fn text(&self) -> String {
        text_of(self)
    }

    /// Returns one line of each kind, with every field.
    #[cfg(test)]
    pub(super) fn samples() -> [Self; 4] {
        let text = String::new;
        [
            PermissionReply::Invitation { name: text(), ticket: text() },
            PermissionReply::Enrolled { name: text() },
            PermissionReply::Expulsion { name: text(), nodes: Vec::new() },
            PermissionReply::Expulsions { names: Vec::new() },
        ]
        .map(|reply| Self { reply, reference: Some(1.into()) })
    }
}
