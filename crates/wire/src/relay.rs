//! The frames that a relay and its clients exchange (docs/protocol.md section 8).

use std::net::SocketAddr;

use bytes::Bytes;
use prost::Message as _;

use crate::address::{socket_from_proto, socket_to_proto, sockets_from_proto};
use crate::error::{DecodeError, limit};
use crate::frame::encode_framed;
use crate::generated as proto;
use crate::generated::relay_frame::Kind;
use crate::id::NodeId;
use crate::limits::RELAYED_DATAGRAM_MAX;
use crate::resolver::MeshKey;

/// The ALPN of a directory service's relay.
pub const RELAY_ALPN: &[u8] = b"peerchannel-relay/1";

/// The ALPN of a member's relay. Admission to the mesh precedes the first frame.
pub const MEMBER_RELAY_ALPN: &[u8] = b"peerchannel-member-relay/1";

/// The id that a relay assigns to one client's session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct SessionId(pub u64);

/// A frame on the stream between a relay and a client.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RelayFrame {
    /// The client's first frame.
    Hello {
        /// The client's mesh. The relay connects only clients of the same mesh.
        mesh: MeshKey,
    },
    /// The relay's first frame, repeated when the client's address changes.
    Welcome {
        /// The client's address as the relay sees it.
        observed: SocketAddr,
        /// Whether other nodes can dial the relay, so that the client may advertise it.
        reachable: bool,
    },
    /// One client's request for a connection to another client of the relay, or the answer to such a request.
    Offer(PathOffer),
    /// A datagram of the QUIC connection between two clients.
    Packet {
        /// The relay session of the other client. A sending client sets it to the destination's session. When
        /// the relay forwards the packet, it replaces the value with the sending client's session.
        session: SessionId,
        /// The datagram, which is encrypted end to end.
        datagram: Bytes,
    },
    /// The session that a frame was addressed to has ended.
    SessionEnded(SessionId),
    /// A frame of a later release, which is ignored.
    Unknown,
}

/// A message by which one client of a relay offers another client a network path, or answers such an offer.
/// The two clients exchange these messages before they relay packets and punch holes.
#[derive(Clone, PartialEq, Eq)]
pub struct PathOffer {
    /// The destination node. The relay replaces it with the source node when it forwards the offer.
    pub node: NodeId,
    /// The relay session of the other client. A client that answers an offer sets it to the offering client's
    /// session. When the relay forwards the message, it replaces the value with the sending client's session.
    pub session: SessionId,
    /// Whether this answers an offer.
    pub answer: bool,
    /// The key that authenticates path probes addressed to the sender of this offer.
    pub probe_key: [u8; 32],
    /// The sender's addresses: at most 16.
    pub candidates: Vec<SocketAddr>,
    /// The sender's address as the relay sees it. Only the relay sets it.
    pub observed: Option<SocketAddr>,
}

impl RelayFrame {
    /// Encodes the frame with its length prefix.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let kind = match self {
            Self::Hello { mesh } => {
                Some(Kind::Hello(proto::RelayHello { mesh_key: Bytes::copy_from_slice(mesh.as_bytes()) }))
            }
            Self::Welcome { observed, reachable } => Some(Kind::Welcome(proto::RelayWelcome {
                observed: Some(socket_to_proto(observed)),
                reachable: *reachable,
            })),
            Self::Offer(offer) => Some(Kind::Offer(offer.to_proto())),
            Self::Packet { session, datagram } => {
                Some(Kind::Packet(proto::RelayedPacket { session: session.0, datagram: datagram.clone() }))
            }
            Self::SessionEnded(session) => Some(Kind::SessionEnded(session.0)),
            Self::Unknown => None,
        };
        encode_framed(&proto::RelayFrame { kind })
    }

    /// Parses the body of a frame.
    ///
    /// # Errors
    /// [`DecodeError`] if it is malformed or exceeds a limit.
    pub fn decode(body: Bytes) -> Result<Self, DecodeError> {
        Ok(match proto::RelayFrame::decode(body)?.kind {
            Some(Kind::Hello(hello)) => {
                Self::Hello { mesh: MeshKey::from_bytes(key("mesh key", &hello.mesh_key)?) }
            }
            Some(Kind::Welcome(welcome)) => Self::Welcome {
                observed: socket_from_proto(
                    &welcome.observed.ok_or(DecodeError::Missing("observed address"))?,
                )?,
                reachable: welcome.reachable,
            },
            Some(Kind::Offer(offer)) => Self::Offer(PathOffer::from_proto(&offer)?),
            Some(Kind::Packet(packet)) => {
                limit("datagram", packet.datagram.len(), RELAYED_DATAGRAM_MAX)?;
                Self::Packet { session: SessionId(packet.session), datagram: packet.datagram }
            }
            Some(Kind::SessionEnded(session)) => Self::SessionEnded(SessionId(session)),
            None => Self::Unknown,
        })
    }
}

