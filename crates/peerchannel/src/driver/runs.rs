//! What a short-lived node learns from its earlier runs on this machine, and leaves for the next one.
//!
//! The first message in each channel follows the last ones of the earlier runs, so that readers get a script's messages in
//! order (docs/protocol.md section 4.21).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_mesh::{DialFailure, Event, Node};
use peerchannel_runtime::time::sleep;
use peerchannel_wire::{AdmissionRefusal, ChannelName, Position};
use tokio::sync::Notify;

use crate::platform::blocking_if;
use crate::platform::runs::{RunFile, Runs};

/// Minimum interval between two writes while the node runs. A run that is killed leaves what it had committed that long
/// before.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// The link between this run and the others of the same user and mesh.
pub(super) struct RunRecord {
    file: RunFile,
    /// Whether the file is accessed on another thread. A simulated node avoids that, to stay deterministic.
    uses_threads: bool,
    /// The content of the file when this run began.
    earlier: Runs,
    unsaved: Mutex<Unsaved>,
    /// The channels whose messages wait for no earlier run, and therefore cannot stand in for those.
    live_feeds: Mutex<BTreeSet<ChannelName>>,
    changed: Notify,
    /// Held during a write, which continues even if its task is aborted.
    saving: Mutex<()>,
}

#[derive(Default)]
struct Unsaved {
    tails: BTreeMap<ChannelName, Position>,
    member: Option<SocketAddr>,
    has_member_changed: bool,
}

impl RunRecord {
    pub(super) async fn open(file: RunFile, uses_threads: bool) -> std::io::Result<Arc<Self>> {
        blocking_if(uses_threads, move || {
            let earlier = file.load().unwrap_or_else(|error| {
                tracing::debug!(%error, file = %file.path().display(), "no earlier run is known");
                Runs::default()
            });
            Arc::new(Self {
                file,
                uses_threads,
                earlier,
                unsaved: Mutex::default(),
                live_feeds: Mutex::default(),
                changed: Notify::new(),
                saving: Mutex::new(()),
            })
        })
        .await
    }

    pub(super) const fn earlier(&self) -> &Runs {
        &self.earlier
    }

    pub(super) fn note_live_feed(&self, channel: ChannelName) {
        lock(&self.live_feeds).insert(channel);
    }

    pub(super) fn note_committed(&self, tail: Position) {
        if lock(&self.live_feeds).contains(&tail.stream.channel) {
            return;
        }
        lock(&self.unsaved).tails.insert(tail.stream.channel.clone(), tail);
        self.changed.notify_one();
    }

    /// Notes the neighbor that the next run should dial first: a full custodian, at an address that it advertises.
    pub(super) fn note_member(&self, core: &Node) {
        let mut custodians = core.neighbors().filter(|neighbor| {
            let record = core.record_of(neighbor.node).filter(|record| !record.is_selective());
            core.is_custodian_neighbor(neighbor.node)
                && record.is_some_and(|record| record.facts().addresses.contains(&neighbor.address))
        });
        let address = custodians.next().map(|neighbor| neighbor.address);
        if address != self.earlier.member {
            let mut unsaved = lock(&self.unsaved);
            unsaved.member = address;
            unsaved.has_member_changed = true;
        }
    }

    /// Returns whether an event only says that the member of the last run is gone, which the user never named.
    pub(super) fn is_about_former_member(&self, event: &Event) -> bool {
        let Event::DialFailed { node: None, address: Some(address), failure } = event else { return false };
        let is_gone = matches!(
            failure,
            DialFailure::Unreachable(_) | DialFailure::Refused { reason: AdmissionRefusal::UnknownMesh, .. }
        );
        is_gone && self.earlier.member == Some(*address)
    }

    /// Saves the last committed messages for as long as the node runs.
    pub(super) async fn keep_saved(self: Arc<Self>) {
        loop {
            self.changed.notified().await;
            self.clone().save().await;
            sleep(SAVE_INTERVAL).await;
        }
    }

    pub(super) async fn save(self: Arc<Self>) {
        let uses_threads = self.uses_threads;
        let save = move || {
            let _saving = lock(&self.saving);
            let Unsaved { tails, member, has_member_changed } = std::mem::take(&mut *lock(&self.unsaved));
            if tails.is_empty() && !has_member_changed {
                return;
            }
            let result = self.file.update(|runs| {
                if has_member_changed {
                    runs.member = member;
                }
                for tail in tails.into_values() {
                    runs.add_tail(tail, &self.earlier.tails);
                }
            });
            if let Err(error) = result {
                // A read-only home is normal in a container, and cron mails any output.
                tracing::debug!(%error, file = %self.file.path().display(), "this run cannot be recorded");
            }
        };
        // It fails only if the runtime shuts down.
        let _ = blocking_if(uses_threads, save).await;
    }
}

fn lock<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
