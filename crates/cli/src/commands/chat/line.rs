//! The line-mode chat: messages go to stdout, and mesh events to stderr.

use std::io::IsTerminal as _;
use std::pin::pin;
use std::time::Duration;

use peerchannel::{Channel, Mesh, MeshEvent, Published};
use tokio::time::{Instant, timeout_at};

use super::inbox::{HISTORY_ENDED, Inbox, InboxItem};
use super::names::Names;
use super::offers::Offers;
use super::paste::{PasteMode, PastedLines};
use super::talk::{self, Outcome};
use crate::failure::Failure;
use crate::input::{self, InputLine};
use crate::notes::Notes;
use crate::output::{Closed, Lines, tell};
use crate::refusals::{RefusalTracker, own_expulsion};
use crate::session;
use crate::signals::Stop;
use crate::watch::{ALONE_TIME, no_member_text, still_alone};

/// Maximum length of an input line, in bytes. The mesh enforces the exact message size limit.
const LINE_BYTES_MAX: usize = 2 << 20;

/// How long to wait, after the input ends, for the last message to be committed. Matches the default timeout
/// of `publish`.
pub(super) const COMMIT_TIME: Duration = Duration::from_secs(30);

/// The error shown when the chat exits before its last messages are committed.
pub(super) const LOST: &str =
    "left before any member received the last messages: they are lost (is another member running?)";

/// Time for which the chat waits to be admitted to the mesh if its input ends without any message. The wait
/// gives other nodes time to reject a wrong password before the chat exits.
const ADMISSION_TIME: Duration = Duration::from_secs(3);

/// Runs the line-mode chat.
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
    // If stdout was closed, there is no error to report.
    if let Ok(Some(why)) = ended {
        return Err(why);
    }
    // The node has left, so this does not wait.
    match last {
        Some(last) => last.committed().await.map_err(|_| Failure::runtime(LOST)),
        None => Ok(()),
    }
}

/// Runs the chat loop until the input ends. Returns a failure if the mesh refused this node and the node
/// published nothing, if the node was expelled, or if piped input may not be published.
async fn talk(
    mesh: &Mesh,
    channel: &Channel,
    lines: &Lines,
    last: &mut Option<Published>,
) -> Result<Option<Failure>, Closed> {
    let mut input = input::lines(LINE_BYTES_MAX);
    let (mut directs, mut events) = (mesh.directs(), mesh.events());
    // Show history only on a terminal, so that a bot does not reply to old messages.
    let begun =
        if std::io::stdout().is_terminal() { Inbox::with_history(mesh, channel).await.ok() } else { None };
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
    // `ending` is when the input ended and the wait for the last commit began.
    let (mut ending, mut quit): (Option<Instant>, bool) = (None, false);
    let (mut reported_alone, mut reported_refusal) = (false, false);
    let mut alone = pin!(still_alone(mesh));
    let (mut refusals, mut unsent) = (RefusalTracker::default(), None);
    loop {
        let since = ending.unwrap_or_else(Instant::now);
        let committed = async {
            match last.as_ref() {
                Some(last) => drop(timeout_at(since + COMMIT_TIME, last.committed()).await),
                // No message is pending, but wait for admission (except after `/quit`) so that a wrong
                // password is reported.
                None if quit => {}
                None => drop(timeout_at(since + ADMISSION_TIME, mesh.wait_online()).await),
            }
        };
        tokio::select! {
            biased;
            Some(event) = events.next() => {
                if let Some(failure) = own_expulsion(mesh, &event) {
                    return Ok(Some(failure));
                }
                if changes_names(&event) {
                    names = None;
                }
                // A refusal is reported only once it is final, since another member may admit this node.
                if !refusals.note(&event)
                    && let Some(note) = notes.in_chat(&event)
                {
                    tell(&format!("note: {note}"));
                }
            }
            why = refusals.final_refusal(), if (ending.is_some() || !reported_refusal) && !mesh.is_online() => {
                // The input has ended, so do not wait for other members.
                if ending.is_some() {
                    return Ok(Some(Failure::runtime(why)));
                }
                (reported_refusal, reported_alone) = (true, true);
                tell(&format!("note: {why}; still looking for others"));
            }
            () = &mut alone, if !reported_alone => {
                reported_alone = true;
                tell(&format!("note: {}; still looking", no_member_text(mesh, ALONE_TIME).await));
            }
            Some(direct) = directs.next() => {
                lines.line(current(&mut names, mesh).await.direct_line(&direct)).await?;
            }
            Some(file) = files.recv() => tell(&format!("note: {}", file.text)),
            Some(heard) = inbox.next() => match heard {
                InboxItem::Incoming(incoming) => {
                    lines.line(current(&mut names, mesh).await.line(&incoming)).await?;
                }
                InboxItem::HistoryEnded => {
                    lines.flushed().await?;
                    tell(&format!("note: {HISTORY_ENDED}"));
                }
            },
            () = committed, if ending.is_some() => {
                let refusal = refusals.why().filter(|_| last.is_none() && !mesh.is_online());
                return Ok(refusal.or(unsent.as_deref()).map(Failure::runtime));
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
                        Outcome::Forbidden(text) => {
                            lines.line(text.clone()).await?;
                            // A person has seen it, but a script has not.
                            unsent = (!std::io::stdin().is_terminal()).then_some(text);
                        }
                        Outcome::Accepted(published) => *last = Some(published),
                        Outcome::Quit => (ending, quit) = (Some(Instant::now()), true),
                    }
                }
            },
            // Polled after the input, so that lines which were merely queued do not count as a pause.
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

/// Returns the cached member names, fetching them if the cache is empty.
async fn current<'a>(names: &'a mut Option<Names>, mesh: &Mesh) -> &'a Names {
    match names {
        Some(names) => names,
        None => names.insert(Names::present(mesh).await),
    }
}
