//! Roll calls and receipts, by which an origin learns which members have received its messages.
//!
//! Both belong to [`Features::RECEIPTS`](crate::Features::RECEIPTS). The mesh crate decides which peers to
//! ask and wait for (docs/protocol.md section 4.6).

use crate::error::DecodeError;
use crate::generated as proto;
use crate::id::Sequence;
use crate::stream::StreamRange;
use crate::tree::Route;

/// A request for acknowledgements (receipts) of a range of messages, from the receiver and from all nodes
/// downstream of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RollCall {
    /// A random id that the publisher chose for this roll call. A node may receive the same roll call from
    /// several neighbors, and uses the id to count itself in only one receipt.
    pub nonce: u64,
    /// The messages for which receipts are requested.
    pub messages: StreamRange,
    /// The route along which the roll call is forwarded. It is the route that the messages themselves took.
    pub route: Route,
    /// Whether the origin wants a count of the members that hold the messages, including lagging ones.
    pub count: bool,
}

impl RollCall {
    pub(crate) fn to_proto(&self) -> proto::RollCall {
        let (messages, route) = (Some(self.messages.to_proto()), self.route.to_proto());
        proto::RollCall { nonce: self.nonce, messages, route, count: self.count }
    }

    pub(crate) fn from_proto(message: &proto::RollCall) -> Result<Self, DecodeError> {
        let messages = message.messages.as_ref().ok_or(DecodeError::Missing("messages"))?;
        let (messages, route) = (StreamRange::from_proto(messages)?, Route::from_proto(message.route));
        Ok(Self { nonce: message.nonce, messages, route, count: message.count })
    }
}

/// A node's answer to a [`RollCall`]. The node sends an updated receipt when it has progress to report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    /// The nonce of the roll call.
    pub nonce: u64,
    /// The sender has received every message up to this sequence, or reported it as a gap.
    pub position: Sequence,
    /// Number of members that hold all of the messages, among the sender and the nodes downstream.
    pub members: u32,
    /// Whether this is the sender's final receipt for the roll call. It is final once the sender and all
    /// nodes downstream of it are done with the requested messages. Nodes that lag behind are not waited for.
    pub complete: bool,
}

impl Receipt {
    pub(crate) fn to_proto(self) -> proto::Receipt {
        let Self { nonce, position, members, complete } = self;
        proto::Receipt { nonce, position: position.get(), members, complete }
    }

    pub(crate) fn from_proto(message: proto::Receipt) -> Result<Self, DecodeError> {
        let position = Sequence::decode("position", message.position)?;
        let proto::Receipt { nonce, members, complete, .. } = message;
        Ok(Self { nonce, position, members, complete })
    }
}
