//! Lines of stdin, from a thread of their own: bounded in number and length.
//!
//! They may be saved as [`peerchannel::Text`] accepts it; without a byte order mark any bytes pass.
//! A thread, because reading stdin cannot be interrupted: the process ends without it.

mod utf16;

use std::io::{self, BufRead, BufReader, Read as _};

use peerchannel::TextEncoding;
use tokio::sync::mpsc;

use self::utf16::Utf16;

/// Lines that may wait to be taken: few, since a line may be long.
const LINES_MAX: usize = 8;

/// A line of stdin without its line end.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum InputLine {
    /// The line.
    Bytes(Vec<u8>),
    /// It was longer than the limit and left out.
    TooLong,
    /// Stdin cannot be read.
    Failed(String),
}

/// Starts to read lines of stdin of at most `max` bytes. The receiver ends with stdin.
pub(crate) fn lines(max: usize) -> mpsc::Receiver<InputLine> {
    let (sender, receiver) = mpsc::channel(LINES_MAX);
    std::thread::spawn(move || {
        let send = |line| sender.blocking_send(line).is_ok();
        if let Err(error) = read_lines(io::stdin().lock(), max, send) {
            send(InputLine::Failed(error.to_string()));
        }
    });
    receiver
}

/// Passes on lines until the source ends or `take` says no. Never holds more than `max` bytes.
fn read_lines(source: impl BufRead, max: usize, mut take: impl FnMut(InputLine) -> bool) -> io::Result<()> {
    // Beside an LF, a CR within a line is content. So CR ends lines only if the first one would have no end.
    let (mut source, mut start) = (decoded(source)?, Vec::new());
    let room = max.saturating_add(2);
    source.by_ref().take(room as u64).read_until(b'\n', &mut start)?;
    let cr_ends_lines = !start.ends_with(b"\n") && start.contains(&b'\r');
    if !start.ends_with(b"\n") && start.len() < room {
        // A terminal would wait for a second end of input.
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
        // One more for the CR of a CRLF.
        too_long |= line.len() + part.len() > max.saturating_add(1);
        if !too_long {
            line.extend_from_slice(part);
        }
        after_cr = end.is_some_and(|end| chunk[end] == b'\r');
        let used = end.map_or(chunk.len(), |end| end + 1);
        source.consume(used);
        if end.is_some() || at_end {
            let mut line = std::mem::take(&mut line);
            line.pop_if(|last| *last == b'\r');
            let too_long = std::mem::take(&mut too_long) || line.len() > max;
            if !take(if too_long { InputLine::TooLong } else { InputLine::Bytes(line) }) || at_end {
                return Ok(());
            }
        }
    }
}

/// The source without its byte order mark, and as UTF-8 if it is UTF-16.
fn decoded<'a>(mut source: impl BufRead + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    let mut start = Vec::new();
    // Waits only while the bytes can still become a mark: somebody may be typing.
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
    fn lines_are_split_and_bounded_in_every_saved_form() {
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

    #[test]
    fn other_bytes_pass_unchanged_and_damaged_utf16_is_an_error() {
        assert_eq!(read(b"\xef\xbba\rb\n\xff\n", 64).unwrap(), [line(b"\xef\xbba\rb"), line(b"\xff")]);
        assert_eq!(read(b"a\rb\nc\rd\n", 2).unwrap(), [line(b"a\rb"), line(b"c\rd")]);
        assert_eq!(read(b"\xff", 64).unwrap(), [line(b"\xff")]);
        for damaged in [&b"\xff\xfea"[..], b"\xff\xfe\0\xd8a\0"] {
            assert!(read(damaged, 64).unwrap_err().to_string().contains("UTF-16"));
        }
    }
}
