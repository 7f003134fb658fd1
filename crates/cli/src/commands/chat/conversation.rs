//! The conversation pane of the full-screen chat: the scrollback buffer and the scroll position.

use std::collections::VecDeque;

use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::Paragraph;

/// Maximum number of entries in the scrollback buffer.
const LINES_MAX: usize = 5000;

/// A line of the conversation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Entry {
    /// A chat message.
    Message { name: String, text: String, own: bool },
    /// A notice, such as a mesh event or command output.
    Note(String),
    /// The transfer status of an offered file. It replaces the earlier entry with the same file `number`.
    File { number: usize, text: String },
    /// A labeled horizontal separator.
    Rule(&'static str),
}

/// The scrollback buffer and the scroll position.
#[derive(Debug, Default)]
pub(super) struct Conversation {
    entries: VecDeque<Entry>,
    // Scroll offset from the bottom, in rows.
    back: usize,
    // Width at the last draw, in columns.
    width: usize,
    // Number of entries added while scrolled back.
    unseen: usize,
    // Index in `entries` of the first unseen entry. It stays marked until the user scrolls back again.
    new_from: Option<usize>,
}

impl Conversation {
    /// Adds an entry. A multi-line note becomes one entry per line.
    pub(super) fn add(&mut self, entry: Entry) {
        if let Entry::File { number, .. } = &entry {
            let same = |other: &&mut Entry| matches!(other, Entry::File { number: n, .. } if n == number);
            if let Some(place) = self.entries.iter_mut().rev().find(same) {
                *place = entry;
                return;
            }
        }
        if self.back > 0 {
            self.unseen += 1;
            if self.new_from.is_none() {
                self.new_from = Some(self.entries.len());
                self.back += 1;
            }
        }
        match entry {
            Entry::Note(text) => text.lines().for_each(|line| self.push(Entry::Note(line.to_owned()))),
            entry => self.push(entry),
        }
    }

    fn push(&mut self, entry: Entry) {
        if self.back > 0 {
            // Keep the visible rows in place.
            self.back += wrapped(&entry, self.width).len();
        }
        if self.entries.len() == LINES_MAX {
            self.entries.pop_front();
            self.new_from = self.new_from.map(|first| first.saturating_sub(1));
        }
        self.entries.push_back(entry);
    }

    /// Scrolls back by `rows`, or forward if it is negative.
    pub(super) const fn scroll(&mut self, rows: isize) {
        if self.back == 0 {
            // At the bottom, every entry has been seen.
            self.new_from = None;
        }
        self.back = self.back.saturating_add_signed(rows);
    }

    /// Scrolls to the newest line of the conversation.
    pub(super) const fn jump_to_end(&mut self) {
        self.back = 0;
    }

    /// Returns the number of entries that were added while the user was scrolled away from the bottom.
    pub(super) const fn unseen(&self) -> usize {
        self.unseen
    }

    pub(super) fn draw(&mut self, frame: &mut Frame<'_>, area: Rect) {
        let (width, height) = (usize::from(area.width).max(1), usize::from(area.height));
        self.width = width;
        // Lay out from the newest entry upwards, stopping at the top of the visible area.
        let mut rows: Vec<Line<'_>> = Vec::new();
        for (index, entry) in self.entries.iter().enumerate().rev() {
            let mut lines = wrapped(entry, width);
            lines.reverse();
            rows.extend(lines);
            if self.new_from == Some(index) {
                rows.push(rule("new", width, Style::new().fg(Color::Yellow)));
            }
            if rows.len() >= height + self.back {
                break;
            }
        }
        self.back = self.back.min(rows.len().saturating_sub(height));
        if self.back == 0 {
            self.unseen = 0;
        }
        let mut rows: Vec<Line<'_>> = rows.into_iter().skip(self.back).take(height).collect();
        rows.reverse();
        frame.render_widget(Paragraph::new(rows), area);
    }
}

/// Builds a horizontal separator labeled with `text`.
fn rule(text: &str, width: usize, style: Style) -> Line<'static> {
    let text = format!("── {text} ");
    let rest = width.saturating_sub(Span::raw(text.as_str()).width());
    Line::styled(text + &"─".repeat(rest), style)
}

fn width_of(character: char) -> usize {
    let mut buffer = [0; 4];
    Span::raw(&*character.encode_utf8(&mut buffer)).width()
}

/// Wraps an entry into rows of at most `width` columns, breaking at spaces where possible.
fn wrapped(entry: &Entry, width: usize) -> Vec<Line<'static>> {
    let dim = Style::new().add_modifier(Modifier::DIM);
    let (head, head_style, text, style) = match entry {
        Entry::Message { name, text, own } => {
            let style = if *own { Style::new() } else { Style::new().fg(color_of(name)) };
            (format!("{name}: "), style.add_modifier(Modifier::BOLD), text.as_str(), Style::new())
        }
        Entry::Note(text) | Entry::File { text, .. } => (String::new(), Style::new(), text.as_str(), dim),
        Entry::Rule(text) => return vec![rule(text, width, dim)],
    };
    let mut rows = Vec::new();
    let mut row = String::new();
    let mut used = Span::raw(head.as_str()).width();
    for word in text.split_inclusive(' ') {
        let word_width = Span::raw(word.trim_end()).width();
        if used + word_width > width && used > 0 && word_width <= width {
            rows.push(std::mem::take(&mut row));
            used = 0;
        }
        for character in word.chars() {
            let columns = width_of(character);
            if used + columns > width && used > 0 {
                if character == ' ' {
                    // A space at the end of a row is invisible.
                    continue;
                }
                rows.push(std::mem::take(&mut row));
                used = 0;
            }
            row.push(character);
            used += columns;
        }
    }
    rows.push(row);
    let mut lines: Vec<Line<'static>> = rows.into_iter().map(|row| Line::styled(row, style)).collect();
    if let Some(first) = lines.first_mut() {
        first.spans.insert(0, Span::styled(head, head_style));
    }
    lines
}

