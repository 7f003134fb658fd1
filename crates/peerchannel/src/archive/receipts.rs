//! Storage confirmations (*receipts*), which show which archives have synced this node's messages to disk.
//!
//! An archive receives messages in the same way as any other member. While a caller waits for a receipt, this
//! node keeps a session open with each archive. The archive reports on that session after every sync. If an
//! archive lacks a message for too long, this node asks it to fetch the message.
//!
//! Archives are counted by store id, so one that restarts under a new identity counts once.

use std::collections::{HashMap, HashSet};
use std::num::NonZeroU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_mesh::Published;
use peerchannel_runtime::time::{Instant, sleep, timeout};
use peerchannel_wire::{
    Channels, Epoch, Listed, NodeId, ReplayEnd, ReplayReply, ReplayRequest, Sequence, SequenceSet, StreamId,
    StreamRange,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tracing::Instrument as _;

use super::writer::Writer;
use crate::host::{Accepted, Archive, Archives, Host};
use crate::replay::{FrameReader, SessionError, connect, write_frames};
use crate::types::{Left, PublishError, StoredError};

/// Maximum number of streams for which one session with an archive requests receipts. It equals the default
/// limit on active streams.
pub(super) const WATCHED_MAX: usize = 16_384;

/// Number of streams from which the table is reset if most of them need no receipt any more. They take a megabyte.
const SETTLED_MAX: usize = 2048;

/// Maximum number of additional node ids in one request by which a publisher asks an archive to fetch its
/// messages. These are the ids that the publisher used before restarts. For each id, the archive sends the
/// publisher one query.
pub(super) const OFFERED_MAX: usize = 256;

/// Maximum number of sequence ranges that this node remembers as stored, for one stream at one archive. Above
/// this limit, the node keeps only the ranges from the archive's latest report.
const RANGES_MAX: usize = 4096;

/// Interval at which a caller that is waiting for a receipt renews its request. Once no caller has done so
/// for [`IDLE`], the sessions with archives are closed.
pub(crate) const REFRESH: Duration = Duration::from_secs(5);
const IDLE: Duration = Duration::from_secs(60);

/// `BACKOFF_MIN` is the initial delay before this node asks an archive to fetch a missing message, and before
/// it reopens a failed session. Both delays grow exponentially up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(4);

/// Timeout for connecting to an archive.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether a message is on an archive's disk.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Custody {
    /// This node's own archive has the message.
    Own,
    Stored(NonZeroU64),
    /// No live archive stores the message's channel.
    NoArchive,
    /// No live archive can fetch the message. This node published it under a previous node id, and all live
    /// archives run an older release, which fetches only the messages of a member's current id.
    Unsupported,
    /// A live archive has reported that it lacks the message, and is able to fetch it from this node.
    Lacking,
    /// No live archive has reported yet whether it has stored the message.
    Pending,
}

#[derive(Default)]
pub(crate) struct Receipts {
    state: Mutex<State>,
    /// Signaled when receipts are requested for a new stream.
    wanted: watch::Sender<()>,
    /// Signaled when an archive reports which messages it has stored.
    reported: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    streams: HashMap<StreamId, Watched>,
    /// The keys of `streams` in insertion order.
    order: Vec<StreamId>,
    asked: Option<Instant>,
    /// For each archive whose receipt session is failing, the text of the last error.
    failures: HashMap<NodeId, String>,
    /// The error of this node's own archive, if its last commit failed.
    own_failure: Option<String>,
}

struct Watched {
    /// The lowest and highest sequence number for which a receipt was requested.
    wanted: (Sequence, Sequence),
    stores: HashMap<NonZeroU64, Held>,
    declined: HashSet<NodeId>,
    /// The archives that cannot confirm messages of this stream. They run an older release, which confirms
    /// only the streams published under this node's current id.
    unsupported: HashSet<NodeId>,
}

#[derive(Default)]
struct Held {
    synced: SequenceSet,
    expired: Sequence,
    /// The archive node that sent the latest report about this store.
    member: Option<NodeId>,
}

/// The parameters of a session in which one archive confirms stored messages to this node.
#[derive(Clone, Copy)]
struct Session {
    own: NodeId,
    archive: NodeId,
    store: NonZeroU64,
    /// Whether the archive can confirm and fetch streams published under other node ids than this node's.
    /// Older releases cannot.
    takes_offers: bool,
}

