//! The task that passes the mesh's messages and retained values to the engine, and takes its checkpoints.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel::error::HistoryError;
use peerchannel::membership::Epoch;
use peerchannel::{Cursor, History, Incoming, Subscription};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::LOAD_TIMEOUT;
use super::rebase::{Overlap, lacks_archive};
use super::records::Relisting;
use super::shared::Shared;
use super::subscriptions::{BATCH_MAX, is_archived, reads_all_topics, reads_topics, report, subscribe};
use super::values::Values;
use crate::engine::{Engine, SessionId};
use crate::message::{self, Message, Position};
use crate::order::{Arrival, Sequencer};

/// Interval between checkpoints. After a crash, a client can get again what it has acknowledged in this time.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// Bytes per second of checkpoints. Larger cursors are saved less often.
const CHECKPOINT_RATE: usize = 64 << 10;

/// Interval at which a congested session is checked.
const CONGESTION_POLL: Duration = Duration::from_millis(1);

/// The longest wait for congested sessions, which delays the messages of all others, and the share of the time that
/// such waits may take.
const WAIT_MAX: Duration = Duration::from_millis(250);
const WAIT_DIVISOR: u32 = 10;

/// The longest time for which a rebase may hold up the mesh's messages. It allows for one silent source.
const REBASE_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) struct Feed {
    /// Every message, with a cursor. It includes this node's own, so that the cursor passes them.
    messages: Subscription,
    values: Values,
    overlap: Overlap,
    sequencer: Sequencer,
    early_cursor: Option<EarlyCursor>,
    /// The origin of the sequencer's time.
    began: Instant,
    /// The time at which the whole of `WAIT_MAX` is available again.
    refilled_at: Instant,
    /// The node's epoch when the listener started.
    epoch: Epoch,
}

/// A cursor that becomes a checkpoint once the sequencer has released the messages that it covers.
struct EarlyCursor {
    cursor: Option<Cursor>,
    ticket: u64,
    taken_ms: u64,
}

impl Feed {
    /// Subscribes to the mesh. If it has sessions and archives, the cursor continues that of another run. A new cursor
    /// would skip older messages that reach the archives only later, to which those sessions are entitled.
    pub(super) async fn open(shared: &Shared) -> Result<Self, HistoryError> {
        let mesh = shared.mesh();
        let floor = is_archived(mesh).then(|| shared.with(Engine::inherit_floor)).flatten();
        let cursor = floor.and_then(|floor| Cursor::from_bytes(&floor.cursor).ok());
        let values = Values::open(mesh).await?;
        let messages = match subscribe(mesh, cursor.map_or(History::Last(0), History::From)).await {
            Ok(messages) => messages,
            Err(_) => subscribe(mesh, History::Last(0)).await?,
        };
        Ok(Self {
            values,
            messages,
            overlap: Overlap::default(),
            sequencer: Sequencer::default(),
            early_cursor: None,
            began: Instant::now(),
            refilled_at: Instant::now(),
            epoch: mesh.epoch(),
        })
    }

    /// Reads the retained messages, skips the history, and takes the first checkpoints. Cancel safe.
    pub(super) async fn load(&mut self, shared: &Shared) {
        // Each session gets the skipped messages, and reports their losses, in its own replay.
        let began = self.began;
        let mut skip = |item: Incoming| {
            let Some(message) = item.message() else { return };
            let series = message::series(message.from, message.epoch, message.channel.as_str());
            let position = Position { series, number: message.sequence.get() };
            self.sequencer.skip(message.from, position, millis_since(began), &mut Vec::new());
            if let Some(id) = message.id() {
                shared.with(|engine| engine.on_message_id(id));
            }
        };
        // An unread subscription would slow down the mesh's publishers for as long as the values take.
        let skip_all = async {
            while let Some(item) = self.messages.next().await {
                skip(item);
                tokio::task::coop::consume_budget().await;
            }
        };
        tokio::select! {
            biased;
            () = self.values.load(shared) => {}
            () = skip_all => {}
        }
        while let Ok(Some(item)) = timeout(LOAD_TIMEOUT, self.messages.next_in_history()).await {
            skip(item);
            tokio::task::coop::consume_budget().await;
        }
        self.sequencer.begin(self.now_ms(), reads_all_topics(shared.mesh().rights()));
        // The second one makes the first the floor.
        self.checkpoint(shared);
        self.checkpoint(shared);
    }

