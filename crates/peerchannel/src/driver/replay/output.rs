//! Delivers a replay's items to its subscription. Also makes this node's replays take turns, because only a
//! few may have sessions open at once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::{Delivery, DeliveryLane, GapReason, IncompleteReason};
use peerchannel_wire::{Channels, LoggedBatch, Sequence};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::predecessors::Now;
use super::source::SESSION_TIMEOUT;
use super::verify::Checked;
use crate::dispatch::{Inlet, PreludeSender, Step};
use crate::driver::host::Host;
use crate::platform::millis;
use crate::types::{Gap, Incoming, Incomplete, Message};

/// Limits on holding a turn (a permit to open sessions) while other replays wait for one. A replay gives up
/// its turn if its reader blocks it for `STALL_MAX`, or once it has held the turn for `TURN_MAX`.
const STALL_MAX: Duration = Duration::from_millis(100);
const TURN_MAX: Duration = Duration::from_secs(2);

/// The destination of replayed items.
pub(super) enum Target {
    /// The channel for history, which the subscription reads before its live queue.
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
    /// Items of the last batch that are waiting for capacity in a live queue.
    pending: VecDeque<Incoming>,
    reported: Vec<IncompleteReason>,
    steps: u64,
}

impl Output {
    pub(super) const fn new(host: Arc<Host>, turns: Arc<Semaphore>, target: Target) -> Self {
        Self { host, turns, target, pending: VecDeque::new(), reported: Vec::new(), steps: 0 }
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

    /// Redirects all further output to the live queue.
    pub(super) fn go_live(&mut self, inlet: Arc<Inlet>) {
        self.target = Target::Live { inlet, has_history: true };
    }

    /// Lets the next `report` of `reason` reach the subscription, even if it was reported before.
    pub(super) fn rearm(&mut self, reason: IncompleteReason) {
        self.reported.retain(|other| *other != reason);
    }

    /// Notifies the subscription that it may be incomplete, even if `reason` was reported before.
    pub(super) async fn report_again(&mut self, channels: &Channels, reason: IncompleteReason) {
        self.rearm(reason);
        self.report(channels, reason).await;
    }

    /// Notifies the subscription that it may be incomplete, unless `reason` was already reported.
    pub(super) async fn report(&mut self, channels: &Channels, reason: IncompleteReason) {
        if !self.reported.contains(&reason) {
            self.reported.push(reason);
            self.put(vec![report(channels, reason)]).await;
        }
    }

    /// Returns the number of sends so far, as a measure of progress.
    pub(super) const fn steps(&self) -> u64 {
        self.steps
    }

    /// Acquires a permit to open sessions. The semaphore is never closed.
    pub(super) async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        self.turns.clone().acquire_owned().await.ok()
    }

    /// Flushes the pending items, and waits until the reader has capacity for more. Cancel safe.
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
                self.host.registry.note_recovered();
            }
        }
    }

    /// Waits until the reader has capacity, and returns whether the replay may keep its permit to open
    /// sessions. If not, the caller must close its sessions. `began` is when the replay acquired the permit.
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

    /// Converts the messages `first..=last` of a batch into subscription items, applying the filter's
    /// verdicts.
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
        let own = stream.origin == self.host.info.node;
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
            Incoming::Message(Message { history: true, ..Message::new(delivery, name.clone()) })
        }));
        items
    }
}

pub(crate) fn report(channels: &Channels, reason: IncompleteReason) -> Incoming {
    Incoming::Incomplete(Incomplete::new(channels.name().cloned(), reason))
}
