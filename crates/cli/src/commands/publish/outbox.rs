//! The `publish --outbox` mode, which writes each message to an on-disk outbox before sending it. The message
//! is then durable even if no member is reachable.

use std::time::Duration;

use peerchannel::{Channel, Events, Mesh, MeshEvent, Published};
use tokio::time::{Instant, sleep, timeout};

use super::{Lane, Source, TOO_LARGE_HINT, Template, Turns, count, is_acknowledged, publish};
use crate::failure::Failure;
use crate::input::InputLine;
use crate::output::say;
use crate::session;
use crate::signals::Stop;
use crate::watch::watch_quietly;

/// Time that a pending write to the outbox gets to finish after a shutdown signal.
///
/// The write stores its message even if the command stops waiting for it. The command therefore waits, so
/// that it can count the message as accepted.
const STOP_GRACE: Duration = Duration::from_secs(1);

/// Interval at which the size of the outbox is checked.
const DRAIN_POLL: Duration = Duration::from_millis(100);

/// Time without progress after which the outbox is taken to wait for a member that is down (a guess).
const STALL_TIME: Duration = Duration::from_secs(1);

/// Publishes the input to the outbox, then sends the stored messages until the outbox is empty or stops
/// shrinking. `flag` is the option that named the folder.
pub(super) async fn run(
    mesh: &Mesh,
    channel: &Channel,
    input: (Source, &Template),
    (time_limit, turns): (Duration, &Turns),
    flag: &str,
    mut stop: Stop,
) -> Result<(), Failure> {
    let (events, mut later_events) = (mesh.events(), mesh.events());
    let (inherited, mut accepted) = (waiting(mesh).await?, 0);
    let is_keyed = !input.1.key.is_empty();
    let mut stop_input = stop.clone();
    let work = async {
        let last = accept(channel, input, (time_limit, &mut stop_input), &mut accepted).await?;
        let drain = Drain { mesh, time_limit, others: Some((inherited, turns)) };
        let is_drained = drain.run(last.as_ref()).await?;
        let Some(value) = last.filter(|_| is_drained && is_keyed) else { return Ok(is_drained) };
        // A value that lost to an earlier one goes through the outbox again.
        if !matches!(timeout(time_limit, value.committed()).await, Ok(Ok(()))) {
            return Err(Failure::runtime(format!(
                "no member confirmed the value's date within {time_limit:?}"
            )));
        }
        drain.run(Some(&value)).await
    };
    let result = tokio::select! {
        result = work => result,
        () = async { stop.requested().await; sleep(STOP_GRACE).await } => Err(Failure::runtime("stopped")),
        failure = watch_quietly(mesh, events, None) => Err(failure),
    };
    let left = waiting(mesh).await;
    let awaited = awaited(mesh);
    session::leave(mesh).await;
    let later_events: Vec<_> = std::iter::from_fn(|| later_events.try_next()).collect();
    let result = result.and_then(|is_drained| check_intact(&later_events).map(|()| is_drained));
    let result = result.and_then(|is_drained| check_permitted(&later_events, flag).map(|()| is_drained));
    let failure = later_events.into_iter().find_map(|event| match event {
        MeshEvent::StoreFailed { error } => Some(error),
        MeshEvent::Overloaded("outbox") => {
            Some("the outbox was full, so messages were sent without it".to_owned())
        }
        _ => None,
    });
    let published = count(accepted);
    match (result, left) {
        (Ok(true), Ok(0)) if inherited == 0 && accepted == 0 => {
            say("published nothing: the input and the outbox were empty")
        }
        (Ok(true), Ok(0)) if inherited == 0 => {
            say(&format!("published {published}: all acknowledged by a neighbor"))
        }
        (Ok(true), Ok(0)) => say(&format!(
            "published {published} and {inherited} from the outbox: all acknowledged by a neighbor"
        )),
        (Ok(is_drained), Ok(left)) => match failure {
            Some(error) if accepted > 0 => {
                Err(Failure::runtime(format!("{error}\n  {published} accepted, of which some may be lost")))
            }
            // With no input, no new message can be lost.
            Some(error) if is_drained => say(&format!(
                "sent the outbox, but could not record that: {error}\n  it still holds {left}, so repair this \
                 before the next run"
            )),
            Some(error) => {
                Err(Failure::runtime(format!("{error}\n  the outbox still holds {left}{awaited}")))
            }
            None => say(&format!(
                "accepted {published}; the outbox holds {left}, which the next run with this {flag} sends{awaited}"
            )),
        },
        (Err(failure), _) | (_, Err(failure)) => Err(Failure::runtime(format!(
            "{failure}\n  {published} accepted: the outbox keeps what was not acknowledged"
        ))),
    }
}

