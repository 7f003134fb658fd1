//! The size of TLS records that a client asks for, because its buffer is small (RFC 6066 section 4, RFC 8449).
//!
//! rustls neither negotiates nor exposes these extensions, so they are read from the ClientHello here. A client that
//! gets no confirmation goes on, and fails only if a record is too large.

use std::io::{self, Cursor};

use bytes::Buf as _;
use tokio::io::AsyncReadExt;

use super::stream::Stream;

const RECORD_HEADER: usize = 5;
const HANDSHAKE: u8 = 22;

/// The largest record of TLS, without its header.
const RECORD_MAX: usize = 1 << 14;

/// The smallest limit that RFC 8449 allows.
const RECORD_MIN: usize = 64;

const MAX_FRAGMENT_LENGTH: u16 = 1;
const RECORD_SIZE_LIMIT: u16 = 28;

/// Returns the limit in the first record of a stream, if there is one, and a stream that yields that record again.
pub(super) async fn peek(mut stream: Box<dyn Stream>) -> io::Result<(Option<usize>, Box<dyn Stream>)> {
    let mut record = vec![0; RECORD_HEADER];
    stream.read_exact(&mut record).await?;
    let length = usize::from(u16::from_be_bytes([record[3], record[4]]));
    if record[0] == HANDSHAKE && length <= RECORD_MAX {
        record.resize(RECORD_HEADER + length, 0);
        stream.read_exact(&mut record[RECORD_HEADER..]).await?;
    }
    let limit = requested(&record[RECORD_HEADER..]);
    let (reader, writer) = tokio::io::split(stream);
    let reader = AsyncReadExt::chain(Cursor::new(record), reader);
    Ok((limit, Box::new(tokio::io::join(reader, writer))))
}

/// Parses a ClientHello (RFC 8446 section 4.1.2).
fn requested(hello: &[u8]) -> Option<usize> {
    // The type and length of the message, the version and the random bytes.
    let mut rest = hello.get(4 + 2 + 32..)?;
    // The session id, the cipher suites and the compression methods.
    for length_bytes in [1, 2, 1] {
        take_vector(&mut rest, length_bytes)?;
    }
    let mut extensions = take_vector(&mut rest, 2)?;
    let mut limit = RECORD_MAX;
    while let Ok(kind) = extensions.try_get_u16() {
        match (kind, take_vector(&mut extensions, 2)?) {
            (MAX_FRAGMENT_LENGTH, &[code @ 1..=4]) => limit = limit.min(256 << code),
            (RECORD_SIZE_LIMIT, &[high, low]) => limit = limit.min(u16::from_be_bytes([high, low]).into()),
            _ => {}
        }
    }
    (RECORD_MIN..RECORD_MAX).contains(&limit).then_some(limit)
}

fn take_vector<'a>(bytes: &mut &'a [u8], length_bytes: usize) -> Option<&'a [u8]> {
    let length = bytes.try_get_uint(length_bytes).ok()?;
    bytes.split_off(..usize::try_from(length).ok()?)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    fn record(extensions: &[u8]) -> Vec<u8> {
        let length = u8::try_from(extensions.len()).unwrap();
        let hello = [&[1; 38][..], b"\x01s\0\x02cs\x01\0\0", &[length], extensions].concat();
        [&[HANDSHAKE, 3, 1, 0, hello.len().try_into().unwrap()], &hello[..]].concat()
    }

    #[tokio::test]
    async fn smallest_valid_limit_is_found_and_the_stream_is_unchanged() {
        for (bytes, expected) in [
            (record(b""), None),
            (record(b"\0\0\0\x02ab\0\x01\0\x01\x02"), Some(1024)),
            (record(b"\0\x1c\0\x02\x02\x01\0\x01\0\x01\x04"), Some(513)),
            (record(b"\0\x1c\0\x02\x40\x01"), None),
            (record(b"\0\x1c\0\x02\0\x01"), None),
            (record(b"\0\x01\0\x01\xff"), None),
            (b"\x10\x0c\0\x04MQTT".to_vec(), None),
        ] {
            let (mut near, far) = tokio::io::duplex(256);
            near.write_all(&bytes).await.unwrap();
            drop(near);
            let (limit, mut stream) = peek(Box::new(far)).await.unwrap();
            let mut again = Vec::new();
            stream.read_to_end(&mut again).await.unwrap();
            assert_eq!((limit, again), (expected, bytes));
        }
    }

    #[test]
    fn truncated_hello_has_no_limit() {
        let hello = &record(b"\0\x01\0\x01\x02")[RECORD_HEADER..];
        for length in 0..hello.len() {
            assert_eq!(requested(&hello[..length]), None);
        }
    }
}
