//! The items of subscriptions: messages, direct messages and loss reports.

use std::borrow::Cow;
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use peerchannel_catchup::Baseline;
use peerchannel_mesh::{Delivery, DeliveryLane, GapReason};
use peerchannel_wire::{
    Attributes, ChannelName, Epoch, Headers, MemberName, MessageId, NodeId, Sequence, StreamId,
};

/// The kind of delivery by which a message arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Lane {
    /// In order, exactly once or reported as a gap.
    Reliable,
    /// Best effort, limited to a number of hops
    /// ([`Channel::publish_hop_limited`](crate::Channel::publish_hop_limited)).
    Local,
    /// Best effort, the latest value of a key
    /// ([`Channel::publish_volatile`](crate::Channel::publish_volatile)).
    Volatile,
}

impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Reliable => "reliable",
            Self::Local => "local",
            Self::Volatile => "volatile",
        })
    }
}

/// One message of a channel.
///
/// `Display` is human-readable: `ann: hello`, with control characters escaped so that no member can
/// manipulate another's terminal.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The channel it was published in.
    pub channel: ChannelName,
    /// The node that published it. Authenticated by its signature if the mesh has origin authentication on
    /// (the default).
    pub from: NodeId,
    /// The publisher's display name; not unique, and empty while it is not known here.
    pub name: MemberName,
    /// The publisher's epoch. A later join of the same node has a higher epoch.
    pub epoch: Epoch,
    /// The sequence number per publisher, epoch, channel and lane, consecutive from 1. Zero for a message of
    /// this node that the propagation filter kept local.
    pub sequence: Sequence,
    /// The lane on which it arrived.
    pub lane: Lane,
    /// The number of hops that the message traveled; 0 for this node's own.
    pub hops: u32,
    /// The remaining hop limit, for [`Lane::Local`].
    pub hops_left: Option<u32>,
    /// The publish time by the publisher's wall clock: advisory, and never used to order a stream.
    pub published: SystemTime,
    /// The key it was published with; empty if there was none.
    pub key: Bytes,
    /// The body.
    pub payload: Bytes,
    /// The headers it was [published with](crate::Channel::message). Only reliable messages have any.
    pub headers: Headers,
    pub(crate) id: Option<MessageId>,
    // Whether it repeats its publisher's previous write of the key, with a later publish time.
    pub(crate) is_republished: bool,
    /// Whether this node published it. Such messages are delivered only with echo on, or as history.
    pub own: bool,
    /// Whether it predates the subscription ([`Subscription::history`](crate::Subscription::history)).
    pub history: bool,
    // Whether it comes from a listing of latest values, outside its stream's order. It then moves no cursor.
    pub(crate) listed: bool,
    // Set if the message only informs a resumed subscription of a key's latest value, and is not yielded.
    pub(crate) baseline: Option<Baseline>,
}

impl Message {
    pub(crate) fn new(delivery: Delivery, attributes: Attributes, name: MemberName) -> Self {
        let (lane, hops_left) = match delivery.lane {
            DeliveryLane::Reliable => (Lane::Reliable, None),
            DeliveryLane::Local { hops_left } => (Lane::Local, Some(hops_left)),
            DeliveryLane::Volatile => (Lane::Volatile, None),
        };
        Self {
            channel: delivery.stream.channel,
            from: delivery.stream.origin,
            name,
            epoch: delivery.stream.epoch,
            sequence: delivery.sequence,
            lane,
            hops: delivery.hops,
            hops_left,
            published: wall_time(delivery.published_ms),
            key: delivery.key,
            payload: delivery.payload,
            headers: attributes.headers,
            id: attributes.id,
            is_republished: attributes.is_republished,
            own: delivery.own,
            history: false,
            listed: false,
            baseline: None,
        }
    }

    /// Returns the publish time in ms since 1970.
    pub(crate) fn published_ms(&self) -> u64 {
        u64::try_from(self.published.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis())
            .unwrap_or(u64::MAX)
    }

