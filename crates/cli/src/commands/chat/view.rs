//! Rendering of the full-screen chat, as a function of the view state alone.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Position, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Borders, Paragraph};
use unicode_segmentation::UnicodeSegmentation as _;

use super::conversation::{Conversation, color_of};
use super::editor::Editor;
use super::names::Names;

/// Width of the member list, in columns.
const MEMBERS_WIDTH: u16 = 24;

/// Minimum terminal width for showing the member list, in columns.
const WIDTH_WITH_MEMBERS: u16 = 70;

/// A member in the list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MemberRow {
    pub(super) name: String,
    /// The member's presence text, or empty if it has none.
    pub(super) presence: String,
    pub(super) own: bool,
}

/// The values shown in the status line.
#[derive(Debug, Default)]
pub(super) struct StatusLine {
    pub(super) online: bool,
    pub(super) neighbors: u64,
    pub(super) members: usize,
    /// Whether the member count is an estimate, as it is in a very large mesh.
    pub(super) estimated: bool,
    /// Messages in the last minute.
    pub(super) last_minute: u64,
    /// Whether this node's last message is still uncommitted.
    pub(super) waiting: bool,
}

/// The state from which the full-screen chat is drawn.
#[derive(Debug, Default)]
pub(super) struct View {
    pub(super) title: String,
    pub(super) status_line: StatusLine,
    pub(super) members: Vec<MemberRow>,
    pub(super) names: Names,
    pub(super) conversation: Conversation,
    pub(super) editor: Editor,
    // Whether the member list is hidden, so that a long line can be copied.
    pub(super) without_list: bool,
}

impl View {
    /// Draws the screen.
    pub(super) fn draw(&mut self, frame: &mut Frame<'_>) {
        let [head, body, status, input] = Layout::vertical([
            Constraint::Length(1),
            Constraint::Min(1),
            Constraint::Length(1),
            Constraint::Length(1),
        ])
        .areas(frame.area());
        let bar = Style::new().add_modifier(Modifier::REVERSED);
        frame.render_widget(Paragraph::new(self.title.as_str()).style(bar), head);
        let with_members = body.width >= WIDTH_WITH_MEMBERS && !self.without_list;
        let [conversation, members] = Layout::horizontal([
            Constraint::Min(1),
            Constraint::Length(if with_members { MEMBERS_WIDTH } else { 0 }),
        ])
        .areas(body);
        // Draw the conversation first: it updates the unseen count that the status line shows.
        self.conversation.draw(frame, conversation);
        if with_members {
            self.draw_members(frame, members);
        }
        frame.render_widget(Paragraph::new(self.status()).style(bar), status);
        self.draw_input(frame, input);
    }

    fn status(&self) -> Line<'static> {
        let StatusLine { online, neighbors, members, estimated, last_minute, waiting } = self.status_line;
        let count = |number: u64, word: &str| {
            let plural = if number == 1 { "" } else { "s" };
            format!("{number} {word}{plural}")
        };
        let mut text = format!(
            " {}   {}{}   {last_minute} messages/min",
            count(neighbors, "neighbor"),
            if estimated { "about " } else { "" },
            count(members as u64, "member"),
        );
        if self.conversation.unseen() > 0 {
            text += &format!("   {} new", self.conversation.unseen());
        }
        if waiting {
            text += "   not received yet";
        }
        let (word, light) = if online { (" online ", Color::Green) } else { (" offline ", Color::Red) };
        Line::from(vec![Span::styled(word, Style::new().fg(light)), Span::raw(text)])
    }

    fn draw_members(&self, frame: &mut Frame<'_>, area: Rect) {
        let dim = Style::new().add_modifier(Modifier::DIM);
        let block = Block::new().borders(Borders::LEFT).title(format!(" {} here ", self.members.len()));
        let room = block.inner(area);
        let (width, height) = (usize::from(room.width), usize::from(room.height));
        let mut lines: Vec<Line<'_>> = Vec::new();
        for (index, member) in self.members.iter().enumerate() {
            let style = if member.own {
                Style::new().add_modifier(Modifier::BOLD)
            } else {
                Style::new().fg(color_of(&member.name))
            };
            let mut rows = vec![Line::styled(cut(&format!(" {}", member.name), width), style)];
            if !member.presence.is_empty() {
                rows.push(Line::styled(cut(&format!("   {}", member.presence), width), dim));
            }
            // `left` includes this member. The last row is reserved for the count of members that do not fit.
            let left = self.members.len() - index;
            if lines.len() + rows.len() + usize::from(left > 1) > height {
                lines.push(Line::styled(format!(" and {left} more: /who"), dim));
                break;
            }
            lines.extend(rows);
        }
        frame.render_widget(Paragraph::new(lines).block(block), area);
    }

    fn draw_input(&self, frame: &mut Frame<'_>, area: Rect) {
        let (text, cursor) = self.editor.parts();
        let before = Span::raw(&text[..cursor]).width();
        // Scroll the text horizontally to keep the cursor visible.
        let room = usize::from(area.width).saturating_sub(3);
        let hidden = before.saturating_sub(room);
        let shown = Line::from(vec![Span::raw("> "), Span::raw(skip_width(text, hidden))]);
        frame.render_widget(Paragraph::new(shown), area);
        let column = u16::try_from(2 + before - hidden).unwrap_or(u16::MAX);
        frame.set_cursor_position(Position::new(area.x.saturating_add(column), area.y));
    }
}

