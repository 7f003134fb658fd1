//! `subscribe`: messages on stdout as they come.

mod place;

use std::time::Duration;

use peerchannel::{Channels, History, Incoming, IncompleteReason, Mesh, Subscription};

use self::place::Place;
use crate::args::{Settings, SubscribeArgs};
use crate::failure::Failure;
use crate::json::Line;
use crate::losses::{LAST_LINES, Losses};
use crate::output::{Closed, Lines, tell};
use crate::printable::printable;
use crate::session;
use crate::signals::Stop;
use crate::watch::{nobody_text, watch};

/// Four times what members keep by default. Half of it is for the history, in which a message of 256 bytes
/// counts twice its size; and there are as many items as fit into the bytes.
const WITH_HISTORY: [&str; 2] = ["subscription_bytes=268435456", "subscription_items=1048576"];

/// Prints until the count, the time or a signal ends it.
pub(super) async fn run(args: SubscribeArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let channels = match (args.pattern, args.channel.as_deref()) {
        (Some(pattern), _) => Channels::Matching(pattern),
        (None, Some("*") | None) if args.history.is_some() || args.latest || args.cursor.is_some() => {
            let text = "--history, --latest and --cursor are for one channel or a pattern: name it instead of \
                        --channel '*', or use --match '#'";
            return Err(Failure::usage(text));
        }
        (None, Some("*") | None) => Channels::All,
        (None, Some(name)) => {
            session::warn_of_pattern(name, "use --match for wildcards");
            Channels::One(session::channel_name(name)?)
        }
    };
    let read = |file| Place::read(file, &session::mesh_name(args.mesh.as_deref(), &args.options)?, &channels);
    let place = args.cursor.map(read).transpose()?;
    let mut options = args.options;
    if args.history.is_some() || args.latest || place.is_some() {
        options = settings.complete(options);
        // What the user says comes later, and counts.
        options.tuning.splice(0..0, WITH_HISTORY.into_iter().flat_map(str::parse));
    }
    let Some(mesh) = session::join(args.mesh.as_deref(), options, settings, &mut stop).await? else {
        return args.count.map_or(Ok(()), |count| Err(interrupted(0, count)));
    };
    let history = args.history.map(History::Last).or(args.latest.then_some(History::Latest));
    let subscription = begin(&mesh, &channels, history, place.as_ref()).await?;
    let (lines, written) = Lines::stdout();
    let mut printer = Printer {
        lines: lines.clone(),
        json: args.json,
        all: !matches!(channels, Channels::One(_)),
        printed: 0,
        subscription,
        place,
        unwritten: None,
        count: args.count,
        losses: Losses::default(),
    };
    let (mut timed_out, mut stopped, mut refused) = (false, false, None);
    let work = async {
        tokio::select! {
            read = printer.print() => read?,
            () = after(&mesh, args.timeout) => timed_out = true,
        }
        printer.finish().await
    };
    let mut read = tokio::select! {
        read = work => read,
        () = stop.requested() => { stopped = true; Ok(()) }
        failure = watch(&mesh, mesh.events(), None) => { refused = Some(failure); Ok(()) }
        () = lines.closed() => Err(Ended::Closed),
    };
    if stopped {
        match tokio::time::timeout(LAST_LINES, printer.finish()).await {
            Ok(finished) => read = finished,
            // With a cursor, the next run prints the rest.
            Err(_) if printer.place.is_some() => {}
            Err(_) => printer.losses.note_unprinted(),
        }
    }
    let (printed, complete) = (printer.printed, printer.losses.verdict());
    drop((lines, printer));
    // The node also commits what arrives after --count or --timeout.
    let printed_all = mesh.stats().await.is_ok_and(|stats| stats.mesh.delivered <= printed);
    session::leave_as_consumer(&mesh, |other| printed_all && channels.contains(other)).await;
    let written = written.wait().await;
    if let Some(failure) = refused {
        return Err(failure);
    }
    written?;
    match (args.count, read) {
        // As `head` does it: the reader has enough.
        (_, Err(Ended::Closed)) => complete,
        (_, Err(Ended::Place(failure))) => Err(failure),
        (Some(count), Ok(())) if timed_out && printed < count => Err(Failure::runtime(format!(
            "{printed} of {count} messages came within {:?}",
            args.timeout.unwrap_or_default()
        ))),
        (Some(count), Ok(())) if stopped && printed < count => Err(interrupted(printed, count)),
        _ => complete,
    }
}

