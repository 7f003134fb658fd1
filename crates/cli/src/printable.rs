//! Text of strangers on a terminal: nothing in it may move the cursor or forge a line.

use std::ffi::OsStr;

use peerchannel::Printable;

/// The text with control characters, tabs too, and those that turn the writing direction, as escapes.
pub(crate) fn printable(text: &str) -> String {
    Printable(text).to_string().replace('\t', "\\t")
}

/// A path or a name as one word of a command that a hint tells the user to run.
pub(crate) fn shell_word(word: impl AsRef<OsStr>) -> String {
    let word = printable(&word.as_ref().to_string_lossy());
    shlex::try_quote(&word).map_or_else(|_| word.clone(), Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_paint_or_forge() {
        assert_eq!(printable("grüß 日本"), "grüß 日本");
        assert_eq!(printable("a\tb"), "a\\tb", "columns stay");
        assert_eq!(printable("\u{1b}[2J\nbob: x\u{202e}"), "\\u{1b}[2J\\nbob: x\\u{202e}");
    }
}
