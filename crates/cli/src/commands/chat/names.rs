//! The labels by which the chat displays members. A label is the member's name, or `name#node` if another
//! member has the same name.

use std::collections::HashMap;

use peerchannel::{Incoming, IncomingDirect, MemberInfo, MemberName, MemberStatus, Mesh, NodeId, Printable};

use crate::printable::printable;

/// Minimum number of digits in a node id prefix that selects a member. A shorter prefix could match a name by
/// accident.
const ID_DIGITS_MIN: usize = 6;

/// The node ids of the current members, by name.
#[derive(Debug, Default)]
pub(super) struct Names(HashMap<MemberName, Vec<NodeId>>);

impl Names {
    pub(super) fn of(members: &[MemberInfo]) -> Self {
        let mut names = Self::default();
        for member in members.iter().filter(|member| member.status == MemberStatus::Alive) {
            names.0.entry(member.name.normalized()).or_default().push(member.node);
        }
        names
    }

    /// Fetches the names of the mesh's current members.
    pub(super) async fn present(mesh: &Mesh) -> Self {
        Self::of(&mesh.members().await.unwrap_or_default())
    }

    /// Returns the display label of a member.
    pub(super) fn label(&self, name: &MemberName, node: NodeId) -> String {
        let is_shared =
            self.0.get(&name.normalized()).is_some_and(|nodes| nodes.iter().any(|other| *other != node));
        match name.as_str() {
            "" => node.short(),
            // A name that looks like `name#node` also gets the real node id appended.
            name if is_shared || split_label(name).is_some() => {
                format!("{}#{}", printable(name), node.short())
            }
            name => printable(name),
        }
    }

    /// Formats a message or loss report as a line.
    pub(super) fn line(&self, incoming: &Incoming) -> String {
        let Incoming::Message(message) = incoming else { return incoming.to_string() };
        format!("{}: {}", self.label(&message.name, message.from), Printable(&message.text()))
    }

    /// Formats a direct message as a line.
    pub(super) fn direct_line(&self, incoming: &IncomingDirect) -> String {
        let IncomingDirect::Direct(direct) = incoming else { return incoming.to_string() };
        let text = String::from_utf8_lossy(&direct.payload);
        format!("{} (to you): {}", self.label(&direct.name, direct.from), Printable(&text))
    }
}

/// Finds another member by name, label or node id prefix. Live members take precedence over departed ones.
pub(super) fn find(members: &[MemberInfo], text: &str) -> Result<NodeId, String> {
    let has_id =
        |member: &MemberInfo, id: &str| id.len() >= ID_DIGITS_MIN && member.node.to_string().starts_with(id);
    let fits = |member: &&MemberInfo| match split_label(text) {
        Some((name, id)) => member.name.matches(name) && has_id(member, id),
        None => member.name.matches(text) || has_id(member, text),
    };
    let mut found: Vec<_> = members.iter().filter(|member| !member.own).filter(fits).collect();
    if found.iter().any(|member| member.status == MemberStatus::Alive) {
        found.retain(|member| member.status == MemberStatus::Alive);
    }
    match found[..] {
        [one] => Ok(one.node),
        [] => Err(format!("no member is called {text:?}: /members lists them")),
        _ => {
            let label =
                |member: &&MemberInfo| format!("{}#{}", printable(member.name.as_str()), member.node.short());
            let labels: Vec<_> = found.iter().map(label).collect();
            Err(format!("several members are called {text:?}: use {}", labels.join(" or ")))
        }
    }
}

fn split_label(text: &str) -> Option<(&str, &str)> {
    text.rsplit_once('#')
        .filter(|(_, id)| id.len() >= ID_DIGITS_MIN && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_name_gets_node_id_suffix() {
        let [first, second] = [0x11, 0x22].map(|byte| NodeId::from_bytes([byte; 32]));
        let name = |text| MemberName::new(text).unwrap();
        let names = Names([(name("Zo\u{eb}"), vec![first])].into());
        assert_eq!(names.label(&name("Zo\u{eb}"), first), "Zo\u{eb}");
        assert_eq!(names.label(&name("Zoe\u{308}"), second), "Zoe\u{308}#2222222222");
        assert_eq!(names.label(&name("ann#1111111111"), second), "ann#1111111111#2222222222");
        assert_eq!(names.label(&name("room #2"), second), "room #2");
    }
}
