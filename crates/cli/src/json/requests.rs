//! The JSON lines of `node --json` about requests and their replies.

use peerchannel::{ChannelName, IncomingRequest};
use serde::Serialize;

use super::{Body, Reference, text_of};

/// One line on stdout about a request.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum RequestLine {
    /// Another member's request, which the client answers by its number, `request`.
    Request {
        request: u64,
        channel: String,
        from: String,
        name: String,
        #[serde(flatten)]
        body: Body,
    },
    /// The requester no longer waits for an answer.
    RequestCancelled { request: u64 },
    /// The reply to this node's request to one member, or to any.
    Reply {
        #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
        reference: Option<Reference>,
        #[serde(flatten)]
        reply: MemberReply,
    },
    /// The outcome of this node's request to all members.
    Replies {
        #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
        reference: Option<Reference>,
        replies: Vec<MemberReply>,
        failures: Vec<MemberFailure>,
    },
}

/// One member's reply.
#[derive(Debug, Serialize)]
pub(crate) struct MemberReply {
    pub(crate) from: String,
    pub(crate) name: String,
    #[serde(flatten)]
    pub(crate) body: Body,
}

/// The reason why one member did not reply.
#[derive(Debug, Serialize)]
pub(crate) struct MemberFailure {
    pub(crate) from: String,
    pub(crate) name: String,
    pub(crate) reason: &'static str,
    pub(crate) code: &'static str,
    pub(crate) detail: String,
}

impl RequestLine {
    pub(crate) fn request(number: u64, channel: &ChannelName, request: &IncomingRequest) -> Self {
        Self::Request {
            request: number,
            channel: channel.as_str().to_owned(),
            from: request.from.to_string(),
            name: request.name.as_str().to_owned(),
            body: Body::new(&request.payload),
        }
    }

    /// Serializes the line, without a trailing newline.
    pub(crate) fn text(&self) -> String {
        text_of(self)
    }
}

#[cfg(test)]
impl RequestLine {
    /// The number of variants.
    pub(super) const KINDS: usize = 4;

    /// Returns samples with every field of every variant, for the comparison with docs/reference/json.md.
    pub(super) fn samples() -> Vec<Self> {
        let text = String::new;
        let reference = || Some(Reference::new(&1.into()));
        let with_payload = |payload: &[u8]| {
            let body = || Body::new(payload);
            let reply = || MemberReply { from: text(), name: text(), body: body() };
            let failure = MemberFailure { from: text(), name: text(), reason: "", code: "", detail: text() };
            [
                Self::Request { request: 1, channel: text(), from: text(), name: text(), body: body() },
                Self::RequestCancelled { request: 1 },
                Self::Reply { reference: reference(), reply: reply() },
                Self::Replies { reference: reference(), replies: vec![reply()], failures: vec![failure] },
            ]
        };
        with_payload(b"x").into_iter().chain(with_payload(b"\xff")).collect()
    }
}
