//! Framing of byte streams: each frame is a varint length followed by its body.
//!
//! The decoder is incremental. It preallocates at most the size of a batch, so a peer that announces a long
//! frame and sends nothing costs little memory. See docs/protocol.md section 1.

use bytes::{Buf, Bytes, BytesMut};
use prost::encoding::{DecodeContext, encode_varint};

use crate::error::DecodeError;

/// Maximum size of a length prefix, which suffices for every limit of this protocol.
const LENGTH_BYTES_MAX: usize = 4;

/// Maximum memory preallocated for a frame before its bytes arrive: enough for a batch.
const PREALLOCATED_MAX: usize = 128 * 1024;

/// Splits a byte stream into frames.
///
/// Feed it with [`push`](Self::push), then take frames with [`next_frame`](Self::next_frame) until it returns
/// `None`. After an error the stream cannot be resynchronised: every later call returns the same error.
///
/// Each frame has its own exact-size allocation, so retaining a frame pins no other memory.
///
/// # Limits
/// Holds at most one incomplete frame (no longer than the given limit, with up to 128 KiB preallocated) plus
/// the bytes pushed since the last call that returned `None`.
#[derive(Debug)]
pub struct FrameDecoder {
    // Bytes not yet assigned to a frame.
    buffer: BytesMut,
    partial: Option<Partial>,
    limit: usize,
    failed: Option<DecodeError>,
}

/// A partly received frame whose length prefix has been read.
#[derive(Debug)]
struct Partial {
    // Size of the length prefix.
    prefix: usize,
    length: usize,
    body: BytesMut,
}

impl FrameDecoder {
    /// Creates a decoder that rejects frames longer than `limit` bytes.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self { buffer: BytesMut::new(), partial: None, limit, failed: None }
    }

    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        if self.failed.is_none() {
            let taken = self.partial.as_mut().map_or(0, |partial| partial.take(bytes));
            self.buffer.extend_from_slice(&bytes[taken..]);
        }
    }

    /// Returns the body of the next complete frame, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// [`DecodeError::FrameTooLong`] or [`DecodeError::BadLength`], as soon as the length prefix is known and
    /// before the body arrives.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, DecodeError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        if self.partial.is_none() {
            match split_length(&self.buffer, self.limit) {
                Ok(Some((prefix, length))) => {
                    self.buffer.advance(prefix);
                    let mut partial = Partial::new(prefix, length);
                    let taken = partial.take(&self.buffer);
                    self.buffer.advance(taken);
                    self.partial = Some(partial);
                }
                Ok(None) => return Ok(None),
                Err(error) => {
                    self.buffer = BytesMut::new();
                    self.failed = Some(error.clone());
                    return Err(error);
                }
            }
        }
        let complete = self.partial.take_if(|partial| partial.body.len() == partial.length);
        Ok(complete.map(|partial| partial.body.freeze()))
    }

    /// Returns the number of buffered bytes that have not been returned as a frame.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.buffer.len() + self.partial.as_ref().map_or(0, |partial| partial.prefix + partial.body.len())
    }

    /// Takes the bytes after the last returned frame, and leaves the decoder empty. Use this when a stream
    /// switches protocols, such as from admission to application bytes.
    #[must_use]
    pub fn take_rest(&mut self) -> Bytes {
        let buffer = std::mem::take(&mut self.buffer);
        let Some(partial) = self.partial.take() else { return buffer.freeze() };
        let mut rest = BytesMut::with_capacity(partial.prefix + partial.body.len() + buffer.len());
        encode_varint(partial.length as u64, &mut rest);
        rest.extend_from_slice(&partial.body);
        rest.extend_from_slice(&buffer);
        rest.freeze()
    }

    /// Sets the maximum length in bytes of the following frames. For example, a control stream allows longer
    /// frames once admission has completed.
    pub fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }
}

impl Partial {
    fn new(prefix: usize, length: usize) -> Self {
        Self { prefix, length, body: BytesMut::with_capacity(length.min(PREALLOCATED_MAX)) }
    }

    /// Appends the bytes that belong to this frame, and returns their number.
    fn take(&mut self, bytes: &[u8]) -> usize {
        let own = &bytes[..bytes.len().min(self.length - self.body.len())];
        if self.body.len() + own.len() > self.body.capacity() {
            // The peer has filled the preallocated part, so allocate the full length.
            let mut whole = BytesMut::with_capacity(self.length);
            whole.extend_from_slice(&self.body);
            self.body = whole;
        }
        self.body.extend_from_slice(own);
        own.len()
    }
}

/// Parses a length prefix into (prefix size, body length). Returns `None` if it is incomplete.
fn split_length(buffer: &[u8], limit: usize) -> Result<Option<(usize, usize)>, DecodeError> {
    let mut length = 0u64;
    for (index, byte) in buffer.iter().enumerate().take(LENGTH_BYTES_MAX) {
        length |= u64::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            return match usize::try_from(length) {
                Ok(length) if length <= limit => Ok(Some((index + 1, length))),
                _ => Err(DecodeError::FrameTooLong { length, limit }),
            };
        }
    }
    if buffer.len() < LENGTH_BYTES_MAX { Ok(None) } else { Err(DecodeError::BadLength) }
}

