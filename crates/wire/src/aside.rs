//! Wire types for local (hop-limited) and volatile (best-effort) messages. This crate calls both kinds
//! *asides*.
//!
//! Unlike reliable messages, asides never consume a sequence number of their stream. Each kind has its own
//! numbering and its own signature context (docs/protocol.md section 4, lanes).

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;

use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::id::{MeshId, Sequence, Signature};
use crate::limits::{INTERACTIVE_BODY_MAX, KEY_MAX};
use crate::stream::StreamId;
use crate::transcript::Transcript;

const LOCAL_CONTEXT: &str = "peerchannel/1 local";
const VOLATILE_CONTEXT: &str = "peerchannel/1 volatile";

/// The kind of a message that is not delivered reliably: hop-limited or best-effort.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AsideKind {
    /// Hop-limited: reaches only nodes within a given number of links.
    Local,
    /// Short-lived and best-effort: sent in datagrams.
    Volatile,
}

/// The content of a local or volatile message, as its origin wrote it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AsideContent {
    /// Origin, epoch and channel.
    pub stream: StreamId,
    /// The message's number. Each stream counts its local and its volatile messages separately, from 1.
    pub number: Sequence,
    /// The publish time by the origin's wall clock, in ms since 1970. It is only informative.
    pub published_ms: u64,
    /// The key of a volatile message. For each key, only the message with the highest number is delivered.
    /// Always empty for local messages.
    pub key: Bytes,
    /// The message.
    pub payload: Bytes,
}

/// An encoded local or volatile message that is not signed yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnsignedAside {
    kind: AsideKind,
    content: AsideContent,
    encoded: Bytes,
}

impl UnsignedAside {
    /// Encodes the content. The key of a local message is discarded.
    #[must_use]
    pub fn new(kind: AsideKind, mut content: AsideContent) -> Self {
        if kind == AsideKind::Local {
            content.key = Bytes::new();
        }
        let stream = Some(content.stream.to_proto());
        let (number, published_ms) = (content.number.get(), content.published_ms);
        let payload = content.payload.clone();
        let encoded = match kind {
            AsideKind::Local => proto::LocalContent { stream, number, published_ms, payload }.encode_to_vec(),
            AsideKind::Volatile => {
                let key = content.key.clone();
                proto::VolatileContent { stream, number, published_ms, key, payload }.encode_to_vec()
            }
        };
        Self { kind, content, encoded: encoded.into() }
    }

    /// Returns the bytes that the message's origin must sign.
    #[must_use]
    pub fn transcript(&self, mesh: &MeshId) -> Transcript {
        transcript(self.kind, mesh, &self.encoded)
    }

    /// Attaches the signature, which is `None` if the mesh runs without origin authentication.
    #[must_use]
    pub fn sign(self, signature: Option<Signature>) -> Aside {
        Aside(Arc::new(Signed { unsigned: self, signature }))
    }
}

/// A signed local or volatile message, which is forwarded verbatim. Immutable and cheap to clone: all frames
/// that carry it share one allocation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Aside(Arc<Signed>);

#[derive(Debug, PartialEq, Eq)]
struct Signed {
    unsigned: UnsignedAside,
    signature: Option<Signature>,
}

impl Aside {
    /// Returns the kind of message.
    #[must_use]
    pub fn kind(&self) -> AsideKind {
        self.0.unsigned.kind
    }

    /// Returns the content, which is untrusted until the signature is verified.
    #[must_use]
    pub fn content(&self) -> &AsideContent {
        &self.0.unsigned.content
    }

    /// Returns the signature, or `None` if the mesh runs without origin authentication.
    #[must_use]
    pub fn signature(&self) -> Option<&Signature> {
        self.0.signature.as_ref()
    }

    /// Returns the bytes that the origin's signature must cover.
    #[must_use]
    pub fn transcript(&self, mesh: &MeshId) -> Transcript {
        self.0.unsigned.transcript(mesh)
    }

    pub(crate) fn encoded(&self) -> (Bytes, Bytes) {
        (self.0.unsigned.encoded.clone(), Signature::encode_optional(self.signature()))
    }

    pub(crate) fn decode(kind: AsideKind, encoded: Bytes, signature: &Bytes) -> Result<Self, DecodeError> {
        let signature = Signature::decode_optional(signature)?;
        let (stream, number, published_ms, key, payload) = match kind {
            AsideKind::Local => {
                let c = proto::LocalContent::decode(encoded.clone())?;
                (c.stream, c.number, c.published_ms, Bytes::new(), c.payload)
            }
            AsideKind::Volatile => {
                let c = proto::VolatileContent::decode(encoded.clone())?;
                (c.stream, c.number, c.published_ms, c.key, c.payload)
            }
        };
        limit("key", key.len(), KEY_MAX)?;
        limit("payload", payload.len(), INTERACTIVE_BODY_MAX)?;
        let number = Sequence::decode("number", number)?;
        if number == Sequence::ZERO {
            return Err(DecodeError::Invalid { field: "number", why: "numbers begin at 1" });
        }
        let stream = StreamId::from_field(stream.as_ref())?;
        let content = AsideContent { stream, number, published_ms, key, payload };
        Ok(UnsignedAside { kind, content, encoded }.sign(signature))
    }
}

fn transcript(kind: AsideKind, mesh: &MeshId, encoded: &[u8]) -> Transcript {
    let context = match kind {
        AsideKind::Local => LOCAL_CONTEXT,
        AsideKind::Volatile => VOLATILE_CONTEXT,
    };
    let mut transcript = Transcript::new(context, Some(mesh));
    transcript.part(encoded);
    transcript
}