impl Watched {
    fn first_missing(&self, store: NonZeroU64) -> Option<Sequence> {
        let Some(held) = self.stores.get(&store) else { return Some(self.wanted.0) };
        let from = self.wanted.0.max(held.expired.next());
        let missing = held.synced.run_from(from).filter(|run| run.0 == from).map_or(from, |run| run.1.next());
        (missing <= self.wanted.1).then_some(missing)
    }
}

impl Receipts {
    /// Waits until `wanted` stores have synced a message. This node's own archive counts as one. Cancel safe.
    pub(crate) async fn stored(
        &self,
        host: &Host,
        accepted: &Accepted,
        wanted: usize,
        within: Duration,
    ) -> Result<(), StoredError> {
        // The archives are in the member table.
        host.request_members();
        let mut stored = 0;
        let waiting = self.wait(host, accepted, wanted, &mut stored);
        if let Ok(result) = timeout(within, waiting).await {
            return result;
        }
        let stream = &accepted.published.stream;
        let others = host.archives_of(&stream.channel);
        let state = self.lock();
        let declined =
            |node| state.streams.get(stream).is_some_and(|watched| watched.declined.contains(node));
        let archives =
            others.iter().filter(|node| !declined(*node)).count() + usize::from(keeps(host, stream));
        let mut failure = others.iter().find_map(|node| state.failures.get(node).cloned());
        if failure.is_none() && keeps(host, stream) {
            failure.clone_from(&state.own_failure);
        }
        Err(StoredError::TimedOut { stored, wanted, archives, failure })
    }

    async fn wait(
        &self,
        host: &Host,
        accepted: &Accepted,
        wanted: usize,
        stored: &mut usize,
    ) -> Result<(), StoredError> {
        if let Some(receipt) = accepted.synced.as_ref()
            && keeps(host, &accepted.published.stream)
        {
            match receipt.synced().await {
                Ok(()) => *stored = 1,
                Err(PublishError::Store(error))
                    if host.archives_of(&accepted.published.stream.channel).is_empty() =>
                {
                    return Err(error.into());
                }
                Err(_) => {}
            }
        }
        if *stored >= wanted {
            return Ok(());
        }
        // The outbox entry stays until the local archive has the message, so the two count as one copy.
        let own = if *stored == 1 { host.archive().map(|store| store.id()) } else { None };
        let sent = accepted.sent().await?;
        if sent.position == Sequence::ZERO {
            return Err(StoredError::Filtered);
        }
        let mut reported = self.reported.subscribe();
        let mut readiness = None;
        loop {
            let Published { stream, sequence } = host.sender().locate(&sent)?;
            let synced = |watched: &Watched| {
                watched
                    .stores
                    .iter()
                    .filter(|(id, held)| Some(**id) != own && held.synced.contains(sequence))
                    .count()
            };
            *stored = usize::from(own.is_some()) + self.register_wait(&stream, sequence, synced).unwrap_or(0);
            if *stored >= wanted {
                return Ok(());
            }
            tokio::select! {
                () = sent.dropped() => return Err(StoredError::Forbidden),
                _ = reported.changed() => {}
                changed = readiness.get_or_insert_with(|| host.watches().readiness()).changed() => changed.map_err(|_| Left)?,
                () = sleep(REFRESH) => {}
            }
        }
    }

    /// Returns which archive has stored a batch. If this node archives the channel, only its own archive
    /// counts.
    pub(crate) fn custody(&self, host: &Host, archives: &Archives, range: &StreamRange) -> Custody {
        let stream = range.stream();
        let first = range.first();
        let last = range.last();
        let own = if keeps(host, stream) { host.archive().map(|store| store.id()) } else { None };
        let channels = Channels::One(stream.channel.clone());
        if own.is_none()
            && archives.live(&channels).next().is_none()
            && !self.lock().streams.contains_key(stream)
        {
            return Custody::NoArchive;
        }
        let has = |held: &Held| {
            let from = first.max(held.expired.next());
            from > last || held.synced.run_from(from).is_some_and(|run| run.0 <= from && last <= run.1)
        };
        let custody = |watched: &Watched| {
            let takers = || {
                archives.live(&channels).map(Archive::node).filter(|node| !watched.declined.contains(node))
            };
            let has_reported = |node| watched.stores.values().any(|held| held.member == Some(node));
            // Pick the lowest id, so that simulations are deterministic.
            let holder = watched.stores.iter().filter(|(_, held)| has(held)).map(|(store, _)| *store).min();
            match (own.map(|own| watched.stores.get(&own)), holder) {
                (Some(Some(own)), _) if has(own) => Custody::Own,
                (Some(Some(_)), _) => Custody::Lacking,
                (None, Some(store)) => Custody::Stored(store),
                (None, None) if takers().next().is_none() => Custody::NoArchive,
                (None, None) if takers().any(has_reported) => Custody::Lacking,
                (None, None) if takers().all(|node| watched.unsupported.contains(&node)) => {
                    Custody::Unsupported
                }
                _ => Custody::Pending,
            }
        };
        self.register_wait(stream, first, |_| ());
        self.register_wait(stream, last, custody).unwrap_or(Custody::Pending)
    }

