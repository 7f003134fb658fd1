//! Parallel download of one object from several members.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel::{Channel, MemberStream, NodeId};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::bits::Bits;
use crate::frames::{self, FrameBody};
use crate::object::{Object, Rejected};
use crate::offer::Receipt;
use crate::picker::Picker;
use crate::refusal::Refusal;
use crate::stall::no_answer;

/// Maximum number of members from which one object is fetched concurrently.
const SOURCES_MAX: usize = 4;

/// Bounds on the number of piece requests in flight to one member. With a single one, its line would be idle for a
/// round trip after each piece. The maximum corresponds to 8 MiB.
const AHEAD_MIN: usize = 2;
const AHEAD_MAX: usize = 32;

/// Time for which a member has requests queued, besides two round trips. It covers reading and verifying a piece.
///
/// A longer queue would delay the member's announcements, which share the stream with its pieces, and would keep
/// pieces from faster sources.
const QUEUE_TIME: Duration = Duration::from_millis(200);

/// Timeout for a source to send a requested piece (a guess: 256 KiB at 10 KiB/s).
const PIECE_TIMEOUT: Duration = Duration::from_secs(30);

/// Idle timeout for a download source (a member that serves the object) that has none of the missing pieces.
/// After the timeout, this node disconnects from the source so that it can try another one.
const IDLE: Duration = Duration::from_secs(5);

/// Timeout after which a download fails if no new piece has arrived. After such a long stall, the object may
/// no longer be available from any member.
const STALLED: Duration = Duration::from_secs(600);

/// Timeout for confirming a completed download to all of its sources.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(2);

/// Initial backoff before retrying a busy or unreachable source. It doubles with each retry, up to
/// `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(15);

/// The outcome of fetching from one source.
enum Ended {
    /// The source sent the pieces that it had.
    Done,
    /// The source is overloaded or unreachable.
    Busy,
    /// The source sent a corrupt or unrequested piece, and is not asked again.
    Forger,
    /// A local write failed.
    Failed(io::Error),
}

/// Opens streams to sources, and records the cause of the last failure.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) channel: Channel,
    pub(crate) cause: watch::Sender<Option<String>>,
}

/// What the tasks of a download's sources share.
#[derive(Clone)]
struct Download {
    object: Arc<Object>,
    picker: Arc<Mutex<Picker>>,
    stored: Stored,
}

impl Download {
    fn picker(&self) -> MutexGuard<'_, Picker> {
        self.picker.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The number of piece requests to keep in flight to one member: as many as it has delivered within the `horizon`.
struct Pipeline {
    horizon: Duration,
    arrivals: VecDeque<Instant>,
}

impl Pipeline {
    fn new(rtt: Duration) -> Self {
        Self { horizon: 2 * rtt + QUEUE_TIME, arrivals: VecDeque::new() }
    }

    fn note_piece(&mut self, now: Instant) {
        self.arrivals.retain(|arrival| now - *arrival < self.horizon);
        if self.arrivals.len() == AHEAD_MAX {
            self.arrivals.pop_front();
        }
        self.arrivals.push_back(now);
    }

