//! The output side of a replay, which delivers items to the subscription. It also makes this node's replays
//! take turns, because only a few may have sessions open at once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::{Delivery, DeliveryLane, GapReason, IncompleteReason};
use peerchannel_runtime::time::{Instant, timeout};
use peerchannel_wire::{Channels, LoggedBatch, Sequence};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::predecessors::Now;
use super::source::SESSION_TIMEOUT;
use super::verify::Checked;
use crate::dispatch::{Inlet, PreludeSender, Step};
use crate::host::Host;
use crate::platform::millis;
use crate::types::{Gap, Incoming, Incomplete, Message};

/// `STALL_MAX` and `TURN_MAX` limit how long a replay holds its permit to open sessions while other replays
/// wait for one. The replay releases the permit if its subscription has had no capacity for `STALL_MAX`, or
/// once it has held the permit for `TURN_MAX`.
const STALL_MAX: Duration = Duration::from_millis(100);
const TURN_MAX: Duration = Duration::from_secs(2);

/// The destination of replayed items.
pub(super) enum Target {
    /// The queue for history, which the subscription drains before it reads any live message.
    Prelude(Arc<PreludeSender<Incoming>>),
    /// The queue of a running subscription. Items are marked as history only if the subscription requested
    /// history.
    Live { inlet: Arc<Inlet>, has_history: bool },
}

pub(super) struct Output {
    host: Arc<Host>,
    /// Limits the number of this node's replays with open sessions.
    turns: Arc<Semaphore>,
    target: Target,
    /// Replayed items that are waiting for capacity in the running subscription's queue.
    pending: VecDeque<Incoming>,
    reported: Vec<IncompleteReason>,
    steps: u64,
    unanswered: u64,
}

impl Output {
    pub(super) const fn new(host: Arc<Host>, turns: Arc<Semaphore>, target: Target) -> Self {
        Self { host, turns, target, pending: VecDeque::new(), reported: Vec::new(), steps: 0, unanswered: 0 }
    }

    pub(super) fn now(&self) -> Now {
        let age_ms = match &self.target {
            Target::Prelude(_) => 0,
            Target::Live { inlet, .. } => millis(inlet.age()),
        };
        Now { wall_ms: self.host.now_ms(), age_ms }
    }

    pub(super) async fn send(&mut self, items: Vec<Incoming>) {
        self.steps += 1;
        self.put(items).await;
    }

    /// Sends latest values to the subscription without advancing any stream position.
    pub(super) async fn send_values(&mut self, values: Vec<Incoming>) {
        match &self.target {
            Target::Prelude(_) => self.send(values).await,
            Target::Live { inlet, .. } => values.into_iter().for_each(|value| inlet.refresh(value)),
        }
    }

    async fn put(&mut self, items: Vec<Incoming>) {
        let (inlet, has_history) = match &self.target {
            Target::Prelude(sender) => return sender.send(Step::Items(items)).await,
            Target::Live { inlet, has_history } => (inlet, *has_history),
        };
        for mut item in items {
            match &mut item {
                Incoming::Message(message) => {
                    message.history = has_history && message.published_ms() < inlet.began_ms();
                }
                Incoming::Gap(gap) => gap.history = false,
                _ => {}
            }
            self.pending.push_back(item);
        }
    }

    /// Sends all further items to `inlet`, the running subscription's queue, instead of to the history queue.
    pub(super) fn go_live(&mut self, inlet: Arc<Inlet>) {
        self.target = Target::Live { inlet, has_history: true };
    }

    /// Clears the record that `reason` was reported, so that the next call of `report` notifies the
    /// subscription of it again.
    pub(super) fn rearm(&mut self, reason: IncompleteReason) {
        self.reported.retain(|other| *other != reason);
    }

    /// Notifies the subscription that it may be missing messages, even if `reason` was reported before.
    pub(super) async fn report_again(&mut self, channels: &Channels, reason: IncompleteReason) {
        self.rearm(reason);
        self.report(channels, reason).await;
    }

