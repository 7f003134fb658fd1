//! Decoding of text files that hold passwords, tickets, keys or configuration, in the encodings that editors
//! and shells produce.
//!
//! The decoder accepts UTF-8 with or without a byte order mark, UTF-16 (what `>` writes in Windows
//! PowerShell), and LF, CRLF or CR line ends. Other encodings cannot be detected reliably, so they are
//! errors.

use std::io::{self, Read};

use thiserror::Error;
use zeroize::Zeroizing;

/// The encoding of a text file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TextEncoding {
    /// No byte order mark: assumed to be UTF-8.
    Utf8,
    /// UTF-8 after a byte order mark.
    Utf8WithMark,
    /// Little-endian UTF-16 after a byte order mark.
    Utf16Le,
    /// Big-endian UTF-16 after a byte order mark.
    Utf16Be,
}

impl TextEncoding {
    /// Detects the encoding by the byte order mark, and returns the bytes that follow the mark.
    #[must_use]
    pub const fn detect(bytes: &[u8]) -> (Self, &[u8]) {
        match bytes {
            [0xef, 0xbb, 0xbf, rest @ ..] => (Self::Utf8WithMark, rest),
            [0xff, 0xfe, rest @ ..] => (Self::Utf16Le, rest),
            [0xfe, 0xff, rest @ ..] => (Self::Utf16Be, rest),
            _ => (Self::Utf8, bytes),
        }
    }
}

/// The reason that a file is not usable as text. The error never quotes the content, which may be a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TextError {
    /// A legacy encoding such as Windows-1252, or binary data.
    #[error("line {line} is not valid UTF-8: save the file as UTF-8")]
    NotUtf8 {
        /// The line, counted from 1.
        line: usize,
    },
    /// UTF-16 that ends within a character, has an unpaired surrogate, or continues as UTF-8.
    #[error("it begins as UTF-16 but is not valid UTF-16: save the file as UTF-8")]
    NotUtf16,
    /// The file has many zero bytes, which indicates UTF-32, or UTF-16 without a byte order mark.
    #[error("it contains zero bytes, as UTF-32 or UTF-16 without a byte order mark do: save it as UTF-8")]
    ZeroBytes,
    /// Longer than the caller accepts.
    #[error("it is too long: the limit is {limit} bytes")]
    TooLong {
        /// The maximum file size in bytes.
        limit: usize,
    },
}

impl From<TextError> for io::Error {
    fn from(error: TextError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// The text of a file, without a byte order mark and with LF line ends. Wiped from memory on drop.
///
/// ```
/// use peerchannel_security::Text;
///
/// assert_eq!(Text::decode(b"\xff\xfeh\0i\0\r\0\n\0")?.as_str(), "hi\n");
/// # Ok::<(), peerchannel_security::TextError>(())
/// ```
pub struct Text {
    text: Zeroizing<String>,
    encoding: TextEncoding,
}

impl Text {
    /// Decodes the content of a file.
    ///
    /// # Errors
    /// [`TextError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, TextError> {
        let (encoding, bytes) = TextEncoding::detect(bytes);
        let text = match encoding {
            TextEncoding::Utf16Le => unify_line_ends(&utf16(bytes, u16::from_le_bytes)?),
            TextEncoding::Utf16Be => unify_line_ends(&utf16(bytes, u16::from_be_bytes)?),
            TextEncoding::Utf8 | TextEncoding::Utf8WithMark => unify_line_ends(utf8(bytes)?),
        };
        Ok(Self { text, encoding })
    }

    /// Reads and decodes at most `limit` bytes. Blocks.
    ///
    /// # Errors
    /// The source's error, or a [`TextError`] as [`io::ErrorKind::InvalidData`].
    pub fn read(source: impl Read, limit: usize) -> io::Result<Self> {
        Ok(Self::decode(&read_bytes(source, limit)?)?)
    }

    /// Returns the text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the file's encoding.
    #[must_use]
    pub const fn encoding(&self) -> TextEncoding {
        self.encoding
    }
}

/// Reads a source that may hold a secret, and fails if it has more than `limit` bytes.
pub(crate) fn read_bytes(source: impl Read, limit: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    // Preallocate enough for any secret file, because a reallocation would leave copies in memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(limit.min(64 << 10) + 64));
    source.take((limit as u64).saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() > limit {
        return Err(TextError::TooLong { limit }.into());
    }
    Ok(bytes)
}

impl std::fmt::Debug for Text {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Text").field("encoding", &self.encoding).finish_non_exhaustive()
    }
}

fn utf8(bytes: &[u8]) -> Result<&str, TextError> {
    // A single zero can be part of a generated password.
    if bytes.len() >= 4 && 3 * bytes.iter().filter(|byte| **byte == 0).count() > bytes.len() {
        return Err(TextError::ZeroBytes);
    }
    std::str::from_utf8(bytes).map_err(|error| TextError::NotUtf8 {
        line: bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count(),
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<Zeroizing<String>, TextError> {
    let (units, []) = bytes.as_chunks::<2>() else { return Err(TextError::NotUtf16) };
    let mut text = Zeroizing::new(String::with_capacity(3 * units.len()));
    for character in char::decode_utf16(units.iter().copied().map(unit)) {
        text.push(character.map_err(|_| TextError::NotUtf16)?);
    }
    // The byte order mark of little-endian UTF-32 is that of UTF-16 followed by a zero.
    if text.starts_with('\0') { Err(TextError::ZeroBytes) } else { Ok(text) }
}

/// Converts line ends to LF. A CR that no LF follows counts as a line end only if the text contains no LF at
/// all.
fn unify_line_ends(text: &str) -> Zeroizing<String> {
    let end = if text.contains('\n') { '\n' } else { '\r' };
    let mut unified = Zeroizing::new(String::with_capacity(text.len()));
    for line in text.split_inclusive(end) {
        match line.strip_suffix(end) {
            Some(line) => unified.extend([line.strip_suffix('\r').unwrap_or(line), "\n"]),
            None => unified.push_str(line),
        }
    }
    unified
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(bytes: &[u8]) -> Result<String, TextError> {
        Text::decode(bytes).map(|text| text.as_str().to_owned())
    }

    #[test]
    fn text_decodes_identically_in_every_supported_encoding_and_line_ending() {
        let clean = "caf\u{e9} \u{1d11e}\n\nlast\n";
        for end in ["\n", "\r\n", "\r"] {
            let marked = format!("\u{feff}{}", clean.replace('\n', end));
            let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
            let (le, be) = (utf16(u16::to_le_bytes), utf16(u16::to_be_bytes));
            for saved in [&marked.as_bytes()[3..], marked.as_bytes(), &le, &be] {
                assert_eq!(decode(saved).as_deref(), Ok(clean), "{saved:?}");
            }
        }
        assert_eq!(decode(b"a\rb\n").as_deref(), Ok("a\rb\n"));
    }

    #[test]
    fn unsupported_encodings_have_specific_errors() {
        assert_eq!(decode(b"one\ncaf\xe9\n"), Err(TextError::NotUtf8 { line: 2 }));
        assert_eq!(decode(b"\xff\xfea\0b"), Err(TextError::NotUtf16));
        assert_eq!(decode(b"\xff\xfe\0\xd8a\0"), Err(TextError::NotUtf16));
        assert_eq!(decode(b"a\0b\0"), Err(TextError::ZeroBytes));
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(TextError::ZeroBytes));
        assert!(Text::read(&b"12345"[..], 4).unwrap_err().to_string().contains("limit is 4 bytes"));
    }
}
