//! The framing of one record in a segment.
//!
//! ```text
//!  | marker 4 | checksum 8 | flags 1 | header length 4 | body length 4 | header | checksum 8 | body |
//!                          └───────────── first checksum ───────────────────────┘ └─── erasable ────┘
//! ```
//!
//! The header has its own checksum, so a record with a damaged body can still be identified. Both checksums
//! are BLAKE3, keyed with the segment's salt and the frame's offset. After damage, a reader searches for the
//! next marker.

use bytes::Bytes;
use prost::Message;

use super::volume::FileName;

const PREFIX_BYTES: usize = 21;
const CHECKSUM_BYTES: usize = 8;

/// Offset of the first byte that the header checksum covers.
const CHECKED_FROM: usize = 12;

/// The flag that marks the first frame of a commit. A commit begins only after the previous one is synced. If
/// recovery finds a frame with this flag, it therefore knows that all earlier commits were synced.
pub(super) const BEGINS_COMMIT: u8 = 1;
pub(super) const ENDS_COMMIT: u8 = 2;

/// The position and size of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Location {
    #[prost(uint64, tag = "1")]
    pub(crate) segment: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) offset: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) header_bytes: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) body_bytes: u64,
}

impl Location {
    pub(crate) const fn bytes(self) -> u64 {
        PREFIX_BYTES as u64 + self.header_bytes + self.erasable_bytes()
    }

    pub(crate) const fn end(self) -> u64 {
        self.offset + self.bytes()
    }

    pub(super) const fn erasable_bytes(self) -> u64 {
        CHECKSUM_BYTES as u64 + self.body_bytes
    }
}

/// A frame whose header is intact.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) location: Location,
    pub(crate) header: Bytes,
    flags: u8,
    key: [u8; 32],
    /// The body and its checksum. Shorter than `location` indicates if the file was truncated.
    erasable: Bytes,
}

impl Frame {
    /// Parses the frame at the beginning of `bytes`. `offset` is the position of `bytes` in the segment.
    pub(super) fn parse(name: FileName, offset: u64, bytes: &Bytes) -> Option<Self> {
        let prefix =
            bytes.first_chunk::<PREFIX_BYTES>().filter(|prefix| prefix.starts_with(&marker(name)))?;
        let length = |at: usize| usize::try_from(u32::from_le_bytes(*prefix[at..].first_chunk()?)).ok();
        let (header_bytes, body_bytes) = (length(CHECKED_FROM + 1)?, length(CHECKED_FROM + 5)?);
        let (key, header_end) = (key(name, offset), PREFIX_BYTES.checked_add(header_bytes)?);
        if !prefix[..CHECKED_FROM].ends_with(&checksum(&key, bytes.get(CHECKED_FROM..header_end)?)) {
            return None;
        }
        Some(Self {
            location: Location {
                segment: name.number,
                offset,
                header_bytes: header_bytes as u64,
                body_bytes: body_bytes as u64,
            },
            header: bytes.slice(PREFIX_BYTES..header_end),
            erasable: bytes.slice(header_end..bytes.len().min(header_end + CHECKSUM_BYTES + body_bytes)),
            flags: prefix[CHECKED_FROM],
            key,
        })
    }

    /// Parses every frame with an intact header, and skips whatever is between them.
    pub(super) fn parse_all(name: FileName, offset: u64, bytes: &Bytes) -> Vec<Self> {
        let (marker, mut frames, mut at) = (marker(name), Vec::new(), 0);
        while let Some(skipped) = bytes.get(at..).and_then(|rest| memchr::memmem::find(rest, &marker)) {
            at += skipped;
            let frame = Self::parse(name, offset + at as u64, &bytes.slice(at..));
            at += frame.as_ref().map_or(1, |frame| frame.location.bytes() as usize);
            frames.extend(frame);
        }
        frames
    }

    /// Returns the body, or `None` if it is damaged or erased.
    pub(crate) fn body(&self) -> Option<Bytes> {
        let (expected, body) = self.erasable.split_first_chunk()?;
        (*expected == checksum(&self.key, body)).then(|| self.erasable.slice(CHECKSUM_BYTES..))
    }

    pub(crate) fn is_erased(&self) -> bool {
        self.erasable.len() as u64 == self.location.erasable_bytes() && is_zero(&self.erasable)
    }

    pub(crate) const fn begins_commit(&self) -> bool {
        self.flags & BEGINS_COMMIT != 0
    }

    pub(crate) const fn ends_commit(&self) -> bool {
        self.flags & ENDS_COMMIT != 0
    }
}

/// Appends the encoding of a frame for the given segment and offset. Lengths fit in 32 bits, as messages have
/// at most 64 MiB.
pub(super) fn encode(
    buffer: &mut Vec<u8>,
    (name, offset): (FileName, u64),
    flags: u8,
    (header, body): (&[u8], &[u8]),
) {
    let (key, start) = (key(name, offset), buffer.len());
    buffer.extend_from_slice(&marker(name));
    buffer.extend_from_slice(&[0; CHECKSUM_BYTES]);
    buffer.push(flags);
    buffer.extend_from_slice(&(header.len() as u32).to_le_bytes());
    buffer.extend_from_slice(&(body.len() as u32).to_le_bytes());
    buffer.extend_from_slice(header);
    let (unchecked, checked) = buffer[start..].split_at_mut(CHECKED_FROM);
    unchecked[CHECKED_FROM - CHECKSUM_BYTES..].copy_from_slice(&checksum(&key, checked));
    buffer.extend_from_slice(&checksum(&key, body));
    buffer.extend_from_slice(body);
}

pub(super) fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; 1024] = [0; 1024];
    bytes.chunks(ZEROS.len()).all(|chunk| ZEROS.starts_with(chunk))
}

const fn marker(name: FileName) -> [u8; 4] {
    (name.salt as u32 | 1).to_le_bytes()
}

fn key(name: FileName, offset: u64) -> [u8; 32] {
    let mut key = [0; 32];
    key[..8].copy_from_slice(&name.salt.to_le_bytes());
    key[8..16].copy_from_slice(&offset.to_le_bytes());
    key
}

fn checksum(key: &[u8; 32], bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    *blake3::keyed_hash(key, bytes).as_bytes().first_chunk().expect("a hash has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: FileName = FileName { number: 1, salt: 0x1234_5678_9abc };

    #[test]
    fn flipped_byte_loses_only_the_frame_that_contains_it() {
        let (mut inner, mut segment) = (Vec::new(), Vec::new());
        encode(&mut inner, (NAME, 0), 0, (b"forged", b""));
        for _ in 0..3 {
            let offset = segment.len() as u64;
            encode(&mut segment, (NAME, offset), 0, (b"header", &inner));
        }
        for at in 0..segment.len() {
            let mut damaged = segment.clone();
            damaged[at] ^= 0x40;
            let bodies: Vec<_> =
                Frame::parse_all(NAME, 0, &damaged.into()).iter().filter_map(Frame::body).collect();
            assert_eq!(bodies, [&inner[..]; 2], "byte {at}");
        }
    }
}