    /// Runs until the node leaves the mesh, and then stops the listener.
    pub(super) async fn run(mut self, shared: Arc<Shared>) {
        let (mut relisting, mut checkpoint_at) = (Relisting::new(&shared), Instant::now());
        let mut rebases = shared.start_time.requests();
        let mut rights = shared.mesh().rights();
        loop {
            if Instant::now() >= checkpoint_at {
                checkpoint_at = Instant::now() + self.checkpoint(&shared);
            }
            let expiry = self.sequencer.deadline_ms().map(|ms| self.began + Duration::from_millis(ms));
            let mut released = Vec::new();
            tokio::select! {
                biased;
                Ok(()) = rebases.changed() => {
                    let older = rebases.borrow_and_update().clone();
                    if let Some(older) = older.filter(|older| older.since_ms < shared.start_time.since_ms()) {
                        let _ = timeout(REBASE_TIMEOUT, self.rebase(&shared, older)).await;
                    }
                    // Read first, so that this pause does not count as a publisher's silence.
                    continue;
                }
                item = self.messages.next() => {
                    let Some(item) = item else { break };
                    released = self.read_messages(&shared, item);
                }
                () = self.values.advance(&shared) => {}
                () = sleep_until(expiry.map_or(checkpoint_at, |expiry| expiry.min(checkpoint_at))) => {}
            }
            self.sequencer.expire(self.now_ms(), &mut released);
            self.route_paced(&shared, released).await;
            let before = std::mem::replace(&mut rights, shared.mesh().rights());
            let have_rights_changed = !std::ptr::eq(before, rights);
            if have_rights_changed && !reads_topics(before) && reads_topics(rights) {
                // Clients may have subscribed since the change, which this loop notices by the next checkpoint.
                let history = History::Since(CHECKPOINT_INTERVAL);
                let Ok(messages) = subscribe(shared.mesh(), history).await else { break };
                self.messages = messages;
            }
            if have_rights_changed {
                let Ok(values) = Values::open(shared.mesh()).await else { break };
                self.values.apply(&shared);
                self.values = values;
                let mut released = Vec::new();
                self.sequencer.reset(&mut released);
                self.sequencer.begin(self.now_ms(), reads_all_topics(rights));
                self.route_paced(&shared, released).await;
            }
            if relisting.is_due() && self.values.relist(shared.mesh()).await.is_err() {
                break;
            }
            tokio::task::coop::consume_budget().await;
        }
        shared.with(Engine::stop);
    }

    /// Replaces the subscription with one that continues `older`. Each message is still routed once, also if this
    /// fails or is cancelled.
    async fn rebase(&mut self, shared: &Shared, older: Cursor) -> Option<()> {
        let (mesh, since_ms) = (shared.mesh(), older.since_ms);
        let mut rebased = subscribe(mesh, History::From(older)).await.ok()?;
        while let Some(item) = rebased.next_in_history().await {
            (!lacks_archive(mesh, &item)).then_some(())?;
        }
        // This history begins where the old subscription stands, and ends after the one that was just skipped.
        let mut bridge = subscribe(mesh, History::From(self.messages.cursor()?)).await.ok()?;
        while let Some(item) = bridge.next_in_history().await {
            (!lacks_archive(mesh, &item)).then_some(())?;
            if !self.overlap.contains(&item) {
                self.overlap.note(&item);
                let released = self.accept(shared, vec![item]);
                self.route(shared, released);
            }
            tokio::task::coop::consume_budget().await;
        }
        // The checkpoints below must not wait for held messages.
        let mut released = Vec::new();
        self.sequencer.expire(u64::MAX, &mut released);
        self.route(shared, released);
        self.messages = rebased;
        shared.with(Engine::on_rebase);
        self.checkpoint(shared);
        self.checkpoint(shared);
        shared.start_time.lower_to(since_ms);
        Some(())
    }

    /// Reads `first` and the items that are ready behind it. Returns the messages to route.
    fn read_messages(&mut self, shared: &Shared, first: Incoming) -> Vec<Message> {
        let ready = std::iter::from_fn(|| self.messages.try_next()).take(BATCH_MAX);
        let items = std::iter::once(first).chain(ready).filter(|item| !self.overlap.contains(item)).collect();
        self.accept(shared, items)
    }

