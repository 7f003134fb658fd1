//! Paste detection, which ensures that pasted text is sent as messages and never runs a command.
//!
//! In bracketed paste mode, a terminal marks where a paste begins and ends. The full-screen chat receives
//! each paste as an event. The line-mode chat finds the markers in its input lines.

use std::io::{IsTerminal as _, stderr, stdin, stdout};
use std::time::Duration;

use ratatui::crossterm::event::{DisableBracketedPaste, EnableBracketedPaste, Event, KeyCode, KeyEventKind};
use ratatui::crossterm::execute;

const BEGIN: &str = "\u{1b}[200~";
const END: &str = "\u{1b}[201~";

/// Time without input after which the next line no longer counts as part of the current paste.
const PAUSE: Duration = Duration::from_secs(1);

/// Keeps the terminal in bracketed paste mode until it is dropped.
pub(super) struct PasteMode(());

impl PasteMode {
    /// Enables bracketed paste mode. Returns `None` unless stdin is a terminal that supports it.
    pub(super) fn enable() -> Option<Self> {
        let is_capable = stdin().is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb");
        (is_capable && switch(EnableBracketedPaste)).then(|| Self(()))
    }
}

impl Drop for PasteMode {
    fn drop(&mut self) {
        switch(DisableBracketedPaste);
    }
}

fn switch(command: impl ratatui::crossterm::Command) -> bool {
    if stderr().is_terminal() {
        execute!(stderr(), command).is_ok()
    } else {
        stdout().is_terminal() && execute!(stdout(), command).is_ok()
    }
}

/// Escapes a leading slash, so that the line is sent as a message.
pub(super) fn as_text(line: &str) -> String {
    if line.starts_with('/') { format!("/{line}") } else { line.to_owned() }
}

/// Returns whether `line` starts a command.
pub(super) fn is_command(line: &str) -> bool {
    line.starts_with('/') && !line.starts_with("//")
}

/// Returns the text of a burst of key events if the burst looks like a multi-line paste. This heuristic is
/// needed because the Windows console has no bracketed paste mode.
pub(super) fn of_burst(events: &[Event]) -> Option<String> {
    let pressed = events.iter().filter_map(Event::as_key_event).filter(|key| key.kind == KeyEventKind::Press);
    let text: String = pressed
        .filter_map(|key| if key.code == KeyCode::Enter { Some('\n') } else { key.code.as_char() })
        .collect();
    (text.len() > 2 && text.contains('\n')).then_some(text)
}

/// Detects bracketed pastes in the input of the line-mode chat.
#[derive(Debug, Default)]
pub(super) struct PastedLines {
    // `Some` while a paste is open, holding whether it began within a command.
    open: Option<bool>,
    // Whether no line has arrived for `PAUSE`.
    paused: bool,
}

impl PastedLines {
    /// Strips the paste markers from a line, and escapes the line if it was pasted.
    ///
    /// Returns `None` if the line must be discarded. That is the case when the user pastes several lines
    /// after typing a command: the lines may be private, and a pasted newline must not run the command.
    pub(super) fn clean(&mut self, line: &str) -> Option<String> {
        // If a paste ends with a newline, its end marker precedes the next typed line.
        let rest = line.strip_prefix(END);
        let line = rest.unwrap_or(line);
        let paused = std::mem::take(&mut self.paused);
        let open = self.open.take().filter(|_| rest.is_none() && (!paused || line.contains(END)));
        let text = line.replace(BEGIN, "").replace(END, "");
        let typed = line.split(BEGIN).next().unwrap_or_default();
        let stays_open = line.rfind(BEGIN) > line.rfind(END) || (open.is_some() && !line.contains(END));
        let in_command = open.unwrap_or(is_command(typed) && typed.contains(' '));
        self.open = stays_open.then_some(in_command);
        match (open.is_some() || stays_open, in_command) {
            (true, true) => None,
            (false, _) if in_command || typed == line || typed.starts_with("//") => Some(text),
            _ => Some(as_text(&text)),
        }
    }

    /// Times out a bracketed paste whose end marker has not arrived. The user may have erased the marker
    /// before pressing Enter.
    ///
    /// If a paste is in progress, this waits for `PAUSE` and then treats the paste as ended. Otherwise it
    /// never resolves. Poll it only while no input line is queued. Cancel safe.
    pub(super) async fn pause(&mut self) {
        if self.open.is_none() || self.paused {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(PAUSE).await;
        self.paused = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pasted_lines_are_text_and_typed_ones_are_commands() {
        let check = |input: &str, expected: &str| {
            let mut lines = PastedLines::default();
            let input = input.replace('<', BEGIN).replace('>', END);
            let cleaned: Vec<_> =
                input.split('|').map(|line| lines.clean(line).unwrap_or("-".into())).collect();
            assert_eq!(cleaned.join("|"), expected);
        };
        check("</quit|/ban ann|/who>|/who", "//quit|//ban ann|//who|/who");
        check("<text|>/msg bob secret", "text|/msg bob secret");
        check("</quit>|/<quit>|//<x>|a <b>", "//quit|//quit|//x|a b");
        check("/send <a b>|/msg bob <one|two|>|/who", "/send a b|-|-||/who");
    }

    #[tokio::test]
    async fn paste_without_an_end_marker_is_ended_by_a_pause_in_the_input() {
        let mut lines = PastedLines::default();
        lines.clean(&format!("{BEGIN}text"));
        lines.pause().await;
        assert_eq!(lines.clean("/quit").unwrap(), "/quit");
    }

    #[test]
    fn burst_of_keys_with_a_newline_counts_as_a_paste() {
        let keys = |text: &str| -> Vec<_> {
            text.chars()
                .map(|c| Event::Key(if c == '\n' { KeyCode::Enter } else { KeyCode::Char(c) }.into()))
                .collect()
        };
        assert_eq!(of_burst(&keys("/quit\n")).unwrap(), "/quit\n");
        assert_eq!([of_burst(&keys("t\n")), of_burst(&keys("fast"))], [None, None]);
    }
}
