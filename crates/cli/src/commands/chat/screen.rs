//! The chat on the whole screen: keys in, picture out, and the mesh between.

use std::io;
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
use super::inbox::{EARLIER_ENDED, Heard, Inbox};
use super::line::{COMMIT_TIME, LOST};
use super::names::Names;
use super::offers::{FileNews, Offers};
use super::paste::{self, PasteMode};
use super::rate::Rate;
use super::talk::{self, Outcome};
use super::view::{Listed, Standing, View};
use crate::failure::Failure;
use crate::notes::Notes;
use crate::output::tell;
use crate::printable::printable;
use crate::session::{self, hint};
use crate::signals::Stop;

/// Keys that may wait: a pasted page is slowed down, not lost.
const KEYS_MAX: usize = 256;

/// Key events that are examined together: a pasted megabyte.
const BURST_EVENTS_MAX: usize = 2 << 20;

/// Lines or pastes that may wait for the mesh.
const TYPED_MAX: usize = 16;

/// How often members and counters are asked for.
const REFRESH: Duration = Duration::from_millis(500);

/// Messages shown before the screen is drawn again: a flood must not be drawn one by one.
const BURST_MAX: usize = 256;

/// How long leaving waits in silence for what was said last to be safe.
const PATIENCE: Duration = Duration::from_secs(1);

/// What a newcomer needs to know: one row beside the list of members.
pub(super) const HINT: &str = "type a message; /help lists commands; PgUp, PgDn scroll";

/// Chats until `/quit`, Ctrl-C or a signal. The terminal is as it was when this returns.
pub(super) async fn run(mesh: &Mesh, channel: &Channel, mut stop: Stop) -> Result<(), Failure> {
    let mut terminal = ratatui::try_init()
        .map_err(|error| Failure::runtime(format!("cannot use the terminal: {error} (try --plain)")))?;
    let paste_mode = PasteMode::enable();
    // The last own message that is not known to be safe.
    let mut unsafe_yet = None;
    let result = tokio::select! {
        result = chat(mesh, channel, &mut terminal, &mut unsafe_yet) => result,
        () = stop.requested() => Ok(()),
    };
    drop(paste_mode);
    ratatui::restore();
    let lost = match unsafe_yet {
        Some(published) => !is_safe_soon(&published, &mut stop).await,
        None => false,
    };
    session::leave_as_consumer(mesh, |_| true).await;
    result.map_err(|error| Failure::runtime(format!("cannot use the terminal: {error} (try --plain)")))?;
    if lost { Err(Failure::runtime(LOST)) } else { Ok(()) }
}

/// Waits until somebody has what was said last, and says so if that takes a while.
async fn is_safe_soon(published: &Published, stop: &mut Stop) -> bool {
    let committed = async { published.committed().await.is_ok() };
    let told = async {
        sleep(PATIENCE).await;
        tell("note: waiting for a member to acknowledge your last message (Ctrl-C leaves now)");
        sleep(COMMIT_TIME).await;
    };
    tokio::select! {
        committed = committed => committed,
        () = told => false,
        () = stop.requested() => false,
    }
}

