//! What a replay yields to its subscription, and the turns that it takes with other replays.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::{Delivery, DeliveryLane, GapReason, IncompleteReason};
use peerchannel_wire::{Channels, LoggedBatch, MemberName, Sequence, StreamId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::source::PATIENCE;
use super::verify::Checked;
use crate::dispatch::{PreludeSender, Step};
use crate::driver::host::Host;
use crate::types::{Gap, Incoming, Incomplete, Message};

/// While other replays wait for a turn: how long one may wait for its reader, and keep its turn.
const STALL_MAX: Duration = Duration::from_millis(100);
const TURN_MAX: Duration = Duration::from_secs(2);

pub(super) struct Output {
    host: Arc<Host>,
    /// Limits the replays of this node that have sessions open.
    turns: Arc<Semaphore>,
    sender: Arc<PreludeSender<Incoming>>,
    reported: Vec<IncompleteReason>,
    steps: u64,
}

impl Output {
    pub(super) const fn new(
        host: Arc<Host>,
        turns: Arc<Semaphore>,
        sender: Arc<PreludeSender<Incoming>>,
    ) -> Self {
        Self { host, turns, sender, reported: Vec::new(), steps: 0 }
    }

    pub(super) async fn send(&mut self, items: Vec<Incoming>) {
        self.steps += 1;
        self.sender.send(Step::Items(items)).await;
    }

    /// Reports each reason once.
    pub(super) async fn report(&mut self, channels: &Channels, reason: IncompleteReason) {
        if !self.reported.contains(&reason) {
            self.reported.push(reason);
            self.sender.send(Step::Items(vec![report(channels, reason)])).await;
        }
    }

    pub(super) const fn has_reported(&self) -> bool {
        !self.reported.is_empty()
    }

    /// How often something was sent: a measure of progress.
    pub(super) const fn steps(&self) -> u64 {
        self.steps
    }

    /// Waits for the right to open sessions. The semaphore is never closed.
    pub(super) async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        self.turns.clone().acquire_owned().await.ok()
    }

    pub(super) async fn room(&self) {
        self.sender.room().await;
    }

    /// Waits until the reader has room, unless the sessions should be closed first.
    pub(super) async fn keeps_turn(&self, began: Instant) -> bool {
        let stalled_since = Instant::now();
        loop {
            let has_room = timeout(STALL_MAX, self.room()).await.is_ok();
            let others_wait = self.turns.available_permits() == 0;
            if has_room {
                return !others_wait || began.elapsed() < TURN_MAX;
            }
            if others_wait || stalled_since.elapsed() >= PATIENCE {
                return false;
            }
        }
    }

    /// What a subscription gets of some messages of a batch.
    pub(super) fn items(
        &self,
        logged: &LoggedBatch,
        checked: &Checked,
        first: Sequence,
        last: Sequence,
    ) -> Vec<Incoming> {
        let (LoggedBatch { stream, batch, .. }, name) = (logged, checked.name());
        if checked.uncertified {
            return vec![gap(stream, name, (first, last), GapReason::Filtered)];
        }
        let own = stream.origin == self.host.info.node;
        let delivers =
            |index: &usize| checked.verdicts.as_ref().is_none_or(|verdicts| verdicts[*index].delivers());
        let wanted = batch.messages().map(|(sequence, _)| sequence).enumerate();
        let wanted = wanted.filter(|(index, sequence)| (first..=last).contains(sequence) && delivers(index));
        let mut items = Vec::with_capacity(batch.count());
        items.extend(wanted.map(|(_, sequence)| {
            let Some(payload) = batch.payload_of(sequence).cloned() else {
                return gap(stream, name.clone(), (sequence, sequence), GapReason::Filtered);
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

fn gap(
    stream: &StreamId,
    name: MemberName,
    (first, last): (Sequence, Sequence),
    reason: GapReason,
) -> Incoming {
    Incoming::Gap(Gap { history: true, ..Gap::new(stream.clone(), name, first, last, reason) })
}
