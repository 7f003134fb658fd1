//! Getting an object from several members at once.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use peerchannel::{Channel, MemberStream, NodeId};
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep_until, timeout};

use crate::bits::Bits;
use crate::frames::{self, Say};
use crate::object::{Object, Rejected};
use crate::offer::Receipt;
use crate::refusal::Refusal;
use crate::stall::no_answer;

/// Members that an object is fetched from at a time.
const SOURCES_MAX: usize = 4;

/// Pieces asked of one member ahead: 1 MiB, and on a long path what arrives in two round trips, up to 8 MiB.
const AHEAD_MIN: usize = 4;
const AHEAD_MAX: usize = 32;

/// How long one that was asked for a piece may take (a guess: 256 KiB at 10 KiB/s).
const PATIENCE: Duration = Duration::from_secs(30);

/// How long one is kept that has nothing new: others may have.
const IDLE: Duration = Duration::from_secs(5);

/// An object of which nothing comes for so long is given up: nobody may have it.
const STALLED: Duration = Duration::from_secs(600);

/// How long it may take to tell all sources that they are needed no more.
const TOLD_WITHIN: Duration = Duration::from_secs(2);

/// Pause before a member that was busy or lost is asked again; doubles.
const PAUSE: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// How one member was as a source.
enum Ended {
    /// It gave what it had.
    Well,
    /// It has too much to do, or could not be reached.
    Busy,
    /// What it sent was not what it should be: it is not asked again.
    Forger,
    /// This machine cannot write.
    Failed(io::Error),
}

/// Opens streams to sources, and notes why that failed.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) channel: Channel,
    pub(crate) cause: watch::Sender<Option<String>>,
}

/// Sizes the requests in flight to the bandwidth-delay product of one source.
struct Pipeline {
    rtt: Duration,
    /// When the pieces of the last two round trips arrived.
    arrivals: VecDeque<Instant>,
}

impl Pipeline {
    fn note_piece(&mut self, now: Instant) {
        self.arrivals.retain(|arrival| now - *arrival < 2 * self.rtt);
        if self.arrivals.len() < AHEAD_MAX - AHEAD_MIN {
            self.arrivals.push_back(now);
        }
    }

    fn depth(&self) -> usize {
        AHEAD_MIN + self.arrivals.len().saturating_sub(1)
    }
}

/// A member that was asked.
struct Known {
    again: Instant,
    pause: Duration,
}

/// The open streams to the sources of a complete object. Dropping them confirms nothing.
pub(crate) struct Sources {
    tasks: JoinSet<(NodeId, Ended)>,
    stored: watch::Sender<Option<Receipt>>,
}

/// Holds the receipt once the file has its final name.
type Stored = watch::Receiver<Option<Receipt>>;

impl Sources {
    /// Sends the receipt to each source, and on the streams of further offers of the same file.
    pub(crate) async fn confirm(mut self, receipt: Receipt, pieces: u64, others: Vec<MemberStream>) {
        for stream in others {
            let (member, confirmed) = (stream.member(), confirm(stream, pieces, receipt.clone()));
            self.tasks.spawn(async move {
                confirmed.await;
                (member, Ended::Well)
            });
        }
        self.stored.send_replace(Some(receipt));
        // A source that does not listen holds nothing up.
        let told = async { while self.tasks.join_next().await.is_some() {} };
        let _ = timeout(TOLD_WITHIN, told).await;
    }
}

/// Answers a direct offer of a file that is stored already. If that fails, the sender offers it again.
pub(crate) async fn confirm(stream: MemberStream, pieces: u64, receipt: Receipt) {
    answer(stream, Say::Pieces(Bits::all(pieces).to_bytes()), receipt).await;
}

/// Answers a direct offer that will not be stored.
pub(crate) async fn decline(stream: MemberStream, refusal: Refusal) {
    answer(stream, Say::Declines(refusal.into()), Receipt::default()).await;
}

async fn answer(mut stream: MemberStream, say: Say, receipt: Receipt) {
    let told = async {
        frames::write_with_receipt(&mut stream, say, receipt).await?;
        // The sender ends the stream when it has the answer.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    let _ = timeout(IDLE, told).await;
}

/// Fetches until everything is here. `holders` may grow meanwhile; `first` is a stream that its
/// holder opened.
///
/// # Errors
/// The disk's; other members' failures only cost time.
pub(crate) async fn fetch(
    object: Arc<Object>,
    dialer: Dialer,
    mut holders: watch::Receiver<Vec<NodeId>>,
    first: Option<MemberStream>,
) -> io::Result<Sources> {
    let stored = watch::Sender::new(None);
    let mut here = object.here.subscribe();
    let mut sources: JoinSet<(NodeId, Ended)> = JoinSet::new();
    let mut busy: Vec<NodeId> = Vec::new();
    let mut known: BTreeMap<NodeId, Known> = BTreeMap::new();
    if let Some(stream) = first {
        busy.push(stream.member());
        sources.spawn(from(object.clone(), stream, stored.subscribe()));
    }
    let (mut count, mut moved) = (0, Instant::now());
    while !object.is_complete() {
        let now = Instant::now();
        if object.here.borrow().count() > count {
            (count, moved) = (object.here.borrow().count(), now);
        } else if now > moved + STALLED {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "no data was received for ten minutes"));
        }
        let mut waiting = None;
        for holder in holders
            .borrow_and_update()
            .iter()
            .filter(|holder| !busy.contains(holder))
            .copied()
            .collect::<Vec<_>>()
        {
            let again = known.get(&holder).map_or(now, |known| known.again);
            if again > now {
                waiting = Some(waiting.map_or(again, |soonest: Instant| soonest.min(again)));
            } else if busy.len() < SOURCES_MAX {
                busy.push(holder);
                sources.spawn(dial(object.clone(), dialer.clone(), holder, stored.subscribe()));
            }
        }
        let wake = waiting.unwrap_or(now + PAUSE_MAX);
        tokio::select! {
            Some(ended) = sources.join_next() => {
                let Ok((holder, ended)) = ended else { continue };
                busy.retain(|other| *other != holder);
                let pause = known.get(&holder).map_or(PAUSE, |known| (known.pause * 2).min(PAUSE_MAX));
                let (again, pause) = match ended {
                    Ended::Well => (now + PAUSE, PAUSE),
                    Ended::Busy => (now + pause.mul_f64(rand::random_range(0.5..1.5)), pause),
                    Ended::Forger => {
                        tracing::warn!(member = %holder.short(), "the member sent corrupt data and is not asked again");
                        (now + Duration::from_secs(86_400), PAUSE_MAX)
                    }
                    Ended::Failed(error) => return Err(error),
                };
                known.insert(holder, Known { again, pause });
            }
            _ = here.changed() => {}
            Ok(()) = holders.changed() => {}
            () = sleep_until(wake) => {}
        }
    }
    Ok(Sources { tasks: sources, stored })
}