    /// Notifies the subscription that it may be missing messages, unless `reason` was already reported.
    pub(super) async fn report(&mut self, channels: &Channels, reason: IncompleteReason) {
        if reason == IncompleteReason::HistoryUnanswered {
            self.unanswered += 1;
            if let Target::Live { inlet, .. } = &self.target {
                inlet.set_recovered(false);
            }
        }
        if !self.reported.contains(&reason) {
            self.reported.push(reason);
            self.put(vec![report(channels, reason)]).await;
        }
    }

    /// Returns how many times `send` has been called. Callers compare two results to detect whether the
    /// replay has made progress.
    pub(super) const fn steps(&self) -> u64 {
        self.steps
    }

    /// Returns how many times a source was found missing, including those times that were not reported again.
    pub(super) const fn unanswered(&self) -> u64 {
        self.unanswered
    }

    /// Acquires a permit to open sessions. The semaphore is never closed.
    pub(super) async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        self.turns.clone().acquire_owned().await.ok()
    }

    /// Delivers the pending items to the subscription, and waits until it has capacity for more. Cancel safe.
    pub(super) async fn room(&mut self) {
        let inlet = match &self.target {
            Target::Prelude(sender) => return sender.room().await,
            Target::Live { inlet, .. } => inlet,
        };
        loop {
            inlet.room().await;
            let Some(item) = self.pending.pop_front() else { return };
            let is_message = matches!(item, Incoming::Message(_));
            if inlet.recover(item) && is_message {
                self.host.registry().note_recovered();
            }
        }
    }

    /// Waits until the subscription has capacity for more items, and returns whether the replay may keep its
    /// permit to open sessions. On `false`, the caller must close its sessions. `began` is when the replay
    /// acquired the permit.
    pub(super) async fn keeps_turn(&mut self, began: Instant) -> bool {
        let stalled_since = Instant::now();
        loop {
            let has_room = timeout(STALL_MAX, self.room()).await.is_ok();
            let others_wait = self.turns.available_permits() == 0;
            if has_room {
                return !others_wait || began.elapsed() < TURN_MAX;
            }
            if others_wait || stalled_since.elapsed() >= SESSION_TIMEOUT {
                return false;
            }
        }
    }

    /// Converts the messages `first..=last` of a batch into subscription items. Omits those that the
    /// propagation filter does not deliver.
    pub(super) fn items(
        &self,
        logged: &LoggedBatch,
        checked: &Checked,
        first: Sequence,
        last: Sequence,
    ) -> Vec<Incoming> {
        let (LoggedBatch { stream, batch, .. }, name) = (logged, checked.name());
        let filtered = |first, last| Gap {
            history: true,
            ..Gap::new(stream.clone(), name.clone(), first, last, GapReason::Filtered)
        };
        if checked.uncertified {
            return vec![Incoming::Gap(Gap { untrusted: true, ..filtered(first, last) })];
        }
        let own = stream.origin == self.host.info().node();
        let delivers =
            |index: &usize| checked.verdicts.as_ref().is_none_or(|verdicts| verdicts[*index].delivers());
        let wanted = batch.messages().map(|(sequence, _)| sequence).enumerate();
        let wanted = wanted.filter(|(index, sequence)| (first..=last).contains(sequence) && delivers(index));
        let mut items = Vec::with_capacity(batch.count());
        items.extend(wanted.map(|(_, sequence)| {
            let Some(payload) = batch.payload_of(sequence).cloned() else {
                return Incoming::Gap(filtered(sequence, sequence));
            };
            let delivery = Delivery {
                stream: stream.clone(),
                sequence,
                lane: DeliveryLane::Reliable,
                hops: u32::from(!own),
                published_ms: batch.published_ms(),
                key: batch.key(sequence).cloned().unwrap_or_default(),
                payload,
                own,
            };
            let message = Message::new(delivery, batch.attributes(sequence), name.clone());
            Incoming::Message(Message { history: true, ..message })
        }));
        items
    }
}

pub(crate) fn report(channels: &Channels, reason: IncompleteReason) -> Incoming {
    Incoming::Incomplete(Incomplete::new(channels.name().cloned(), reason))
}
