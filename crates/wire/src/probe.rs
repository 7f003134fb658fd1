//! Path probes and address echoes: the non-QUIC datagrams that share a node's UDP port with QUIC
//! (docs/protocol.md section 8).
//!
//! Each datagram consists of a fixed prefix, a length-delimited message and zero padding. The prefixes begin
//! with a zero byte, so a node that does not know them drops the datagrams as invalid QUIC.

use std::net::SocketAddr;

use bytes::Bytes;
use prost::Message;

use crate::address::{socket_from_proto, socket_to_proto};
use crate::error::DecodeError;
use crate::generated as proto;
use crate::relay::key;

/// A hole-punching datagram that tests whether a direct path to a peer works.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathProbe {
    /// An id by which the receiver finds the key for verifying `mac`.
    pub route: u64,
    /// A number that the receiver should return in the `response` field of its reply, or 0 if no reply is
    /// wanted.
    pub challenge: u64,
    /// The challenge that this probe answers, or 0.
    pub response: u64,
    /// Whether the sender has validated the receiver's address, and now accepts QUIC packets directly from
    /// that address.
    pub ready: bool,
    /// Authenticates the other fields.
    pub mac: [u8; 32],
}

impl PathProbe {
    /// The first bytes of every probe.
    pub const PREFIX: &[u8] = b"\0pcprobe";

    /// Encodes the datagram, padded to at least `length` bytes.
    #[must_use]
    pub fn encode(&self, length: usize) -> Vec<u8> {
        let Self { route, challenge, response, ready, mac } = *self;
        let message =
            proto::PathProbe { route, challenge, response, ready, mac: Bytes::copy_from_slice(&mac) };
        encode(Self::PREFIX, &message, length)
    }

    /// Parses a datagram. The MAC is not verified.
    ///
    /// # Errors
    /// [`DecodeError`] if it is not a probe.
    pub fn decode(datagram: &[u8]) -> Result<Self, DecodeError> {
        let proto::PathProbe { route, challenge, response, ready, mac } = decode(Self::PREFIX, datagram)?;
        Ok(Self { route, challenge, response, ready, mac: key("mac", &mac)? })
    }
}

/// A datagram that asks a peer which source address it sees for the sender, or the reply with that address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Echo {
    /// Pairs a reply with its request.
    pub nonce: u64,
    /// In a reply, the source address of the request.
    pub observed: Option<SocketAddr>,
}

impl Echo {
    /// The first bytes of every request and reply.
    pub const PREFIX: &[u8] = b"\0pcecho1";

    /// Minimum size of an echo request in bytes. No reply is larger than this, so an attacker cannot use
    /// echoes for traffic amplification.
    pub const LENGTH_MIN: usize = 48;

    /// Encodes the datagram, padded to at least `length` bytes.
    #[must_use]
    pub fn encode(&self, length: usize) -> Vec<u8> {
        let message =
            proto::Echo { nonce: self.nonce, observed: self.observed.as_ref().map(socket_to_proto) };
        encode(Self::PREFIX, &message, length.max(Self::LENGTH_MIN))
    }

    /// Parses a datagram.
    ///
    /// # Errors
    /// [`DecodeError`] if it is not an echo, or shorter than [`LENGTH_MIN`](Self::LENGTH_MIN).
    pub fn decode(datagram: &[u8]) -> Result<Self, DecodeError> {
        if datagram.len() < Self::LENGTH_MIN {
            return Err(DecodeError::Missing("padding"));
        }
        let proto::Echo { nonce, observed } = decode(Self::PREFIX, datagram)?;
        Ok(Self { nonce, observed: observed.as_ref().map(socket_from_proto).transpose()? })
    }
}

fn encode(prefix: &[u8], message: &impl Message, length: usize) -> Vec<u8> {
    let mut datagram = [prefix, &message.encode_length_delimited_to_vec()].concat();
    datagram.resize(datagram.len().max(length), 0);
    datagram
}

fn decode<M: Message + Default>(prefix: &[u8], datagram: &[u8]) -> Result<M, DecodeError> {
    let body = datagram.strip_prefix(prefix).ok_or(DecodeError::Missing("prefix"))?;
    Ok(M::decode_length_delimited(body)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn padding_does_not_change_a_probe() {
        let probe = PathProbe { route: 1, challenge: 2, response: 3, ready: true, mac: [4; 32] };
        assert_eq!(probe.encode(1200).len(), 1200);
        for length in [0, 1200] {
            assert_eq!(PathProbe::decode(&probe.encode(length)), Ok(probe));
        }
    }

    #[test]
    fn echo_reply_never_exceeds_request_size() {
        let reply = Echo { nonce: u64::MAX, observed: "[2001:db8::7]:65535".parse().ok() };
        let datagram = reply.encode(0);
        assert_eq!((datagram.len(), Echo::decode(&datagram)), (Echo::LENGTH_MIN, Ok(reply)));
        assert!(Echo::decode(&datagram[..Echo::LENGTH_MIN - 1]).is_err());
    }
}
