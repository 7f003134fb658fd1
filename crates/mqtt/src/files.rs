//! Reading of a listener's files, which blocks.

use std::fmt::Display;
use std::io::Read as _;
use std::path::Path;

use peerchannel::security::Text;

use crate::start_error::StartError;

/// Maximum size of a file in bytes. It fits the passwords of 400,000 users.
const FILE_MAX: u64 = 64 << 20;

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, StartError> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(FILE_MAX + 1).read_to_end(&mut bytes))
        .map_err(invalid(path))?;
    if bytes.len() as u64 > FILE_MAX { Err(invalid(path)("it is larger than 64 MiB")) } else { Ok(bytes) }
}

/// Reads a file for [`lines`]. Bytes that are not UTF-8 are replaced, because a comment may be in any encoding.
pub(crate) fn read_text(path: &Path) -> Result<Text, StartError> {
    let bytes = read(path)?;
    match Text::decode(&bytes) {
        Ok(text) => Ok(text),
        Err(error) => {
            Text::decode(String::from_utf8_lossy(&bytes).as_bytes()).map_err(|_| invalid(path)(error))
        }
    }
}

/// Returns each line that is neither blank nor a comment with its number, or why it is unusable.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = (usize, Result<&str, String>)> {
    let numbered = (1..).zip(text.lines().map(str::trim));
    numbered.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(|(number, line)| {
        if line.contains(char::REPLACEMENT_CHARACTER) {
            (number, Err("it is not valid UTF-8: save the file as UTF-8".to_owned()))
        } else {
            (number, Ok(line))
        }
    })
}

/// Returns the first word of a line, and the rest.
pub(crate) fn split_word(text: &str) -> (&str, &str) {
    text.split_once([' ', '\t']).map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

pub(crate) fn invalid<E: Display>(path: &Path) -> impl Fn(E) -> StartError {
    |problem| StartError::File { path: path.to_owned(), problem: problem.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_comment_may_be_in_another_encoding() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, b"# K\xfcche\r\ntopic a\r\n\r\ntopic k\xfcche\r\n").unwrap();
        let text = read_text(file.path()).unwrap();
        let lines: Vec<_> = lines(text.as_str()).map(|(number, line)| (number, line.ok())).collect();
        assert_eq!(lines, [(2, Some("topic a")), (4, None)]);
    }
}
