//! Cursors, which record how far a subscription has been read, and their encoding for storage by an
//! application.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use prost::Message as _;
use thiserror::Error;

use crate::coverage::{ARCHIVE_MARK, is_message_id};
use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::id::{Epoch, NodeId, Sequence};
use crate::limits::{CURSOR_STREAMS_MAX, WIDE_CURSOR_STREAMS_MAX};
use crate::name::ChannelName;
use crate::stream::channel;

const PREFIX: &str = "pcc";
const VERSION: u32 = 1;
/// Format version of a cursor that lists more streams than format version 1 allows (`CURSOR_STREAMS_MAX`).
/// Apart from that limit, the two versions have the same encoding.
const WIDE_VERSION: u32 = 2;
/// Format version of a compacted cursor, which has dropped the positions of some streams. Only the cursor's
/// [`Coverage`](crate::Coverage) records that those streams were read. The encoding is the same as in version
/// 1.
const COMPACT_VERSION: u32 = 3;
const CHECKSUM_LEN: usize = 4;

/// The read position in a channel, or in the channels that match a pattern.
///
/// Opaque to applications: store [`to_bytes`](Self::to_bytes), or the text of `Display`, which `FromStr`
/// parses. It takes about 50 bytes per archive and per listed stream. With archives, only the most recently
/// read streams are listed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    /// The channel's name, or the text of the pattern.
    pub channel: ChannelName,
    /// Start time of the subscription by the local clock, in ms since 1970. In streams that have no entry in
    /// `positions`, messages published before this time count as read.
    pub since_ms: u64,
    /// The last message read in each stream, keyed by [`author`](Self::author) and epoch. Zero means none. At
    /// most [`WIDE_CURSOR_STREAMS_MAX`] entries.
    pub positions: BTreeMap<(NodeId, Epoch), Sequence>,
}

/// The reason that bytes or text could not be parsed as a cursor.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ParseCursorError {
    /// The text lacks the cursor prefix.
    #[error("this is not a cursor: those begin with \"pcc\"")]
    Prefix,
    /// The cursor is truncated or corrupted.
    #[error("the cursor is damaged: its checksum does not match")]
    Checksum,
    /// The cursor was written by a later release, in an unsupported format version. Holds that version.
    #[error("the cursor has version {0}, this release reads versions 1 to 3: use the release that made it")]
    Version(u32),
    /// The checksum matches, but the content is invalid: a bug in the program that wrote it.
    #[error("the cursor is intact but not valid: {0}")]
    Invalid(#[from] DecodeError),
}

impl Cursor {
    /// Returns the id under which [`positions`](Self::positions) stores a publisher. This is the publisher's
    /// node id. If the cursor is for a channel pattern, it is a hash of the node id and the channel.
    #[must_use]
    pub fn author(&self, origin: NodeId, channel: &ChannelName) -> NodeId {
        if *channel == self.channel {
            return origin;
        }
        NodeId::from_bytes(blake3::keyed_hash(origin.as_bytes(), channel.as_str().as_bytes()).into())
    }

    /// Returns whether the cursor was last used with an archive. A subscription that resumes from such a
    /// cursor may need an archive to find the messages that it missed.
    #[must_use]
    pub fn relies_on_archive(&self) -> bool {
        self.positions.contains_key(&ARCHIVE_MARK)
    }

    /// Marks the cursor as having been used with an archive, so that
    /// [`relies_on_archive`](Self::relies_on_archive) returns `true`.
    pub fn rely_on_archive(&mut self) {
        self.positions.entry(ARCHIVE_MARK).or_insert(Sequence::ZERO.next());
    }

    /// Encodes the cursor for storage in a database or file.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let stream = |((origin, epoch), sequence): (&(NodeId, Epoch), &Sequence)| proto::CursorStream {
            origin: Bytes::copy_from_slice(origin.as_bytes()),
            epoch: epoch.get(),
            sequence: sequence.get(),
        };
        let streams: Vec<_> =
            self.positions.iter().filter(|(key, _)| !is_message_id(key)).map(stream).collect();
        let message_id = |(hash, published_ms)| proto::CursorMessageId { hash, published_ms };
        let content = proto::Cursor {
            version: match self.positions.get(&ARCHIVE_MARK) {
                Some(horizon) if horizon.get() > 1 => COMPACT_VERSION,
                _ if streams.len() > CURSOR_STREAMS_MAX => WIDE_VERSION,
                _ => VERSION,
            },
            channel: self.channel.as_str().to_owned(),
            since_ms: self.since_ms,
            streams,
            message_ids: self.message_ids().map(message_id).collect(),
        };
        let mut bytes = content.encode_to_vec();
        bytes.extend(checksum(&bytes));
        bytes
    }

    /// Decodes a cursor from its bytes.
    ///
    /// # Errors
    /// [`ParseCursorError`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, ParseCursorError> {
        let (body, sum) = bytes.split_last_chunk::<CHECKSUM_LEN>().ok_or(ParseCursorError::Checksum)?;
        if *sum != checksum(body) {
            return Err(ParseCursorError::Checksum);
        }
        let content = proto::Cursor::decode(body).map_err(DecodeError::from)?;
        let streams_max = match content.version {
            VERSION => CURSOR_STREAMS_MAX,
            WIDE_VERSION | COMPACT_VERSION => WIDE_CURSOR_STREAMS_MAX,
            other => return Err(ParseCursorError::Version(other)),
        };
        limit("streams", content.streams.len(), streams_max)?;
        let mut positions = BTreeMap::new();
        for stream in &content.streams {
            let origin = NodeId::decode("origin", &stream.origin)?;
            let sequence = Sequence::decode("sequence", stream.sequence)?;
            positions.insert((origin, Epoch::decode(stream.epoch)?), sequence);
        }
        let mut cursor = Self { channel: channel(&content.channel)?, since_ms: content.since_ms, positions };
        cursor.set_message_ids(content.message_ids.iter().map(|id| (id.hash, id.published_ms)));
        Ok(cursor)
    }
}