    /// Passes items to the sequencer, and returns the messages that it releases.
    fn accept(&mut self, shared: &Shared, items: Vec<Incoming>) -> Vec<Message> {
        let (mut released, mut ids, mut losses) = (Vec::new(), Vec::new(), Vec::new());
        let now_ms = self.now_ms();
        for item in items {
            match item {
                // The engine has routed the messages of its own clients, except for those of earlier runs.
                Incoming::Message(message)
                    if message.own
                        && (!message.history || message.epoch >= self.epoch)
                        && super::is_from_listener(&message.headers) => {}
                Incoming::Message(message) => {
                    ids.extend(message.id().map(str::to_owned));
                    self.values.merge(&message);
                    if let Some(arrival) = convert(&message) {
                        self.sequencer.push(arrival, now_ms, &mut released);
                    }
                }
                loss => {
                    if let Incoming::Gap(gap) = &loss {
                        let series = message::series(gap.from, gap.epoch, gap.channel.as_str());
                        let last = Position { series, number: gap.last.get() };
                        self.sequencer.skip(gap.from, last, now_ms, &mut released);
                    }
                    losses.push(loss);
                }
            }
        }
        self.values.apply(shared);
        if !ids.is_empty() || !losses.is_empty() {
            shared.with(|engine| {
                losses.iter().for_each(|loss| report(engine, loss));
                ids.iter().for_each(|id| engine.on_message_id(id));
            });
        }
        released
    }

    /// Routes messages in batches, and waits for congested sessions after each.
    async fn route_paced(&mut self, shared: &Shared, messages: Vec<Message>) {
        let mut messages = messages.into_iter();
        while messages.len() > 0 {
            let congested = self.route(shared, messages.by_ref().take(BATCH_MAX));
            while let Some(session) = congested
                && self.refilled_at < Instant::now() + WAIT_MAX * (WAIT_DIVISOR - 1)
                && shared.with(|engine| engine.is_draining(session))
            {
                let began = Instant::now();
                sleep(CONGESTION_POLL).await;
                self.refilled_at = self.refilled_at.max(began) + began.elapsed() * WAIT_DIVISOR;
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Returns a session to wait for.
    fn route(&self, shared: &Shared, messages: impl IntoIterator<Item = Message>) -> Option<SessionId> {
        shared.with(|engine| {
            engine.gauges().order_timeouts = self.sequencer.timeouts();
            messages.into_iter().filter_map(|message| engine.on_message(message)).last()
        })
    }

    /// Takes a checkpoint if it can, and returns the time until the next one. A checkpoint must not cover a held
    /// message, so while there are any, its cursor is an earlier one.
    fn checkpoint(&mut self, shared: &Shared) -> Duration {
        let Some(ticket) = self.sequencer.ticket() else {
            self.early_cursor = None;
            return save_checkpoint(shared, 0, || self.messages.cursor());
        };
        let now_ms = self.now_ms();
        let usable = self.early_cursor.take_if(|early| self.sequencer.has_released(early.ticket));
        self.early_cursor.get_or_insert_with(|| EarlyCursor {
            cursor: self.messages.cursor(),
            ticket,
            taken_ms: now_ms,
        });
        let Some(early) = usable else {
            shared.with(Engine::advance_sessions);
            return CHECKPOINT_INTERVAL;
        };
        save_checkpoint(shared, now_ms - early.taken_ms, || early.cursor)
    }

    fn now_ms(&self) -> u64 {
        millis_since(self.began)
    }
}

fn millis_since(began: Instant) -> u64 {
    began.elapsed().as_millis().try_into().unwrap_or(u64::MAX)
}

/// Returns the time until the next checkpoint.
fn save_checkpoint(shared: &Shared, age_ms: u64, cursor: impl FnOnce() -> Option<Cursor>) -> Duration {
    let (mut size, mut since_ms) = (0, u64::MAX);
    let cursor = || {
        let cursor = cursor().inspect(|cursor| since_ms = cursor.since_ms);
        let cursor = cursor.map_or_default(|cursor| Bytes::from(cursor.to_bytes()));
        size = cursor.len();
        // Without its cursor, a checkpoint has only its time.
        Some(cursor).filter(|cursor| cursor.len() + 64 <= shared.mesh().max_message()).unwrap_or_default()
    };
    shared.with(|engine| engine.checkpoint(age_ms, cursor));
    shared.start_time.lower_to(since_ms);
    CHECKPOINT_INTERVAL * (size / CHECKPOINT_RATE).clamp(1, 16) as u32
}

fn convert(message: &peerchannel::Message) -> Option<Arrival> {
    let Some(converted) = Message::from_mesh(message) else {
        tracing::debug!(channel = ?message.channel, "MQTT clients cannot get a channel with + or # in its name");
        return None;
    };
    Some(Arrival { from: message.from, message: converted, after: message::predecessor(message) })
}
