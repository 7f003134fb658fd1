//! The *value clock*: before this node writes a key, it fetches the values whose timestamps are ahead of its
//! own clock.
//!
//! The core gives a write a later timestamp than the value that it knows for the key. A newly connected node
//! knows no values. Without the fetch, its writes would therefore lose to an older value from a node with a
//! fast clock. After the fetch, new values arrive through live delivery.
//!
//! A write waits for the fetch only for a bounded time. The fetch continues in the background until every
//! archive has answered.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_runtime::time::{Instant, sleep, timeout, timeout_at};
use peerchannel_wire::{ChannelName, Channels, ReplayQuery, Tier, Window};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::host::{Disruptions, Host};
use crate::replay::{ANSWER_WAIT, fetch_values, value_sources};
use crate::types::Left;

/// Maximum time, counted from this node's join, for which a write waits for the first connection to the mesh.
/// After that, the write takes its timestamp from the local clock alone. The value allows for LAN discovery,
/// which takes up to two seconds.
const JOIN_WAIT: Duration = Duration::from_secs(3);

/// `BACKOFF_MIN` is the initial delay before a failed fetch of values is retried. The delay doubles up to
/// `BACKOFF_MAX`. Both values are guesses.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Maximum number of channels that each get their own fetch of values before a write. If the node writes to
/// more channels, it starts a single fetch that covers all channels.
const CHANNELS_MAX: usize = 8;

pub(super) struct ValueClock {
    joined: Instant,
    /// Serializes `sync` calls. The lock is fair, so writers keep their order.
    turn: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The counts of reconnects and similar events at the time when the current fetches began. If the counts
    /// change, the node may have missed values and must fetch again.
    since: Disruptions,
    fetches: Vec<Fetch>,
    /// The running fetches of values whose timestamps are ahead of this node's clock, one task for each.
    tasks: JoinSet<()>,
}

#[derive(Clone)]
struct Fetch {
    channels: Channels,
    /// The deadline after which writers stop waiting for this fetch.
    limit: Instant,
    progress: watch::Receiver<FetchState>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FetchState {
    Asking,
    Retrying,
    Answered,
}

impl ValueClock {
    pub(super) fn new() -> Self {
        Self { joined: Instant::now(), turn: tokio::sync::Mutex::default(), state: Mutex::default() }
    }

    /// Fetches the values in `channel` whose timestamps are ahead of this node's clock, and waits a bounded
    /// time for the result. Later calls return at once, until a reconnect or similar event requires a new
    /// fetch. Cancel safe.
    pub(super) async fn sync(&self, host: &Arc<Host>, channel: &ChannelName) -> Result<(), Left> {
        let _turn = self.turn.lock().await;
        let Fetch { limit, mut progress, .. } = match self.fetch_of(host, channel) {
            Some(fetch) => fetch,
            None => {
                let _ = timeout_at(self.joined + JOIN_WAIT, host.settled()).await;
                if host.is_online() {
                    let _ = timeout(ANSWER_WAIT, host.settled()).await;
                }
                self.start(host, channel)?
            }
        };
        if *progress.borrow() == FetchState::Asking && Instant::now() < limit {
            let _ = timeout_at(limit, progress.wait_for(|progress| *progress != FetchState::Asking)).await;
        }
        Ok(())
    }

    /// Starts fetching a channel's values in the background. Does nothing if the node is offline, or if a
    /// fetch has already begun since the last reconnect or similar event.
    pub(super) fn refresh(&self, host: &Arc<Host>, channel: &ChannelName) -> Result<(), Left> {
        if host.is_online() && self.fetch_of(host, channel).is_none() {
            self.start(host, channel)?;
        }
        Ok(())
    }

    /// Returns whether the node is online and has fetched the values in `channel` whose timestamps are ahead
    /// of its clock.
    pub(super) fn is_synced(&self, host: &Host, channel: &ChannelName) -> bool {
        host.is_online()
            && self
                .fetch_of(host, channel)
                .is_some_and(|fetch| *fetch.progress.borrow() == FetchState::Answered)
    }

    fn fetch_of(&self, host: &Host, channel: &ChannelName) -> Option<Fetch> {
        let disruptions = *host.watches().disruptions().borrow();
        let state = self.lock();
        let fetch = state.fetches.iter().find(|fetch| fetch.channels.contains(channel));
        if state.since == disruptions { fetch.cloned() } else { None }
    }

    fn start(&self, host: &Arc<Host>, channel: &ChannelName) -> Result<Fetch, Left> {
        let since = *host.watches().disruptions().borrow();
        let window = Window::Since(host.sender().value_stamp(channel, &[])?);
        let mut state = self.lock();
        if state.since != since {
            *state = State { since, ..State::default() };
        }
        if let Some(fetch) = state.fetches.iter().find(|fetch| fetch.channels.contains(channel)) {
            return Ok(fetch.clone());
        }
        let channels =
            if state.fetches.len() < CHANNELS_MAX { Channels::One(channel.clone()) } else { Channels::All };
        let (sender, progress) = watch::channel(FetchState::Asking);
        let query = ReplayQuery { window, ..ReplayQuery::new(channels.clone()) };
        state.tasks.spawn(fetch_until_answered(host.clone(), query, since, sender));
        let fetch = Fetch { channels, limit: Instant::now() + ANSWER_WAIT, progress };
        state.fetches.push(fetch.clone());
        Ok(fetch)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Repeats a fetch until every archive has answered. Ends early if the node leaves the mesh, or if a
/// reconnect or similar event makes the answers stale.
async fn fetch_until_answered(
    host: Arc<Host>,
    query: ReplayQuery,
    since: Disruptions,
    progress: watch::Sender<FetchState>,
) {
    let mut answered = Vec::new();
    let mut backoff = BACKOFF_MIN;
    while !host.has_left() && *host.watches().disruptions().borrow() == since {
        let sources = value_sources(&host, &query.channels);
        answered.retain(|source| sources.contains(source));
        let silent = sources.iter().copied().filter(|source| !answered.contains(source)).collect();
        answered.extend(fetch_values(&host, silent, &query).await);
        let mut archives = sources.iter().filter(|source| source.tier == Tier::Archive);
        if archives.all(|archive| answered.contains(archive))
            && (!answered.is_empty() || host.members().has_legacy_neighbor())
        {
            progress.send_replace(FetchState::Answered);
            return;
        }
        progress.send_replace(FetchState::Retrying);
        sleep(backoff).await;
        backoff = BACKOFF_MAX.min(2 * backoff);
    }
}