    /// Returns the node id and epoch of each live archive that may store a stream for which receipts were
    /// requested.
    fn relevant(&self, host: &Host) -> Vec<(NodeId, Epoch)> {
        let archives = host.members().archives();
        let state = self.lock();
        let is_relevant = |archive: &&Archive| {
            state.order.iter().any(|stream| archive.may_store(&Channels::One(stream.channel.clone())))
        };
        archives
            .live(&Channels::All)
            .filter(is_relevant)
            .map(|archive| (archive.node(), archive.epoch()))
            .collect()
    }

    /// Returns the number of streams of which so many stores have confirmed all requested messages.
    fn settled(&self, stores: usize) -> usize {
        let is_settled = |watched: &&Watched| {
            watched.stores.keys().filter(|store| watched.first_missing(**store).is_none()).count() >= stores
        };
        self.lock().streams.values().filter(is_settled).count()
    }

    pub(crate) fn reports(&self) -> watch::Receiver<()> {
        self.reported.subscribe()
    }

    /// Requests a receipt for a message, then calls `inspect` on the receipt state of its stream and returns
    /// the result. Returns `None` if the stream is new and `WATCHED_MAX` streams are already tracked.
    fn register_wait<T>(
        &self,
        stream: &StreamId,
        sequence: Sequence,
        inspect: impl FnOnce(&Watched) -> T,
    ) -> Option<T> {
        let state = &mut *self.lock();
        state.asked = Some(Instant::now());
        if !state.streams.contains_key(stream) && state.order.len() < WATCHED_MAX {
            let watched = Watched {
                wanted: (sequence, sequence),
                stores: HashMap::new(),
                declined: HashSet::new(),
                unsupported: HashSet::new(),
            };
            state.streams.insert(stream.clone(), watched);
            state.order.push(stream.clone());
            self.wanted.send_replace(());
        }
        let watched = state.streams.get_mut(stream)?;
        watched.wanted = (watched.wanted.0.min(sequence), watched.wanted.1.max(sequence));
        Some(inspect(watched))
    }

