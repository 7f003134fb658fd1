//! The task that passes the mesh's messages and retained values to the engine, and takes its checkpoints.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel::channel::{Channels, IncompleteReason};
use peerchannel::error::{HistoryError, Left};
use peerchannel::membership::Epoch;
use peerchannel::security::Rights;
use peerchannel::{Cursor, History, Incoming, Mesh, Subscription};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::LOAD_TIMEOUT;
use super::rebase::{Overlap, lacks_archive};
use super::records::Relisting;
use super::shared::Shared;
use super::uplink::MeshUplink;
use crate::engine::{Engine, SessionId};
use crate::message::{Message, RETAINED_KEY, unix_ms};
use crate::record::EMPTY_CHANNEL;

/// Interval between checkpoints. After a crash, a client can get again what it has acknowledged in this time.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// Bytes per second of checkpoints. Larger cursors are saved less often.
const CHECKPOINT_RATE: usize = 64 << 10;

/// Maximum number of items for one call of the engine.
pub(super) const BATCH_MAX: usize = 256;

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
    /// The same channels without superseded values.
    values: Subscription,
    overlap: Overlap,
    /// The node's epoch when the listener started.
    epoch: Epoch,
}

/// Subscribes to the channels of all topics.
pub(super) async fn subscribe(mesh: &Mesh, history: History) -> Result<Subscription, HistoryError> {
    topics(mesh).ok_or(Left)?.history_with_echo(history).await
}

/// Subscribes to the topics that this listener may read. One that may only publish gets a subscription without messages.
pub(super) fn topics(mesh: &Mesh) -> Option<Subscription> {
    let pattern = if reads_topics(mesh.rights()) { "#" } else { EMPTY_CHANNEL };
    // A client that has the retained message which a write first lost to would otherwise keep it.
    Some(mesh.subscribe_matching(pattern).ok()?.lossless().with_republished(|copy| copy.key == RETAINED_KEY))
}

fn reads_topics(rights: &Rights) -> bool {
    "#".parse().is_ok_and(|all| rights.check_read(&Channels::Matching(all)).is_ok())
}

/// Returns whether the mesh has an archive of any topic, or expects one to return.
pub(super) fn is_archived(mesh: &Mesh) -> bool {
    "#".parse().is_ok_and(|all| mesh.has_archive_for(&Channels::Matching(all)))
}

/// Counts and logs a loss report.
pub(super) fn report(engine: &mut Engine<MeshUplink>, loss: &Incoming) {
    let count = match loss {
        Incoming::Gap(gap) => gap.count(),
        Incoming::Lagged(count) => *count,
        Incoming::Incomplete(report) if report.reason == IncompleteReason::KeyMissing => {
            return tracing::warn!("MQTT clients get no messages from the mesh: {report}");
        }
        _ => 1,
    };
    engine.on_loss(count, loss);
}

impl Feed {
    /// Subscribes to the mesh. If it has sessions and archives, the cursor continues that of another run. A new cursor
    /// would skip older messages that reach the archives only later, to which those sessions are entitled.
    pub(super) async fn open(shared: &Shared) -> Result<Self, HistoryError> {
        let mesh = shared.mesh();
        let floor = is_archived(mesh).then(|| shared.with(Engine::inherit_floor)).flatten();
        let cursor = floor.and_then(|floor| Cursor::from_bytes(&floor.cursor).ok());
        // In this order, a value is retained by the time that its message is routed.
        let values = subscribe(mesh, History::Latest).await?;
        let messages = match subscribe(mesh, cursor.map_or(History::Last(0), History::From)).await {
            Ok(messages) => messages,
            Err(_) => subscribe(mesh, History::Last(0)).await?,
        };
        Ok(Self { values, messages, overlap: Overlap::default(), epoch: mesh.epoch() })
    }

    /// Reads the retained messages, skips the history, and takes the first checkpoints. Cancel safe.
    pub(super) async fn load(&mut self, shared: &Shared) {
        let mut deadline = Instant::now() + LOAD_TIMEOUT;
        while let Ok(Some(item)) = timeout_at(deadline, self.values.next_in_history()).await {
            deadline = Instant::now() + LOAD_TIMEOUT;
            self.read_values(shared, Some(item));
        }
        // Each session gets these messages, and reports their losses, in its own replay.
        while let Ok(Some(item)) = timeout_at(deadline, self.messages.next_in_history()).await {
            deadline = Instant::now() + LOAD_TIMEOUT;
            if let Some(id) = item.message().as_ref().and_then(peerchannel::Message::id) {
                shared.with(|engine| engine.on_message_id(id));
            }
            tokio::task::coop::consume_budget().await;
        }
        // The second one makes the first the floor.
        self.checkpoint(shared);
        self.checkpoint(shared);
    }