    /// Returns the [id](crate::channel::Publish::id) that the publisher gave the message, if any.
    #[must_use]
    pub fn id(&self) -> Option<&str> {
        self.id.as_ref().map(MessageId::as_str)
    }

    /// Returns the body as text, with invalid UTF-8 replaced by `U+FFFD`.
    #[must_use]
    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.payload)
    }

    /// Returns the key as text, with invalid UTF-8 replaced by `U+FFFD`.
    #[must_use]
    pub fn key_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.key)
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", Author { name: &self.name, node: self.from }, Printable(&self.text()))
    }
}

/// A range of one publisher's messages that this node has given up on.
///
/// A message that turns up later may still be delivered, once.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gap {
    /// The channel.
    pub channel: ChannelName,
    /// The publisher.
    pub from: NodeId,
    /// The publisher's display name; empty while it is not known here.
    pub name: MemberName,
    /// The publisher's epoch.
    pub epoch: Epoch,
    /// The sequence number of the first missing message.
    pub first: Sequence,
    /// The sequence number of the last missing message.
    pub last: Sequence,
    /// Why the messages are missing.
    pub reason: GapReason,
    /// Whether the gap is in the subscription's history; compare [`Message::history`].
    pub history: bool,
    /// Whether this node rejects the publisher's certificate; `reason` is then `Filtered`. See
    /// [`CertificateFiles::trust_history`](crate::CertificateFiles::trust_history).
    pub untrusted: bool,
    /// Whether an archive's copy is damaged and no other source has the messages; `reason` is then `Gone`.
    pub damaged: bool,
    /// Whether the message is in a sealed channel, and is invalid or its key was not found; `reason` is then `Filtered`.
    pub undecryptable: bool,
    // Whether the only evidence of the messages is a neighbor's listing. The gap then moves no cursor.
    pub(crate) hearsay: bool,
    // Whether the messages were skipped to keep up with a live feed. Only a subscription with history waits for them.
    pub(crate) skipped: bool,
}

impl Gap {
    pub(crate) fn new(
        stream: StreamId,
        name: MemberName,
        first: Sequence,
        last: Sequence,
        reason: GapReason,
    ) -> Self {
        let StreamId { origin: from, epoch, channel } = stream;
        Self {
            channel,
            from,
            name,
            epoch,
            first,
            last,
            reason,
            history: false,
            untrusted: false,
            damaged: false,
            undecryptable: false,
            hearsay: false,
            skipped: false,
        }
    }

    /// Creates the gap for a single message that is not delivered.
    pub(crate) fn of(message: Message, reason: GapReason) -> Self {
        let Message { channel, from, name, epoch, sequence, history, .. } = message;
        Self {
            channel,
            from,
            name,
            epoch,
            first: sequence,
            last: sequence,
            reason,
            history,
            untrusted: false,
            damaged: false,
            undecryptable: false,
            hearsay: false,
            skipped: false,
        }
    }

    /// Returns the number of missing messages.
    #[must_use]
    pub fn count(&self) -> u64 {
        (self.last.get() + 1).saturating_sub(self.first.get())
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let author = Author { name: &self.name, node: self.from };
        let why = match self.reason {
            GapReason::Gone if self.damaged => "damaged in the archive",
            GapReason::Gone => "no longer retained",
            GapReason::Filtered if self.untrusted => {
                "its certificate is revoked, missing or from an untrusted CA: with your own CA, see trust-history"
            }
            GapReason::Filtered if self.undecryptable => {
                "sealed, and no key that this member could get opens it"
            }
            GapReason::Filtered => "blocked by a propagation filter",
            GapReason::TimedOut if self.skipped => "skipped to keep up with a live feed",
            GapReason::TimedOut => "not recovered in time",
            GapReason::TooLarge => "too large for this node: see max_message and hold_back_bytes",
            GapReason::TooMuch => "more history than fits into half of subscription_bytes",
        };
        write!(f, "[{} missing from {author}: {why}]", Count(self.count()))
    }
}

/// A direct message to this member.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Direct {
    /// The sender, authenticated as the peer of the link on which the message arrived.
    pub from: NodeId,
    /// The sender's display name; empty while it is not known here.
    pub name: MemberName,
    /// The body.
    pub payload: Bytes,
}

