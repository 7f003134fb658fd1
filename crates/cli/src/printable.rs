//! Escaping of untrusted text for the terminal, so that the text cannot move the cursor or forge a line.

use std::ffi::OsStr;

use peerchannel::Printable;

/// Escapes control characters, including tabs, and bidirectional overrides.
pub(crate) fn printable(text: &str) -> String {
    Printable(text).to_string().replace('\t', "\\t")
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
