//! `subscribe`: prints messages to stdout as they arrive.

mod checkpoint;
mod cursor_file;
mod empty;
mod format;
mod selection;

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use peerchannel::security::Rights;
use peerchannel::{Incoming, IncompleteReason, Mesh};

use self::checkpoint::SavedCursors;
use self::format::Format;
pub(super) use self::selection::Start;
use self::selection::{Merged, Selection};
use crate::args::{Settings, SubscribeArgs};
use crate::failure::Failure;
use crate::health;
use crate::losses::{DRAIN_TIMEOUT, Losses};
use crate::output::{Closed, Lines, is_interactive, tell, tell_all};
use crate::session;
use crate::signals::Stop;
use crate::watch::{no_member_text, watch, watch_quietly};

/// Tuning values that enlarge a subscription's queue, so that it can hold a long history.
///
/// The byte limit is four times the default size of a node's retention, for two reasons. History may use only
/// half of the queue, and a 256-byte message is charged twice its size. The item limit is the byte limit
/// divided by 256.
const WITH_HISTORY: [&str; 2] = ["subscription_bytes=268435456", "subscription_items=1048576"];

/// How long `--until-caught-up` without `--timeout` waits for a first neighbor; the default of `publish`.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the exit may be delayed by a round of catch-up that is about to end (a guess).
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Time without a message after which a subscriber that has asked for history checks whether there is any (a guess).
const SILENCE: Duration = Duration::from_millis(1500);

