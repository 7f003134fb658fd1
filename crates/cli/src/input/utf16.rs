//! A streaming converter from UTF-16 to UTF-8.

use std::collections::VecDeque;
use std::io::{self, BufRead, Read};

use peerchannel::TextError;

/// A reader that transcodes UTF-16, after its byte order mark, to UTF-8. A read blocks only until one
/// character is available.
pub(super) struct Utf16<R> {
    source: R,
    unit: fn([u8; 2]) -> u16,
    // Bytes of the source that are not a whole character yet, or begin with an invalid one.
    pending: Vec<u8>,
    decoded: VecDeque<u8>,
}

impl<R: BufRead> Utf16<R> {
    pub(super) const fn new(source: R, unit: fn([u8; 2]) -> u16) -> Self {
        Self { source, unit, pending: Vec::new(), decoded: VecDeque::new() }
    }
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decoded.is_empty() {
            // Four bytes hold any character.
            if self.pending.len() >= 4 {
                return Err(TextError::NotUtf16.into());
            }
            let chunk = self.source.fill_buf()?;
            let length = chunk.len();
            if length == 0 {
                return if self.pending.is_empty() { Ok(0) } else { Err(TextError::NotUtf16.into()) };
            }
            self.pending.extend_from_slice(chunk);
            self.source.consume(length);
            let units = self.pending.as_chunks::<2>().0.iter().copied().map(self.unit);
            let text: String = char::decode_utf16(units).map_while(Result::ok).collect();
            self.pending.drain(..2 * text.encode_utf16().count());
            self.decoded = text.into_bytes().into();
        }
        self.decoded.read(buffer)
    }
}