/// The text form: `pcc`, then base64 (RFC 4648, for URLs, no padding) of the bytes.
impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}", BASE64URL_NOPAD.encode_display(&self.to_bytes()))
    }
}

impl FromStr for Cursor {
    type Err = ParseCursorError;

    /// Parses the text form, ignoring surrounding whitespace.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let coded = text.trim().strip_prefix(PREFIX).ok_or(ParseCursorError::Prefix)?;
        let bytes = BASE64URL_NOPAD.decode(coded.as_bytes()).map_err(|_| ParseCursorError::Checksum)?;
        Self::from_bytes(&bytes)
    }
}

fn checksum(body: &[u8]) -> [u8; CHECKSUM_LEN] {
    let hash = blake3::derive_key("peerchannel/1 cursor checksum", body);
    std::array::from_fn(|i| hash[i])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn cursor(streams: u64) -> Cursor {
        let position = |n: u64| {
            let mut id = [7; 32];
            id[..8].copy_from_slice(&n.to_be_bytes());
            ((NodeId::from_bytes(id), Epoch::new(1_760_000_000_123).unwrap()), Sequence::new(300).unwrap())
        };
        let channel = ChannelName::new("chat").unwrap();
        Cursor { channel, since_ms: 1_760_000_000_500, positions: (0..streams).map(position).collect() }
    }

    #[test]
    fn cursor_round_trips_as_bytes_and_text() {
        for streams in [0, 1, 10, CURSOR_STREAMS_MAX as u64, CURSOR_STREAMS_MAX as u64 + 1] {
            let cursor = cursor(streams);
            assert_eq!(Cursor::from_bytes(&cursor.to_bytes()), Ok(cursor.clone()));
            assert_eq!(format!(" {cursor}\n").parse(), Ok(cursor));
        }
        assert!(cursor(10).to_bytes().len() < 550, "{}", cursor(10).to_bytes().len());
    }

    #[test]
    fn message_ids_change_neither_the_encoded_streams_nor_the_version() {
        let decoded = |cursor: &Cursor| {
            let bytes = cursor.to_bytes();
            proto::Cursor::decode(&bytes[..bytes.len() - CHECKSUM_LEN]).unwrap()
        };
        let plain = cursor(CURSOR_STREAMS_MAX as u64);
        let ids: Vec<_> = (0..1024).map(|n| (u64::MAX - n, 1_760_000_000_000 + n)).collect();
        let mut with_ids = plain.clone();
        with_ids.set_message_ids(ids.iter().rev().copied());
        assert_eq!(proto::Cursor { message_ids: Vec::new(), ..decoded(&with_ids) }, decoded(&plain));

        let mut restored = Cursor::from_bytes(&with_ids.to_bytes()).unwrap();
        assert_eq!(restored, with_ids);
        assert_eq!(restored.take_message_ids(), ids);
        assert_eq!(restored, plain);
    }

    #[test]
    fn invalid_cursors_have_specific_errors() {
        let text = cursor(2).to_string();
        let check = |text: &str, error| assert_eq!(text.parse::<Cursor>(), Err(error), "{text}");
        check("", ParseCursorError::Prefix);
        check("hello", ParseCursorError::Prefix);
        check("pcc", ParseCursorError::Checksum);
        check(&text[..text.len() - 4], ParseCursorError::Checksum);
        let mut later = proto::Cursor { version: 4, ..Default::default() }.encode_to_vec();
        later.extend(checksum(&later));
        assert_eq!(Cursor::from_bytes(&later), Err(ParseCursorError::Version(4)));
    }

    proptest! {
        #[test]
        fn arbitrary_input_never_panics(text in ".{0,99}", bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = format!("pcc{text}").parse::<Cursor>();
            let _ = Cursor::from_bytes(&bytes);
            let sealed = [bytes.as_slice(), &checksum(&bytes)].concat();
            let _ = Cursor::from_bytes(&sealed);
        }
    }
}