impl PathOffer {
    fn to_proto(&self) -> proto::PathOffer {
        proto::PathOffer {
            node: Bytes::copy_from_slice(self.node.as_bytes()),
            session: self.session.0,
            answer: self.answer,
            probe_key: Bytes::copy_from_slice(&self.probe_key),
            candidates: self.candidates.iter().map(socket_to_proto).collect(),
            observed: self.observed.as_ref().map(socket_to_proto),
        }
    }

    fn from_proto(offer: &proto::PathOffer) -> Result<Self, DecodeError> {
        Ok(Self {
            node: NodeId::decode("node", &offer.node)?,
            session: SessionId(offer.session),
            answer: offer.answer,
            probe_key: key("probe key", &offer.probe_key)?,
            candidates: sockets_from_proto(&offer.candidates)?,
            observed: offer.observed.as_ref().map(socket_from_proto).transpose()?,
        })
    }
}

impl std::fmt::Debug for PathOffer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { node, session, answer, candidates, observed, .. } = self;
        f.debug_struct("PathOffer")
            .field("node", node)
            .field("session", session)
            .field("answer", answer)
            .field("candidates", candidates)
            .field("observed", observed)
            .finish_non_exhaustive()
    }
}

pub(crate) fn key(field: &'static str, bytes: &[u8]) -> Result<[u8; 32], DecodeError> {
    bytes.try_into().map_err(|_| DecodeError::Invalid { field, why: "not 32 bytes" })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip(frame: &RelayFrame) -> Result<RelayFrame, DecodeError> {
        let mut decoder = crate::FrameDecoder::new(crate::limits::RELAY_FRAME_MAX);
        decoder.push(&frame.encode());
        RelayFrame::decode(decoder.next_frame()?.expect("a whole frame"))
    }

    fn offer(candidates: usize) -> RelayFrame {
        let address = "[2001:db8::7]:65535".parse().unwrap();
        RelayFrame::Offer(PathOffer {
            node: NodeId::from_bytes([1; 32]),
            session: SessionId(u64::MAX),
            answer: true,
            probe_key: [2; 32],
            candidates: vec![address; candidates],
            observed: Some(address),
        })
    }

    fn packet(length: usize) -> RelayFrame {
        RelayFrame::Packet { session: SessionId(u64::MAX), datagram: vec![7; length].into() }
    }

    #[test]
    fn the_largest_frame_of_each_kind_survives_a_round_trip() {
        let frames = [
            RelayFrame::Hello { mesh: MeshKey::from_bytes([3; 32]) },
            RelayFrame::Welcome { observed: "192.0.2.7:4000".parse().unwrap(), reachable: true },
            offer(16),
            packet(RELAYED_DATAGRAM_MAX),
            RelayFrame::SessionEnded(SessionId(9)),
        ];
        for frame in frames {
            assert_eq!(round_trip(&frame), Ok(frame));
        }
    }

    #[test]
    fn frames_beyond_a_limit_are_rejected() {
        assert!(round_trip(&offer(17)).is_err());
        assert!(round_trip(&packet(RELAYED_DATAGRAM_MAX + 1)).is_err());
    }

    #[test]
    fn unknown_relay_frame_is_not_an_error() {
        assert_eq!(RelayFrame::decode(Bytes::from_static(&[15 << 3, 1])), Ok(RelayFrame::Unknown));
    }
}
