//! One subscription and its mesh, as catch-up sees them.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_catchup::{
    Archive, Candidate, Checked, Checkpoint, Cut, Env, Failure, Item, Options, Source, Standing,
};
use peerchannel_mesh::{IncompleteReason, Reader};
use peerchannel_wire::{ChannelName, Channels, LoggedBatch, NodeId, Right, Sequence, StreamId};
use tokio::sync::Semaphore;

use super::items::{convert, report};
use super::own_start::OwnStart;
use super::sessions::failure;
use super::verify::Verifier;
use super::{roster, values};
use crate::dispatch::{Arrivals, Beginning, Inlet, PreludeSender, QueueReceiver, Step, Yielded};
use crate::host::Host;
use crate::types::Incoming;

/// Selects the channels whose history a subscription reads. The default selects all.
#[derive(Default)]
pub(crate) struct HistoryFilter(Option<Box<ChannelPredicate>>);

type ChannelPredicate = dyn Fn(&ChannelName) -> bool + Send + Sync;

impl HistoryFilter {
    pub(crate) fn new(is_wanted: impl Fn(&ChannelName) -> bool + Send + Sync + 'static) -> Self {
        Self(Some(Box::new(is_wanted)))
    }

    fn selects(&self, channel: &ChannelName) -> bool {
        self.0.as_ref().is_none_or(|is_wanted| is_wanted(channel))
    }
}

impl fmt::Debug for HistoryFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HistoryFilter").finish_non_exhaustive()
    }
}

/// Where the history of a subscription goes, until the application reads the live queue.
pub(crate) struct HistorySink {
    sender: Arc<PreludeSender<Incoming>>,
    /// The queue that the subscription had before the replay began. If the replay ends early, the
    /// subscription reads the reason from this queue.
    former: Beginning<Incoming>,
    arrivals: Arc<Arrivals>,
    filter: HistoryFilter,
    /// Set if the node's later messages are left out.
    own_start: Option<OwnStart>,
    /// The reading end of the current live queue.
    receiver: Option<QueueReceiver<Incoming>>,
    /// The loss reports that dropped live queues held. They follow the subscription's first cursor.
    reports: Vec<Incoming>,
    has_started: bool,
    /// Whether messages of the requested history may have been evicted.
    is_evicted: bool,
}

impl HistorySink {
    pub(crate) fn new(
        sender: PreludeSender<Incoming>,
        former: Beginning<Incoming>,
        arrivals: Arc<Arrivals>,
        filter: HistoryFilter,
        own_start: Option<OwnStart>,
    ) -> Self {
        Self {
            sender: Arc::new(sender),
            former,
            arrivals,
            filter,
            own_start,
            receiver: None,
            reports: Vec::new(),
            has_started: false,
            is_evicted: false,
        }
    }
}

pub(super) struct Subscriber {
    host: Arc<Host>,
    turns: Arc<Semaphore>,
    verifier: Verifier,
    echo: bool,
    inlet: Arc<Inlet>,
    /// `None` once the subscription is live.
    history: Option<Box<HistorySink>>,
    /// Whether the subscription requested history. If not, no item is marked as history.
    has_history: bool,
    /// The values that earlier runs of a resumed subscription have yielded.
    yielded: Option<Yielded>,
    /// Items that wait for capacity in the live queue.
    pending: VecDeque<Incoming>,
}

impl Subscriber {
    pub(super) fn live(host: Arc<Host>, turns: Arc<Semaphore>, inlet: Arc<Inlet>, has_history: bool) -> Self {
        Self {
            host,
            turns,
            verifier: Verifier::default(),
            echo: false,
            inlet,
            history: None,
            has_history,
            yielded: None,
            pending: VecDeque::new(),
        }
    }

    pub(super) fn with_history(
        host: Arc<Host>,
        turns: Arc<Semaphore>,
        options: &Options,
        sink: HistorySink,
        yielded: Option<Yielded>,
    ) -> Self {
        sink.former.set_fallback(report(&options.channels, IncompleteReason::HistoryUnanswered));
        sink.former.abandon();
        let (inlet, _) = host.registry().inlet(&options.channels, sink.sender.largest());
        Self {
            history: Some(Box::new(sink)),
            yielded,
            echo: options.echo,
            ..Self::live(host, turns, inlet, true)
        }
    }

