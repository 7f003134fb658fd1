//! Decides when a message that was sent may leave the outbox.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use peerchannel_mesh::Published;
use peerchannel_wire::{ChannelName, Sequence, StreamId};
use tokio::sync::Notify;

use crate::driver::command::Accepted;
use crate::driver::shared::SharedCore;

/// Messages of a channel that an archive may lack before later ones are not looked at. It bounds the work
/// per report while an archive is far behind.
const UNSETTLED_MAX: usize = 256;

/// The sent messages that are still in the outbox.
#[derive(Default)]
pub(super) struct Unreleased {
    state: Mutex<State>,
    committed: Notify,
}

#[derive(Default)]
struct State {
    // Invariant: each is in the order of positions, and none is empty.
    channels: HashMap<ChannelName, VecDeque<Sent>>,
    /// Channels in which something may be committed.
    due: HashSet<ChannelName>,
}

#[derive(Clone)]
pub(super) struct Sent {
    pub(super) id: u64,
    pub(super) cost: u64,
    published: Published,
    position: Sequence,
}

/// What becomes of a message that this run is done with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Removed,
    /// It stays on disk, and a later run looks at it again.
    Postponed,
}

/// What the mesh says of a message that an earlier run may have sent.
#[derive(Debug, Clone, Copy)]
pub(super) struct Trace {
    pub(super) is_stored: bool,
    /// Running members have had it.
    pub(super) is_delivered: bool,
    pub(super) custodian_answered: bool,
    pub(super) archive_answered: bool,
    pub(super) expects_archive: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Done(Fate),
    Resend,
    /// Only an archive can tell whether sending it would repeat it.
    AwaitArchive,
}

impl Trace {
    pub(super) const fn outcome(self) -> Outcome {
        match self {
            Self { is_stored: true, .. }
            | Self { is_delivered: true, custodian_answered: true, expects_archive: false, .. } => {
                Outcome::Done(Fate::Removed)
            }
            Self { is_delivered: true, .. } => Outcome::Done(Fate::Postponed),
            Self { expects_archive: true, archive_answered: false, .. } => Outcome::AwaitArchive,
            _ => Outcome::Resend,
        }
    }
}

impl Unreleased {
    pub(super) fn add(&self, id: u64, cost: u64, accepted: &Accepted) {
        let sent = Sent { id, cost, published: accepted.published.clone(), position: accepted.position };
        self.lock().channels.entry(sent.published.stream.channel.clone()).or_default().push_back(sent);
    }

    pub(super) fn note_committed(&self, channel: ChannelName) {
        self.lock().due.insert(channel);
        self.committed.notify_one();
    }

    /// Cancel safe.
    pub(super) async fn committed(&self) {
        self.committed.notified().await;
    }

    /// Whether committed messages wait for an archive.
    pub(super) fn awaits_archive(&self) -> bool {
        !self.lock().due.is_empty()
    }

    /// Takes what is committed and, if the mesh has an archive for it, on an archive's disk. A message that
    /// has left retention before can no longer get there in this run.
    pub(super) fn take(
        &self,
        core: &SharedCore,
        is_settled: impl Fn(&StreamId, Sequence) -> bool,
    ) -> Vec<(Sent, Fate)> {
        let (due, mut taken) = (std::mem::take(&mut self.lock().due), Vec::new());
        for channel in due {
            let (through, mut unsettled) = (core.committed_through(&channel), Vec::new());
            while unsettled.len() < UNSETTLED_MAX
                && let Some(sent) = self.pop_committed(&channel, through)
            {
                let Published { stream, sequence } = core.locate(&sent.published, sent.position);
                if is_settled(&stream, sequence) {
                    taken.push((sent, Fate::Removed));
                } else if core.with(|core, _| core.retention().at_or_before(&stream, sequence).is_none()) {
                    taken.push((sent, Fate::Postponed));
                } else {
                    unsettled.push(sent);
                }
            }
            if !unsettled.is_empty() {
                let mut state = self.lock();
                let waiting = state.channels.entry(channel.clone()).or_default();
                unsettled.into_iter().rev().for_each(|sent| waiting.push_front(sent));
                state.due.insert(channel);
            }
        }
        taken
    }

    /// The id of each message, and the stream and number that it travels under now.
    pub(super) fn locate_all(&self, core: &SharedCore) -> Vec<(u64, Published)> {
        let all: Vec<Sent> = self.lock().channels.values().flatten().cloned().collect();
        all.into_iter().map(|sent| (sent.id, core.locate(&sent.published, sent.position))).collect()
    }

    fn pop_committed(&self, channel: &ChannelName, through: Sequence) -> Option<Sent> {
        let mut state = self.lock();
        let sent = state.channels.get_mut(channel)?;
        let first = sent.pop_front_if(|sent| sent.position <= through);
        if sent.is_empty() {
            state.channels.remove(channel);
        }
        first
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
