//! Reads lines from stdin on a dedicated thread, with limits on their length and on the number queued.
//!
//! The input may use any encoding that [`peerchannel::Text`] accepts; without a byte order mark, bytes pass
//! through unchanged. A thread is used because a read from stdin cannot be cancelled, and the process exits
//! without joining it.

pub(crate) mod unread;
mod utf16;

use std::io::{self, BufRead, BufReader, Read as _};

use peerchannel::TextEncoding;
use tokio::sync::mpsc;

use self::utf16::Utf16;

/// Capacity of the line queue. It is small because a line may be long.
const LINES_MAX: usize = 8;

/// A line of stdin without its line end.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum InputLine {
    /// The content of the line.
    Bytes(Vec<u8>),
    /// The line exceeded the limit and was discarded.
    TooLong,
    /// Stdin cannot be read.
    Failed(String),
}

/// Starts reading lines of at most `max` bytes from stdin. The channel closes at end of input.
pub(crate) fn lines(max: usize) -> mpsc::Receiver<InputLine> {
    lines_of(io::stdin(), max)
}

/// Like [`lines`], but reads from `source`.
pub(crate) fn lines_of(source: impl io::Read + Send + 'static, max: usize) -> mpsc::Receiver<InputLine> {
    let (sender, receiver) = mpsc::channel(LINES_MAX);
    std::thread::spawn(move || {
        let send = |line| sender.blocking_send(line).is_ok();
        if let Err(error) = read_lines(BufReader::new(source), max, send) {
            send(InputLine::Failed(error.to_string()));
        }
    });
    receiver
}

/// Passes lines to `take` until the source ends or `take` returns `false`. Buffering is bounded by `max`.
fn read_lines(source: impl BufRead, max: usize, mut take: impl FnMut(InputLine) -> bool) -> io::Result<()> {
    // If lines end with LF, a CR within a line is content. So CR is a line ending only if no LF ends the
    // first line.
    let (mut source, mut start) = (decoded(source)?, Vec::new());
    let room = max.saturating_add(2);
    source.by_ref().take(room as u64).read_until(b'\n', &mut start)?;
    let cr_ends_lines = !start.ends_with(b"\n") && start.contains(&b'\r');
    if !start.ends_with(b"\n") && start.len() < room {
        // The source has ended. Reading a terminal again would wait for a second EOF.
        source = Box::new(io::empty());
    }
    let mut source = start.as_slice().chain(source);
    let (mut line, mut too_long, mut after_cr) = (Vec::new(), false, false);
    loop {
        let chunk = match source.fill_buf() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            chunk => chunk?,
        };
        if std::mem::take(&mut after_cr) && chunk.starts_with(b"\n") {
            source.consume(1);
            continue;
        }
        let at_end = chunk.is_empty();
        if at_end && line.is_empty() && !too_long {
            return Ok(());
        }
        let end = chunk.iter().position(|byte| *byte == b'\n' || (*byte == b'\r' && cr_ends_lines));
        let part = &chunk[..end.unwrap_or(chunk.len())];
        // Allow one extra byte for the CR of a CRLF.
        if !too_long && line.len() + part.len() > max.saturating_add(1) {
            too_long = true;
            // The line may never end.
            if !take(InputLine::TooLong) {
                return Ok(());
            }
        }
        if !too_long {
            line.extend_from_slice(part);
        }
        after_cr = end.is_some_and(|end| chunk[end] == b'\r');
        let used = end.map_or(chunk.len(), |end| end + 1);
        source.consume(used);
        if end.is_some() || at_end {
            let mut line = std::mem::take(&mut line);
            line.pop_if(|last| *last == b'\r');
            let is_reported = std::mem::take(&mut too_long);
            let line = if line.len() > max { InputLine::TooLong } else { InputLine::Bytes(line) };
            if !(is_reported || take(line)) || at_end {
                return Ok(());
            }
        }
    }
}

/// Strips a byte order mark from the source, and transcodes UTF-16 to UTF-8.
fn decoded<'a>(mut source: impl BufRead + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    let mut start = Vec::new();
    // Read on only while the bytes could still form a byte order mark, so as not to block on interactive
    // input.
    while matches!(start[..], [] | [0xfe | 0xff | 0xef] | [0xef, 0xbb]) {
        match source.fill_buf()?.first() {
            Some(byte @ (0xef | 0xbb | 0xbf | 0xfe | 0xff)) => start.push(*byte),
            Some(_) => break,
            None => return Ok(Box::new(io::Cursor::new(start))),
        }
        source.consume(1);
    }
    Ok(match TextEncoding::detect(&start) {
        (TextEncoding::Utf16Le, _) => Box::new(BufReader::new(Utf16::new(source, u16::from_le_bytes))),
        (TextEncoding::Utf16Be, _) => Box::new(BufReader::new(Utf16::new(source, u16::from_be_bytes))),
        (_, rest) => Box::new(io::Cursor::new(rest.to_vec()).chain(source)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8], buffer: usize) -> io::Result<Vec<InputLine>> {
        let mut lines = Vec::new();
        let take = |line| {
            lines.push(line);
            true
        };
        read_lines(BufReader::with_capacity(buffer, bytes), 5, take).map(|()| lines)
    }

    fn line(bytes: &[u8]) -> InputLine {
        InputLine::Bytes(bytes.to_vec())
    }

    #[test]
    fn lines_are_split_and_bounded_in_every_encoding() {
        let expected = [line("\u{1d11e}1".as_bytes()), line(b""), InputLine::TooLong, line(b"last")];
        for end in ["\n", "\r\n", "\r"] {
            let marked = ["\u{feff}\u{1d11e}1", "", "sixsix", "last"].join(end);
            let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
            let (le, be) = (utf16(u16::to_le_bytes), utf16(u16::to_be_bytes));
            for saved in [&marked.as_bytes()[3..], marked.as_bytes(), &le, &be] {
                for buffer in [1, 2, 3, 64] {
                    assert_eq!(read(saved, buffer).unwrap(), expected, "{saved:?} in chunks of {buffer}");
                }
            }
        }
    }

    #[tokio::test]
    async fn line_is_reported_as_too_long_before_it_ends() {
        let endless = io::repeat(b'x').take(100).chain(Unreadable);
        assert_eq!(lines_of(endless, 5).recv().await, Some(InputLine::TooLong));
    }

    struct Unreadable;

    impl io::Read for Unreadable {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::Error::other("the rest of the line was read"))
        }
    }

    #[test]
    fn line_reader_accepts_invalid_utf8_but_rejects_invalid_utf16() {
        assert_eq!(read(b"\xef\xbba\rb\n\xff\n", 64).unwrap(), [line(b"\xef\xbba\rb"), line(b"\xff")]);
        assert_eq!(read(b"a\rb\nc\rd\n", 2).unwrap(), [line(b"a\rb"), line(b"c\rd")]);
        assert_eq!(read(b"\xff", 64).unwrap(), [line(b"\xff")]);
        for damaged in [&b"\xff\xfea"[..], b"\xff\xfe\0\xd8a\0"] {
            assert!(read(damaged, 64).unwrap_err().to_string().contains("UTF-16"));
        }
    }
}
