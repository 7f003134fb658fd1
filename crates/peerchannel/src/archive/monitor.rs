//! Counters behind [`StoreStatus`]: the store's failures and sync times, and the state of its replication.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_runtime::time::Instant;
use peerchannel_store::{Store, StoreError};
use peerchannel_wire::{ChannelName, Channels, Listed, NodeId};

use crate::host::Archives;
use crate::types::{StoreId, StoreStatus};

/// Maximum number of storage rules that are remembered of another archive.
const COPIED_RULES_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Monitor(Mutex<State>);

#[derive(Default)]
struct State {
    failure: Option<StoreError>,
    failures: u64,
    syncs: u64,
    sync_time: Duration,
    /// When the archive began copying from other archives. `None` once it has caught up.
    behind_since: Option<Instant>,
    /// The channels in which messages were stored since the last maintenance. The store's health does not count those.
    new_channels: BTreeSet<ChannelName>,
    stage: Stage,
    copied_messages: u64,
    missing_messages: u64,
    /// The channels that each other archive has copied from this one.
    copiers: HashMap<NodeId, Vec<Channels>>,
}

/// How far an archive is with its first copy of the others.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Stage {
    #[default]
    Searching,
    /// It has found no member.
    Alone,
    Copying,
    CaughtUp,
}

impl Monitor {
    pub(super) fn set_failure(&self, failure: Option<StoreError>) {
        let mut state = self.lock();
        state.failures += u64::from(failure.is_some() && state.failure.is_none());
        state.failure = failure;
    }

    pub(super) fn note_maintenance_failure(&self) {
        self.lock().failures += 1;
    }

    pub(super) fn note_sync(&self, time: Duration) {
        let mut state = self.lock();
        state.syncs += 1;
        state.sync_time += time;
    }

    pub(super) fn note_messages(&self, streams: &[Listed]) {
        self.lock().new_channels.extend(streams.iter().map(|listed| listed.stream.channel.clone()));
    }

    pub(super) fn note_maintained(&self) {
        self.lock().new_channels.clear();
    }

    pub(super) fn new_channels(&self) -> BTreeSet<ChannelName> {
        self.lock().new_channels.clone()
    }

    pub(super) fn note_alone(&self) {
        self.lock().stage = Stage::Alone;
    }

    pub(super) fn note_copying(&self) {
        let mut state = self.lock();
        state.behind_since.get_or_insert_with(Instant::now);
        if state.stage != Stage::CaughtUp {
            state.stage = Stage::Copying;
        }
    }

    /// Records how many messages are missing from the first copy of another archive.
    pub(super) fn note_missing(&self, messages: u64) {
        let mut state = self.lock();
        state.missing_messages = messages;
        if messages > 0 {
            state.stage = Stage::Copying;
        }
    }

    pub(super) fn missing(&self) -> u64 {
        self.lock().missing_messages
    }

    pub(super) fn note_copied(&self, messages: u64) {
        let mut state = self.lock();
        state.copied_messages += messages;
        state.missing_messages = state.missing_messages.saturating_sub(messages);
    }

    pub(super) fn note_caught_up(&self) {
        let mut state = self.lock();
        state.behind_since = None;
        state.missing_messages = 0;
        state.stage = Stage::CaughtUp;
    }

    /// Records that `member` has copied `channels` from this archive, if it is one of the live `archives`.
    pub(super) fn note_copier(&self, member: NodeId, channels: Channels, archives: &Archives) {
        let copiers = &mut self.lock().copiers;
        let copied = copiers.entry(member).or_default();
        if !copied.contains(&channels) && copied.len() < COPIED_RULES_MAX {
            copied.push(channels);
        }
        copiers.retain(|node, _| archives.live(&Channels::All).any(|archive| archive.node() == *node));
    }

    /// Returns whether one of the live `archives` has copied `channels` from this one.
    pub(super) fn is_copied(&self, channels: &Channels, archives: &Archives) -> bool {
        let copiers = &self.lock().copiers;
        let mut copied = archives.live(channels).filter_map(|archive| copiers.get(&archive.node())).flatten();
        copied.any(|copied| copied.covers(channels))
    }

    pub(super) fn status(&self, store: &Store) -> StoreStatus {
        let state = self.lock();
        StoreStatus {
            id: StoreId(store.id()),
            health: store.health(),
            failure: state.failure.clone(),
            failures: state.failures,
            syncs: state.syncs,
            sync_time: state.sync_time,
            lag: state.behind_since.map_or(Duration::ZERO, |since| since.elapsed()),
            is_caught_up: store.rules().is_empty() || matches!(state.stage, Stage::Alone | Stage::CaughtUp),
            copied_messages: state.copied_messages,
            missing_messages: state.missing_messages,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