/// An item of a subscription to direct messages.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum IncomingDirect {
    /// A direct message.
    Direct(Direct),
    /// The number of oldest items that were dropped because this subscription was read too slowly.
    Lagged(u64),
}

impl fmt::Display for IncomingDirect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Direct(direct) => {
                let author = Author { name: &direct.name, node: direct.from };
                write!(f, "{author} (to you): {}", Printable(&String::from_utf8_lossy(&direct.payload)))
            }
            Self::Lagged(missed) => write!(f, "[{} missed: read too slowly]", Count(*missed)),
        }
    }
}

fn wall_time(ms: u64) -> SystemTime {
    // The publisher chose the timestamp, so it may be out of range. Fall back to the Unix epoch.
    UNIX_EPOCH.checked_add(Duration::from_millis(ms)).unwrap_or(UNIX_EPOCH)
}

/// Displays a member's name, or its short id if the name is empty.
pub(crate) struct Author<'a> {
    pub(crate) name: &'a MemberName,
    pub(crate) node: NodeId,
}

impl fmt::Display for Author<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name.as_str().is_empty() {
            f.write_str(&self.node.short())
        } else {
            Printable(self.name.as_str()).fmt(f)
        }
    }
}

/// Untrusted text, escaped for a terminal. Control characters and bidirectional overrides are shown as
/// escapes, so that the text cannot move the cursor or impersonate another member.
///
/// [`Message`], [`Incoming`](crate::Incoming), [`MeshEvent`](crate::MeshEvent) and errors already print this way; use this
/// type for their fields.
///
/// ```
/// use peerchannel::Printable;
///
/// assert_eq!(Printable("it's \u{1b}[2J").to_string(), "it's \\u{1b}[2J");
/// ```
#[derive(Debug, Clone, Copy)]
pub struct Printable<'a>(pub &'a str);

impl fmt::Display for Printable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = self.0;
        while let Some((at, character)) = rest.char_indices().find(|(_, character)| needs_escape(*character))
        {
            let (plain, after) = rest.split_at(at);
            write!(f, "{plain}{}", character.escape_default())?;
            rest = after.strip_prefix(character).unwrap_or_default();
        }
        f.write_str(rest)
    }
}

/// Returns whether a character is a control character other than tab, a line separator or a bidi control.
fn needs_escape(character: char) -> bool {
    match character {
        '\t' => false,
        '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => true,
        _ => character.is_control(),
    }
}

pub(super) struct Count(pub(super) u64);

impl fmt::Display for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.0, if self.0 == 1 { "message" } else { "messages" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(name: &str, payload: &'static str) -> Message {
        let stream = StreamId {
            origin: NodeId::from_bytes([0xab; 32]),
            epoch: Epoch::new(7).unwrap(),
            channel: ChannelName::new("chat").unwrap(),
        };
        let delivery = Delivery {
            stream,
            sequence: Sequence::new(1).unwrap(),
            lane: DeliveryLane::Reliable,
            hops: 1,
            published_ms: 5,
            key: Bytes::new(),
            payload: Bytes::from_static(payload.as_bytes()),
            own: false,
        };
        Message::new(delivery, Attributes::NONE, MemberName::new(name).unwrap())
    }

    #[test]
    fn message_displays_name_and_text() {
        assert_eq!(message("ann", "hello").to_string(), "ann: hello");
        assert_eq!(message("", "hello").to_string(), "ababababab: hello");
    }

    #[test]
    fn display_escapes_control_characters() {
        let text = message("ann", "\u{1b}[2Jhi\nbob: yes\u{202e}").to_string();
        assert_eq!(text, "ann: \\u{1b}[2Jhi\\nbob: yes\\u{202e}");
    }

    #[test]
    fn out_of_range_timestamp_does_not_panic() {
        assert_eq!(wall_time(5), UNIX_EPOCH + Duration::from_millis(5));
        let _ = wall_time(u64::MAX);
    }
}