/// Prints messages until `--count` is reached, `--until-caught-up` is satisfied, `--timeout` expires or a
/// signal arrives.
pub(super) async fn run(args: SubscribeArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let selections = Selection::list(&args.channels, &args.patterns)?;
    let start = args
        .history
        .map(Start::Last)
        .or(args.since.map(Start::Since))
        .or(args.latest.then_some(Start::Latest));
    if selections == [Selection::All] && (start.is_some() || args.cursor.is_some()) {
        let text = "--since, --history, --latest and --cursor are for one channel or a pattern: name it \
                    instead of --channel '*', or use --match '#'";
        return Err(Failure::usage(text));
    }
    let goal = Goal { count: args.count, is_catching_up: args.until_caught_up };
    let format = Format::new(&args, &selections);
    let name = || session::mesh_name(args.mesh.as_deref(), &settings.complete(args.options.clone()));
    let read = |file| SavedCursors::read(file, &name()?, &selections);
    let mut checkpoint = args.cursor.map(read).transpose()?;
    if start.is_none()
        && let Some(checkpoint) = &mut checkpoint
    {
        checkpoint.start_now(&selections).await?;
    }
    let mut options = args.options;
    if start.is_some() || checkpoint.is_some() {
        options = settings.complete(options);
        // Insert at the front, so that the user's own tuning overrides these values.
        options.tuning.splice(0..0, WITH_HISTORY.into_iter().flat_map(str::parse));
    }
    if args.until_caught_up {
        options = settings.complete(options);
        session::select_channels(&mut options);
    }
    let Some(mesh) = session::join(args.mesh.as_deref(), options, settings, &mut stop).await? else {
        return goal.check(0, Cutoff::Signal);
    };
    let may_read = |rights: &Rights| selections.iter().try_for_each(|it| rights.check_read(&it.channels()));
    session::require(&mesh, may_read).await?;
    let subscription = begin(&mesh, &selections, start, checkpoint.as_ref(), goal).await?;
    health::set_ready();
    let (lines, written) = Lines::stdout();
    let has_printed = Arc::new(AtomicBool::new(false));
    let mut printer = Printer {
        lines: lines.clone(),
        has_printed: has_printed.clone(),
        format,
        printed: 0,
        subscription,
        checkpoint,
        unwritten: None,
        goal,
        losses: if args.raw { Losses::unthrottled() } else { Losses::default() },
    };
    // A reader that resumes from a cursor has run before, and usually finds nothing.
    let explained_start = start.filter(|start| printer.checkpoint.is_none() && empty::is_surprising(*start));
    if start.is_none() && printer.checkpoint.is_none() && is_interactive() {
        tell("waiting for new messages; --history N prints earlier ones first");
    }
    let explain_silence = async {
        if let Some(start) = explained_start
            && !goal.is_catching_up
            && mesh.wait_members().await.is_ok()
        {
            tokio::time::sleep(SILENCE).await;
            if !has_printed.load(Ordering::Relaxed) {
                let notes = empty::notes(&mesh, &selections, start).await;
                // A message may have arrived while the channels were listed.
                if !has_printed.load(Ordering::Relaxed) {
                    tell_all(notes);
                }
            }
        }
        std::future::pending::<Infallible>().await
    };
    let mut timed_out = false;
    let mut stopped = false;
    let mut refused = None;
    let member_timeout = (args.until_caught_up && args.timeout.is_none()).then_some(MEMBER_TIMEOUT);
    let work = async {
        tokio::select! {
            read = printer.print() => read?,
            () = after(&mesh, args.timeout) => timed_out = true,
        }
        printer.await_recovery(&mesh, &selections).await;
        printer.finish().await
    };
    let watching = async {
        if goal.is_catching_up {
            watch_quietly(&mesh, mesh.events(), member_timeout).await
        } else {
            watch(&mesh, mesh.events(), member_timeout).await
        }
    };
    let mut read = tokio::select! {
        read = work => read,
        never = explain_silence => match never {},
        () = stop.requested() => { stopped = true; Ok(()) }
        failure = watching => { refused = Some(failure); Ok(()) }
        () = lines.closed() => Err(Ended::Closed),
    };
    if stopped {
        match tokio::time::timeout(DRAIN_TIMEOUT, printer.finish()).await {
            Ok(finished) => read = finished,
            // With a cursor, the next run prints the rest.
            Err(_) if printer.checkpoint.is_some() => {}
            Err(_) => printer.losses.note_unprinted(),
        }
    }
    if printer.subscription.has_recovered() {
        printer.losses.note_recovered();
    }
    let printed = printer.printed;
    let complete = printer.losses.verdict();
    // With a cursor or a start time, having nothing to read is routine.
    let reads_all = printer.checkpoint.is_none() && matches!(start, Some(Start::Last(1..) | Start::Latest));
    let has_caught_up = read.is_ok() && refused.is_none() && !timed_out && !stopped && goal.is_catching_up;
    if printed == 0 && reads_all && has_caught_up && !args.patterns.is_empty() {
        tell("note: no message in the history matches --match, whose wildcards are + and #");
    }
    if let Some(start) = explained_start
        && printed == 0
        && has_caught_up
    {
        tell_all(empty::notes(&mesh, &selections, start).await);
    }
    if has_caught_up && complete.is_ok() && !has_archive(&mesh, &selections) {
        tell("note: no archive was found, so only the messages in the members' memory were read");
    }
    drop((lines, printer));
    // The node also commits what arrives after --count or --timeout. A skipped retry counts as read.
    let printed_all =
        mesh.stats().await.is_ok_and(|stats| stats.mesh.delivered <= printed + stats.deduplicated);
    let is_selected = |channel: &_| selections.iter().any(|selection| selection.channels().contains(channel));
    session::leave_as_consumer(&mesh, |channel| printed_all && is_selected(channel)).await;
    let written = written.wait().await;
    if let Some(failure) = refused {
        return Err(failure);
    }
    written?;
    match read {
        // A closed stdout, as after `head`, is a normal end.
        Err(Ended::Closed) => complete,
        Err(Ended::SavedCursors(failure)) => Err(failure),
        Ok(()) if timed_out => {
            goal.check(printed, Cutoff::Timeout(args.timeout.unwrap_or_default())).and(complete)
        }
        Ok(()) if stopped => goal.check(printed, Cutoff::Signal).and(complete),
        Ok(()) => complete,
    }
}

fn has_archive(mesh: &Mesh, selections: &[Selection]) -> bool {
    selections.iter().any(|selection| mesh.has_archive_for(&selection.channels()))
}

/// The values of `--count` and `--until-caught-up`.
#[derive(Clone, Copy)]
struct Goal {
    count: Option<u64>,
    is_catching_up: bool,
}

/// The event that ended the command before it ended by itself.
#[derive(Clone, Copy)]
enum Cutoff {
    Timeout(Duration),
    Signal,
}

impl Goal {
    /// Fails if the command was cut off short of its goal.
    fn check(self, printed: u64, cutoff: Cutoff) -> Result<(), Failure> {
        let text = match (self.count, cutoff) {
            (Some(count), _) if printed >= count => return Ok(()),
            (None, _) if !self.is_catching_up => return Ok(()),
            (Some(count), Cutoff::Timeout(time)) => {
                format!("received {printed} of {count} messages within {time:?}")
            }
            (Some(count), Cutoff::Signal) => format!("interrupted: received {printed} of {count} messages"),
            (None, Cutoff::Timeout(time)) => format!("did not catch up within {time:?}"),
            (None, Cutoff::Signal) => "interrupted before catching up".to_owned(),
        };
        Err(Failure::runtime(text))
    }
}

