//! The MQTT listeners of a mesh, for people and monitoring.

use std::collections::BTreeMap;

use peerchannel::error::Left;
use peerchannel::membership::{MemberName, MemberStatus};
use peerchannel::{History, Mesh, NodeId};
use prost::Message as _;

use crate::record::{Key, LISTENERS_CHANNEL, ListenerRecord};

/// A running listener, as it described itself at most 10 s after its last change.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListenerStatus {
    /// Its node.
    pub node: NodeId,
    /// The node's display name; may be empty.
    pub name: MemberName,
    /// The URLs of its endpoints, with the addresses that it has bound.
    pub endpoints: Vec<String>,
    /// See [`BrokerStats::clients`](crate::BrokerStats::clients).
    pub clients: u64,
    /// See [`BrokerStats::sessions`](crate::BrokerStats::sessions).
    pub sessions: u64,
    /// See [`BrokerStats::received`](crate::BrokerStats::received).
    pub received: u64,
    /// See [`BrokerStats::sent`](crate::BrokerStats::sent).
    pub sent: u64,
    /// See [`BrokerStats::lost`](crate::BrokerStats::lost).
    pub lost: u64,
}

/// Returns the running MQTT listeners of a mesh, sorted by name. Waits until this node has found the mesh.
/// Cancel safe.
///
/// # Errors
/// [`Left`].
pub async fn listeners(mesh: &Mesh) -> Result<Vec<ListenerStatus>, Left> {
    let mut values =
        mesh.channel(LISTENERS_CHANNEL).subscribe().history(History::Latest).await.map_err(|_| Left)?;
    let mut records = BTreeMap::<_, ListenerRecord>::new();
    while let Some(item) = values.next_in_history().await {
        if let Some(message) = item.message().filter(|message| Key::parse(&message.key).is_some())
            && let Ok(record) = ListenerRecord::decode(message.payload)
            && records
                .get(&record.node)
                .is_none_or(|other| (other.epoch, !other.is_stopped) <= (record.epoch, !record.is_stopped))
        {
            records.insert(record.node.clone(), record);
        }
    }
    let mut listeners = Vec::new();
    for member in mesh.members().await?.into_iter().filter(|member| member.status == MemberStatus::Alive) {
        if let Some(record) = records.remove(&member.node.as_bytes()[..]).filter(|record| !record.is_stopped)
        {
            let ListenerRecord { endpoints, clients, sessions, received, sent, lost, .. } = record;
            let (node, name) = (member.node, member.name);
            listeners.push(ListenerStatus { node, name, endpoints, clients, sessions, received, sent, lost });
        }
    }
    listeners.sort_by(|a, b| (&a.name, a.node).cmp(&(&b.name, b.node)));
    Ok(listeners)
}
