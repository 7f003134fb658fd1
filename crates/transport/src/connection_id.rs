//! Generation and validation of the five-byte QUIC connection ids that incoming packets carry.
//!
//! An idle mesh sends mostly minimal packets, about four per second per node. The id is a noticeable part of
//! such a packet, so these ids are shorter than quinn's own hashed ids, which have eight bytes.

use quinn_proto::{ConnectionId, ConnectionIdGenerator, InvalidCid};

/// Length of a connection id's random part, in bytes.
///
/// Three bytes give 16 million ids. An endpoint has at most 1024 connections with four or five ids each, so
/// collisions are rare. After a collision, a new id is generated.
const NUMBER: usize = 3;

/// Length of a connection id's keyed checksum, in bytes.
///
/// The checksum lets an endpoint recognize ids that it issued before a restart, and answer their packets with
/// a stateless reset. With two bytes, one unrelated packet in 65,536 also passes the check by chance, and
/// gets a reset.
const CHECK: usize = 2;

/// Generates connection ids that a node still recognizes as its own after a restart with the same identity.
pub(crate) struct ConnectionIds {
    key: [u8; 32],
}

impl ConnectionIds {
    pub(crate) const fn new(key: [u8; 32]) -> Self {
        Self { key }
    }

    fn with_number(&self, number: [u8; NUMBER]) -> ConnectionId {
        let hash = blake3::keyed_hash(&self.key, &number);
        let mut id = [0; NUMBER + CHECK];
        for (to, from) in id.iter_mut().zip(number.iter().chain(hash.as_bytes())) {
            *to = *from;
        }
        ConnectionId::new(&id)
    }
}

impl ConnectionIdGenerator for ConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        self.with_number(rand::random())
    }

    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        let number = id.first_chunk::<NUMBER>().ok_or(InvalidCid)?;
        if self.with_number(*number) == *id { Ok(()) } else { Err(InvalidCid) }
    }

    fn cid_len(&self) -> usize {
        NUMBER + CHECK
    }

    fn cid_lifetime(&self) -> Option<std::time::Duration> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generator_accepts_only_connection_ids_made_with_its_own_key() {
        let (mut ours, mut theirs) = (ConnectionIds::new([1; 32]), ConnectionIds::new([2; 32]));
        // A foreign id passes by chance once in 65,536, so hardly any of a hundred should.
        let known = (0..100).filter(|_| ours.validate(&theirs.generate_cid()).is_ok()).count();
        assert!(known <= 2, "{known} foreign ids");
        for _ in 0..100 {
            let id = ours.generate_cid();
            assert_eq!(id.len(), ours.cid_len());
            assert!(ConnectionIds::new([1; 32]).validate(&id).is_ok(), "after a restart too");
        }
    }

    #[test]
    fn connection_id_of_wrong_length_is_rejected() {
        let mut ours = ConnectionIds::new([1; 32]);
        let id = ours.generate_cid();
        for other in [&id[..0], &id[..2], &id[..4], &[&id[..], &[0; 3]].concat()[..]] {
            assert!(ours.validate(&ConnectionId::new(other)).is_err(), "{other:?}");
        }
    }
}
