//! The JSON lines that `peerchannel node --json` writes to stdout.
//!
//! This is a contract with scripts: fields may be added, but never renamed. docs/reference/json.md describes each
//! field, and the `documented` tests check it against this file. Reasons are the machine-readable codes in
//! `words`; the human-readable text is in `detail`.

mod channels;
#[cfg(test)]
mod documented;
mod groups;
mod message;
mod mqtt;
mod permissions;
mod reference;
mod requests;
mod stats;
#[cfg(test)]
mod tests;
mod words;

use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use data_encoding::BASE64;
use message::MessageLine;
use peerchannel::security::RosterEntry;
use peerchannel::{
    Ban, Direct, Epoch, Gap, Incoming, IncomingDirect, MemberInfo, MeshEvent, MeshSize, neighbor_loss_text,
};
use serde::Serialize;
use stats::StatsLine;
use words::{certificate_word, member_loss_word, neighbor_loss_cause, neighbor_loss_word, refusal_word};

pub(crate) use channels::ChannelsLine;
pub(crate) use groups::GroupLine;
pub(crate) use message::{Attributes, headers_text};
pub(crate) use mqtt::MqttLine;
pub(crate) use permissions::{PermissionLine, PermissionReply, RosterLine};
pub(crate) use reference::Reference;
pub(crate) use requests::{MemberFailure, MemberReply, RequestLine};
pub(crate) use words::{direct_error_word, publish_error_word, request_reason_word, status_word};