    pub(super) async fn start(&mut self, reader: Reader, last_value: Option<Item>) {
        let Some(history) = &mut self.history else { return };
        let mut items = Vec::new();
        if let Some(value) = last_value {
            convert(&self.host, value, &mut items);
        }
        if history.is_evicted {
            history.sender.send(Step::Evicted).await;
        }
        history.sender.send(Step::Start(reader, items)).await;
        history.former.set_fallback(report(self.inlet.channels(), IncompleteReason::HistoryInterrupted));
        history.has_started = true;
    }

    pub(super) fn set_evicted(&mut self, is_evicted: bool) {
        if let Some(history) = &mut self.history {
            history.is_evicted = is_evicted;
        }
    }

    pub(super) async fn resend_reports(&mut self) {
        if let Some(history) = &mut self.history
            && history.has_started
            && !history.reports.is_empty()
        {
            history.sender.send(Step::Items(std::mem::take(&mut history.reports))).await;
        }
    }

    pub(super) async fn deliver(&mut self, delivered: Vec<Item>) {
        let mut items = Vec::new();
        for item in delivered {
            let is_refresh = self.history.is_none() && matches!(item, Item::Value { .. });
            let before = items.len();
            convert(&self.host, item, &mut items);
            if is_refresh && let Some(value) = items.drain(before..).next() {
                self.inlet.refresh(value);
            }
        }
        self.put(items).await;
    }

    pub(super) async fn report(&mut self, reason: IncompleteReason) {
        self.put(vec![report(self.inlet.channels(), reason)]).await;
    }

    async fn put(&mut self, mut items: Vec<Incoming>) {
        if let Some(history) = &self.history {
            if let Some(own_start) = &history.own_start {
                items.retain(|item| !own_start.precedes(item));
            }
            return history.sender.send(Step::Items(items)).await;
        }
        for mut item in items {
            match &mut item {
                Incoming::Message(message) => {
                    message.history = self.has_history && message.published_ms() < self.inlet.began_ms();
                }
                Incoming::Gap(gap) => gap.history = false,
                _ => {}
            }
            self.pending.push_back(item);
        }
    }

    pub(super) async fn checkpoint(&mut self, checkpoint: Checkpoint) {
        match &self.history {
            Some(history) => history.sender.send(Step::Checkpoint(checkpoint)).await,
            None => self.inlet.checkpoint(checkpoint),
        }
    }

    pub(super) async fn go_live(&mut self, checkpoint: Option<Checkpoint>) {
        if let Some(checkpoint) = checkpoint {
            self.inlet.checkpoint(checkpoint);
        }
        if let Some(history) = self.history.take()
            && let Some(receiver) = history.receiver
        {
            history.sender.send(Step::Live(receiver)).await;
        }
    }

    /// Delivers the pending items to the subscription, and waits until it has capacity for more. Cancel safe.
    pub(super) async fn room(&mut self) {
        if let Some(history) = &self.history {
            return history.sender.room().await;
        }
        loop {
            self.inlet.room().await;
            let Some(item) = self.pending.pop_front() else { return };
            let is_message = matches!(item, Incoming::Message(_));
            if self.inlet.recover(item) && is_message {
                self.host.registry().note_recovered();
            }
        }
    }

    pub(super) const fn verifier(&mut self) -> &mut Verifier {
        &mut self.verifier
    }

    /// Returns a future that ends when the application drops the history, or `None` once the subscription is live.
    pub(super) fn history_closed(&self) -> Option<impl Future<Output = ()> + use<>> {
        let sender = self.history.as_ref()?.sender.clone();
        Some(async move { sender.closed().await })
    }

    pub(super) const fn is_live(&self) -> bool {
        self.history.is_none()
    }

    pub(super) const fn inlet(&self) -> &Arc<Inlet> {
        &self.inlet
    }
}

impl Env for Subscriber {
    fn wall_ms(&self) -> u64 {
        self.host.now_ms()
    }

    fn archives(&self) -> Vec<Archive> {
        roster::describe_archives(&self.host)
    }

    fn sources(&self, publishers: &BTreeSet<NodeId>) -> Vec<Candidate> {
        roster::candidates(&self.host, self.inlet.channels(), publishers)
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.host.members().is_alive(node)
    }

    fn may_read(&self, channel: &ChannelName) -> bool {
        self.host.info().rights().may_read(channel)
    }

    fn read_rights(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        for right in self.host.info().rights().limits().into_iter().flatten() {
            if let Right::Read(pattern) = right
                && self.inlet.channels().may_overlap(&Channels::Matching(pattern.clone()))
            {
                hasher.update(pattern.as_str().as_bytes()).update(&[0]);
            }
        }
        let mut hash = [0; 8];
        hasher.finalize_xof().fill(&mut hash);
        u64::from_le_bytes(hash)
    }

