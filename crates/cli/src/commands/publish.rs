//! `publish`: publishes an argument, a file or the lines of stdin, and waits until a custodian has
//! acknowledged every message.

mod archives;
mod outbox;
mod template;
mod turns;

use std::collections::VecDeque;
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use peerchannel::channel::Channels;
use peerchannel::error::PublishRejectReason;
use peerchannel::{Channel, CommitError, Mesh, Priority, PublishError, Published, Reached};
use tokio::sync::mpsc;
use tokio::time::timeout;

use self::outbox::Drain;
use self::template::Template;
use self::turns::Turns;
use crate::args::{Archived, Doubt, PublishArgs, Resolved, Settings, WithoutPayload};
use crate::failure::Failure;
use crate::health;
use crate::input::{self, InputLine, unread};
use crate::output::{is_interactive, say, tell};
use crate::signals::Stop;
use crate::watch::watch_quietly;
use crate::{payload, session};

/// Maximum number of unacknowledged messages. Further publishes wait.
const OUTSTANDING_MAX: usize = 4096;

/// Maximum number of messages listed individually in an error. The rest are only counted.
const NAMED_MAX: usize = 20;

/// The hint added to the error when a reliable message is too large.
const TOO_LARGE_HINT: &str =
    "the `send-file` command sends any size, `--tuning max_message=SIZE` allows more";