async fn chat(
    mesh: &Mesh,
    channel: &Channel,
    terminal: &mut DefaultTerminal,
    unsafe_yet: &mut Option<Published>,
) -> io::Result<()> {
    let mut keys = keys();
    let (mut directs, mut events) = (mesh.directs(), mesh.events());
    let mut inbox = match Inbox::with_earlier(mesh, channel).await {
        Ok(inbox) => inbox,
        Err(error) => {
            tracing::debug!(%error, "no earlier messages");
            Inbox::new(mesh, channel)
        }
    };
    let (offers, mut files) = Offers::new(mesh.clone(), channel.clone());
    // Publishing may wait for busy neighbors; the screen must not.
    let (typed, mut outcomes) = typist(mesh.clone(), channel.clone(), offers);
    let mut ticks = interval(REFRESH);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut notes = Notes::default();
    let mut rate = Rate::new(Instant::now());
    let title = format!(" {}  #{}", mesh.mesh_name(), channel.name().map_or("", |name| name.as_str()));
    let mut view = View { title, ..View::default() };
    view.conversation.add(Entry::Note(HINT.into()));
    loop {
        terminal.draw(|frame| view.draw(frame))?;
        let committed = async {
            match unsafe_yet.as_ref() {
                Some(published) => published.committed().await.is_ok(),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            key = keys.recv() => match key {
                None => return Ok(()),
                Some(Err(error)) => return Err(error),
                Some(Ok(key)) => match press(&mut view, &key) {
                    Pressed::Nothing => {}
                    Pressed::Redraw => wipe(terminal)?,
                    Pressed::Quit => return Ok(()),
                    Pressed::Lines(lines) => {
                        view.without_list = false;
                        // What comes of it is seen there.
                        view.conversation.jump_to_end();
                        if typed.try_send(lines).is_err() {
                            view.conversation.add(Entry::Note("not sent: the mesh is busy, try again".into()));
                        }
                    }
                },
            },
            Some((line, outcome)) = outcomes.recv() => match outcome {
                Outcome::Nothing => {}
                Outcome::Quit => return Ok(()),
                Outcome::Show(text) => view.conversation.add(Entry::Note(text)),
                Outcome::Invite(text) => {
                    view.conversation.add(Entry::Note(text));
                    let invite = hint::command("invite", mesh.mesh_name());
                    view.conversation.add(Entry::Note(format!(
                        "(Enter restores the member list; `{invite}` prints a ticket on one line)"
                    )));
                    view.without_list = true;
                }
                Outcome::Said(published) => {
                    let text = printable(line.strip_prefix('/').unwrap_or(&line).trim_end());
                    let name = view.names.label(mesh.name(), mesh.node_id());
                    view.conversation.add(Entry::Message { name, text, own: true });
                    rate.count();
                    *unsafe_yet = Some(published);
                }
            },
            _ = committed => *unsafe_yet = None,
            Some(event) = events.next() => {
                if let Some(note) = notes.in_chat(&event) {
                    view.conversation.add(Entry::Note(note));
                }
                refresh(mesh, &mut view, &mut rate, unsafe_yet.is_some()).await;
            }
            // Before the messages: there may always be one.
            _ = ticks.tick() => refresh(mesh, &mut view, &mut rate, unsafe_yet.is_some()).await,
            Some(FileNews { number, text }) = files.recv() => {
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

/// Lets the next drawing draw everything. `Terminal::clear` would ask the terminal for its
/// cursor, whose answer the thread that reads keys takes away.
fn wipe(terminal: &mut DefaultTerminal) -> io::Result<()> {
    terminal.backend_mut().clear()?;
    // Both of its buffers are blank now, as the screen is.
    terminal.swap_buffers();
    Ok(())
}

/// Keys from a thread of their own: reading them cannot be interrupted.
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

/// The next event, or on Windows all that have arrived.
fn read_events() -> io::Result<Vec<Event>> {
    let mut events = vec![event::read()?];
    while cfg!(windows) && events.len() < BURST_EVENTS_MAX && event::poll(Duration::from_millis(2))? {
        events.push(event::read()?);
    }
    Ok(paste::of_burst(&events).map_or(events, |text| vec![Event::Paste(text)]))
}

/// Does what was typed, line by line. Ends with the sender.
fn typist(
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
    // What was taken away may have left traces.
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
    // The terminal tells its size with every drawing; releases are not presses.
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

/// Asks for members and counters; what cannot be had stays as it was.
async fn refresh(mesh: &Mesh, view: &mut View, rate: &mut Rate, waiting: bool) {
    if let Ok(members) = mesh.members().await {
        view.names = Names::of(&members);
        let present = members.iter().filter(|member| member.status == MemberStatus::Alive);
        view.members = present.map(|member| listed(member, &view.names)).collect();
        // Who looks for somebody knows where.
        view.members.sort_by_cached_key(|member| (!member.own, member.name.to_lowercase()));
    }
    let former = &view.standing;
    let (members, estimated) = match mesh.size().await {
        Ok(size) => (size.members, !size.complete),
        Err(_) => (former.members, former.estimated),
    };
    view.standing = Standing {
        online: mesh.is_online(),
        neighbors: mesh.stats().await.map_or(former.neighbors, |stats| stats.mesh.neighbors),
        members,
        estimated,
        last_minute: rate.last_minute(Instant::now()),
        waiting,
    };
}

fn listed(member: &MemberInfo, names: &Names) -> Listed {
    let name = names.label(&member.name, member.node);
    let presence = match std::str::from_utf8(&member.metadata) {
        _ if member.suspended => "suspended".to_owned(),
        Ok(text) => printable(text),
        // It is for programs.
        Err(_) => String::new(),
    };
    Listed { name, presence, own: member.own }
}

fn show(view: &mut View, rate: &mut Rate, heard: Heard) {
    view.conversation.add(match heard {
        Heard::EarlierEnded => Entry::Rule(EARLIER_ENDED),
        // Own messages are shown when they are said; with echo on they come back as well.
        Heard::Incoming(Incoming::Message(message)) if message.own && !message.history => return,
        Heard::Incoming(Incoming::Message(message)) => {
            if !message.history {
                rate.count();
            }
            Entry::Message {
                name: view.names.label(&message.name, message.from),
                text: printable(&message.text()),
                own: message.own,
            }
        }
        Heard::Incoming(news) => Entry::Note(news.to_string()),
    });
}