    fn wants_history(&self, channel: &ChannelName) -> bool {
        self.history.as_ref().is_none_or(|history| history.filter.selects(channel))
    }

    fn others_wait(&self) -> bool {
        self.turns.available_permits() == 0
    }

    fn positions(&self) -> Cut {
        self.host.memory().map_or_default(|memory| memory.positions(self.inlet.channels()))
    }

    fn last_before_join(&self, stream: &StreamId) -> Sequence {
        self.host.memory().map_or_default(|memory| memory.last_before_join(stream))
    }

    fn verify(&mut self, source: Source, logged: &LoggedBatch) -> Result<Checked, Failure> {
        self.verifier.check(&self.host, source, logged).map_err(|error| failure(source, &error))
    }

    fn retain(&mut self, logged: &LoggedBatch) {
        if let Ok(memory) = self.host.memory() {
            memory.retain(logged);
        }
    }

    fn retain_value(&mut self, logged: &LoggedBatch, checked: &Checked) {
        values::keep(&self.host, logged, checked);
    }

    fn arrivals(&self) -> Cut {
        let Some(history) = &self.history else { return Cut::new() };
        let mut arrivals = history.arrivals.beginnings();
        // The node's later messages are not delivered, but must not count as history either.
        if let Some(own_start) = &history.own_start {
            for (stream, last) in self.positions() {
                if let Some(start) = own_start.position(&stream).filter(|start| *start < last) {
                    arrivals.insert(stream, start);
                }
            }
        }
        arrivals
    }

    fn has_arrived(&self, stream: &StreamId) -> bool {
        self.history.as_ref().is_some_and(|history| history.arrivals.has(stream))
    }

    fn lacks_value(&self, value: &LoggedBatch) -> bool {
        let (Some(yielded), Some(((channel, key), _))) = (&self.yielded, value.value_key()) else {
            return false;
        };
        yielded.lacks(&channel, &key, value.batch.published_ms())
    }

    fn may_have_newer_value(&self, value: &LoggedBatch) -> bool {
        let (Some(yielded), Some(((channel, key), _))) = (&self.yielded, value.value_key()) else {
            return false;
        };
        yielded.may_supersede(&channel, &key, value.batch.published_ms())
    }

    fn reset_queue(&mut self) {
        let Some(history) = &mut self.history else { return };
        let (inlet, receiver) = self.host.registry().inlet(self.inlet.channels(), history.sender.largest());
        inlet.set_echo(self.echo);
        self.inlet = inlet;
        history.receiver = Some(receiver);
    }

    fn attach(&mut self, replayed: BTreeSet<StreamId>, horizon_ms: u64, since_ms: Option<u64>) -> Cut {
        self.inlet.follow_history(replayed, horizon_ms);
        self.host.registry().attach(&self.inlet);
        let cut = self.host.memory().map_or_default(|memory| memory.cut(&self.inlet, since_ms));
        if let Some(history) = &mut self.history {
            history.reports.extend(history.arrivals.take_reports().into_iter().map(Incoming::Incomplete));
        }
        cut
    }

    fn apply_backpressure(&mut self) {
        if let Some(history) = &self.history
            && history.former.is_lossless()
            && let Some(receiver) = &history.receiver
        {
            self.host.registry().make_lossless(receiver);
        }
    }

    fn has_overflowed(&self) -> bool {
        self.history
            .as_ref()
            .and_then(|history| history.receiver.as_ref())
            .is_some_and(QueueReceiver::has_lagged)
    }

    fn age(&self) -> Duration {
        if self.is_live() { self.inlet.age() } else { Duration::ZERO }
    }

    fn set_parks(&mut self, parks: bool) {
        self.inlet.set_parks(parks);
    }

    fn park(&mut self, stream: &StreamId, read: Sequence, through: Sequence) -> bool {
        self.inlet.park(stream, read, through)
    }

    fn release(&mut self, read: &dyn Fn(&StreamId) -> Option<Sequence>) {
        self.inlet.release(read);
    }

    fn has_holes(&self) -> bool {
        self.inlet.has_holes()
    }

    fn standing(&mut self, delivered: &Cut) -> Standing {
        self.inlet.standing(delivered)
    }

    fn take_over(&mut self, positions: Vec<(StreamId, Sequence)>, horizon_ms: u64) {
        self.inlet.take_over(positions, horizon_ms);
    }
}
