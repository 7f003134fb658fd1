//! The chat in plain lines: messages on stdout, news of the mesh on stderr.

use std::io::IsTerminal as _;
use std::pin::pin;
use std::time::Duration;

use peerchannel::{Channel, Mesh, MeshEvent, Published};
use tokio::time::{Instant, timeout_at};

use super::inbox::{EARLIER_ENDED, Heard, Inbox};
use super::names::Names;
use super::offers::Offers;
use super::paste::{PasteMode, PastedLines};
use super::talk::{self, Outcome};
use crate::failure::Failure;
use crate::input::{self, InputLine};
use crate::kept_out::KeptOut;
use crate::notes::Notes;
use crate::output::{Closed, Lines, tell};
use crate::session;
use crate::signals::Stop;
use crate::watch::{ALONE_TIME, nobody_text, still_alone};

/// Longest line that is read: the mesh says more precisely what it takes.
const LINE_BYTES_MAX: usize = 2 << 20;

/// How long the end of the input waits for what was said to reach anybody: the time that
/// `publish` takes as well.
pub(super) const COMMIT_TIME: Duration = Duration::from_secs(30);

/// What is said to who left too early.
pub(super) const LOST: &str =
    "left before any member received the last messages: they are lost (is another member running?)";

/// How long the end of an input in which nothing was said waits to be let in: long enough for
/// the nodes it knows to say that the password is wrong.
const ADMISSION_TIME: Duration = Duration::from_secs(3);

/// Chats.
pub(super) async fn run(mesh: &Mesh, channel: &Channel, mut stop: Stop) -> Result<(), Failure> {
    let (lines, written) = Lines::stdout();
    let mut last = None;
    let ended = tokio::select! {
        ended = talk(mesh, channel, &lines, &mut last) => ended,
        () = stop.requested() => Ok(None),
        () = lines.closed() => Err(Closed),
    };
    session::leave_as_consumer(mesh, |_| true).await;
    drop(lines);
    written.wait().await?;
    // Nobody reads: there is nobody to complain to either.
    if let Ok(Some(why)) = ended {
        return Err(why);
    }
    if last.is_some_and(|last: Last| !last.committed) {
        return Err(Failure::runtime(LOST));
    }
    Ok(())
}

/// The last message said, and whether it is safe.
struct Last {
    published: Published,
    committed: bool,
}

