//! The report that a subscription may be missing messages that the node cannot identify.

use std::fmt;

use peerchannel_mesh::IncompleteReason;
use peerchannel_wire::{ChannelName, MemberName, MissingRight, NameError, NodeId};

use super::message::{Author, Message};

/// A report that messages may be missing, and that the node cannot identify them. Unlike a
/// [`Gap`](crate::Gap), it moves no cursor, and the messages may still arrive.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Incomplete {
    /// The affected channel; `None` if any channel may be affected, or the name is invalid.
    pub channel: Option<ChannelName>,
    /// Why messages may be missing.
    pub reason: IncompleteReason,
    cause: Option<Cause>,
}

/// Why a subscription cannot begin or continue.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Cause {
    Name(NameError),
    Forbidden(MissingRight),
    /// The publisher of the message whose key is missing.
    KeyMissing(MemberName, NodeId),
}

impl Incomplete {
    pub(crate) const fn new(channel: Option<ChannelName>, reason: IncompleteReason) -> Self {
        Self { channel, reason, cause: None }
    }

    pub(crate) const fn invalid_channel(error: NameError) -> Self {
        Self { channel: None, reason: IncompleteReason::InvalidChannel, cause: Some(Cause::Name(error)) }
    }

    pub(crate) const fn forbidden(channel: Option<ChannelName>, missing: MissingRight) -> Self {
        Self { channel, reason: IncompleteReason::Forbidden, cause: Some(Cause::Forbidden(missing)) }
    }

    pub(crate) fn key_missing(message: &Message) -> Self {
        let cause = Some(Cause::KeyMissing(message.name.clone(), message.from));
        Self { channel: Some(message.channel.clone()), reason: IncompleteReason::KeyMissing, cause }
    }
}

impl fmt::Display for Incomplete {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cause {
            Some(Cause::Name(error)) => write!(f, "[cannot subscribe: {error}]"),
            Some(Cause::Forbidden(missing)) => write!(f, "[cannot subscribe: {missing}]"),
            Some(Cause::KeyMissing(name, node)) => write!(
                f,
                "[waiting for the key of a sealed message from {}: start a member that could read it when it was \
                 published, such as the owner]",
                Author { name, node: *node }
            ),
            None => write!(f, "[messages may be missing: {}]", self.reason),
        }
    }
}