    /// Runs until the node leaves the mesh, and then stops the listener.
    pub(super) async fn run(mut self, shared: Arc<Shared>) {
        let (mut relisting, mut checkpoint_at) = (Relisting::new(&shared), Instant::now());
        // The time at which the whole of `WAIT_MAX` is available again.
        let mut refilled_at = Instant::now();
        let mut rebases = shared.start_time.requests();
        let mut rights = shared.mesh().rights();
        loop {
            if Instant::now() >= checkpoint_at {
                checkpoint_at = Instant::now() + self.checkpoint(&shared);
            }
            tokio::select! {
                biased;
                Ok(()) = rebases.changed() => {
                    let older = rebases.borrow_and_update().clone();
                    if let Some(older) = older.filter(|older| older.since_ms < shared.start_time.since_ms()) {
                        let _ = timeout(REBASE_TIMEOUT, self.rebase(&shared, older)).await;
                    }
                }
                item = self.messages.next() => {
                    let Some(item) = item else { break };
                    if let Some(session) = self.read_messages(&shared, item) {
                        while refilled_at < Instant::now() + WAIT_MAX * (WAIT_DIVISOR - 1)
                            && shared.with(|engine| engine.is_draining(session))
                        {
                            let began = Instant::now();
                            sleep(CONGESTION_POLL).await;
                            refilled_at = refilled_at.max(began) + began.elapsed() * WAIT_DIVISOR;
                        }
                    }
                }
                Some(item) = self.values.next() => self.read_values(&shared, Some(item)),
                () = sleep_until(checkpoint_at) => {}
            }
            let before = std::mem::replace(&mut rights, shared.mesh().rights());
            let have_rights_changed = !std::ptr::eq(before, rights);
            if have_rights_changed && !reads_topics(before) && reads_topics(rights) {
                // Clients may have subscribed since the change, which this loop notices by the next checkpoint.
                let history = History::Since(CHECKPOINT_INTERVAL);
                let Ok(messages) = subscribe(shared.mesh(), history).await else { break };
                self.messages = messages;
            }
            if relisting.is_due() || have_rights_changed {
                let Ok(values) = subscribe(shared.mesh(), History::Latest).await else { break };
                self.read_values(&shared, None);
                self.values = values;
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
                self.route(shared, vec![item]);
            }
            tokio::task::coop::consume_budget().await;
        }
        self.messages = rebased;
        shared.with(Engine::on_rebase);
        self.checkpoint(shared);
        self.checkpoint(shared);
        shared.start_time.lower_to(since_ms);
        Some(())
    }

    /// Routes `first` and the items that are ready behind it. Returns a session to wait for.
    fn read_messages(&mut self, shared: &Shared, first: Incoming) -> Option<SessionId> {
        let ready = std::iter::from_fn(|| self.messages.try_next()).take(BATCH_MAX);
        let items = std::iter::once(first).chain(ready).filter(|item| !self.overlap.contains(item)).collect();
        self.route(shared, items)
    }

    fn route(&mut self, shared: &Shared, items: Vec<Incoming>) -> Option<SessionId> {
        let (mut messages, mut ids, mut losses) = (Vec::new(), Vec::new(), Vec::new());
        for item in items {
            match item {
                // The engine has routed the messages of its own clients, except for those of earlier runs.
                Incoming::Message(message)
                    if message.own
                        && (!message.history || message.epoch >= self.epoch)
                        && super::is_from_listener(&message.headers) => {}
                Incoming::Message(message) => {
                    ids.extend(message.id().map(str::to_owned));
                    messages.extend(convert(&message));
                }
                loss => losses.push(loss),
            }
        }
        self.read_values(shared, None);
        if messages.is_empty() && losses.is_empty() {
            return None;
        }
        shared.with(|engine| {
            losses.iter().for_each(|loss| report(engine, loss));
            ids.iter().for_each(|id| engine.on_message_id(id));
            messages.into_iter().filter_map(|message| engine.on_message(message)).last()
        })
    }

    /// Applies `first` and the values that are ready. Losses are left to the other subscription, which has them too.
    fn read_values(&mut self, shared: &Shared, first: Option<Incoming>) {
        let ready = std::iter::from_fn(|| self.values.try_next()).take(16 * BATCH_MAX);
        let mut values = Vec::new();
        for item in first.into_iter().chain(ready) {
            match item {
                Incoming::Message(message) if message.key == RETAINED_KEY => {
                    values.extend(convert(&message).map(|value| (value, unix_ms(message.published))));
                }
                Incoming::Incomplete(report) => {
                    tracing::warn!("retained MQTT messages may be missing: {report}");
                }
                _ => {}
            }
        }
        values.retain(|(value, _)| value.retain);
        if !values.is_empty() {
            shared.with(|engine| {
                values.into_iter().for_each(|(value, date_ms)| engine.on_retained(value, date_ms));
            });
        }
    }

    /// Takes a checkpoint, and returns the time until the next one.
    fn checkpoint(&self, shared: &Shared) -> Duration {
        let (mut size, mut since_ms) = (0, u64::MAX);
        let cursor = || {
            let cursor = self.messages.cursor().inspect(|cursor| since_ms = cursor.since_ms);
            let cursor = cursor.map_or_default(|cursor| Bytes::from(cursor.to_bytes()));
            size = cursor.len();
            // Without its cursor, a checkpoint has only its time.
            Some(cursor).filter(|cursor| cursor.len() + 64 <= shared.mesh().max_message()).unwrap_or_default()
        };
        shared.with(|engine| engine.checkpoint(cursor));
        shared.start_time.lower_to(since_ms);
        CHECKPOINT_INTERVAL * (size / CHECKPOINT_RATE).clamp(1, 16) as u32
    }
}

fn convert(message: &peerchannel::Message) -> Option<Message> {
    let converted = Message::from_mesh(message);
    if converted.is_none() {
        tracing::debug!(channel = ?message.channel, "MQTT clients cannot get a channel with + or # in its name");
    }
    converted
}
