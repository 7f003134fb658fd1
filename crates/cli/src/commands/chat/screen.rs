//! The full-screen chat's event loop: reads keys, handles mesh events and draws the screen.

use std::io;
use std::pin::pin;
use std::time::{Duration, Instant};

use peerchannel::{Channel, Incoming, MemberInfo, MemberStatus, Mesh, Published};
use ratatui::DefaultTerminal;
use ratatui::backend::Backend as _;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tui_input::InputRequest;

use super::conversation::Entry;
use super::editor::Removed;
use super::inbox::{HISTORY_ENDED, Inbox, InboxItem};
use super::line::{COMMIT_TIME, LOST};
use super::names::Names;
use super::offers::{FileUpdate, Offers};
use super::paste::{self, PasteMode};
use super::rate::Rate;
use super::talk::{self, Outcome};
use super::view::{MemberRow, StatusLine, View};
use crate::failure::Failure;
use crate::notes::Notes;
use crate::output::tell;
use crate::printable::printable;
use crate::refusals::own_expulsion;
use crate::session::{self, hint};
use crate::signals::Stop;
use crate::watch::solitude_note;

/// Capacity of the key event queue. When a large paste fills the queue, the key reader waits, so no input is
/// lost.
const KEYS_MAX: usize = 256;

/// Maximum number of key events read as one burst: enough for a pasted megabyte.
const BURST_EVENTS_MAX: usize = 2 << 20;

/// Maximum number of entered lines or pastes that wait to be executed. The queue of their results has the
/// same capacity.
const TYPED_MAX: usize = 16;

/// Interval between refreshes of the member list and counters.
const REFRESH: Duration = Duration::from_millis(500);

/// Maximum number of messages handled between redraws, so that a burst is not drawn one by one.
const BURST_MAX: usize = 256;

/// Time for which the exiting chat waits silently for its last message to be committed. After this time it
/// prints a notice that it is still waiting.
const COMMIT_NOTICE_DELAY: Duration = Duration::from_secs(1);

/// The usage hint shown when the chat starts. It is short enough to fit in one row beside the member list.
pub(super) const HINT: &str = "type a message; /help lists commands; PgUp, PgDn scroll";

/// Runs the chat until `/quit`, Ctrl-C or a signal. Restores the terminal before returning.
pub(super) async fn run(mesh: &Mesh, channel: &Channel, mut stop: Stop) -> Result<(), Failure> {
    let mut terminal = ratatui::try_init()
        .map_err(|error| Failure::runtime(format!("cannot use the terminal: {error} (try --plain)")))?;
    let paste_mode = PasteMode::enable();
    // The last published message that is not yet committed.
    let mut uncommitted = None;
    let result = tokio::select! {
        result = chat(mesh, channel, &mut terminal, &mut uncommitted) => result,
        () = stop.requested() => Ok(None),
    };
    drop(paste_mode);
    ratatui::restore();
    let lost = match uncommitted {
        Some(published) => !wait_for_commit(&published, &mut stop).await,
        None => false,
    };
    session::leave_as_consumer(mesh, |_| true).await;
    let expulsion = result
        .map_err(|error| Failure::runtime(format!("cannot use the terminal: {error} (try --plain)")))?;
    expulsion.or_else(|| lost.then(|| Failure::runtime(LOST))).map_or(Ok(()), Err)
}

/// Waits for the last message to be committed, and prints a notice if that takes long. Returns whether the
/// message was committed.
async fn wait_for_commit(published: &Published, stop: &mut Stop) -> bool {
    let committed = async { published.committed().await.is_ok() };
    let told = async {
        sleep(COMMIT_NOTICE_DELAY).await;
        tell("note: waiting for a member to acknowledge your last message (Ctrl-C leaves now)");
        sleep(COMMIT_TIME).await;
    };
    tokio::select! {
        committed = committed => committed,
        () = told => false,
        () = stop.requested() => false,
    }
}

