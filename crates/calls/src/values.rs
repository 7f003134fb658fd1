//! The JSON form of the library's values.

use std::time::UNIX_EPOCH;

use data_encoding::HEXLOWER;
use peerchannel::channel::Lane;
use peerchannel::diagnostics::{MeshStats, NeighborInfo, ResolverInfo, Status, neighbor_loss_text};
use peerchannel::membership::{MemberInfo, MemberLoss, MemberName, MemberStatus};
use peerchannel::security::{Refusal, TicketRefusal};
use peerchannel::{ChannelName, Epoch, Incoming, MeshEvent, Message, NodeId};
use serde_json::{Value, json};

/// Writes messages without the bytes of their key and payload. Each is an array, which is smaller and faster to
/// parse than an object; docs/reference/c.md names the elements.
#[derive(Default)]
pub(crate) struct MessageHeads {
    /// The stream of the last message, which the next usually shares.
    stream: Option<(ChannelName, NodeId, MemberName, Epoch)>,
    /// The array up to its sequence number, for that stream.
    prefix: Vec<u8>,
}

impl MessageHeads {
    pub(crate) fn write(&mut self, message: &Message, json: &mut Vec<u8>) -> serde_json::Result<()> {
        let Message { channel, from, name, epoch, .. } = message;
        let last = self.stream.as_ref().map(|(channel, from, name, epoch)| (channel, from, name, epoch));
        if last != Some((channel, from, name, epoch)) {
            let sender = HEXLOWER.encode(from.as_bytes()); // as `to_string`, but faster
            self.prefix = serde_json::to_vec(&(channel.as_str(), sender, name.as_str(), epoch.get()))?;
            self.prefix.pop();
            self.stream = Some((channel.clone(), *from, name.clone(), *epoch));
        }
        json.extend_from_slice(&self.prefix);

        let published = message.published.duration_since(UNIX_EPOCH).unwrap_or_default();
        let rest = (
            message.sequence.get(),
            u64::try_from(published.as_millis()).unwrap_or(0),
            message.key.len(),
            message.payload.len(),
            message.id(),
            message.headers.iter().collect::<Vec<_>>(),
            message.own,
            message.history,
            message.lane == Lane::Reliable,
            message.hops_left,
        );
        // A comma in place of its opening bracket joins it to the prefix.
        let bracket = json.len();
        serde_json::to_writer(&mut *json, &rest)?;
        json[bracket] = b',';
        Ok(())
    }
}

pub(crate) fn loss_report(item: &Incoming) -> Value {
    let mut report = match item {
        Incoming::Gap(gap) => json!({
            "type": "gap",
            "channel": gap.channel.as_str(),
            "sender": gap.from.to_string(),
            "senderName": gap.name.as_str(),
            "epoch": gap.epoch.get(),
            "first": gap.first.get(),
            "last": gap.last.get(),
            "untrusted": gap.untrusted,
            "damaged": gap.damaged,
            "undecryptable": gap.undecryptable,
            "reason": gap.reason.code(),
        }),
        Incoming::Lagged(count) => json!({ "type": "lagged", "count": count }),
        Incoming::Incomplete(report) => json!({
            "type": "incomplete",
            "channel": report.channel.as_ref().map(|channel| channel.as_str()),
            "reason": report.reason.name(),
        }),
        // A kind of report that is newer than this match must not be dropped.
        _ => json!({ "type": "incomplete", "channel": null, "reason": "other" }),
    };
    report["description"] = item.to_string().into();
    report
}

pub(crate) fn event(event: &MeshEvent) -> Value {
    use MeshEvent as E;
    let (node, name) = match event {
        E::MemberUp { node, name, .. }
        | E::MemberChanged { node, name, .. }
        | E::MemberDown { node, name, .. }
        | E::Expelled { node, name, .. } => (Some(*node), Some(name.as_str())),
        E::NeighborUp { node, .. }
        | E::NeighborDown { node, .. }
        | E::TurnedAway { node, .. }
        | E::AdmittedByTicket { node, .. } => (Some(*node), None),
        E::Refused { node, .. } | E::Unreachable { node, .. } => (*node, None),
        _ => (None, None),
    };
    let reason = match event {
        E::MemberDown { reason: MemberLoss::Left, .. } => Some("left".to_owned()),
        E::MemberDown { reason: MemberLoss::Failed, .. } => Some("failed".to_owned()),
        E::MemberDown { reason: MemberLoss::Expelled, .. } => Some("expelled".to_owned()),
        E::NeighborDown { reason, .. } => Some(neighbor_loss_text(reason)),
        E::Refused { reason, .. } | E::TurnedAway { reason, .. } => Some(refusal(reason).to_owned()),
        E::Unreachable { detail: text, .. } | E::ResolverFailed { error: text, .. } => Some(text.clone()),
        _ => None,
    };
    let metadata = match event {
        E::MemberUp { metadata, .. } | E::MemberChanged { metadata, .. } => Some(&metadata[..]),
        _ => None,
    };
    json!({
        "type": event.name(),
        "description": event.to_string(),
        "nodeId": node.map(|node| node.to_string()),
        "name": name,
        "reason": reason,
        "metadata": metadata,
    })
}

/// Classifies a refusal by what the user can do about it.
const fn refusal(refusal: &Refusal) -> &'static str {
    match refusal {
        Refusal::BadCredential => "credential",
        Refusal::Ticket(TicketRefusal::Expired | TicketRefusal::Revoked | TicketRefusal::UsedUp) => "ticket",
        Refusal::UnknownMesh => "unknown_mesh",
        Refusal::Version | Refusal::Declined | Refusal::Banned { .. } | Refusal::Certificate { .. } => {
            "declined"
        }
        _ => "temporary",
    }
}

pub(crate) fn member(member: &MemberInfo) -> Value {
    json!({
        "nodeId": member.node.to_string(),
        "name": member.name.as_str(),
        "status": match member.status {
            MemberStatus::Alive => "alive",
            MemberStatus::Left => "left",
            MemberStatus::Failed => "failed",
        },
        "metadata": member.metadata[..],
        "suspended": member.suspended,
        "own": member.own,
        "archive": member.archive,
        "intermittent": member.intermittent,
        "rights": member.rights.to_string(),
        "websocketUrl": member.websocket_url.as_ref().map(ToString::to_string),
    })
}

pub(crate) fn status(status: &Status) -> Value {
    let neighbor = |neighbor: &NeighborInfo| {
        json!({
            "nodeId": neighbor.node.to_string(),
            "path": neighbor.path.name(),
            "rtt": neighbor.rtt.as_secs_f64() * 1e3,
        })
    };
    let resolver =
        |it: &ResolverInfo| json!({ "resolver": it.resolver, "error": it.error, "found": it.found });
    json!({
        "online": status.online,
        "members": status.size.members,
        "relays": status.relays.len(),
        "neighbors": status.neighbors.iter().map(neighbor).collect::<Value>(),
        "resolvers": status.resolvers.iter().map(resolver).collect::<Value>(),
    })
}

pub(crate) fn stats(stats: &MeshStats) -> Value {
    json!({
        "published": stats.mesh.published,
        "delivered": stats.mesh.delivered,
        "duplicates": stats.mesh.duplicates,
        "forwarded": stats.mesh.forwarded,
        "repairs": stats.mesh.repairs,
        "gaps": stats.mesh.gaps,
        "retainedBytes": stats.mesh.retained_bytes,
        "bytesIn": stats.bytes_in,
        "bytesOut": stats.bytes_out,
        "queueBytes": stats.queue_bytes,
    })
}
