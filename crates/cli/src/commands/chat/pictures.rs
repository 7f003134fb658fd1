//! Tests that the guide's screenshots match the chat screen, and helpers that render the screen as text.

use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::buffer::Buffer;

use super::conversation::Entry;
use super::inbox::HISTORY_ENDED;
use super::screen::HINT;
use super::view::{MemberRow, StatusLine, View};

const GUIDE: &str = include_str!("../../../../../docs/guides/chat.md");

/// Returns the buffer's rows as text, without trailing spaces.
pub(super) fn text_of(buffer: &Buffer) -> String {
    let area = buffer.area;
    let row = |y| (0..area.width).map(|x| buffer[(x, y)].symbol()).collect::<String>();
    (0..area.height).map(|y| row(y).trim_end().to_owned() + "\n").collect()
}

/// Renders the view on a terminal of the given size.
pub(super) fn picture(view: &mut View, width: u16, height: u16) -> String {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| view.draw(frame)).unwrap();
    text_of(terminal.backend().buffer())
}

fn say(view: &mut View, name: &str, text: &str) {
    let entry = Entry::Message { name: name.into(), text: text.into(), own: name == "ann" };
    view.conversation.add(entry);
}

fn note(view: &mut View, text: &str) {
    view.conversation.add(Entry::Note(text.into()));
}

/// Builds a sample chat in the mesh `kitchen`, as seen by the member ann.
fn kitchen() -> View {
    let member = |name: &str, presence: &str| MemberRow {
        name: name.into(),
        presence: presence.into(),
        own: name == "ann",
    };
    let mut view = View {
        title: " kitchen  #chat".into(),
        status_line: StatusLine {
            online: true,
            neighbors: 3,
            members: 4,
            last_minute: 2,
            ..StatusLine::default()
        },
        members: vec![
            member("ann", ""),
            member("bob", ""),
            member("cleo", "away: back at eight"),
            member("dan", ""),
        ],
        ..View::default()
    };
    note(&mut view, HINT);
    for (name, text) in [
        ("bob", "the hall is ours on Saturday, from noon on"),
        ("cleo", "how many are we?"),
        ("bob", "forty, and the band"),
        ("cleo", "then we need a plan for the tables. ann drew one last year, I think"),
    ] {
        say(&mut view, name, text);
    }
    view.conversation.add(Entry::Rule(HISTORY_ENDED));
    note(&mut view, "dan is here");
    say(&mut view, "ann", "I still have it, just a moment");
    let text = "plan.pdf (1.28 MB): 1 of 2 recipients have it".into();
    view.conversation.add(Entry::File { number: 1, text });
    say(&mut view, "bob", "got it, thanks!");
    note(&mut view, "cleo: away: back at eight");
    note(&mut view, "dan (to you): is there a plan B, for rain?");
    view
}

fn check_readme(picture: &str) {
    assert!(
        GUIDE.contains(&format!("```text\n{picture}```\n")),
        "docs/guides/chat.md shows something else than\n{picture}"
    );
}

#[test]
fn readme_screenshot_matches_chat_screen() {
    let mut view = kitchen();
    "/msg dan the hall".chars().for_each(|character| view.editor.insert(character));
    check_readme(&picture(&mut view, 80, 24));
}

#[test]
fn readme_screenshot_matches_scrolled_screen() {
    let mut view = kitchen();
    picture(&mut view, 80, 14);
    view.conversation.scroll(2);
    picture(&mut view, 80, 14);
    for (name, text) in [("dan", "who brings the lamps?"), ("bob", "me"), ("dan", "and the cables?")] {
        say(&mut view, name, text);
    }
    view.conversation.scroll(-4);
    view.status_line.last_minute = 5;
    check_readme(&picture(&mut view, 80, 14));
}