/// Returns a failure if this node was expelled.
async fn chat(
    mesh: &Mesh,
    channel: &Channel,
    terminal: &mut DefaultTerminal,
    uncommitted: &mut Option<Published>,
) -> io::Result<Option<Failure>> {
    let mut keys = keys();
    let (mut directs, mut events) = (mesh.directs(), mesh.events());
    let mut inbox = match Inbox::with_history(mesh, channel).await {
        Ok(inbox) => inbox,
        Err(error) => {
            tracing::debug!(%error, "no earlier messages");
            Inbox::new(mesh, channel)
        }
    };
    let (offers, mut files) = Offers::new(mesh.clone(), channel.clone());
    // Publishing may wait for busy neighbors; the screen must not.
    let (typed, mut outcomes) = spawn_executor(mesh.clone(), channel.clone(), offers);
    let mut ticks = interval(REFRESH);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut notes = Notes::default();
    let mut rate = Rate::new(Instant::now());
    let title = format!(" {}  #{}", mesh.mesh_name(), channel.name().map_or("", |name| name.as_str()));
    let mut view = View { title, ..View::default() };
    view.conversation.add(Entry::Note(HINT.into()));
    let mut solitude = pin!(solitude_note(mesh));
    let mut is_starting = true;
    loop {
        terminal.draw(|frame| view.draw(frame))?;
        let committed = async {
            match uncommitted.as_ref() {
                Some(published) => published.committed().await.is_ok(),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            key = keys.recv() => match key {
                None => return Ok(None),
                Some(Err(error)) => return Err(error),
                Some(Ok(key)) => match press(&mut view, &key) {
                    Pressed::Nothing => {}
                    Pressed::Redraw => wipe(terminal)?,
                    Pressed::Quit => return Ok(None),
                    Pressed::Lines(lines) => {
                        view.without_list = false;
                        // Scroll to where the result will appear.
                        view.conversation.jump_to_end();
                        if typed.try_send(lines).is_err() {
                            view.conversation.add(Entry::Note("not sent: the mesh is busy, try again".into()));
                        }
                    }
                },
            },
            Some((line, outcome)) = outcomes.recv() => match outcome {
                Outcome::Nothing => {}
                Outcome::Quit => return Ok(None),
                Outcome::Show(text) | Outcome::Forbidden(text) => view.conversation.add(Entry::Note(text)),
                Outcome::Invite(text) => {
                    view.conversation.add(Entry::Note(text));
                    let invite = hint::command("invite", mesh.mesh_name());
                    view.conversation.add(Entry::Note(format!(
                        "(Enter restores the member list; `{invite}` prints a ticket on one line)"
                    )));
                    view.without_list = true;
                }
                Outcome::Accepted(published) => {
                    let text = printable(line.strip_prefix('/').unwrap_or(&line).trim_end());
                    let name = view.names.label(mesh.name(), mesh.node_id());
                    view.conversation.add(Entry::Message { name, text, own: true });
                    rate.count();
                    *uncommitted = Some(published);
                }
            },
            _ = committed => *uncommitted = None,
            note = &mut solitude, if is_starting => {
                is_starting = false;
                if let Some(note) = note {
                    view.conversation.add(Entry::Note(note));
                }
            }
            Some(event) = events.next() => {
                if let Some(failure) = own_expulsion(mesh, &event) {
                    return Ok(Some(failure));
                }
                if let Some(note) = notes.in_chat(&event) {
                    view.conversation.add(Entry::Note(note));
                }
                refresh(mesh, &mut view, &mut rate, uncommitted.is_some()).await;
            }
            // Polled before the messages, which could otherwise starve it.
            _ = ticks.tick() => refresh(mesh, &mut view, &mut rate, uncommitted.is_some()).await,
            Some(FileUpdate { number, text }) = files.recv() => {
                view.conversation.add(Entry::File { number, text });
            }
            Some(direct) = directs.next() => view.conversation.add(Entry::Note(view.names.direct_line(&direct))),
            Some(heard) = inbox.next() => {
                show(&mut view, &mut rate, heard);
                for _ in 1..BURST_MAX {
                    let Some(more) = inbox.try_next() else { break };
                    show(&mut view, &mut rate, more);
                }
            }
        }
    }
}

/// Clears the screen and forces a full redraw. `Terminal::clear` is unusable here: it queries the cursor
/// position, and the key reader thread would consume the reply.
fn wipe(terminal: &mut DefaultTerminal) -> io::Result<()> {
    terminal.backend_mut().clear()?;
    // Both buffers are now blank, like the screen.
    terminal.swap_buffers();
    Ok(())
}

/// Spawns a thread that reads terminal events, because the blocking read cannot be cancelled.
fn keys() -> mpsc::Receiver<io::Result<Event>> {
    let (sender, receiver) = mpsc::channel(KEYS_MAX);
    std::thread::spawn(move || {
        let failure = loop {
            match read_events() {
                Ok(events) if events.iter().all(|event| sender.blocking_send(Ok(event.clone())).is_ok()) => {}
                Ok(_) => return,
                Err(error) => break error,
            }
        };
        let _ = sender.blocking_send(Err(failure));
    });
    receiver
}

/// Reads the next terminal event. On Windows, reads all events that have arrived.
fn read_events() -> io::Result<Vec<Event>> {
    let mut events = vec![event::read()?];
    while cfg!(windows) && events.len() < BURST_EVENTS_MAX && event::poll(Duration::from_millis(2))? {
        events.push(event::read()?);
    }
    Ok(paste::of_burst(&events).map_or(events, |text| vec![Event::Paste(text)]))
}

/// Spawns a task that executes input lines in order. The task ends when the sender is dropped.
fn spawn_executor(
    mesh: Mesh,
    channel: Channel,
    offers: Offers,
) -> (mpsc::Sender<Vec<String>>, mpsc::Receiver<(String, Outcome)>) {
    let (typed, mut waiting) = mpsc::channel::<Vec<String>>(TYPED_MAX);
    let (done, outcomes) = mpsc::channel(TYPED_MAX);
    tokio::spawn(async move {
        while let Some(lines) = waiting.recv().await {
            for line in lines {
                let outcome = talk::act(&mesh, &channel, &offers, &line).await;
                if done.send((line, outcome)).await.is_err() {
                    return;
                }
            }
        }
    });
    (typed, outcomes)
}

enum Pressed {
    Nothing,
    // Deleted text may have left artifacts on the screen.
    Redraw,
    Lines(Vec<String>),
    Quit,
}

impl From<Removed> for Pressed {
    fn from(removed: Removed) -> Self {
        match removed {
            Removed::Plain => Self::Nothing,
            Removed::Wide => Self::Redraw,
        }
    }
}

fn press(view: &mut View, event: &Event) -> Pressed {
    if let Event::Paste(text) = event {
        return Pressed::Lines(view.editor.paste(text));
    }
    // Ignore resize events, since every draw queries the size, and key releases.
    let Event::Key(KeyEvent { code, modifiers, kind: KeyEventKind::Press | KeyEventKind::Repeat, .. }) =
        event
    else {
        return Pressed::Nothing;
    };
    let control = modifiers.contains(KeyModifiers::CONTROL);
    match *code {
        KeyCode::Char('c' | 'd') if control => return Pressed::Quit,
        KeyCode::Char('u') if control => drop(view.editor.take()),
        KeyCode::Char('a') if control => _ = view.editor.edit(InputRequest::GoToStart),
        KeyCode::Char('e') if control => _ = view.editor.edit(InputRequest::GoToEnd),
        KeyCode::Char(character) if !control => view.editor.insert(character),
        KeyCode::Backspace => return view.editor.edit(InputRequest::DeletePrevChar).into(),
        KeyCode::Delete => return view.editor.edit(InputRequest::DeleteNextChar).into(),
        KeyCode::Left => _ = view.editor.edit(InputRequest::GoToPrevChar),
        KeyCode::Right => _ = view.editor.edit(InputRequest::GoToNextChar),
        KeyCode::Home => _ = view.editor.edit(InputRequest::GoToStart),
        KeyCode::End => _ = view.editor.edit(InputRequest::GoToEnd),
        KeyCode::PageUp => view.conversation.scroll(10),
        KeyCode::PageDown => view.conversation.scroll(-10),
        KeyCode::Up => view.conversation.scroll(1),
        KeyCode::Down => view.conversation.scroll(-1),
        KeyCode::Enter => return Pressed::Lines(vec![view.editor.take()]),
        _ => {}
    }
    Pressed::Nothing
}

/// Refreshes the member list and counters. Values whose query fails are left unchanged.
async fn refresh(mesh: &Mesh, view: &mut View, rate: &mut Rate, waiting: bool) {
    if let Ok(members) = mesh.members().await {
        view.names = Names::of(&members);
        let present = members.iter().filter(|member| member.status == MemberStatus::Alive);
        view.members = present.map(|member| listed(member, &view.names)).collect();
        // This node first, then alphabetical order, so that names are easy to find.
        view.members.sort_by_cached_key(|member| (!member.own, member.name.to_lowercase()));
    }
    let former = &view.status_line;
    let (members, estimated) = match mesh.size().await {
        Ok(size) => (size.members, !size.complete),
        Err(_) => (former.members, former.estimated),
    };
    view.status_line = StatusLine {
        online: mesh.is_online(),
        neighbors: mesh.stats().await.map_or(former.neighbors, |stats| stats.mesh.neighbors),
        members,
        estimated,
        last_minute: rate.last_minute(Instant::now()),
        waiting,
    };
}

fn listed(member: &MemberInfo, names: &Names) -> MemberRow {
    let name = names.label(&member.name, member.node);
    let presence = match std::str::from_utf8(&member.metadata) {
        _ if member.suspended => "suspended".to_owned(),
        Ok(text) => printable(text),
        // Binary metadata is not meant for display.
        Err(_) => String::new(),
    };
    MemberRow { name, presence, own: member.own }
}

fn show(view: &mut View, rate: &mut Rate, heard: InboxItem) {
    view.conversation.add(match heard {
        InboxItem::HistoryEnded => Entry::Rule(HISTORY_ENDED),
        // Own messages are displayed when sent, so skip their echo.
        InboxItem::Incoming(Incoming::Message(message)) if message.own && !message.history => return,
        InboxItem::Incoming(Incoming::Message(message)) => {
            if !message.history {
                rate.count();
            }
            Entry::Message {
                name: view.names.label(&message.name, message.from),
                text: printable(&message.text()),
                own: message.own,
            }
        }
        InboxItem::Incoming(news) => Entry::Note(news.to_string()),
    });
}