/// Subscribes to each `--channel` and `--match`, starting from its saved cursor or from the requested
/// history.
async fn begin(
    mesh: &Mesh,
    selections: &[Selection],
    start: Option<Start>,
    checkpoint: Option<&SavedCursors>,
    goal: Goal,
) -> Result<Merged, Failure> {
    // Only a subscription that begins with history has a cursor.
    let start = start.or(checkpoint.map(|_| Start::Last(0)));
    let mut merged = Merged::new(goal.is_catching_up);
    for (index, selection) in selections.iter().enumerate() {
        merged
            .add(mesh, selection, start, checkpoint.and_then(|checkpoint| checkpoint.cursor(index)))
            .await?;
    }
    Ok(merged)
}

/// Resolves when the `--timeout` of `subscribe` expires. If no member was found by then, it prints a note, so
/// that the user does not mistake the lack of output for an idle mesh.
async fn after(mesh: &Mesh, time: Option<Duration>) {
    let Some(time) = time else { return std::future::pending().await };
    let (found, ()) = tokio::join!(tokio::time::timeout(time, mesh.wait_online()), tokio::time::sleep(time));
    if found.is_err() {
        tell(&format!("note: {}", no_member_text(mesh, time).await));
    }
}

/// The reason why printing stopped early.
enum Ended {
    /// Stdout was closed.
    Closed,
    /// The cursor file cannot be written.
    SavedCursors(Failure),
}

impl From<Closed> for Ended {
    fn from(_: Closed) -> Self {
        Self::Closed
    }
}

struct Printer {
    lines: Lines,
    format: Format,
    printed: u64,
    // For the note about an empty history, which waits beside the printer.
    has_printed: Arc<AtomicBool>,
    subscription: Merged,
    checkpoint: Option<SavedCursors>,
    // Output taken from the subscription but not yet queued for stdout.
    unwritten: Option<Vec<u8>>,
    goal: Goal,
    losses: Losses,
}

impl Printer {
    /// Prints messages until `--count` is reached or the subscription ends. Cancel safe.
    async fn print(&mut self) -> Result<(), Ended> {
        loop {
            if let Some(bytes) = &self.unwritten {
                self.lines.bytes(bytes.clone()).await?;
                self.unwritten = None;
            }
            if self.goal.count.is_some_and(|count| self.printed >= count) {
                return Ok(());
            }
            let Some(incoming) = self.next().await? else { return Ok(()) };
            // The next run resumes the history from the cursor, but this run has not caught up.
            if self.checkpoint.is_some()
                && !self.goal.is_catching_up
                && matches!(&incoming, Incoming::Incomplete(report) if report.reason == IncompleteReason::HistoryInterrupted)
            {
                continue;
            }
            self.printed += u64::from(matches!(incoming, Incoming::Message(_)));
            self.has_printed.store(self.printed > 0, Ordering::Relaxed);
            self.losses.note(&incoming);
            self.unwritten = self.format.bytes(incoming);
        }
    }

    /// Gives an archive that has answered late a moment to confirm that nothing else is missing.
    async fn await_recovery(&mut self, mesh: &Mesh, selections: &[Selection]) {
        if self.losses.is_unanswered() && !self.goal.is_catching_up && has_archive(mesh, selections) {
            let began = tokio::time::Instant::now();
            while !self.subscription.has_recovered() && began.elapsed() < RECOVERY_TIMEOUT {
                tokio::time::sleep(RECOVERY_TIMEOUT / 100).await;
            }
        }
    }

    /// Waits for the next item, saving the cursors whenever a save is due.
    async fn next(&mut self) -> Result<Option<Incoming>, Ended> {
        if let Some(checkpoint) = &mut self.checkpoint {
            let due = checkpoint.due();
            if due.elapsed().is_zero()
                && let Ok(incoming) = tokio::time::timeout_at(due, self.subscription.next()).await
            {
                return Ok(incoming);
            }
            self.save_checkpoint().await?;
        }
        Ok(self.subscription.next().await)
    }

    /// Flushes stdout and then saves the cursors, so that they cover only output that was written.
    async fn save_checkpoint(&mut self) -> Result<(), Ended> {
        let Some(checkpoint) = &mut self.checkpoint else { return Ok(()) };
        let cursors = self.subscription.cursors();
        self.lines.flushed().await?;
        checkpoint.save(cursors).await.map_err(Ended::SavedCursors)
    }

    /// Writes all messages received so far to stdout, however slowly stdout is read, and then saves the
    /// cursors.
    async fn finish(&mut self) -> Result<(), Ended> {
        self.subscription.close();
        self.print().await?;
        self.lines.flushed().await?;
        self.save_checkpoint().await
    }
}
