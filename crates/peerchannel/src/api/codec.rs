//! Codecs for typed channels: protobuf, and serde formats behind cargo features.

use bytes::Bytes;
#[cfg(any(feature = "json", feature = "cbor"))]
use serde::{Serialize, de::DeserializeOwned};

/// Converts the messages of a [`TypedChannel`](crate::TypedChannel) to and from bytes.
pub trait Codec<T> {
    /// The error of a failed conversion.
    type Error: std::error::Error;

    /// A payload that decodes like the empty one, for a format in which a message can be empty. It replaces the empty
    /// payload of a keyed message, which would delete the key.
    const PADDED_EMPTY: &'static [u8] = &[];

    /// Encodes a message.
    ///
    /// # Errors
    /// If the format cannot represent it.
    fn encode(message: &T) -> Result<Bytes, Self::Error>;

    /// Decodes a payload, which any member may have sent.
    ///
    /// # Errors
    /// If it is not a `T`.
    fn decode(payload: Bytes) -> Result<T, Self::Error>;
}

/// Protocol Buffers, for types that implement [`prost::Message`].
#[derive(Debug, Clone, Copy)]
pub struct Protobuf;

impl<T: prost::Message + Default> Codec<T> for Protobuf {
    type Error = prost::DecodeError;

    /// The field 19000 with the value 0. No message may declare that number, so every decoder skips it.
    const PADDED_EMPTY: &'static [u8] = &[0xc0, 0xa3, 0x09, 0x00];

    fn encode(message: &T) -> Result<Bytes, Self::Error> {
        Ok(message.encode_to_vec().into())
    }

    fn decode(payload: Bytes) -> Result<T, Self::Error> {
        T::decode(payload)
    }
}

/// JSON, for serde types. Needs the cargo feature `json`.
#[cfg(feature = "json")]
#[derive(Debug, Clone, Copy)]
pub struct Json;

#[cfg(feature = "json")]
impl<T: Serialize + DeserializeOwned> Codec<T> for Json {
    type Error = serde_json::Error;

    fn encode(message: &T) -> Result<Bytes, Self::Error> {
        serde_json::to_vec(message).map(Bytes::from)
    }

    fn decode(payload: Bytes) -> Result<T, Self::Error> {
        serde_json::from_slice(&payload)
    }
}

/// CBOR (RFC 8949), a compact binary format for serde types. Needs the cargo feature `cbor`.
#[cfg(feature = "cbor")]
#[derive(Debug, Clone, Copy)]
pub struct Cbor;

#[cfg(feature = "cbor")]
impl<T: Serialize + DeserializeOwned> Codec<T> for Cbor {
    type Error = std::io::Error;

    fn encode(message: &T) -> Result<Bytes, Self::Error> {
        let mut bytes = Vec::new();
        ciborium::into_writer(message, &mut bytes).map_err(std::io::Error::other)?;
        Ok(bytes.into())
    }

    fn decode(payload: Bytes) -> Result<T, Self::Error> {
        let mut rest = &payload[..];
        let message = ciborium::from_reader(&mut rest).map_err(std::io::Error::other)?;
        if rest.is_empty() { Ok(message) } else { Err(std::io::Error::other("bytes follow the CBOR value")) }
    }
}