    /// Maintains a session with each archive while any caller waits for a receipt.
    pub(crate) async fn collect(self: Arc<Self>, host: Arc<Host>, own: Option<Arc<Writer>>) {
        let mut wanted = self.wanted.subscribe();
        let mut peers = host.watches().peers();
        loop {
            // Not `wait_for`, which would lock the state while holding the watch channel's lock.
            while self.lock().order.is_empty() {
                let _ = wanted.changed().await;
            }
            let mut tasks = JoinSet::new();
            let mut sessions = HashMap::<_, AbortHandle>::new();
            if let Some(writer) = own.clone() {
                tasks.spawn(self.clone().follow_own(host.info().node(), writer));
            }
            // A full table is reset, and the remaining waiters add their streams again.
            let began = Instant::now();
            let is_over = |state: MutexGuard<'_, State>| {
                state.asked.is_none_or(|at| at.elapsed() >= IDLE)
                    || (state.order.len() >= WATCHED_MAX && began.elapsed() >= REFRESH)
            };
            let mut review_at = SETTLED_MAX;
            while !is_over(self.lock()) {
                let archives = self.relevant(&host);
                let watched = self.lock().order.len();
                if watched >= review_at {
                    let stores = archives.len() + usize::from(own.is_some());
                    if stores > 0 && self.settled(stores) > watched / 2 {
                        break;
                    }
                    review_at = watched + watched / 2;
                }
                for (_, task) in sessions.extract_if(|archive, _| !archives.contains(archive)) {
                    task.abort();
                }
                self.lock().failures.retain(|failed, _| archives.iter().any(|(node, _)| node == failed));
                while tasks.try_join_next().is_some() {}
                for archive in archives {
                    let follow = || self.clone().follow(host.clone(), archive.0).in_current_span();
                    sessions.entry(archive).or_insert_with(|| tasks.spawn(follow()));
                }
                tokio::select! {
                    changed = peers.changed() => if changed.is_err() { return },
                    _ = wanted.changed() => {}
                    () = sleep(REFRESH) => {}
                }
            }
            tasks.shutdown().await;
            *self.lock() = State::default();
            self.reported.send_replace(());
        }
    }

    /// Records receipts from this node's own archive by observing its commits. `follow` does the same for a
    /// remote archive.
    async fn follow_own(self: Arc<Self>, node: NodeId, writer: Arc<Writer>) {
        let mut commits = writer.commits();
        let mut wanted = self.wanted.subscribe();
        let mut named = 0;
        let store = writer.store().id();
        let mut watched = writer.watchlist();
        loop {
            let new: Vec<StreamId> = self.lock().order.iter().skip(named).cloned().collect();
            if !new.is_empty() {
                for stream in &new {
                    watched.insert(stream);
                }
                let look_up = writer.read(move |store| {
                    new.iter().map(|stream| store.stream(stream)).collect::<Result<Vec<_>, _>>()
                });
                for listed in look_up.await.unwrap_or_default() {
                    self.note_synced(node, store, &listed);
                    named += 1;
                }
                self.reported.send_replace(());
            }
            tokio::select! {
                _ = wanted.changed() => {}
                commit = commits.recv() => match commit {
                    Ok(Ok(changed)) if !changed.is_empty() => {
                        for listed in changed.iter() { self.note_synced(node, store, listed); }
                        self.lock().own_failure = None;
                        self.reported.send_replace(());
                    }
                    Ok(Err(error)) => self.lock().own_failure = Some(error.to_string()),
                    Err(RecvError::Lagged(_)) => named = 0,
                    Err(RecvError::Closed) => return,
                    Ok(_) => {}
                },
            }
        }
    }

    async fn follow(self: Arc<Self>, host: Arc<Host>, archive: NodeId) {
        let mut backoff = BACKOFF_MIN;
        loop {
            let began = Instant::now();
            let Err(error) = self.session(&host, archive).await;
            tracing::debug!(node = %archive.short(), %error, "no receipts from an archive");
            if let SessionError::Failed(why) = error {
                self.lock().failures.insert(archive, why);
            }
            backoff = if began.elapsed() > CONNECT_TIMEOUT { BACKOFF_MIN } else { backoff };
            sleep(backoff).await;
            backoff = BACKOFF_MAX.min(2 * backoff);
        }
    }

    async fn session(&self, host: &Host, archive: NodeId) -> Result<std::convert::Infallible, SessionError> {
        let stream = timeout(CONNECT_TIMEOUT, connect(host, archive, &ReplayRequest::Receipts)).await??;
        let (reader, writer) = tokio::io::split(stream);
        let mut frames = FrameReader::of_replies(reader);
        let greeting = frames.reply(CONNECT_TIMEOUT, CONNECT_TIMEOUT).await?;
        let greeting = if let ReplayReply::End(end) = greeting { end } else { ReplayEnd::default() };
        let store = greeting.store.ok_or(SessionError::Violation("an archive without a store"))?;
        // A clone of this node's store does not count as a second copy.
        if host.archive().is_some_and(|own| own.id() == store) {
            return Err(SessionError::Failed("its store is a copy of this node's".to_owned()));
        }
        tokio::select! {
            error = self.listen(frames, archive, store) => Err(error),
            error = self.request(writer, Session { own: host.info().node(), archive, store, takes_offers: greeting.archived }) => Err(error),
        }
    }

    async fn listen(
        &self,
        mut frames: FrameReader<impl AsyncRead + Unpin>,
        archive: NodeId,
        store: NonZeroU64,
    ) -> SessionError {
        loop {
            match frames.reply(Duration::MAX, Duration::MAX).await {
                Ok(ReplayReply::Listed(listed)) => self.note_synced(archive, store, &listed),
                Ok(ReplayReply::Declined(stream)) => {
                    self.lock()
                        .streams
                        .entry(stream)
                        .and_modify(|watched| _ = watched.declined.insert(archive));
                }
                Ok(_) => return SessionError::Violation("a frame that was not asked for"),
                Err(error) => return error,
            }
            self.reported.send_replace(());
        }
    }

    fn note_synced(&self, archive: NodeId, store: NonZeroU64, listed: &Listed) {
        let state = &mut *self.lock();
        let Some(watched) = state.streams.get_mut(&listed.stream) else { return };
        watched.declined.remove(&archive);
        // A member counts once, however many stores it claims to have had.
        watched.stores.retain(|id, held| *id == store || held.member != Some(archive));
        let held = watched.stores.entry(store).or_default();
        if held.synced.ranges().count() > RANGES_MAX {
            held.synced = SequenceSet::default();
        }
        for (first, last) in listed.certain().ranges() {
            held.synced.insert(first, last);
        }
        held.expired = listed.expired;
        held.member = Some(archive);
        if watched.first_missing(store).is_none() {
            state.failures.remove(&archive);
        }
    }

    /// Asks an archive to report on each stream for which receipts are requested. If an awaited message does
    /// not reach the archive in time, also asks the archive to fetch it. Runs until the session fails.
    async fn request(&self, mut writer: impl AsyncWrite + Unpin, session: Session) -> SessionError {
        let mut wanted = self.wanted.subscribe();
        let mut named = 0;
        let mut missing = HashMap::new();
        let mut backoff = BACKOFF_MIN;
        let mut due = Instant::now();
        loop {
            let mut requests = self.watch_new(session, &mut named);
            if Instant::now() >= due {
                let before = std::mem::replace(&mut missing, self.missing(session.archive, session.store));
                let is_stuck = missing.iter().any(|(stream, first)| before.get(stream) == Some(first));
                if is_stuck {
                    // A pull covers the other origins that were watched since the previous pull.
                    let state = self.lock();
                    let offered = state
                        .order
                        .iter()
                        .filter(|stream| stream.origin != session.own && missing.contains_key(stream));
                    requests.extend(offered.take(OFFERED_MAX).cloned().map(ReplayRequest::Watch));
                    requests.push(ReplayRequest::Pull);
                }
                backoff = if is_stuck { BACKOFF_MAX.min(2 * backoff) } else { BACKOFF_MIN };
                due = Instant::now() + backoff;
            }
            let frames: Vec<u8> = requests.iter().flat_map(ReplayRequest::encode).collect();
            if let Err(error) = write_frames(&mut writer, &frames).await {
                return error;
            }
            let _ = peerchannel_runtime::time::timeout_at(due, wanted.changed()).await;
        }
    }

    /// Returns a `Watch` request for each stream that has begun to need receipts since the last call. Omits
    /// streams that the session's archive cannot confirm.
    ///
    /// `named` counts the streams that earlier calls have handled, and this call updates it.
    fn watch_new(&self, session: Session, named: &mut usize) -> Vec<ReplayRequest> {
        let mut requests = Vec::new();
        let mut is_unsupported = false;
        {
            let State { order, streams, .. } = &mut *self.lock();
            for stream in order.iter().skip(std::mem::replace(named, order.len())) {
                if session.takes_offers || stream.origin == session.own {
                    requests.push(ReplayRequest::Watch(stream.clone()));
                } else if let Some(watched) = streams.get_mut(stream) {
                    is_unsupported |= watched.unsupported.insert(session.archive);
                }
            }
        }
        if is_unsupported {
            self.reported.send_replace(());
        }
        requests
    }

    /// Returns, for each stream, the first message that needs a receipt and that the given archive has not
    /// stored.
    fn missing(&self, archive: NodeId, store: NonZeroU64) -> HashMap<StreamId, Sequence> {
        let state = self.lock();
        let kept = state.streams.iter().filter(|(_, watched)| {
            !watched.declined.contains(&archive) && !watched.unsupported.contains(&archive)
        });
        kept.filter_map(|(stream, watched)| Some((stream.clone(), watched.first_missing(store)?))).collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether this node archives the channel of a stream.
fn keeps(host: &Host, stream: &StreamId) -> bool {
    host.archive().is_some_and(|store| store.rules().keeps(&stream.channel))
}
