//! A fixed-size slot that holds one checksummed message. A slot is overwritten in place, so updating it needs
//! no free disk space.

use prost::Message;

const CHECKSUM_BYTES: usize = 8;

/// Encodes a message into `size` bytes. The caller must ensure that it fits, or it will not decode.
pub(crate) fn encode(message: &impl Message, size: usize) -> Vec<u8> {
    let mut content = message.encode_length_delimited_to_vec();
    content.resize(size - CHECKSUM_BYTES, 0);
    [&blake3::hash(&content).as_bytes()[..CHECKSUM_BYTES], &content].concat()
}

pub(crate) fn decode<T: Message + Default>(slot: &[u8]) -> Option<T> {
    let (checksum, content) = slot.split_at_checked(CHECKSUM_BYTES)?;
    blake3::hash(content)
        .as_bytes()
        .starts_with(checksum)
        .then(|| T::decode_length_delimited(content).ok())?
}