/// Runs the `publish` command.
pub(super) async fn run(mut args: PublishArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    if args.channel == "*" {
        return Err(Failure::usage(
            "--channel *: * means all channels, for `subscribe`: name the one to publish in",
        ));
    }
    let channel = session::channel_name(&args.channel)?;
    let template = Template::new(&args)?;
    let options = settings.complete(args.options.clone());
    let (has_store, limit) = (options.has_store(), session::config(&options).mesh.max_message);
    let flag = if options.outbox.is_some() { "--outbox" } else { "--store" };
    let without_payload = if std::io::stdin().is_terminal() {
        WithoutPayload::WaitsForTyping
    } else if unread::is_device() {
        WithoutPayload::ReadsDevice
    } else {
        WithoutPayload::Proceeds
    };
    let Resolved { mesh: name, payload, doubt } =
        args.operands.resolve(&args.options, settings, without_payload)?;
    // A run without input sends an outbox. A folder in use rejects any other mesh, so that leaves no doubt.
    let folder = options.store.as_ref().or(options.outbox.as_ref());
    let is_in_use = |folder: &PathBuf| folder.read_dir().is_ok_and(|mut entries| entries.next().is_some());
    if doubt == Some(Doubt::MayBeMessage) && !folder.is_some_and(is_in_use) {
        require_input(&mut stop).await?;
    }
    let source = match payload {
        Some(payload) => {
            Source::Single(Some(payload::read(payload, limit, TOO_LARGE_HINT, &mut stop).await?))
        }
        None => {
            template.check_for_lines()?;
            if std::io::stdin().is_terminal() && is_interactive() {
                tell("no message was given, so each line that you type is one; Ctrl-D ends");
            }
            Source::Lines(input::lines(limit), limit)
        }
    };
    if has_store && args.stored.is_some() {
        args.options.require_archive = options.require_archive;
        args.options.require_archive.push(Archived(Channels::One(channel.clone())));
    }
    if options.outbox.is_some() {
        args.options.lock_timeout = args.timeout;
    }
    let turns = Turns::new(options.outbox);
    let waiting = turns.wait();
    let mut options = settings.complete_transient(args.options);
    session::select_channels(&mut options);
    let Some(mesh) =
        session::join_as(peerchannel::Role::Transient, name.as_deref(), options, settings, &mut stop).await?
    else {
        return Err(Failure::runtime("stopped before anything was published"));
    };
    drop(waiting);
    // After the join, the other end of a pipe has had time to write.
    if doubt == Some(Doubt::MayBeMesh) {
        unread::warn_if_piped();
    }
    session::await_rights(&mesh, |rights| rights.may_publish(&channel.normalized())).await;
    if args.due.is_some() && !has_store {
        // The archives' age limits are in the member table.
        tokio::select! {
            _ = timeout(args.timeout, mesh.wait_members()) => {}
            () = stop.requested() => {}
        }
    }
    let channel = mesh.channel(channel.as_str());
    if args.background {
        channel.set_priority(Priority::Background).await?;
    }
    if args.max_delay.is_some() {
        channel.set_max_delay(args.max_delay).await?;
    }
    let lane = match (args.hops, args.volatile) {
        (Some(hops), _) => Lane::Local(hops),
        (None, true) => Lane::Volatile,
        (None, false) => Lane::Reliable,
    };
    health::set_ready();
    let stored = args.stored.map(usize::from);
    if has_store && lane == Lane::Reliable && stored.is_none() && !args.delivered {
        return outbox::run(&mesh, &channel, (source, &template), (args.timeout, &turns), flag, stop).await;
    }
    let (events, later_events) = (mesh.events(), mesh.events());
    let inherited = outbox::waiting(&mesh).await.unwrap_or_default();
    let mut ledger = Ledger { delivered: args.delivered, stored, has_outbox: has_store, ..Ledger::default() };
    let why = {
        let work = async {
            match publish_all(&mesh, &channel, source, (lane, &template), args.timeout, &mut ledger).await {
                None if ledger.read == 0 && has_store => {
                    let sent = outbox::send_all(&mesh, later_events, args.timeout, flag).await;
                    sent.err().map(|failure| failure.to_string())
                }
                why => why,
            }
        };
        tokio::select! {
            why = work => why,
            () = stop.requested() => Some("stopped".to_owned()),
            failure = watch_quietly(&mesh, events, Some(args.timeout)) => Some(failure.to_string()),
            never = archives::explain_shortage(&mesh, &args.channel, stored) => match never {},
        }
    };
    if doubt == Some(Doubt::MeshMayBeMessage) && ledger.read == 0 && inherited == 0 {
        tell(
            "note: -m names the mesh, not the message, which is an argument as in `peerchannel pub -c chat hello`",
        );
    }
    ledger.was_online |= mesh.is_online();
    // Collect the receipts before leaving, which ends them.
    ledger.settle();
    if has_store && why.is_none() {
        // Best effort: the next run retries whatever remains in the outbox.
        let drain = Drain { mesh: &mesh, time_limit: args.timeout, others: Some((inherited, &turns)) };
        let _ = timeout(args.timeout, drain.run(ledger.last.as_ref())).await;
    }
    let kept = outbox::waiting(&mesh).await.unwrap_or_default();
    let mut awaited = outbox::awaited(&mesh);
    if awaited.is_empty() && stored.is_some() {
        awaited += "\n  give that run --stored too, so that it waits for an archive";
    }
    if mesh.is_standalone() {
        let limit = if why.is_none() { args.timeout } else { Duration::ZERO };
        ledger.cut_off = leave_standalone(&mesh, limit, &mut stop).await;
    }
    session::leave(&mesh).await;
    ledger.settle();
    // A message that was sent moments ago is written only when the node leaves.
    let may_be_kept = has_store && lane == Lane::Reliable && ledger.unacknowledged() > 0;
    let result = match why {
        why if ledger.read > 0 || inherited == 0 => ledger.report(why, lane),
        Some(why) => Err(Failure::runtime(why)),
        None if args.delivered || stored > Some(1) => Err(Failure::runtime(format!(
            "sent {} from the outbox, but can count the members or archives only for new messages",
            count(inherited)
        ))),
        None => say(&format!("the input was empty; sent {} from the outbox", count(inherited))),
    };
    result.map_err(|failure| match failure {
        Failure::Runtime(text) if kept > 0 => Failure::Runtime(format!(
            "{text}\n  the outbox holds {}, for the next run with this {flag}{awaited}",
            count(kept)
        )),
        Failure::Runtime(text) if may_be_kept => Failure::Runtime(format!(
            "{text}\n  the outbox may hold them, for the next run with this {flag}{awaited}"
        )),
        failure => failure,
    })
}

/// Waits for the start of the input, and fails if there is none.
async fn require_input(stop: &mut Stop) -> Result<(), Failure> {
    tokio::select! {
        is_empty = unread::is_empty() => if is_empty {
            Err(Failure::usage("published nothing: there is no MESSAGE, and the input was empty"))
        } else {
            Ok(())
        },
        () = stop.requested() => Err(Failure::runtime("stopped before anything was published")),
    }
}

/// The kind of message to publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lane {
    Reliable,
    Local(u32),
    Volatile,
}