/// Returns a stable color for a name.
pub(super) fn color_of(name: &str) -> Color {
    const COLORS: [Color; 6] =
        [Color::Cyan, Color::Green, Color::Yellow, Color::Magenta, Color::Blue, Color::LightRed];
    let sum = name.bytes().fold(0usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(usize::from(byte)));
    COLORS[sum % COLORS.len()]
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::super::pictures::text_of;
    use super::*;

    fn screen(conversation: &mut Conversation, width: u16, height: u16) -> String {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| conversation.draw(frame, frame.area())).unwrap();
        text_of(terminal.backend().buffer())
    }

    fn message(name: &str, text: &str) -> Entry {
        Entry::Message { name: name.into(), text: text.into(), own: false }
    }

    fn of_ten_lines() -> Conversation {
        let mut conversation = Conversation::default();
        for number in 0..10 {
            conversation.add(Entry::Note(format!("line {number}")));
        }
        conversation
    }

    #[test]
    fn text_wraps_at_spaces_and_splits_long_words() {
        let check = |text: &str, width: usize, rows: &[&str]| {
            let lines = wrapped(&Entry::Note(text.into()), width);
            let lines: Vec<String> =
                lines.iter().map(|line| line.to_string().trim_end().to_owned()).collect();
            assert_eq!(lines, rows, "{text}");
        };
        check("one two three", 8, &["one two", "three"]);
        check("abcdefghij", 4, &["abcd", "efgh", "ij"]);
        check("a bcdefghij", 4, &["a bc", "defg", "hij"]);
        check("full rows fit", 4, &["full", "rows", "fit"]);
        check("日本語", 4, &["日本", "語"]);
        check("", 4, &[""]);
        check("日", 1, &["日"]);
    }

    #[test]
    fn scrolling_stops_at_the_first_line() {
        let mut conversation = of_ten_lines();
        assert!(screen(&mut conversation, 20, 5).contains("line 9"));
        conversation.scroll(100);
        let top = screen(&mut conversation, 20, 5);
        assert!(top.contains("line 0") && top.contains("line 1"), "{top}");
        conversation.scroll(-100);
        assert!(screen(&mut conversation, 20, 5).contains("line 9"));
    }

    #[test]
    fn scrolled_view_stays_put_and_marks_new_entries() {
        let mut conversation = of_ten_lines();
        screen(&mut conversation, 20, 5);
        conversation.scroll(3);
        let read = screen(&mut conversation, 20, 5);
        assert!(read.starts_with("line 2\n") && read.ends_with("line 6\n"), "{read}");
        conversation.add(message("ann", "a message that takes more than one row"));
        conversation.add(Entry::Note("two\nlines".into()));
        assert_eq!(screen(&mut conversation, 20, 5), read);
        assert_eq!(conversation.unseen(), 2);

        conversation.scroll(-4);
        let marked = screen(&mut conversation, 20, 5);
        assert!(marked.ends_with("line 9\n── new ─────────────\n"), "{marked}");
        conversation.jump_to_end();
        let end = screen(&mut conversation, 20, 7);
        assert!(end.contains("── new ──") && end.ends_with("two\nlines\n"), "{end}");
        assert_eq!(conversation.unseen(), 0);
        // Only entries that arrived during the last scroll-back are marked.
        conversation.add(Entry::Note("seen at once".into()));
        conversation.scroll(1);
        assert!(!screen(&mut conversation, 20, 9).contains("new"));
    }

    #[test]
    fn new_status_of_a_file_replaces_its_previous_status_line() {
        let mut conversation = Conversation::default();
        for (number, text) in [(1, "reading"), (2, "other"), (1, "offered")] {
            conversation.add(Entry::File { number, text: text.into() });
        }
        assert_eq!(screen(&mut conversation, 20, 3), "offered\nother\n\n");
    }

    #[test]
    fn scrollback_is_bounded_and_draws_at_any_size() {
        let mut conversation = Conversation::default();
        conversation.add(Entry::Rule("earlier"));
        for number in 0..LINES_MAX + 10 {
            conversation.add(message("a", &number.to_string()));
        }
        assert_eq!(conversation.entries.len(), LINES_MAX);
        for (width, height) in [(1, 1), (2, 3), (80, 2), (3, 50)] {
            screen(&mut conversation, width, height);
            conversation.scroll(1);
            conversation.add(message("b", "more"));
        }
    }
}
