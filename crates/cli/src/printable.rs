//! Escaping of untrusted text for the terminal, so that the text cannot move the cursor or forge a line.

use std::ffi::OsStr;

use peerchannel::Printable;

/// Length in bytes above which a line is abridged. A suggested command with tickets fits.
const LINE_MAX: usize = 10_000;

/// Number of bytes that are kept at each end of an abridged line.
const KEPT: usize = 200;

/// Escapes control characters, including tabs, and bidirectional overrides.
pub(crate) fn printable(text: &str) -> String {
    Printable(text).to_string().replace('\t', "\\t")
}

/// Shortens each line that is too long to read, as when an error repeats its input.
pub(crate) fn abridged(text: &str) -> String {
    let abridge = |line: &str| {
        if line.len() <= LINE_MAX {
            return line.to_owned();
        }
        let start = &line[..line.floor_char_boundary(KEPT)];
        let end = &line[line.ceil_char_boundary(line.len() - KEPT)..];
        format!("{start} [{} bytes omitted] {end}", line.len() - start.len() - end.len())
    };
    text.split('\n').map(abridge).collect::<Vec<_>>().join("\n")
}

/// Quotes a path or name as one shell word, for a command suggested to the user.
pub(crate) fn shell_word(word: impl AsRef<OsStr>) -> String {
    let word = printable(&word.as_ref().to_string_lossy());
    shlex::try_quote(&word).map_or_else(|_| word.clone(), Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(printable("grüß 日本"), "grüß 日本");
        assert_eq!(printable("a\tb"), "a\\tb", "columns stay");
        assert_eq!(printable("\u{1b}[2J\nbob: x\u{202e}"), "\\u{1b}[2J\\nbob: x\\u{202e}");
    }
}