/// Where messages come from.
enum Source {
    /// The lines of stdin, and the maximum line length in bytes.
    Lines(mpsc::Receiver<InputLine>, usize),
    Single(Option<Vec<u8>>),
}

impl Source {
    /// Returns the maximum length of a line, in bytes.
    const fn limit(&self) -> usize {
        match self {
            Self::Lines(_, limit) => *limit,
            Self::Single(_) => usize::MAX,
        }
    }

    async fn next(&mut self) -> Option<InputLine> {
        match self {
            Self::Lines(lines, _) => lines.recv().await,
            Self::Single(content) => content.take().map(InputLine::Bytes),
        }
    }
}

/// Publishes all input and waits until the messages are committed. Returns the error that stopped publishing,
/// if any. Errors of individual messages are recorded in the `Ledger` instead.
async fn publish_all(
    mesh: &Mesh,
    channel: &Channel,
    mut source: Source,
    (lane, template): (Lane, &Template),
    time_limit: Duration,
    ledger: &mut Ledger,
) -> Option<String> {
    // A neighbor may know of new readers and of expulsions, which determine the key.
    let needs_neighbor = lane != Lane::Reliable || (channel.is_sealed() && !ledger.has_outbox);
    if needs_neighbor && mesh.wait_online().await.is_err() {
        return Some("left the mesh".into());
    }
    while let Some(line) = source.next().await {
        if let InputLine::Failed(why) = line {
            return Some(format!("stdin cannot be read: {why}"));
        }
        ledger.read += 1;
        let payload = match line {
            InputLine::Bytes(bytes) => bytes,
            InputLine::TooLong | InputLine::Failed(_) => {
                let limit = source.limit();
                ledger.refuse(format!("longer than {limit} bytes: {TOO_LARGE_HINT}"));
                continue;
            }
        };
        let message = (ledger.read, payload);
        // Without an outbox, the ledger gives up on the buffered messages, and names them.
        let neighbor_wait = if ledger.has_outbox { time_limit } else { Duration::MAX };
        let published = tokio::select! {
            biased;
            published = publish(channel, message, (lane, template), neighbor_wait) => published,
            why = ledger.stalled(mesh, time_limit) => return Some(why),
        };
        match published {
            Ok(None) => ledger.sent += 1,
            Ok(Some(published)) => {
                ledger.last = Some(published.clone());
                ledger.outstanding.push_back((ledger.read, published));
                ledger.settle();
                // Bound this ledger independently of the mesh's own limit on unacknowledged messages.
                if ledger.outstanding.len() >= OUTSTANDING_MAX
                    && let Some((_, oldest)) = ledger.outstanding.front()
                {
                    let oldest = oldest.clone();
                    if let Err(why) = ledger.await_ack(mesh, &oldest, time_limit).await {
                        return Some(why);
                    }
                    ledger.settle();
                }
            }
            Err(PublishError::Left(_)) => return Some("left the mesh".into()),
            Err(PublishError::Rejected(PublishRejectReason::TooLarge { size, limit })) => {
                let advice = match lane {
                    Lane::Reliable => TOO_LARGE_HINT,
                    Lane::Local(_) => "without --hops it may be larger",
                    Lane::Volatile => "without --volatile it may be larger",
                };
                ledger.refuse(format!(
                    "it has {size} bytes, the limit for this kind of message is {limit}: {advice}"
                ));
            }
            Err(error) => ledger.refuse(error.to_string()),
        }
    }
    ledger.has_all = true;
    // If nothing was published, there is nothing to wait for.
    let last = ledger.last.clone()?;
    // Await every message, because an archive may store the last one before an earlier one.
    while let Some((_, oldest)) = ledger.outstanding.front().cloned() {
        if let Err(why) = ledger.await_ack(mesh, &oldest, time_limit).await {
            return Some(why);
        }
        ledger.outstanding.pop_front();
        ledger.committed += 1;
    }
    if ledger.delivered {
        // Delivery is in order, so a member that has the last message has all of them.
        match last.delivered_within(time_limit).await {
            Ok(reached) => ledger.reached = Some(reached),
            Err(error) => return Some(error.to_string()),
        }
    }
    None
}

/// Asks the archives why they have not stored a message. One that is the only custodian acknowledges nothing meanwhile.
async fn archive_failure(mesh: &Mesh, published: &Published) -> Option<String> {
    if !mesh.has_archive_for(&Channels::All) {
        return None;
    }
    match published.stored_within(1, Duration::from_secs(2)).await {
        Err(peerchannel::error::StoredError::TimedOut { failure, .. }) => failure,
        _ => None,
    }
}

