//! Making tickets: where a mesh can be found, signed by the node that invites, and for newcomers
//! without the password what lets them in.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use peerchannel_security::{Admission, Identity};
use peerchannel_wire::limits::{NODE_ADDRESSES_MAX, TICKET_NODES_MAX};
use peerchannel_wire::{GrantId, GrantTerms, MemberStatus, NodeAddress, NodeId, RelayAddress, TicketFacts};

use super::info::MeshInfo;
use crate::platform::{millis, wall_ms};
use crate::types::{InviteError, MemberInfo, Status};

/// Most nodes a ticket of ours names: a few are enough, and the text stays short.
const NODES_MAX: usize = 4;

const _: () = assert!(NODES_MAX <= TICKET_NODES_MAX);

/// What a ticket is to be good for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Invitation {
    /// To find the mesh; `None`: for ever.
    Find(Option<Duration>),
    /// To be admitted without the password; `uses`: so often, by this node alone.
    Join { lifetime: Duration, uses: Option<NonZeroU32> },
}

/// Where a mesh can be found.
pub(crate) struct Contacts<'a> {
    pub(crate) status: &'a Status,
    pub(crate) members: &'a [MemberInfo],
    /// The URIs of its directory services.
    pub(crate) directories: Vec<String>,
}

/// A ticket of some neighbors, other members that are here, and this node; or of this node alone, if
/// nobody else may admit by it.
pub(crate) fn ticket(
    info: &MeshInfo,
    (identity, admission): (&Identity, &Admission),
    Contacts { status, members, directories }: Contacts<'_>,
    invitation: Invitation,
) -> Result<String, InviteError> {
    let now_ms = wall_ms();
    let ends = |lifetime| now_ms.saturating_add(millis(lifetime));
    let (expires_ms, grant, others) = match invitation {
        Invitation::Find(lifetime) => (lifetime.map(ends), None, members),
        Invitation::Join { lifetime, uses } => {
            let (id, expires_ms) = (GrantId::from_bytes(rand::random()), ends(lifetime));
            let terms = GrantTerms { id, inviter: info.node, expires_ms, uses };
            let grant = admission.make_grant(&terms, now_ms)?;
            (Some(expires_ms), Some(grant), if uses.is_some() { &[] } else { members })
        }
    };
    let (mesh, nodes) = (info.mesh_name.clone(), nodes(info, status, others));
    // Only the inviter admits by a counted ticket, so a directory would lead to refusals.
    let is_counted = matches!(invitation, Invitation::Join { uses: Some(_), .. });
    let directories = directories.into_iter().filter(|_| !is_counted);
    let facts = TicketFacts { mesh, nodes, inviter: info.node, expires_ms, grant };
    let unsigned = facts.unsigned_with_directories(directories)?;
    let signature = identity.sign(unsigned.transcript().as_bytes());
    Ok(unsigned.sign(signature).to_string())
}

fn nodes(info: &MeshInfo, status: &Status, members: &[MemberInfo]) -> Vec<NodeAddress> {
    let own = address(info.node, &status.advertised, status.relays.iter().map(|relay| relay.address));
    let is_neighbor = |member: &&MemberInfo| status.neighbors.iter().any(|n| n.node == member.node);
    let others = members.iter().filter(|m| !m.own && m.status == MemberStatus::Alive);
    let (neighbors, rest): (Vec<_>, Vec<_>) = others.partition(is_neighbor);
    let known = neighbors
        .into_iter()
        .chain(rest)
        .filter_map(|member| address(member.node, &member.addresses, member.relays.iter().copied()));
    // Others first: the node that makes a ticket may be gone in a moment.
    let others = NODES_MAX - usize::from(own.is_some());
    known.take(others).chain(own).collect()
}

fn address(
    node: NodeId,
    direct: &[SocketAddr],
    relays: impl Iterator<Item = SocketAddr>,
) -> Option<NodeAddress> {
    let relays: Vec<_> = relays.filter_map(RelayAddress::new).map(RelayAddress::to_entry).collect();
    let room = NODE_ADDRESSES_MAX.saturating_sub(relays.len());
    NodeAddress::new(node, direct.iter().copied().take(room).chain(relays))
}
