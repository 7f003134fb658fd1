//! The input line of the full-screen chat: text and a cursor.

use tui_input::{Input, InputRequest};

use super::paste::{as_text, is_command};

/// Maximum length of the input line, in bytes: a page of text.
const BYTES_MAX: usize = 4096;

/// The kind of text that an edit deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Removed {
    /// Nothing, or ASCII text, which has the same width on every terminal.
    Plain,
    /// Non-ASCII text, whose width differs between terminals, so it may leave artifacts on the screen.
    Wide,
}

/// A line being typed: at most [`BYTES_MAX`] bytes, without control characters.
#[derive(Debug, Default)]
pub(super) struct Editor(Input);

impl Editor {
    /// Returns the text and the cursor's byte offset in it.
    pub(super) fn parts(&self) -> (&str, usize) {
        let text = self.0.value();
        (text, text.chars().take(self.0.cursor()).map(char::len_utf8).sum())
    }

    /// Inserts a character, unless it is a control character or the line is full.
    pub(super) fn insert(&mut self, character: char) {
        if !character.is_control() && self.0.value().len() + character.len_utf8() <= BYTES_MAX {
            self.0.handle(InputRequest::InsertChar(character));
        }
    }

    /// Inserts pasted text at the cursor. Each newline in the text completes a line. Returns the completed
    /// lines, escaped so that they are sent as messages and never run as commands.
    ///
    /// If the user has already typed a command, the text instead becomes its argument, with newlines replaced
    /// by spaces.
    pub(super) fn paste(&mut self, text: &str) -> Vec<String> {
        let (line, cursor) = self.parts();
        let (before, after) = (line[..cursor].to_owned(), line[cursor..].to_owned());
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let mut lines: Vec<String> = if is_command(&before) && before.contains(' ') {
            vec![before + &text.trim_end_matches('\n').replace('\n', " ")]
        } else {
            let before = before.strip_prefix('/').filter(|rest| rest.starts_with('/')).unwrap_or(&before);
            [before, &text].concat().split('\n').map(as_text).collect()
        };
        // A last line that does not fit in the editor is sent whole instead of truncated.
        let last = lines
            .pop_if(|last| last.len() + after.len() <= BYTES_MAX || is_command(last))
            .unwrap_or_default();
        self.take();
        last.replace('\t', " ").chars().for_each(|character| self.insert(character));
        let cursor = self.0.cursor();
        after.chars().for_each(|character| self.insert(character));
        self.0.handle(InputRequest::SetCursor(cursor));
        lines
    }

    /// Moves the cursor or deletes text. Only [`insert`](Self::insert) may add text.
    pub(super) fn edit(&mut self, request: InputRequest) -> Removed {
        debug_assert!(!matches!(request, InputRequest::InsertChar(_) | InputRequest::Yank));
        let non_ascii = |input: &Input| input.value().bytes().filter(|byte| !byte.is_ascii()).count();
        let before = non_ascii(&self.0);
        self.0.handle(request);
        if non_ascii(&self.0) < before { Removed::Wide } else { Removed::Plain }
    }

    /// Returns the line and clears the editor.
    pub(super) fn take(&mut self) -> String {
        self.0.value_and_reset()
    }
}

#[cfg(test)]
mod tests {
    use tui_input::InputRequest::{DeleteNextChar, DeletePrevChar, GoToNextChar, GoToPrevChar};

    use super::*;

    #[test]
    fn delete_removes_a_whole_grapheme() {
        let mut editor = Editor::default();
        for character in "ae\u{301}👩‍👩‍👧🇩🇪".chars() {
            editor.insert(character);
        }
        assert_eq!(editor.edit(DeletePrevChar), Removed::Wide);
        assert_eq!(editor.edit(DeletePrevChar), Removed::Wide);
        assert_eq!(editor.parts(), ("ae\u{301}", 4));
        editor.edit(GoToPrevChar);
        assert_eq!(editor.edit(DeleteNextChar), Removed::Wide);
        assert_eq!(editor.edit(DeletePrevChar), Removed::Plain);
        assert_eq!(editor.edit(DeletePrevChar), Removed::Plain);
        assert_eq!(editor.parts(), ("", 0));
    }

    #[test]
    fn cursor_stays_on_character_boundaries() {
        let mut editor = Editor::default();
        for character in "aé€".chars() {
            editor.insert(character);
        }
        editor.edit(GoToPrevChar);
        editor.edit(GoToPrevChar);
        editor.insert('x');
        assert_eq!(editor.parts(), ("axé€", 2));
        editor.edit(DeleteNextChar);
        editor.edit(DeletePrevChar);
        editor.edit(DeletePrevChar);
        editor.edit(DeletePrevChar);
        assert_eq!(editor.parts(), ("€", 0));
        editor.edit(GoToNextChar);
        editor.edit(GoToNextChar);
        editor.edit(DeleteNextChar);
        assert_eq!(editor.parts(), ("€", 3));
        editor.insert('\u{1b}');
        assert_eq!(editor.take(), "€");
        assert_eq!(editor.parts(), ("", 0));
    }

    #[test]
    fn pasted_text_never_starts_a_command() {
        let check = |typed: &str, pasted: &str, sent: &[&str], left: &str| {
            let mut editor = Editor::default();
            typed.chars().for_each(|character| editor.insert(character));
            assert_eq!(editor.paste(pasted), sent, "{pasted}");
            assert_eq!(editor.parts(), (left, left.len()));
        };
        check("", "/quit\r\n/usr/bin\r/who", &["//quit", "//usr/bin"], "//who");
        check("/", "quit", &[], "//quit");
        check("//a", "b", &[], "//ab");
        check("/msg bob ", "one\ntwo\n", &[], "/msg bob one two");
        let long = "x".repeat(BYTES_MAX + 1);
        check("", &long, &[&long], "");
    }

    #[test]
    fn line_length_is_limited_in_bytes() {
        let mut editor = Editor::default();
        (0..BYTES_MAX).for_each(|_| editor.insert('€'));
        assert_eq!(editor.parts().1, BYTES_MAX - 1);
        editor.insert('a');
        editor.insert('b');
        let line = editor.take();
        assert!(line.len() == BYTES_MAX && line.ends_with("€a"));
    }
}
