//! Creation of tickets. A ticket holds contact addresses of a mesh, is signed by the inviter, and may include
//! a grant that replaces the password.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use peerchannel_security::{Admission, Identity};
use peerchannel_wire::limits::{NODE_ADDRESSES_MAX, TICKET_NODES_MAX};
use peerchannel_wire::{
    GrantId, GrantTerms, MemberStatus, NodeAddress, NodeId, RelayAddress, TicketFacts, WebSocketUrl,
};

use crate::host::MeshInfo;
use crate::platform::{millis, wall_ms};
use crate::types::{InviteError, MemberInfo, Status};

/// Maximum number of nodes in a ticket created here. A few are enough, and keep the text short.
const NODES_MAX: usize = 4;

const _: () = assert!(NODES_MAX <= TICKET_NODES_MAX);

/// The kind of ticket to create.
#[derive(Clone, Copy)]
pub(crate) enum Invitation {
    /// A ticket that only locates the mesh. Holds the ticket's lifetime, or `None` if it never expires.
    Find(Option<Duration>),
    /// A ticket that admits its holder without the password. If `uses` is set, it limits the number of nodes
    /// admitted, and only this node accepts the ticket.
    Join { lifetime: Duration, uses: Option<NonZeroU32> },
    /// A ticket for whose secret this node issues a certificate.
    Enroll { lifetime: Duration, secret: [u8; 32] },
}

/// The nodes and services through which a mesh can be found.
pub(crate) struct Contacts<'a> {
    pub(crate) status: &'a Status,
    pub(crate) members: &'a [MemberInfo],
    /// The URIs of the mesh's directory services.
    pub(crate) directories: Vec<String>,
    /// The URLs through which this node has reached members.
    pub(crate) websocket_urls: Vec<WebSocketUrl>,
}

/// Creates a ticket that lists some neighbors, other live members and this node. A limited-use ticket lists
/// only this node, because no other member accepts it.
pub(crate) fn ticket(
    info: &MeshInfo,
    (identity, admission): (&Identity, &Admission),
    Contacts { status, members, directories, websocket_urls }: Contacts<'_>,
    invitation: Invitation,
) -> Result<String, InviteError> {
    let now_ms = wall_ms();
    let ends = |lifetime| now_ms.saturating_add(millis(lifetime));
    let (expires_ms, grant, others) = match invitation {
        Invitation::Find(lifetime) => (lifetime.map(ends), None, members),
        Invitation::Enroll { lifetime, .. } => (Some(ends(lifetime)), None, &[][..]),
        Invitation::Join { lifetime, uses } => {
            let id = GrantId::from_bytes(rand::random());
            let expires_ms = ends(lifetime);
            let terms = GrantTerms { id, inviter: info.node(), expires_ms, uses };
            let grant = admission.make_grant(&terms, now_ms)?;
            (Some(expires_ms), Some(grant), if uses.is_some() { &[] } else { members })
        }
    };
    let mesh = info.mesh_name().clone();
    let nodes = nodes(info, status, others);
    // Only the inviter accepts a limited-use ticket, so members found through a directory would refuse it.
    let is_counted = matches!(invitation, Invitation::Join { uses: Some(_), .. } | Invitation::Enroll { .. });
    // Without other members, the holder needs the directory to meet those that join after the inviter has left.
    let is_alone = members.iter().all(|member| member.own || member.status != MemberStatus::Alive);
    let is_first_admission = is_alone && grant.is_some();
    let directories = if is_counted && !is_first_admission { Vec::new() } else { directories };
    let facts = TicketFacts { mesh, nodes, inviter: info.node(), expires_ms, grant };
    let alive = others.iter().filter(|member| member.status == MemberStatus::Alive);
    let urls = alive.filter_map(|member| member.websocket_url.clone());
    let urls = status.websocket_url.iter().cloned().chain(urls);
    let urls = urls.chain(if is_counted { Vec::new() } else { websocket_urls });
    let mut unsigned = facts.unsigned_with_directories(directories)?;
    if let Invitation::Enroll { secret, .. } = invitation {
        unsigned = unsigned.with_enrollment(secret);
    }
    let unsigned = unsigned.with_websocket_urls(urls);
    let signature = identity.sign(unsigned.transcript().as_bytes());
    Ok(unsigned.sign(signature).to_string())
}

fn nodes(info: &MeshInfo, status: &Status, members: &[MemberInfo]) -> Vec<NodeAddress> {
    let own = address(info.node(), &status.advertised, status.relays.iter().map(|relay| relay.address));
    let is_neighbor = |member: &MemberInfo| status.neighbors.iter().any(|n| n.node == member.node);
    // A browser tab is soon gone, and can be reached only through another member.
    let is_lasting = |m: &&MemberInfo| !m.own && m.status == MemberStatus::Alive && !m.intermittent;
    let mut others: Vec<_> = members.iter().filter(is_lasting).collect();
    others.sort_by_key(|member| !is_neighbor(member));
    let known = others
        .into_iter()
        .filter_map(|member| address(member.node, &member.addresses, member.relays.iter().copied()));
    // Other members come first, because the inviter may exit right after creating the ticket.
    let others = NODES_MAX - usize::from(own.is_some());
    known.take(others).chain(own).collect()
}

fn address(
    node: NodeId,
    direct: &[SocketAddr],
    relays: impl Iterator<Item = SocketAddr>,
) -> Option<NodeAddress> {
    let relays: Vec<_> = relays.filter_map(RelayAddress::new).map(RelayAddress::to_entry).collect();
    let direct_max = NODE_ADDRESSES_MAX.saturating_sub(relays.len());
    NodeAddress::new(node, direct.iter().copied().take(direct_max).chain(relays))
}
