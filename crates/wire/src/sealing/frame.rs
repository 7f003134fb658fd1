//! The frames by which members reconcile their keyrings, and request the key of a message.

use std::fmt;

use bytes::Bytes;
use prost::Message as _;

use super::KeyId;
use crate::error::{DecodeError, limit};
use crate::frame::encode_framed;
use crate::generated::{self as proto, key_frame::Kind};
use crate::id::array;
use crate::limits::{RECIPIENTS_MAX, REPLAY_FAILURE_MAX};
use crate::name::ChannelName;

/// A frame of a session about keys. `Debug` shows only its kind.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyFrame {
    /// Begins a reconciliation, with a salt and the salted digest of each bucket of entries.
    Summary([u8; 32], Box<[u64; 64]>),
    /// Answers a summary, with a bit for each bucket that differs, and the sender's entries in those.
    Listing(u64, Vec<KeyId>),
    /// The listed entries that the sender lacks.
    Wanted(Vec<KeyId>),
    /// An encoded [`SignedKeyEntry`](super::SignedKeyEntry).
    Entry(Bytes),
    /// Ends the entries.
    Done {
        /// In the reply, why the sender cannot store its keyring. Its end is cut off if it is long.
        failure: Option<String>,
    },
    /// Requests the key in an encoded [`Envelope`](super::Envelope) of a channel.
    Request(ChannelName, Bytes),
    /// Answers a request with the candidates for the key, if the sender has any.
    Keys(Vec<[u8; 32]>),
    /// Answers a request if the sender knows the generation, but has yet to be granted its secret.
    Pending,
}

impl KeyFrame {
    /// Encodes the frame with its length prefix.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let kind = match self {
            Self::Summary(salt, digests) => {
                Kind::Summary(proto::KeySummary { salt: salt.to_vec().into(), digests: digests.to_vec() })
            }
            Self::Listing(buckets, ids) => {
                Kind::Listing(proto::KeyListing { buckets: *buckets, ids: ids.concat().into() })
            }
            Self::Wanted(ids) => Kind::Wanted(ids.concat().into()),
            Self::Entry(entry) => Kind::Entry(entry.clone()),
            Self::Done { failure } => {
                let why = failure.as_deref().unwrap_or_default();
                Kind::Done(why[..why.floor_char_boundary(REPLAY_FAILURE_MAX)].to_owned())
            }
            Self::Request(channel, envelope) => {
                Kind::Request(proto::KeyRequest { channel: channel.to_string(), envelope: envelope.clone() })
            }
            Self::Keys(keys) => Kind::Keys(keys.concat().into()),
            Self::Pending => Kind::Pending(true),
        };
        encode_framed(&proto::KeyFrame { kind: Some(kind) })
    }

    /// Decodes the body of a frame.
    ///
    /// # Errors
    /// [`DecodeError`] if it is malformed.
    pub fn decode(body: Bytes) -> Result<Self, DecodeError> {
        Ok(match proto::KeyFrame::decode(body)?.kind.ok_or(DecodeError::Missing("kind"))? {
            Kind::Summary(proto::KeySummary { salt, digests }) => {
                let invalid = |_| DecodeError::Invalid { field: "digests", why: "not one for each bucket" };
                Self::Summary(array("salt", &salt)?, digests.try_into().map_err(invalid)?)
            }
            Kind::Listing(listing) => Self::Listing(listing.buckets, chunks(&listing.ids)?),
            Kind::Wanted(ids) => Self::Wanted(chunks(&ids)?),
            Kind::Entry(entry) => Self::Entry(entry),
            Kind::Done(why) => {
                limit("done", why.len(), REPLAY_FAILURE_MAX)?;
                Self::Done { failure: Some(why).filter(|why| !why.is_empty()) }
            }
            Kind::Request(proto::KeyRequest { channel, envelope }) => {
                let invalid = |_| DecodeError::Invalid { field: "channel", why: "not a valid channel name" };
                Self::Request(ChannelName::new(&channel).map_err(invalid)?, envelope)
            }
            Kind::Keys(keys) => {
                limit("keys", keys.len(), 32 * RECIPIENTS_MAX)?;
                Self::Keys(chunks(&keys)?)
            }
            Kind::Pending(_) => Self::Pending,
        })
    }
}

fn chunks<const N: usize>(bytes: &[u8]) -> Result<Vec<[u8; N]>, DecodeError> {
    match bytes.as_chunks() {
        (chunks, []) => Ok(chunks.to_vec()),
        _ => Err(DecodeError::Invalid { field: "ids or keys", why: "the last one is truncated" }),
    }
}

impl fmt::Debug for KeyFrame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("KeyFrame").field(&std::mem::discriminant(self)).finish()
    }
}