/// Returns `text` without its first `width` columns.
fn skip_width(text: &str, width: usize) -> &str {
    let mut skipped = 0;
    for (index, shown) in text.grapheme_indices(true) {
        if skipped >= width {
            return &text[index..];
        }
        skipped += Span::raw(shown).width();
    }
    ""
}

/// Truncates `text` to at most `width` columns, ending with an ellipsis if it was shortened.
fn cut(text: &str, width: usize) -> String {
    if Span::raw(text).width() <= width {
        return text.to_owned();
    }
    let mut kept = String::new();
    let mut used = 1;
    for shown in text.graphemes(true) {
        used += Span::raw(shown).width();
        if used > width {
            break;
        }
        kept += shown;
    }
    kept.trim_end().to_owned() + "…"
}

#[cfg(test)]
mod tests {
    use super::super::conversation::Entry;
    use super::super::pictures::picture;
    use super::*;

    fn listed(name: &str, presence: &str) -> MemberRow {
        MemberRow { name: name.into(), presence: presence.into(), own: false }
    }

    #[test]
    fn layout_shows_messages_members_status_and_input() {
        let mut view = View {
            title: "kitchen".into(),
            status_line: StatusLine { online: true, neighbors: 1, members: 2, ..StatusLine::default() },
            members: vec![listed("ann", ""), listed("bob", "away: lunch")],
            ..View::default()
        };
        view.conversation.add(Entry::Message { name: "bob".into(), text: "hello".into(), own: false });
        view.editor.insert('h');
        let screen = picture(&mut view, 80, 7);
        let rows: Vec<&str> = screen.lines().collect();
        assert_eq!(rows[0], "kitchen");
        let split = |row: usize| rows[row].split_once('│').unwrap_or((rows[row], ""));
        assert_eq!(split(1).0.get(..10), Some("bob: hello"), "{screen}");
        assert!(rows[1].ends_with(" 2 here"), "{screen}");
        assert_eq!([split(2).1, split(3).1, split(4).1], [" ann", " bob", "   away: lunch"], "{screen}");
        assert_eq!(rows[5], " online  1 neighbor   2 members   0 messages/min");
        assert_eq!(rows[6], "> h");
    }

    #[test]
    fn member_list_shows_the_number_of_members_that_do_not_fit() {
        let members = (0..9).map(|n| listed(&format!("member {n}"), "")).collect();
        let mut view = View { members, ..View::default() };
        view.members[1].presence = "a long story about something else".into();
        let check = |view: &mut View, height, last: &str| {
            let screen = picture(view, 80, height);
            let row = screen.lines().rev().nth(2).unwrap().to_owned();
            assert!(row.ends_with(last), "{screen}");
        };
        // Besides the members there are four rows: head, title, status, input.
        check(&mut view, 14, "│ member 8");
        check(&mut view, 13, "│ and 2 more: /who");
        check(&mut view, 6, "│ and 8 more: /who");
        assert!(picture(&mut view, 80, 14).contains("│   a long story about…\n"));
    }

    #[test]
    fn status_line_fits_in_80_columns() {
        let (estimated, waiting) = (false, true);
        let status_line =
            StatusLine { online: true, neighbors: 8, members: 120, estimated, last_minute: 42, waiting };
        let mut view = View { status_line, ..View::default() };
        for number in 0..40 {
            view.conversation.add(Entry::Note(number.to_string()));
        }
        picture(&mut view, 80, 24);
        view.conversation.scroll(5);
        view.conversation.add(Entry::Note("news".into()));
        let screen = picture(&mut view, 80, 24);
        let status = " online  8 neighbors   120 members   42 messages/min   1 new   not received yet";
        assert_eq!(screen.lines().nth(22), Some(status));
    }

    #[test]
    fn view_draws_at_any_terminal_size() {
        let mut view = View { members: vec![listed("ann", "away")], ..View::default() };
        for (width, height) in [(1, 1), (2, 3), (80, 2), (80, 4), (3, 50)] {
            picture(&mut view, width, height);
        }
    }
}