/// Returns the size of a message of `length` bytes including its length prefix.
pub(crate) fn framed_len(length: usize) -> usize {
    prost::length_delimiter_len(length) + length
}

/// Counts the top-level occurrences of a field in a protobuf message, without allocating.
pub(crate) fn count_field(mut message: &[u8], field: u32) -> Result<usize, DecodeError> {
    let mut count = 0;
    while !message.is_empty() {
        let (number, wire_type) = prost::encoding::decode_key(&mut message)?;
        count += usize::from(number == field);
        prost::encoding::skip_field(wire_type, number, &mut message, DecodeContext::default())?;
    }
    Ok(count)
}

/// Prefixes one message with its length: a complete frame, ready to send.
pub(crate) fn encode_framed(message: &impl prost::Message) -> Bytes {
    let length = message.encoded_len();
    let mut buffer = BytesMut::with_capacity(length + LENGTH_BYTES_MAX);
    encode_varint(length as u64, &mut buffer);
    message.encode_raw(&mut buffer);
    buffer.freeze()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn framed(body: &[u8]) -> Vec<u8> {
        let mut buffer = BytesMut::new();
        encode_varint(body.len() as u64, &mut buffer);
        buffer.extend_from_slice(body);
        buffer.to_vec()
    }

    #[test]
    fn a_long_frame_is_refused_before_its_body_arrives() {
        let mut decoder = FrameDecoder::new(100);
        decoder.push(&[0xe5]);
        assert_eq!(decoder.next_frame(), Ok(None));
        decoder.push(&[0x01]);
        let error = DecodeError::FrameTooLong { length: 229, limit: 100 };
        assert_eq!(decoder.next_frame(), Err(error.clone()));
        decoder.push(&[0; 50]);
        assert_eq!(decoder.next_frame(), Err(error), "an error is final");
        assert_eq!(decoder.pending(), 0, "and keeps nothing");
    }

    #[test]
    fn small_decoded_frame_does_not_keep_the_receive_buffer_alive() {
        let mut decoder = FrameDecoder::new(100_000);
        for length in [10, 500, 16_000] {
            decoder.push(&framed(&vec![7; length]));
            decoder.push(&framed(&vec![8; 60_000]));
            let small = decoder.next_frame().unwrap().unwrap();
            let large = decoder.next_frame().unwrap().unwrap();
            assert_eq!((small.len(), large.len()), (length, 60_000));
            let owner = small.try_into_mut().expect("nobody else has a part of it");
            assert!(owner.capacity() <= length, "{} bytes for {length}", owner.capacity());
        }
    }

    #[test]
    fn unterminated_length_prefix_is_rejected() {
        let mut decoder = FrameDecoder::new(100);
        decoder.push(&[0xff; 4]);
        assert_eq!(decoder.next_frame(), Err(DecodeError::BadLength));
    }

    #[test]
    fn length_prefixes_are_protobuf_varints() {
        let check = |length: usize, prefix: &[u8]| {
            assert_eq!(&framed(&vec![0; length])[..prefix.len()], prefix);
            assert_eq!(split_length(prefix, length), Ok(Some((prefix.len(), length))));
            assert_eq!(split_length(&prefix[..prefix.len() - 1], length), Ok(None));
        };
        check(0, &[0]);
        check(127, &[0x7f]);
        check(128, &[0x80, 0x01]);
        check(16_383, &[0xff, 0x7f]);
        check(16_384, &[0x80, 0x80, 0x01]);
        check(1 << 21, &[0x80, 0x80, 0x80, 0x01]);
    }

    #[test]
    fn a_padded_length_prefix_is_accepted_up_to_four_bytes() {
        assert_eq!(split_length(&[0x85, 0x80, 0x80, 0], 100), Ok(Some((4, 5))));
        assert_eq!(split_length(&[0x85, 0x80, 0x80, 0x80, 0], 100), Err(DecodeError::BadLength));
    }

    proptest! {
        #[test]
        fn frames_decode_for_any_chunk_size(
            bodies in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 0..8),
            cut in 1usize..50,
        ) {
            let stream: Vec<u8> = bodies.iter().flat_map(|b| framed(b)).collect();
            let mut decoder = FrameDecoder::new(300);
            let mut seen = Vec::new();
            for chunk in stream.chunks(cut) {
                decoder.push(chunk);
                while let Some(frame) = decoder.next_frame().unwrap() {
                    seen.push(frame.to_vec());
                }
            }
            prop_assert_eq!(seen, bodies);
            prop_assert_eq!(decoder.pending(), 0);
        }
    }
}