    fn depth(&self) -> usize {
        self.arrivals.len().max(AHEAD_MIN)
    }
}

/// The retry state of one source.
struct Retry {
    again: Instant,
    backoff: Duration,
}

/// The streams to the sources of a completed download. They stay open so that this node can send each source
/// a receipt. Dropping the value sends no receipt.
pub(crate) struct Sources {
    tasks: JoinSet<(NodeId, Ended)>,
    stored: watch::Sender<Option<Receipt>>,
}

/// Receives the download's receipt once the file has been moved to its final path.
type Stored = watch::Receiver<Option<Receipt>>;

impl Sources {
    /// Sends `receipt` to each member from which the file was fetched, and on each stream in `others`. The
    /// streams in `others` belong to further direct offers of the same file.
    pub(crate) async fn confirm(mut self, receipt: Receipt, pieces: u64, others: Vec<MemberStream>) {
        for stream in others {
            let (member, confirmed) = (stream.member(), confirm(stream, pieces, receipt.clone()));
            self.tasks.spawn(async move {
                confirmed.await;
                (member, Ended::Done)
            });
        }
        self.stored.send_replace(Some(receipt));
        // An unresponsive source must not delay completion.
        let exchange = async { while self.tasks.join_next().await.is_some() {} };
        let _ = timeout(RECEIPT_TIMEOUT, exchange).await;
    }
}

/// Sends a receipt for a direct offer whose file is already stored. If sending fails, the sender repeats the
/// offer.
pub(crate) async fn confirm(stream: MemberStream, pieces: u64, receipt: Receipt) {
    answer(stream, FrameBody::Pieces(Bits::all(pieces).to_bytes()), receipt).await;
}

/// Declines a direct offer.
pub(crate) async fn decline(stream: MemberStream, refusal: Refusal) {
    answer(stream, FrameBody::Declines(refusal.into()), Receipt::default()).await;
}

async fn answer(mut stream: MemberStream, content: FrameBody, receipt: Receipt) {
    let exchange = async {
        frames::write_with_receipt(&mut stream, content, receipt).await?;
        // The sender closes the stream once it has read the answer.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    let _ = timeout(IDLE, exchange).await;
}

/// Fetches pieces until the object is complete. `holders` lists the members to fetch from, and may grow
/// meanwhile. For a direct offer, `first` is the stream that the sender opened.
///
/// # Errors
/// Returns local disk errors, and `TimedOut` if no piece arrives for ten minutes. Failing sources only delay
/// the download.
pub(crate) async fn fetch(
    object: Arc<Object>,
    dialer: Dialer,
    mut holders: watch::Receiver<Vec<NodeId>>,
    first: Option<MemberStream>,
) -> io::Result<Sources> {
    let stored = watch::Sender::new(None);
    let mut here = object.here.subscribe();
    let picker = Arc::new(Mutex::new(Picker::new(here.borrow().clone())));
    let download = Download { object: object.clone(), picker, stored: stored.subscribe() };
    let mut sources: JoinSet<(NodeId, Ended)> = JoinSet::new();
    let mut busy: Vec<NodeId> = Vec::new();
    let mut known: BTreeMap<NodeId, Retry> = BTreeMap::new();
    if let Some(stream) = first {
        busy.push(stream.member());
        sources.spawn(from(download.clone(), stream));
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
                sources.spawn(dial(download.clone(), dialer.clone(), holder));
            }
        }
        let wake = waiting.unwrap_or(now + BACKOFF_MAX);
        tokio::select! {
            Some(ended) = sources.join_next() => {
                let Ok((holder, ended)) = ended else { continue };
                busy.retain(|other| *other != holder);
                let now = Instant::now();
                let backoff = known.get(&holder).map_or(BACKOFF_MIN, |known| (known.backoff * 2).min(BACKOFF_MAX));
                let (again, backoff) = match ended {
                    Ended::Done => (now + BACKOFF_MIN, BACKOFF_MIN),
                    Ended::Busy => (now + backoff.mul_f64(rand::random_range(0.5..1.5)), backoff),
                    Ended::Forger => {
                        tracing::warn!(member = %holder.short(), "the member sent corrupt data and is not asked again");
                        (now + Duration::from_secs(86_400), BACKOFF_MAX)
                    }
                    Ended::Failed(error) => return Err(error),
                };
                known.insert(holder, Retry { again, backoff });
            }
            _ = here.changed() => {}
            Ok(()) = holders.changed() => {}
            () = sleep_until(wake) => {}
        }
    }
    Ok(Sources { tasks: sources, stored })
}

async fn dial(download: Download, dialer: Dialer, holder: NodeId) -> (NodeId, Ended) {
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
    let asked = timeout(
        PIECE_TIMEOUT,
        frames::write(&mut stream, FrameBody::Fetch(download.object.info.key().to_vec().into())),
    );
    if !matches!(asked.await, Ok(Ok(()))) {
        return (holder, Ended::Busy);
    }
    from(download, stream).await
}

/// Fetches pieces from the member at the other end of `stream`, until that member has no piece that this node
/// lacks. Then releases any unanswered piece requests, so that other members can be asked for those pieces.
async fn from(download: Download, stream: MemberStream) -> (NodeId, Ended) {
    let holder = stream.member();
    let mut asked = Vec::new();
    let ended = take(&download, stream, &mut asked).await;
    download.picker().remove_source(holder, &asked);
    // Wake the tasks of the other sources.
    download.object.here.send_modify(|_| ());
    (holder, ended.unwrap_or(Ended::Busy))
}