fn unacknowledged(time_limit: Duration) -> String {
    format!(
        "no neighbor acknowledged them within {time_limit:?} (dashboards and other `publish` commands do not count)"
    )
}

/// Publishes the message at position `number` of the input.
async fn publish(
    channel: &Channel,
    (number, payload): (u64, Vec<u8>),
    (lane, template): (Lane, &Template),
    neighbor_wait: Duration,
) -> Result<Option<Published>, PublishError> {
    let payload = peerchannel::Bytes::from(payload);
    match lane {
        Lane::Local(hops) => channel.publish_hop_limited(hops, payload).await.map(|_| None),
        Lane::Volatile => channel.publish_volatile(template.key.clone(), payload).await.map(|_| None),
        Lane::Reliable => {
            template.message(channel, number, payload).wait_online(neighbor_wait).await.map(Some)
        }
    }
}

/// Tracks which of the input messages have been acknowledged, are outstanding or were rejected.
#[derive(Default)]
struct Ledger {
    has_outbox: bool,
    /// The messages of a standalone node that no neighbor has acknowledged.
    cut_off: u64,
    /// Number of lines read. A message is identified by its line number.
    read: u64,
    /// Whether the command has read its input to the end.
    has_all: bool,
    /// Whether this node has had a neighbor.
    was_online: bool,
    committed: u64,
    /// Number of best-effort messages sent. These are not acknowledged.
    sent: u64,
    // Oldest first; at most `OUTSTANDING_MAX`.
    outstanding: VecDeque<(u64, Published)>,
    // At most `NAMED_MAX`.
    refused: Vec<(u64, String)>,
    refused_count: u64,
    /// Whether `--delivered` was given, which counts the members that have the last message.
    delivered: bool,
    /// The value of `--stored`. A message counts as acknowledged once this many archives have stored it.
    stored: Option<usize>,
    last: Option<Published>,
    reached: Option<Reached>,
}

impl Ledger {
    fn refuse(&mut self, why: String) {
        self.refused_count += 1;
        if self.refused.len() < NAMED_MAX {
            self.refused.push((self.read, why));
        }
    }

    /// Waits up to `time_limit` for `published` to be acknowledged. If this node has never had a neighbor,
    /// this method first waits for one. That first wait is not limited here, because `watch` enforces the
    /// timeout for finding a neighbor.
    async fn await_ack(
        &mut self,
        mesh: &Mesh,
        published: &Published,
        time_limit: Duration,
    ) -> Result<(), String> {
        if !self.was_online {
            self.was_online = matches!(timeout(time_limit * 2, mesh.wait_online()).await, Ok(Ok(())));
        }
        match self.stored {
            Some(copies) => published
                .stored_within(copies, time_limit)
                .await
                .map_err(|error| format!("--stored {copies}: {error}")),
            None => match timeout(time_limit, published.committed()).await {
                Ok(Ok(())) => Ok(()),
                Ok(Err(error @ CommitError::Forbidden)) => Err(error.to_string()),
                Ok(Err(_)) | Err(_) => match archive_failure(mesh, published).await {
                    Some(failure) => Err(format!("the only archive cannot store the message: {failure}")),
                    None => Err(unacknowledged(time_limit)),
                },
            },
        }
    }

    /// Resolves with an error message if an outstanding message is not acknowledged within `time_limit`.
    /// Never resolves if all are acknowledged. Cancel safe.
    async fn stalled(&mut self, mesh: &Mesh, time_limit: Duration) -> String {
        while let Some((_, oldest)) = self.outstanding.front().cloned() {
            if let Err(why) = self.await_ack(mesh, &oldest, time_limit).await {
                return why;
            }
            self.settle();
        }
        // Everything is committed: the publisher only waits for a slow member.
        std::future::pending().await
    }

    /// Moves acknowledged messages from `outstanding` to the committed count.
    fn settle(&mut self) {
        while self.outstanding.front().is_some_and(|(_, published)| is_acknowledged(published, self.stored)) {
            self.outstanding.pop_front();
            self.committed += 1;
        }
    }