async fn dial(object: Arc<Object>, dialer: Dialer, holder: NodeId, stored: Stored) -> (NodeId, Ended) {
    // A dial with introductions may outlast the time after which a stall is reported.
    dialer.cause.send_modify(|cause| _ = cause.get_or_insert_with(|| no_answer(holder)));
    let mut stream = match dialer.channel.open_stream(holder).await {
        Ok(stream) => stream,
        Err(error) => {
            dialer.cause.send_replace(Some(format!("{}: {error}", holder.short())));
            return (holder, Ended::Busy);
        }
    };
    dialer.cause.send_replace(None);
    let asked = timeout(PATIENCE, frames::write(&mut stream, Say::Fetch(object.info.key().to_vec().into())));
    if !matches!(asked.await, Ok(Ok(()))) {
        return (holder, Ended::Busy);
    }
    from(object, stream, stored).await
}

/// Fetches what one member has, until there is nothing left to ask it for.
async fn from(object: Arc<Object>, stream: MemberStream, stored: Stored) -> (NodeId, Ended) {
    let holder = stream.member();
    let mut asked = Vec::new();
    let ended = take(&object, stream, &mut asked, stored).await;
    for index in asked {
        object.give_up(index);
    }
    (holder, ended.unwrap_or(Ended::Busy))
}

async fn take(
    object: &Arc<Object>,
    stream: MemberStream,
    asked: &mut Vec<u64>,
    mut stored: Stored,
) -> io::Result<Ended> {
    let mut pipeline = Pipeline { rtt: stream.rtt(), arrivals: VecDeque::new() };
    let (mut reading, mut writing) = tokio::io::split(stream);
    let mut here = object.here.subscribe();
    let mut theirs = match timeout(PATIENCE, frames::read(&mut reading)).await?? {
        Some(Say::Pieces(pieces)) => Bits::from_bytes(&pieces, object.info.pieces()),
        _ => return Ok(Ended::Busy),
    };
    // Of the last piece, or of the first question after it.
    let mut since = Instant::now();
    let mut next = Box::pin(next(&mut reading));
    loop {
        while asked.len() < pipeline.depth()
            && let Some(index) = object.ask(&theirs)
        {
            if asked.is_empty() {
                since = Instant::now();
            }
            asked.push(index);
            timeout(PATIENCE, frames::write(&mut writing, Say::Want(index))).await??;
        }
        if object.is_complete() {
            // A direct sender reports this frame as delivery, so it must wait for the rename.
            let receipt = stored.wait_for(Option::is_some).await.ok().and_then(|receipt| receipt.clone());
            let Some(receipt) = receipt else { return Ok(Ended::Well) };
            let all = object.here.borrow().to_bytes();
            frames::write_with_receipt(&mut writing, Say::Pieces(all), receipt).await?;
            // It ends the stream when it has that.
            let (said, reading) = next.await;
            let mut said = said?;
            while said.is_some() {
                said = frames::read(reading).await?;
            }
            return Ok(Ended::Well);
        }
        let until = since + if asked.is_empty() { IDLE } else { PATIENCE };
        tokio::select! {
            said = &mut next => {
                let (said, reading) = said;
                match said? {
                    Some(Say::Have(index)) => _ = theirs.insert(index),
                    Some(Say::Piece(piece)) => {
                        let Some(place) = asked.iter().position(|index| *index == piece.index) else {
                            return Ok(Ended::Forger);
                        };
                        let object = object.clone();
                        let written = spawn_blocking(move || object.write(piece.index, &piece.encoded));
                        match written.await? {
                            Ok(()) => {
                                asked.swap_remove(place);
                                since = Instant::now();
                                pipeline.note_piece(since);
                            }
                            Err(Rejected::Forged) => return Ok(Ended::Forger),
                            Err(Rejected::Io(error)) => return Ok(Ended::Failed(error)),
                        }
                    }
                    _ => return Ok(Ended::Busy),
                }
                next = Box::pin(self::next(reading));
            }
            // A piece that another did not send may be asked of this one.
            _ = here.changed() => {}
            () = sleep_until(until) => return Ok(Ended::Busy),
        }
    }
}

type Reading = tokio::io::ReadHalf<MemberStream>;

async fn next(reading: &mut Reading) -> (io::Result<Option<Say>>, &mut Reading) {
    (frames::read(reading).await, reading)
}
