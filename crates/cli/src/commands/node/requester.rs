//! The requests that `node --json` sends to one member, to any or to all.

use std::time::Duration;

use peerchannel::error::FindMemberError;
use peerchannel::{MemberInfo, Mesh, NodeId, Replies, Reply, RequestError};
use tokio::time::Instant;

use super::command::{OutgoingRequest, Recipients};
use crate::args::duration_text;
use crate::json::{Body, Line, MemberFailure, MemberReply, Reference, RequestLine, request_reason_word};

/// Why a request has no reply.
enum Unanswered {
    Request(RequestError),
    Member(FindMemberError),
}

impl<E: Into<RequestError>> From<E> for Unanswered {
    fn from(error: E) -> Self {
        Self::Request(error.into())
    }
}

/// Sends a request, and returns the line that reports its outcome. Dropping the future cancels the request.
pub(super) async fn send(mesh: Mesh, request: OutgoingRequest, reference: Option<Reference>) -> String {
    let (reason, detail) = match exchange(&mesh, request, reference.clone()).await {
        Ok(line) => return line.text(),
        Err(Unanswered::Request(error)) => {
            let line =
                Line::error_because(reference, "request", request_reason_word(&error), &detail(&error));
            return line.with_code(error.code()).text();
        }
        Err(Unanswered::Member(error)) => (error.code(), lookup_detail(&error)),
    };
    Line::error_because(reference, "request", reason, &detail).text()
}

async fn exchange(
    mesh: &Mesh,
    request: OutgoingRequest,
    reference: Option<Reference>,
) -> Result<RequestLine, Unanswered> {
    let OutgoingRequest { channel, payload, recipients, within } = request;
    let channel = mesh.channel(channel.as_str());
    let began = Instant::now();
    let remaining = || within.saturating_sub(began.elapsed());
    let (from, body) = match recipients {
        Recipients::One(member) => {
            let node = find(mesh, &member, within).await?;
            (node, channel.request(node, payload).within(remaining()).await?)
        }
        Recipients::Any { failover } => {
            let request = channel.request_any(payload).within(within);
            let Reply { from, body, .. } = if failover { request } else { request.no_failover() }.await?;
            (from, body)
        }
        Recipients::All { quorum } => {
            let request = channel.request_all(payload).wait_members().within(within);
            let replies = match quorum {
                Some(quorum) => request.quorum(quorum),
                None => request,
            };
            let replies = replies.await?;
            return Ok(replies_line(reference, &replies, &known_members(mesh).await));
        }
    };
    Ok(RequestLine::Reply { reference, reply: member_reply(from, &body, &known_members(mesh).await) })
}

/// Returns the id in `member`, or waits for another active member with that name.
async fn find(mesh: &Mesh, member: &str, within: Duration) -> Result<NodeId, Unanswered> {
    if let Ok(node) = member.parse() {
        return Ok(node);
    }
    match mesh.find_member(member).skip_suspended().within(within).await {
        Ok(member) => Ok(member.node),
        Err(FindMemberError::Left(left)) => Err(left.into()),
        Err(error) => Err(Unanswered::Member(error)),
    }
}

fn lookup_detail(error: &FindMemberError) -> String {
    match error {
        FindMemberError::Unknown { name, within, .. } => {
            format!("no member called {name:?} appeared within {}", duration_text(*within))
        }
        FindMemberError::Ambiguous { name, nodes, .. } => {
            let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
            format!("{} members are called {name:?}: use one of {}", ids.len(), ids.join(", "))
        }
        error => error.to_string(),
    }
}

/// Returns the members, or none if this node has left meanwhile: a reply is reported even without a name.
async fn known_members(mesh: &Mesh) -> Vec<MemberInfo> {
    mesh.members().await.unwrap_or_default()
}

fn replies_line(reference: Option<Reference>, outcome: &Replies, members: &[MemberInfo]) -> RequestLine {
    let failure = |(from, error): &(NodeId, RequestError)| MemberFailure {
        from: from.to_string(),
        name: name_of(*from, members),
        reason: request_reason_word(error),
        code: error.code(),
        detail: detail(error),
    };
    RequestLine::Replies {
        reference,
        replies: outcome.replies.iter().map(|reply| member_reply(reply.from, &reply.body, members)).collect(),
        failures: outcome.failures.iter().map(failure).collect(),
    }
}

fn member_reply(from: NodeId, body: &[u8], members: &[MemberInfo]) -> MemberReply {
    MemberReply { from: from.to_string(), name: name_of(from, members), body: Body::new(body) }
}

fn name_of(node: NodeId, members: &[MemberInfo]) -> String {
    let member = members.iter().find(|member| member.node == node);
    member.map_or_default(|member| member.name.as_str().to_owned())
}

/// Describes an error. A responder's own reason is passed on verbatim, because a client may parse it.
fn detail(error: &RequestError) -> String {
    match error {
        RequestError::Failed(reason) => reason.clone(),
        RequestError::Nobody => "no other member is known".to_owned(),
        RequestError::NotTaken => "no requests are served in this channel".to_owned(),
        error => error.to_string(),
    }
}