async fn take(download: &Download, stream: MemberStream, asked: &mut Vec<u64>) -> io::Result<Ended> {
    let object = &download.object;
    let holder = stream.member();
    let mut pipeline = Pipeline::new(stream.rtt());
    let (mut reading, mut writing) = tokio::io::split(stream);
    let mut here = object.here.subscribe();
    let theirs = match timeout(PIECE_TIMEOUT, frames::read(&mut reading)).await?? {
        Some(FrameBody::Pieces(pieces)) => Bits::from_bytes(&pieces, object.info.pieces()),
        _ => return Ok(Ended::Busy),
    };
    download.picker().add_source(holder, theirs);
    // Time of the last piece, or of the first request sent after the pipeline was empty.
    let mut since = Instant::now();
    let mut next = Box::pin(next(&mut reading));
    loop {
        while asked.len() < pipeline.depth() {
            let Some(index) = download.picker().pick(holder) else { break };
            if asked.is_empty() {
                since = Instant::now();
            }
            asked.push(index);
            timeout(PIECE_TIMEOUT, frames::write(&mut writing, FrameBody::Want(index))).await??;
        }
        if object.is_complete() {
            // A direct sender reports this frame as delivery, so it must wait for the rename.
            let mut stored = download.stored.clone();
            let receipt = stored.wait_for(Option::is_some).await.ok().and_then(|receipt| receipt.clone());
            let Some(receipt) = receipt else { return Ok(Ended::Done) };
            let all = object.here.borrow().to_bytes();
            frames::write_with_receipt(&mut writing, FrameBody::Pieces(all), receipt).await?;
            // The source closes the stream once it has the receipt.
            let (frame, reading) = next.await;
            let mut frame = frame?;
            while frame.is_some() {
                frame = frames::read(reading).await?;
            }
            return Ok(Ended::Done);
        }
        let until = since + if asked.is_empty() { IDLE } else { PIECE_TIMEOUT };
        tokio::select! {
            frame = &mut next => {
                let (frame, reading) = frame;
                match frame? {
                    Some(FrameBody::Have(index)) => download.picker().add_piece(holder, index),
                    Some(FrameBody::Piece(piece)) => {
                        let Some(place) = asked.iter().position(|index| *index == piece.index) else {
                            return Ok(Ended::Forger);
                        };
                        let written = object.in_turn(move |object| object.write(piece.index, &piece.encoded));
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
            // A piece that another source failed to send can now be requested from this one.
            _ = here.changed() => {}
            () = sleep_until(until) => return Ok(Ended::Busy),
        }
    }
}

type Reading = tokio::io::ReadHalf<MemberStream>;

async fn next(reading: &mut Reading) -> (io::Result<Option<FrameBody>>, &mut Reading) {
    (frames::read(reading).await, reading)
}

#[cfg(test)]
mod tests {
    use peerchannel::Mesh;

    use super::*;

    #[test]
    fn pipeline_depth_follows_the_rate_of_the_source() {
        let mut pipeline = Pipeline::new(Duration::from_millis(50));
        let mut now = Instant::now();
        assert_eq!(pipeline.depth(), AHEAD_MIN);
        for (interval_ms, depth) in [(100, 3), (1, AHEAD_MAX), (800, AHEAD_MIN)] {
            for _ in 0..100 {
                now += Duration::from_millis(interval_ms);
                pipeline.note_piece(now);
            }
            assert_eq!(pipeline.depth(), depth, "with a piece every {interval_ms} ms");
        }
    }

    #[tokio::test]
    async fn redial_backoff_is_measured_from_the_time_that_the_source_failed() {
        let join =
            |resolver| Mesh::join("fetch").open().listen(([127, 0, 0, 1], 0).into()).resolver(resolver);
        let source = join("none".to_owned()).await.unwrap();
        let mut streams = source.channel("files").streams();
        let receiver = join(format!("static:{}", source.local_address())).await.unwrap();
        receiver.wait_members().await.unwrap();

        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("file"), "content").unwrap();
        let whole = Object::open(&folder.path().join("file")).unwrap().0;
        let inbox = tempfile::tempdir().unwrap();
        let object = Object::prepare(whole.offer(0), inbox.path()).unwrap();
        let dialer = Dialer { channel: receiver.channel("files"), cause: watch::Sender::new(None) };
        let holders = watch::Sender::new(vec![source.node_id()]);
        let fetching = tokio::spawn(fetch(Arc::new(object), dialer, holders.subscribe(), None));

        // The source fails only after the longest first backoff would have ended.
        let stream = streams.next().await.unwrap();
        tokio::time::sleep(2 * BACKOFF_MIN).await;
        let failed = Instant::now();
        drop(stream);
        timeout(PIECE_TIMEOUT, streams.next()).await.unwrap().unwrap();
        assert!(failed.elapsed() >= BACKOFF_MIN / 2, "redialed after {:?}", failed.elapsed());
        fetching.abort();
    }
}