/// Talks until the input ends. The failure is for one who said nothing and was not let in.
async fn talk(
    mesh: &Mesh,
    channel: &Channel,
    lines: &Lines,
    last: &mut Option<Last>,
) -> Result<Option<Failure>, Closed> {
    let mut input = input::lines(LINE_BYTES_MAX);
    let (mut directs, mut events) = (mesh.directs(), mesh.events());
    // A program that answers what it reads should not answer what is long over.
    let begun =
        if std::io::stdout().is_terminal() { Inbox::with_earlier(mesh, channel).await.ok() } else { None };
    let mut inbox = begun.unwrap_or_else(|| Inbox::new(mesh, channel));
    let (offers, mut files) = Offers::new(mesh.clone(), channel.clone());
    let (mut notes, mut names) = (Notes::default(), None);
    let (paste_mode, mut pasted) = (PasteMode::enable(), PastedLines::default());
    tell(&format!(
        "note: {} in {:?}, channel {:?}, at {}; /help lists commands",
        if mesh.name().as_str().is_empty() { mesh.node_id().short() } else { mesh.name().to_string() },
        mesh.mesh_name().as_str(),
        channel.name().map_or("", |name| name.as_str()),
        mesh.local_address(),
    ));
    // Once the input has ended: since when it is waited until what was said is safe.
    let (mut ending, mut quit): (Option<Instant>, bool) = (None, false);
    let (mut told_alone, mut told_out) = (false, false);
    let mut alone = pin!(still_alone(mesh));
    let mut kept_out = KeptOut::default();
    loop {
        let since = ending.unwrap_or_else(Instant::now);
        let committed = async {
            match last.as_ref() {
                Some(last) => {
                    let committed = last.published.committed();
                    timeout_at(since + COMMIT_TIME, committed).await.is_ok_and(|c| c.is_ok())
                }
                // Nothing waits for others; but a wrong password should not go unnoticed.
                None if quit => true,
                None => timeout_at(since + ADMISSION_TIME, mesh.wait_online()).await.is_ok(),
            }
        };
        tokio::select! {
            biased;
            Some(event) = events.next() => {
                if changes_names(&event) {
                    names = None;
                }
                // Told once it is certain: another may take this node.
                if !kept_out.note(&event)
                    && let Some(note) = notes.in_chat(&event)
                {
                    tell(&format!("note: {note}"));
                }
            }
            why = kept_out.certain(), if (ending.is_some() || !told_out) && !mesh.is_online() => {
                // Nothing more is to come that would be worth waiting for others.
                if ending.is_some() {
                    return Ok(Some(Failure::runtime(why)));
                }
                (told_out, told_alone) = (true, true);
                tell(&format!("note: {why}; still looking for others"));
            }
            () = &mut alone, if !told_alone => {
                told_alone = true;
                tell(&format!("note: {}; still looking", nobody_text(mesh, ALONE_TIME).await));
            }
            Some(direct) = directs.next() => {
                lines.line(current(&mut names, mesh).await.direct_line(&direct)).await?;
            }
            Some(file) = files.recv() => tell(&format!("note: {}", file.text)),
            Some(heard) = inbox.next() => match heard {
                Heard::Incoming(incoming) => {
                    lines.line(current(&mut names, mesh).await.line(&incoming)).await?;
                }
                Heard::EarlierEnded => {
                    lines.flushed().await?;
                    tell(&format!("note: {EARLIER_ENDED}"));
                }
            },
            done = committed, if ending.is_some() => {
                return Ok(match last {
                    Some(last) => {
                        last.committed = done;
                        None
                    }
                    None => kept_out.why().filter(|_| !mesh.is_online()).map(Failure::runtime),
                });
            }
            line = input.recv(), if ending.is_none() => match line {
                None => ending = Some(Instant::now()),
                Some(InputLine::TooLong) => {
                    tell(&format!("note: not sent: longer than {LINE_BYTES_MAX} bytes"));
                }
                Some(InputLine::Failed(why)) => {
                    tell(&format!("note: stdin cannot be read: {why}"));
                    ending = Some(Instant::now());
                }
                Some(InputLine::Bytes(bytes)) => {
                    let mut line = String::from_utf8_lossy(&bytes).into_owned();
                    if paste_mode.is_some() {
                        line = pasted.clean(&line).unwrap_or_else(|| {
                            tell("note: not sent: a command cannot take several pasted lines");
                            String::new()
                        });
                    }
                    match talk::act(mesh, channel, &offers, &line).await {
                        Outcome::Nothing => {}
                        Outcome::Show(text) | Outcome::Invite(text) => lines.line(text).await?,
                        Outcome::Said(published) => *last = Some(Last { published, committed: false }),
                        Outcome::Quit => (ending, quit) = (Some(Instant::now()), true),
                    }
                }
            },
            // After the input, so that lines which only waited here are no pause.
            () = pasted.pause() => {}
        }
    }
}

const fn changes_names(event: &MeshEvent) -> bool {
    matches!(
        event,
        MeshEvent::MemberUp { .. }
            | MeshEvent::MemberDown { .. }
            | MeshEvent::MemberChanged { .. }
            | MeshEvent::Lagged(_)
    )
}

/// The names, looked up if they are not known.
async fn current<'a>(names: &'a mut Option<Names>, mesh: &Mesh) -> &'a Names {
    match names {
        Some(names) => names,
        None => names.insert(Names::present(mesh).await),
    }
}