/// Sends the messages of earlier runs, and fails unless all of them are acknowledged.
pub(super) async fn send_all(
    mesh: &Mesh,
    mut events: Events,
    time_limit: Duration,
    flag: &str,
) -> Result<(), Failure> {
    let is_drained = Drain { mesh, time_limit, others: None }.run(None).await?;
    let events: Vec<_> = std::iter::from_fn(|| events.try_next()).collect();
    check_intact(&events)?;
    check_permitted(&events, flag)?;
    if !is_drained {
        return Err(Failure::runtime(format!("the outbox has not shrunk for {time_limit:?}")));
    }
    match waiting(mesh).await? {
        0 => Ok(()),
        _ => Err(Failure::runtime("this run cannot send all messages of the outbox")),
    }
}

/// Publishes the input and returns the last accepted message. Stops at the first rejected message, so that
/// the accepted messages are a prefix of the input.
async fn accept(
    channel: &Channel,
    (mut source, template): (Source, &Template),
    (time_limit, stop): (Duration, &mut Stop),
    accepted: &mut u64,
) -> Result<Option<Published>, Failure> {
    let mut last = None;
    while let Some(line) = tokio::select! {
        biased;
        () = stop.requested() => return Err(Failure::runtime("stopped")),
        line = source.next() => line,
    } {
        let result = match line {
            InputLine::Bytes(payload) => {
                publish(channel, (*accepted + 1, payload), (Lane::Reliable, template), time_limit)
                    .await
                    .map_err(|error| error.to_string())
            }
            InputLine::TooLong => Err(format!("longer than {} bytes: {TOO_LARGE_HINT}", source.limit())),
            InputLine::Failed(why) => Err(format!("stdin cannot be read: {why}")),
        };
        last = result.map_err(|why| Failure::runtime(format!("message {}: {why}", *accepted + 1)))?;
        *accepted += 1;
    }
    Ok(last)
}

/// Fails if the outbox has messages from an earlier run that this member may not publish.
fn check_permitted(events: &[MeshEvent], flag: &str) -> Result<(), Failure> {
    if !events.contains(&MeshEvent::Overloaded("rights for the outbox")) {
        return Ok(());
    }
    Err(Failure::runtime(format!(
        "this member may not publish some messages of an earlier run: use this {flag} with the member that queued them, \
         or have its rights restored with `peerchannel set-rights MESH NAME`"
    )))
}

/// Fails if `events` report store damage, which may have destroyed messages from an earlier run.
fn check_intact(events: &[MeshEvent]) -> Result<(), Failure> {
    let is_damage =
        |event: &&MeshEvent| matches!(event, MeshEvent::StoreDamaged { damage, .. } if damage.bytes > 0);
    events
        .iter()
        .find(is_damage)
        .map_or(Ok(()), |event| Err(Failure::runtime(format!("{event}; earlier messages may be lost"))))
}

/// The wait for the outbox to empty.
pub(super) struct Drain<'a> {
    pub(super) mesh: &'a Mesh,
    pub(super) time_limit: Duration,
    /// If the run may leave messages to a later one: the number that it found, and the runs that wait.
    pub(super) others: Option<(u64, &'a Turns)>,
}

impl Drain<'_> {
    /// Waits until the outbox is empty or has not shrunk for the time limit, or until waiting is of no use to the
    /// run whose last message is `own`. Returns whether it was emptied.
    pub(super) async fn run(&self, own: Option<&Published>) -> Result<bool, Failure> {
        let mut before = waiting(self.mesh).await?;
        let mut shrank = Instant::now();
        let mut flushed = std::pin::pin!(self.mesh.flush_outbox());
        while timeout(DRAIN_POLL.min(self.time_limit), &mut flushed).await.is_err() {
            let left = waiting(self.mesh).await?;
            if left < std::mem::replace(&mut before, left) {
                shrank = Instant::now();
            }
            if shrank.elapsed() >= self.time_limit {
                return Ok(false);
            }
            let Some((inherited, turns)) = self.others else { continue };
            let is_sent = left <= inherited && own.is_some_and(|own| is_acknowledged(own, None));
            let is_stalled = shrank.elapsed() >= STALL_TIME;
            if is_sent && is_stalled && !self.mesh.awaited_archives().is_empty() {
                return Ok(false);
            }
            if (is_stalled || !self.mesh.is_online()) && turns.is_another_waiting() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns one line of text for each archive whose confirmation the outbox is still waiting for.
pub(super) fn awaited(mesh: &Mesh) -> String {
    let line =
        |id| format!("\n  it waits for the archive {id}; if that is retired, add --forget-archive {id}");
    mesh.awaited_archives().into_iter().map(line).collect::<Vec<_>>().concat()
}

pub(super) async fn waiting(mesh: &Mesh) -> Result<u64, Failure> {
    let usage = mesh.store_usage().await.map_err(|error| Failure::runtime(error.to_string()))?;
    Ok(usage.map_or(0, |usage| usage.outbox_messages))
}
