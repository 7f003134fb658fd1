//! The totals of one channel, with which a member answers a request for a summary (docs/protocol.md section 9.1).

use crate::error::DecodeError;
use crate::generated as proto;
use crate::name::ChannelName;
use crate::replay::Listed;
use crate::stream::channel;

/// What one member holds of a channel, or a part of that.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChannelSummary {
    /// The channel.
    pub channel: ChannelName,
    /// The number of messages.
    pub messages: u64,
    /// The number of keys that have a value.
    pub values: u64,
    /// The size of the messages and values in bytes, with signatures and other overhead.
    pub bytes: u64,
    /// The latest publish time, in ms since 1970.
    pub last_ms: u64,
}

impl ChannelSummary {
    /// Creates the summary of an empty channel.
    #[must_use]
    pub const fn new(channel: ChannelName) -> Self {
        Self { channel, messages: 0, values: 0, bytes: 0, last_ms: 0 }
    }

    /// Returns the part of a channel that one stream makes up, without its size.
    #[must_use]
    pub fn of_stream(listed: &Listed) -> Self {
        let lengths = listed.held.ranges().map(|(first, last)| (last.get() - first.get()).saturating_add(1));
        let messages = lengths.fold(0, u64::saturating_add);
        Self { messages, last_ms: listed.last_ms, ..Self::new(listed.stream.channel.clone()) }
    }

    /// Adds another part of the same channel.
    pub fn add_part(&mut self, part: &Self) {
        self.messages = self.messages.saturating_add(part.messages);
        self.values = self.values.saturating_add(part.values);
        self.bytes = self.bytes.saturating_add(part.bytes);
        self.last_ms = self.last_ms.max(part.last_ms);
    }

    pub(crate) fn to_proto(&self) -> proto::ReplayChannel {
        let Self { messages, values, bytes, last_ms, .. } = *self;
        proto::ReplayChannel { channel: self.channel.to_string(), messages, values, bytes, last_ms }
    }

    pub(crate) fn from_proto(message: &proto::ReplayChannel) -> Result<Self, DecodeError> {
        let proto::ReplayChannel { messages, values, bytes, last_ms, .. } = *message;
        Ok(Self { channel: channel(&message.channel)?, messages, values, bytes, last_ms })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{Channels, ReplayQuery, ReplayReply, ReplayRequest, Tier};

    #[test]
    fn request_and_reply_survive_encoding() {
        let request = ReplayRequest::Summary(Tier::Archive, ReplayQuery::new(Channels::All));
        assert_eq!(ReplayRequest::decode(request.encode().slice(1..)).unwrap(), request);

        let channel = ChannelName::new("c").unwrap();
        let reply =
            ReplayReply::Channel(ChannelSummary { channel, messages: 1, values: 2, bytes: 3, last_ms: 4 });
        let mut frame = Vec::new();
        reply.encode_into(&mut frame);
        assert_eq!(ReplayReply::decode(Bytes::from(frame).slice(1..)).unwrap(), Some(reply));
    }
}