    /// Returns the number of messages that were neither refused nor acknowledged. That includes one whose publish was
    /// interrupted, which the node may have accepted.
    const fn unacknowledged(&self) -> u64 {
        self.read.saturating_sub(self.committed + self.sent + self.refused_count)
    }

    fn report(self, why: Option<String>, lane: Lane) -> Result<(), Failure> {
        if self.cut_off > 0 {
            let why = why.map_or_default(|why| format!("{why}\n  "));
            let (lost, read) = (self.cut_off, count(self.read));
            return Err(Failure::runtime(format!(
                "{why}{lost} of {read} not acknowledged: they may have arrived"
            )));
        }
        // Count from `read`, because the last message read may not have been published yet.
        let open = self.read.saturating_sub(self.committed + self.sent);
        // The last acknowledgement may arrive while leaving. Reporting a failure then would make the user
        // publish duplicates.
        let is_done = self.has_all && self.committed > 0 && open == 0 && !self.delivered;
        let why = why.filter(|_| !is_done);
        if why.is_none() && self.read == 0 {
            return say("published nothing: the input was empty");
        }
        if why.is_none() && open == 0 {
            let published = count(self.committed);
            if let Some(reached) = self.reached {
                let text = format!("published {published}: {reached} members");
                return if reached.is_everybody() { say(&text) } else { Err(Failure::runtime(text)) };
            }
            return say(&match lane {
                Lane::Reliable => match self.stored {
                    Some(1) => format!("published {published}: all stored by an archive"),
                    Some(copies) => format!("published {published}: all stored by {copies} archives"),
                    None => format!("published {published}: all acknowledged by a neighbor"),
                },
                Lane::Local(_) | Lane::Volatile => format!("sent {}: best effort", count(self.sent)),
            });
        }
        let (read, may) = (count(self.read), if self.was_online { ": they may have arrived" } else { "" });
        let mut text = match (self.refused_count, self.unacknowledged()) {
            (0, 0) if lane == Lane::Reliable => format!("{read} published and acknowledged"),
            (0, 0) => format!("{} sent", count(self.sent)),
            (_, 0) => format!("{open} of {read} not published"),
            (0, _) => format!("{open} of {read} not acknowledged{may}"),
            _ => format!("{open} of {read} not published or not acknowledged"),
        };
        if !self.has_all {
            text += "; the rest of the input was not read";
        }
        if let Some(why) = why {
            text = format!("{why}\n  {text}");
        }
        let lost = self.outstanding.iter().map(|(line, _)| format!("\n  message {line}: not acknowledged"));
        let refused = self.refused.iter().map(|(line, why)| format!("\n  message {line}: {why}"));
        text.extend(refused.chain(lost).take(NAMED_MAX));
        let named = NAMED_MAX.min(self.refused.len() + self.outstanding.len()) as u64;
        if named == 0 && open > 0 {
            let place = if self.has_outbox { "in the outbox" } else { "published" };
            text += &format!("\n  message {}: interrupted, and may be {place}", self.read);
        } else if open > named {
            text += &format!("\n  and {} more", open - named);
        }
        Err(Failure::runtime(text))
    }
}

/// Flushes and leaves, because a standalone node commits messages before they have left it. Returns the number of those
/// that neither a neighbor nor its store is known to have.
async fn leave_standalone(mesh: &Mesh, limit: Duration, stop: &mut Stop) -> u64 {
    let left = tokio::select! {
        left = mesh.flush_and_leave(limit) => left,
        () = stop.requested() => mesh.flush_and_leave(Duration::ZERO).await,
    };
    left.err().filter(|error| !error.is_stored).map_or(0, |error| error.uncommitted)
}

/// Returns whether a message is already acknowledged. If `stored` is set, that many archives must have stored
/// the message. Otherwise the message must be committed.
fn is_acknowledged(published: &Published, stored: Option<usize>) -> bool {
    let mut context = Context::from_waker(Waker::noop());
    // Unconstrained, because tokio's cooperative budget would make the 129th poll return `Pending`.
    let acknowledged = tokio::task::unconstrained(async {
        match stored {
            Some(copies) => published.stored(copies).await.is_ok(),
            None => published.committed().await.is_ok(),
        }
    });
    pin!(acknowledged).poll(&mut context) == Poll::Ready(true)
}

fn count(number: u64) -> String {
    format!("{number} {}", if number == 1 { "message" } else { "messages" })
}
