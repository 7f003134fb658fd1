//! The 64-bit hash that names streams, topics and message ids.

pub(crate) fn hash(parts: &[&[u8]]) -> u64 {
    let mut hasher = blake3::Hasher::new();
    parts.iter().for_each(|part| _ = hasher.update(part));
    let hash = hasher.finalize();
    u64::from_be_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
}