fn interrupted(printed: u64, count: u64) -> Failure {
    Failure::runtime(format!("interrupted: {printed} of {count} messages came"))
}

/// Subscribes from where it was asked for.
async fn begin(
    mesh: &Mesh,
    channels: &Channels,
    history: Option<History>,
    place: Option<&Place>,
) -> Result<Subscription, Failure> {
    let subscription = match channels {
        Channels::All => mesh.subscribe_all(),
        Channels::Matching(pattern) => {
            mesh.subscribe_matching(pattern.as_str()).map_err(|error| Failure::usage(error.to_string()))?
        }
        Channels::One(channel) => mesh.channel(channel.as_str()).subscribe(),
    }
    .lossless();
    let history = match (place.and_then(Place::cursor), history) {
        (Some(cursor), _) => History::From(cursor),
        (None, Some(history)) => history,
        // Only one that begins with history has a place to keep.
        (None, None) if place.is_some() => History::Last(0),
        (None, None) => return Ok(subscription),
    };
    subscription.history(history).await.map_err(|error| Failure::runtime(error.to_string()))
}

/// Resolves when the time is up. A mesh that was never found is not to be taken for a silent one.
async fn after(mesh: &Mesh, time: Option<Duration>) {
    let Some(time) = time else { return std::future::pending().await };
    let (found, ()) = tokio::join!(tokio::time::timeout(time, mesh.wait_online()), tokio::time::sleep(time));
    if found.is_err() {
        tell(&format!("note: {}", nobody_text(mesh, time).await));
    }
}

/// Why nothing more is printed.
enum Ended {
    /// Nobody reads.
    Closed,
    /// The place cannot be kept.
    Place(Failure),
}

impl From<Closed> for Ended {
    fn from(_: Closed) -> Self {
        Self::Closed
    }
}

struct Printer {
    lines: Lines,
    json: bool,
    all: bool,
    printed: u64,
    subscription: Subscription,
    place: Option<Place>,
    // Taken from the subscription and not yet given to stdout.
    unwritten: Option<String>,
    count: Option<u64>,
    losses: Losses,
}

impl Printer {
    /// Prints until the count is reached or the subscription ends. Cancel safe.
    async fn print(&mut self) -> Result<(), Ended> {
        loop {
            if let Some(text) = &self.unwritten {
                self.lines.line(text.clone()).await?;
                self.unwritten = None;
            }
            if self.count.is_some_and(|count| self.printed >= count) {
                return Ok(());
            }
            let Some(incoming) = self.next().await? else { return Ok(()) };
            // The next run goes on from the cursor.
            if self.place.is_some()
                && matches!(&incoming, Incoming::Incomplete(report) if report.reason == IncompleteReason::HistoryInterrupted)
            {
                continue;
            }
            self.printed += u64::from(matches!(incoming, Incoming::Message(_)));
            self.losses.note(&incoming);
            self.unwritten = Some(self.text(incoming));
        }
    }

    /// The next item. Meanwhile the place is kept when that is due.
    async fn next(&mut self) -> Result<Option<Incoming>, Ended> {
        if let Some(place) = &mut self.place {
            let due = place.due();
            if due.elapsed().is_zero()
                && let Ok(incoming) = tokio::time::timeout_at(due, self.subscription.next()).await
            {
                return Ok(incoming);
            }
            self.keep_place().await?;
        }
        Ok(self.subscription.next().await)
    }

    /// Keeps the place of what was written, not of what only waits to be.
    async fn keep_place(&mut self) -> Result<(), Ended> {
        let (Some(place), Some(cursor)) = (&mut self.place, self.subscription.cursor()) else {
            return Ok(());
        };
        self.lines.flushed().await?;
        place.keep(cursor).await.map_err(Ended::Place)
    }

    /// Writes everything received so far, however long the reader takes, and keeps the place.
    async fn finish(&mut self) -> Result<(), Ended> {
        self.subscription.close();
        self.print().await?;
        self.lines.flushed().await?;
        self.keep_place().await
    }

    fn text(&self, incoming: Incoming) -> String {
        if self.json {
            return Line::from_incoming(incoming).text();
        }
        let Incoming::Message(message) = &incoming else { return incoming.to_string() };
        let channel = self.all.then(|| printable(message.channel.as_str()));
        let key = (!message.key.is_empty()).then(|| printable(&message.key_text()));
        let about: Vec<String> = channel.into_iter().chain(key).collect();
        if about.is_empty() { incoming.to_string() } else { format!("[{}] {message}", about.join(" ")) }
    }
}
