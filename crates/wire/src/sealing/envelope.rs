//! The payload of a sealed message.
//!
//! ```text
//! envelope: version (1) | generation (8) | count (1) | recipients
//! recipient: length (1) | shape | encapsulation (32) | wrapped key (48, except in the first)
//! payload: envelope | counter (3) | ciphertext | tag (16)
//! ```

use super::Audience;
use crate::limits::RECIPIENTS_MAX;
use crate::name::ChannelName;

const VERSION: u8 = 1;

/// The part of a sealed message that conveys its key. Many messages of one publisher and channel share it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Envelope {
    /// The start of the id of the generation.
    pub generation: [u8; 8],
    /// 1 to [`RECIPIENTS_MAX`] audiences of the channel.
    pub recipients: Vec<Recipient>,
}

/// One audience's copy of a message's key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recipient {
    /// Whose key opens it.
    pub audience: Audience,
    /// The HPKE encapsulation.
    pub encapsulation: [u8; 32],
    /// The encrypted key. `None` for the first recipient, whose HPKE context exports the key.
    pub wrapped: Option<[u8; 48]>,
}

impl Recipient {
    /// Creates a recipient.
    #[must_use]
    pub const fn new(audience: Audience, encapsulation: [u8; 32], wrapped: Option<[u8; 48]>) -> Self {
        Self { audience, encapsulation, wrapped }
    }
}

impl Envelope {
    /// Creates an envelope.
    #[must_use]
    pub const fn new(generation: [u8; 8], recipients: Vec<Recipient>) -> Self {
        Self { generation, recipients }
    }

    /// Encodes the envelope.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = [&[VERSION][..], &self.generation, &[self.recipients.len() as u8]].concat();
        for recipient in &self.recipients {
            bytes.push(recipient.audience.shape().count() as u8);
            bytes.extend(recipient.audience.shape().chain(recipient.encapsulation));
            bytes.extend(recipient.wrapped.iter().flatten());
        }
        bytes
    }

    /// Decodes the envelope of a message in `channel`. Returns `None` if it is malformed, or names an audience that
    /// may not read the channel.
    #[must_use]
    pub fn decode(bytes: &[u8], channel: &ChannelName) -> Option<Self> {
        let mut recipients = Vec::new();
        let (generation, rest) = walk(bytes, |shape, encapsulation, wrapped| {
            let audience = Audience::from_shape(shape, channel)?;
            recipients.push(Recipient::new(audience, *encapsulation, wrapped.copied()));
            Some(())
        })?;
        rest.is_empty().then_some(Self { generation, recipients })
    }
}

/// Passes each recipient to `visit`, and returns the generation and the bytes after the envelope.
fn walk(
    bytes: &[u8],
    mut visit: impl FnMut(&[u8], &[u8; 32], Option<&[u8; 48]>) -> Option<()>,
) -> Option<([u8; 8], &[u8])> {
    let (generation, rest) = bytes.strip_prefix(&[VERSION])?.split_first_chunk()?;
    let (count, mut rest) =
        rest.split_first().filter(|(count, _)| (1..=RECIPIENTS_MAX).contains(&usize::from(**count)))?;
    for index in 0..*count {
        let (length, after) = rest.split_first()?;
        let (shape, after) = after.split_at_checked(usize::from(*length))?;
        let (encapsulation, after) = after.split_first_chunk()?;
        let wrapped = if index == 0 { None } else { Some(after.split_first_chunk()?) };
        visit(shape, encapsulation, wrapped.map(|(key, _)| key))?;
        rest = wrapped.map_or(after, |(_, after)| after);
    }
    Some((*generation, rest))
}

/// The parts of a sealed payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SealedMessage<'a> {
    /// The encoded [`Envelope`].
    pub envelope: &'a [u8],
    /// The message's number under its key. The highest bit is set if the message has attributes.
    pub counter: [u8; 3],
    /// The ciphertext and its tag.
    pub ciphertext: &'a [u8],
}

impl<'a> SealedMessage<'a> {
    /// Splits a payload without allocating, or returns `None` if it is malformed.
    #[must_use]
    pub fn split(payload: &'a [u8]) -> Option<Self> {
        let (_, rest) = walk(payload, |_, _, _| Some(()))?;
        let (counter, ciphertext) = rest.split_first_chunk()?;
        Some(Self { envelope: payload.get(..payload.len() - rest.len())?, counter: *counter, ciphertext })
    }
}
