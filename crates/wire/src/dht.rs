//! The records that members of a mesh publish in the DHT for discovery (docs/protocol.md section 6.4).

use bytes::Bytes;
use prost::Message as _;

use crate::address::NodeAddress;
use crate::error::DecodeError;
use crate::generated as proto;

/// The plaintext of a *slot*, one of the DHT items in which a mesh lists the addresses of some of its nodes.
///
/// The resolver crate encrypts, signs and looks up slots.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DhtSlot {
    /// The nodes, in order of priority. Encoding drops those that do not fit.
    pub entries: Vec<DhtEntry>,
}

/// One node's entry in a DHT item that lists the nodes of a mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DhtEntry {
    /// The node's id and addresses.
    pub node: NodeAddress,
    /// Time of the node's last write by its own clock, in minutes since 1970 UTC.
    pub written_min: u32,
}

impl DhtSlot {
    /// Returns the number of leading entries that fit in `length` bytes.
    #[must_use]
    pub fn fitting(&self, length: usize) -> usize {
        let mut message = proto::DhtSlot::default();
        for (index, entry) in self.entries.iter().enumerate() {
            message.entries.push(entry.to_proto());
            let body = message.encoded_len();
            if body + prost::length_delimiter_len(body) > length {
                return index;
            }
        }
        self.entries.len()
    }

    /// Encodes the slot, padded to exactly `length` bytes. Entries that do not [fit](Self::fitting) are
    /// dropped.
    #[must_use]
    pub fn encode(&self, length: usize) -> Vec<u8> {
        let entries = self.entries.iter().take(self.fitting(length)).map(DhtEntry::to_proto).collect();
        let mut bytes = proto::DhtSlot { entries }.encode_length_delimited_to_vec();
        bytes.resize(length, 0);
        bytes
    }

    /// Decodes the output of [`encode`](Self::encode), skipping invalid entries.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not a slot.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let message = proto::DhtSlot::decode_length_delimited(Bytes::copy_from_slice(bytes))?;
        Ok(Self { entries: message.entries.iter().filter_map(DhtEntry::from_proto).collect() })
    }
}

impl DhtEntry {
    fn to_proto(&self) -> proto::DhtEntry {
        proto::DhtEntry { node: Some(self.node.to_proto()), written_min: self.written_min }
    }

    fn from_proto(message: &proto::DhtEntry) -> Option<Self> {
        let node = NodeAddress::from_proto(message.node.as_ref()?).ok()?;
        Some(Self { node, written_min: message.written_min })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::id::NodeId;

    fn entry(byte: u8) -> DhtEntry {
        let node = NodeId::from_bytes([byte; 32]);
        let address = ([192, 0, 2, byte], 4000).into();
        DhtEntry { node: NodeAddress::new(node, [address]).unwrap(), written_min: 29_900_000 }
    }

    #[test]
    fn fixed_length_slot_keeps_the_first_entries_that_fit() {
        let slot = DhtSlot { entries: (1..=40).map(entry).collect() };
        let bytes = slot.encode(900);
        assert_eq!(bytes.len(), 900);
        let read = DhtSlot::decode(&bytes).unwrap();
        assert_eq!(read.entries.len(), slot.fitting(900));
        assert_eq!(read.entries, slot.entries[..16]);
        let empty = DhtSlot::default();
        assert_eq!(DhtSlot::decode(&empty.encode(900)), Ok(empty));
    }

    #[test]
    fn slot_matches_golden_bytes() {
        // Golden value: nodes of different releases must read each other's slots.
        let bytes = DhtSlot { entries: vec![entry(2)] }.encode(60);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let node = "02".repeat(32);
        assert_eq!(
            hex,
            format!("360a340a2d0a20{node}12090a04c000020210a01f10e0f9a00e{}", "00".repeat(5)),
            "{hex}"
        );
    }

    #[test]
    fn decoder_skips_a_dht_entry_that_names_no_node() {
        let nobody = proto::DhtEntry { node: None, written_min: 1 };
        let message = proto::DhtSlot { entries: vec![nobody, entry(3).to_proto()] };
        let read = DhtSlot::decode(&message.encode_length_delimited_to_vec()).unwrap();
        assert_eq!(read.entries, [entry(3)]);
    }

    proptest! {
        #[test]
        fn arbitrary_slot_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = DhtSlot::decode(&bytes);
        }
    }
}