/// One line on stdout.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum Line {
    /// The node has started listening.
    Listening { node: String, addr: SocketAddr, mesh: String, epoch: u64 },
    /// The first neighbor is up.
    Online,
    /// The last neighbor is gone.
    Offline,
    /// No member has been found since the start. Emitted once; discovery continues.
    Alone { lasted_ms: u64, detail: String },
    /// A neighbor connected.
    NeighborUp { node: String, addr: SocketAddr },
    /// A neighbor disconnected.
    NeighborDown {
        node: String,
        reason: &'static str,
        // Why the link was closed deliberately; `None` if it was lost.
        #[serde(skip_serializing_if = "Option::is_none")]
        cause: Option<&'static str>,
        detail: String,
    },
    /// Admission was refused; `inbound` is set if this node refused the peer.
    Refused {
        #[serde(skip_serializing_if = "Option::is_none")]
        node: Option<String>,
        addr: Option<SocketAddr>,
        reason: &'static str,
        detail: String,
        #[serde(skip_serializing_if = "is_false")]
        inbound: bool,
    },
    /// A dial got no answer.
    Unreachable {
        #[serde(skip_serializing_if = "Option::is_none")]
        node: Option<String>,
        addr: Option<SocketAddr>,
        detail: String,
    },
    /// This node admitted a peer that presented a ticket; `left` is the number of remaining uses.
    AdmittedByTicket {
        node: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        left: Option<u32>,
    },
    /// A limited-use ticket that this node issued was revoked.
    TicketRevoked,
    /// A resolver does not answer.
    ResolverFailed { resolver: String, detail: String },
    /// A failed resolver answers again.
    ResolverRecovered { resolver: String },
    /// The node was not running for a while, because the machine slept or the process was stopped.
    Paused { lasted_ms: u64 },
    /// The machine lost the address that this node listens on, so the node is unreachable.
    ListenAddressLost { addr: SocketAddr, detail: String },
    /// This node moved to a higher epoch.
    Rejoined { previous: u64, epoch: u64 },
    /// Another running process uses this identity.
    IdentityConflict { addrs: Vec<SocketAddr>, displaced: bool, detail: String },
    /// The machine's network changed; `addrs` are the node's new addresses.
    NetworkChanged { addrs: Vec<SocketAddr> },
    /// A member joined.
    MemberUp {
        node: String,
        name: String,
        epoch: u64,
        #[serde(skip_serializing_if = "is_false")]
        suspended: bool,
        #[serde(flatten)]
        metadata: Option<Metadata>,
    },
    /// A member's record changed, such as its metadata or suspended state.
    MemberChanged {
        node: String,
        name: String,
        // Always serialized, because `false` signals the end of a suspension.
        suspended: bool,
        #[serde(flatten)]
        metadata: Option<Metadata>,
    },
    /// The initial member list has been received.
    MembersKnown { members: usize, complete: bool },
    /// A member left, failed or was expelled.
    MemberDown { node: String, name: String, reason: &'static str },
    /// A member's certificate is not accepted any more.
    Expelled { node: String, name: String, reason: &'static str, detail: String },
    /// The mesh's password changed, or the previous password expired.
    Password {
        state: &'static str,
        // How long the previous password is still accepted, in ms.
        #[serde(skip_serializing_if = "Option::is_none")]
        overlap_ms: Option<u64>,
    },
    /// The nodes that this node has banned.
    Bans {
        #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
        reference: Option<Reference>,
        bans: Vec<BanLine>,
    },
    /// The certificate files changed; `detail` describes any problem with them.
    Certificates {
        reloaded: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        detail: Option<String>,
    },
    /// The message store failed or recovered; `detail` says why it failed.
    Store {
        working: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        detail: Option<String>,
    },
    /// A message.
    Message(MessageLine),
    /// A direct message.
    Direct {
        from: String,
        name: String,
        #[serde(flatten)]
        body: Body,
    },
    /// A range of messages that the node has given up on.
    Gap {
        channel: String,
        from: String,
        name: String,
        epoch: u64,
        first: u64,
        last: u64,
        reason: &'static str,
        #[serde(skip_serializing_if = "is_false")]
        untrusted: bool,
        #[serde(skip_serializing_if = "is_false")]
        damaged: bool,
        #[serde(skip_serializing_if = "is_false")]
        undecryptable: bool,
    },
    /// A range of this node's messages that may be lost, because no neighbor acknowledged them before the
    /// node left.
    Uncommitted { channel: String, epoch: u64, first: u64, last: u64 },
    /// This node left while it was the custodian of a range of messages, and no other member took over
    /// custody.
    HandoffFailed { channel: String, from: String, epoch: u64, first: u64, last: u64 },
    /// Messages may be missing, but their sequence numbers are unknown, so no gap can be reported.
    Incomplete { channel: Option<String>, reason: &'static str, detail: String },
    /// Items were dropped because stdout was read too slowly.
    Lagged { missed: u64, what: &'static str },
    /// The number of members that have received one of this node's messages.
    Reached {
        #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
        reference: Option<Reference>,
        channel: String,
        epoch: u64,
        seq: u64,
        members: usize,
        of: usize,
    },
    /// Archives have synced one of this node's messages to disk.
    Stored {
        #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
        reference: Option<Reference>,
        channel: String,
        epoch: u64,
        seq: u64,
        copies: usize,
    },
    /// The mesh accepted a message from this node.
    Published {
        #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
        reference: Option<Reference>,
        channel: String,
        epoch: u64,
        seq: u64,
        // Each lane has its own sequence numbers.
        lane: &'static str,
        // Whether the message is buffered because this node is offline.
        #[serde(skip_serializing_if = "is_false")]
        held: bool,
        // Whether this node's filter withheld the message, so it has no sequence number and is not sent.
        #[serde(skip_serializing_if = "is_false")]
        filtered: bool,
    },
    /// A direct message from this node was acknowledged.
    DirectSent {
        #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
        reference: Option<Reference>,
        to: String,
    },
    /// A command failed, or the node hit an error.
    Error {
        #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
        reference: Option<Reference>,
        error: &'static str,
        // The most specific known cause; equal to `error` if there is nothing more specific.
        reason: &'static str,
        // The code that Rust, Python and JavaScript have for it. Equal to `reason` unless that has an older spelling.
        code: &'static str,
        detail: String,
    },
    /// A command was accepted, but probably does not do what was meant.
    Warning { detail: String },
    /// Acknowledges a successful command that had a `ref` and has no other reply.
    Ok {
        #[serde(rename = "ref")]
        reference: Reference,
        cmd: &'static str,
    },
    /// The member list.
    Members {
        #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
        reference: Option<Reference>,
        members: Vec<MemberLine>,
        // The size of the mesh, and whether all members are listed.
        size: usize,
        complete: bool,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        roster: Vec<RosterLine>,
    },
    /// This node's certificate should have been renewed.
    CertificateExpiring { expires_ms: u64, detail: String },
    /// An administrator has changed this member's rights.
    RightsChanged { rights: String },
    /// This node has suspended.
    Suspended {
        #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
        reference: Option<Reference>,
    },
    /// This node has resumed.
    Resumed {
        #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
        reference: Option<Reference>,
    },
    /// This node's metadata was updated and is being propagated.
    MetadataSet {
        #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
        reference: Option<Reference>,
    },
    /// This node's statistics.
    Stats(Box<StatsLine>),
    /// This node has left the mesh: the last line.
    Left {
        #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
        reference: Option<Reference>,
    },
}

/// A payload: text if it is valid UTF-8, otherwise Base64.
#[derive(Debug, Serialize)]
pub(crate) enum Body {
    /// UTF-8 text.
    #[serde(rename = "payload")]
    Text(String),
    /// Base64-encoded bytes.
    #[serde(rename = "payload_base64")]
    Base64(String),
}

impl Body {
    pub(crate) fn new(bytes: &[u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Self::Text(text.to_owned()),
            Err(_) => Self::Base64(BASE64.encode(bytes)),
        }
    }
}

/// A member's non-empty metadata: text if it is valid UTF-8, otherwise Base64.
#[derive(Debug, Serialize)]
pub(crate) enum Metadata {
    /// UTF-8 text.
    #[serde(rename = "metadata")]
    Text(String),
    /// Base64-encoded bytes.
    #[serde(rename = "metadata_base64")]
    Base64(String),
}

impl Metadata {
    fn new(bytes: &[u8]) -> Option<Self> {
        match std::str::from_utf8(bytes) {
            Ok("") => None,
            Ok(text) => Some(Self::Text(text.to_owned())),
            Err(_) => Some(Self::Base64(BASE64.encode(bytes))),
        }
    }
}

/// One member in the list of a `members` event.
#[derive(Debug, Serialize)]
pub(crate) struct MemberLine {
    node: String,
    name: String,
    status: &'static str,
    epoch: u64,
    addrs: Vec<SocketAddr>,
    #[serde(skip_serializing_if = "is_false")]
    suspended: bool,
    #[serde(flatten)]
    metadata: Option<Metadata>,
    #[serde(skip_serializing_if = "is_false")]
    own: bool,
    #[serde(skip_serializing_if = "is_false")]
    archive: bool,
    #[serde(skip_serializing_if = "is_false")]
    intermittent: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    websocket_url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rights: Option<String>,
}

/// One banned node in the list of a `bans` event.
#[derive(Debug, Serialize)]
pub(crate) struct BanLine {
    node: String,
    left_ms: u64,
}

// serde's `skip_serializing_if` passes a reference.
#[allow(clippy::trivially_copy_pass_by_ref)]
const fn is_false(value: &bool) -> bool {
    !*value
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Serializes a line, without a trailing newline.
fn text_of(line: &impl Serialize) -> String {
    // Cannot fail in practice: there are only strings, numbers and maps with string keys.
    serde_json::to_string(line).unwrap_or_else(|error| {
        format!("{{\"event\":\"error\",\"error\":\"internal\",\"detail\":{:?}}}", error.to_string())
    })
}

impl Line {
    /// Serializes the line, without a trailing newline.
    pub(crate) fn text(&self) -> String {
        text_of(self)
    }

    /// Converts a mesh event; `epoch` is this node's epoch. Returns `None` for events that are only logged.
    pub(crate) fn from_event(event: MeshEvent, epoch: Epoch) -> Option<Self> {
        Some(match event {
            MeshEvent::Online => Self::Online,
            MeshEvent::Offline => Self::Offline,
            MeshEvent::NeighborUp { node, address } => {
                Self::NeighborUp { node: node.to_string(), addr: address }
            }
            MeshEvent::NeighborDown { node, reason } => Self::NeighborDown {
                node: node.to_string(),
                reason: neighbor_loss_word(&reason),
                cause: neighbor_loss_cause(&reason),
                detail: neighbor_loss_text(&reason),
            },
            MeshEvent::MemberUp { node, name, epoch, suspended, metadata } => Self::MemberUp {
                node: node.to_string(),
                name: name.as_str().to_owned(),
                epoch: epoch.get(),
                suspended,
                metadata: Metadata::new(&metadata),
            },
            MeshEvent::MemberDown { node, name, reason } => Self::MemberDown {
                node: node.to_string(),
                name: name.as_str().to_owned(),
                reason: member_loss_word(reason),
            },
            MeshEvent::Refused { node, address, reason } => Self::Refused {
                node: node.map(|node| node.to_string()),
                addr: address,
                reason: refusal_word(&reason),
                detail: reason.to_string(),
                inbound: false,
            },
            MeshEvent::TurnedAway { node, address, reason, .. } => Self::Refused {
                node: Some(node.to_string()),
                addr: Some(address),
                reason: refusal_word(&reason),
                detail: reason.to_string(),
                inbound: true,
            },
            MeshEvent::Unreachable { node, address, detail } => {
                Self::Unreachable { node: node.map(|node| node.to_string()), addr: address, detail }
            }
            MeshEvent::AdmittedByTicket { node, left } => {
                Self::AdmittedByTicket { node: node.to_string(), left }
            }
            MeshEvent::TicketRevoked => Self::TicketRevoked,
            MeshEvent::ResolverFailed { resolver, error } => Self::ResolverFailed { resolver, detail: error },
            MeshEvent::ResolverRecovered { resolver } => Self::ResolverRecovered { resolver },
            MeshEvent::Paused { lasted } => Self::Paused { lasted_ms: millis(lasted) },
            MeshEvent::MemberChanged { node, name, suspended, metadata } => Self::MemberChanged {
                node: node.to_string(),
                name: name.as_str().to_owned(),
                suspended,
                metadata: Metadata::new(&metadata),
            },
            MeshEvent::MembersKnown { size } => {
                Self::MembersKnown { members: size.members, complete: size.complete }
            }
            MeshEvent::NetworkChanged { addresses } => Self::NetworkChanged { addrs: addresses },
            MeshEvent::Rejoined { previous, epoch } => {
                Self::Rejoined { previous: previous.get(), epoch: epoch.get() }
            }
            MeshEvent::IdentityConflict { ref addresses, displaced } => {
                Self::IdentityConflict { addrs: addresses.clone(), displaced, detail: event.to_string() }
            }
            MeshEvent::ListenAddressLost { address } => {
                Self::ListenAddressLost { addr: address, detail: event.to_string() }
            }
            MeshEvent::HandoffFailed { channel, from, epoch, first, last } => Self::HandoffFailed {
                channel: channel.as_str().to_owned(),
                from: from.to_string(),
                epoch: epoch.get(),
                first: first.get(),
                last: last.get(),
            },
            MeshEvent::Uncommitted { channel, first, last } => Self::Uncommitted {
                channel: channel.as_str().to_owned(),
                epoch: epoch.get(),
                first: first.get(),
                last: last.get(),
            },
            MeshEvent::Expelled { node, ref name, reason } => Self::Expelled {
                node: node.to_string(),
                name: name.as_str().to_owned(),
                reason: certificate_word(reason),
                detail: event.to_string(),
            },
            MeshEvent::PasswordChanged { overlap } => {
                Self::Password { state: "changed", overlap_ms: Some(millis(overlap)) }
            }
            MeshEvent::FormerPasswordEnded => Self::Password { state: "former_ended", overlap_ms: None },
            MeshEvent::CertificatesReloaded | MeshEvent::CertificateRenewed { .. } => {
                Self::Certificates { reloaded: true, detail: None }
            }
            MeshEvent::RightsChanged { rights, .. } => Self::RightsChanged { rights: rights.to_string() },
            MeshEvent::CertificateExpiring { expires, advice, .. } => Self::CertificateExpiring {
                expires_ms: millis(expires.duration_since(UNIX_EPOCH).unwrap_or_default()),
                detail: advice,
            },
            MeshEvent::CertificatesUnusable { error } => {
                Self::Certificates { reloaded: false, detail: Some(error) }
            }
            MeshEvent::ForeignRevocations { .. } | MeshEvent::CredentialNotSaved { .. } => {
                Self::Certificates { reloaded: true, detail: Some(event.to_string()) }
            }
            MeshEvent::StoreFailed { error } => Self::Store { working: false, detail: Some(error) },
            MeshEvent::StoreDamaged { .. } => Self::Store { working: true, detail: Some(event.to_string()) },
            MeshEvent::StoreRecovered => Self::Store { working: true, detail: None },
            MeshEvent::Left => Self::Left { reference: None },
            MeshEvent::Lagged(missed) => Self::Lagged { missed, what: "events" },
            MeshEvent::FilterPanicked | MeshEvent::Overloaded(_) => Self::error(None, "overload", &event),
            other => {
                tracing::info!(event = %other, "mesh");
                return None;
            }
        })
    }

    /// Converts an item of a channel subscription.
    pub(crate) fn from_incoming(incoming: Incoming) -> Self {
        match incoming {
            Incoming::Message(message) => Self::Message(MessageLine::new(&message)),
            Incoming::Gap(gap) => Self::from_gap(&gap),
            Incoming::Incomplete(report) => Self::Incomplete {
                channel: report.channel.map(|channel| channel.as_str().to_owned()),
                reason: report.reason.name(),
                detail: report.reason.to_string(),
            },
            Incoming::Lagged(missed) => Self::Lagged { missed, what: "messages" },
            other => Self::error(None, "unknown", &other),
        }
    }

    fn from_gap(gap: &Gap) -> Self {
        Self::Gap {
            channel: gap.channel.as_str().to_owned(),
            from: gap.from.to_string(),
            name: gap.name.as_str().to_owned(),
            epoch: gap.epoch.get(),
            first: gap.first.get(),
            last: gap.last.get(),
            reason: gap.reason.code(),
            untrusted: gap.untrusted,
            damaged: gap.damaged,
            undecryptable: gap.undecryptable,
        }
    }

    /// Converts an item of the direct message subscription.
    pub(crate) fn from_direct(incoming: IncomingDirect) -> Self {
        match incoming {
            IncomingDirect::Direct(Direct { from, name, payload, .. }) => Self::Direct {
                from: from.to_string(),
                name: name.as_str().to_owned(),
                body: Body::new(&payload),
            },
            IncomingDirect::Lagged(missed) => Self::Lagged { missed, what: "directs" },
            other => Self::error(None, "unknown", &other),
        }
    }

    /// Builds an `error` line whose `reason` equals `error`.
    pub(crate) fn error(
        reference: Option<Reference>,
        error: &'static str,
        detail: &dyn std::fmt::Display,
    ) -> Self {
        Self::error_because(reference, error, error, detail)
    }

    /// Builds an `error` line with a more specific `reason`.
    pub(crate) fn error_because(
        reference: Option<Reference>,
        error: &'static str,
        reason: &'static str,
        detail: &dyn std::fmt::Display,
    ) -> Self {
        Self::Error { reference, error, reason, code: reason, detail: detail.to_string() }
    }

    /// Sets the library's code in an `error` line whose `reason` differs from it.
    pub(crate) const fn with_code(mut self, library: &'static str) -> Self {
        if let Self::Error { code, .. } = &mut self {
            *code = library;
        }
        self
    }

    /// Builds the reply to `members`.
    pub(crate) fn members(reference: Option<Reference>, members: &[MemberInfo], size: MeshSize) -> Self {
        let members = members
            .iter()
            .map(|member| MemberLine {
                node: member.node.to_string(),
                name: member.name.as_str().to_owned(),
                status: status_word(member.status),
                epoch: member.epoch.get(),
                addrs: member.addresses.clone(),
                suspended: member.suspended,
                metadata: Metadata::new(&member.metadata),
                own: member.own,
                archive: member.archive,
                intermittent: member.intermittent,
                websocket_url: member.websocket_url.as_ref().map(ToString::to_string),
                rights: member.rights.is_restricted().then(|| member.rights.to_string()),
            })
            .collect();
        Self::Members { reference, members, size: size.members, complete: size.complete, roster: Vec::new() }
    }

    /// Adds the roster to a list of members.
    pub(crate) fn with_roster(mut self, entries: &[RosterEntry]) -> Self {
        if let Self::Members { roster, .. } = &mut self {
            *roster = RosterLine::list(entries);
        }
        self
    }

    /// Builds the reply to `bans`.
    pub(crate) fn bans(reference: Option<Reference>, bans: &[Ban]) -> Self {
        let line = |ban: &Ban| BanLine { node: ban.node.to_string(), left_ms: millis(ban.left) };
        Self::Bans { reference, bans: bans.iter().map(line).collect() }
    }
}
