//! The report that a subscription may be missing messages that the node cannot identify.

use std::fmt;

use peerchannel_mesh::IncompleteReason;
use peerchannel_wire::{ChannelName, NameError};

/// A report that messages may be missing, and that the node cannot identify them. Unlike a
/// [`Gap`](crate::Gap), it moves no cursor, and the messages may still arrive.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Incomplete {
    /// The affected channel; `None` if any channel may be affected, or the name is invalid.
    pub channel: Option<ChannelName>,
    /// Why messages may be missing.
    pub reason: IncompleteReason,
    name_error: Option<NameError>,
}

impl Incomplete {
    pub(crate) const fn new(channel: Option<ChannelName>, reason: IncompleteReason) -> Self {
        Self { channel, reason, name_error: None }
    }

    pub(crate) const fn invalid_channel(error: NameError) -> Self {
        Self { channel: None, reason: IncompleteReason::InvalidChannel, name_error: Some(error) }
    }
}

impl fmt::Display for Incomplete {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name_error {
            Some(error) => write!(f, "[cannot subscribe: {error}]"),
            None => write!(f, "[messages may be missing: {}]", self.reason),
        }
    }
}
