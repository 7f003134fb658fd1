//! In-order delivery of a stream's messages. Each message passes through the propagation filter and the
//! hold-back buffer, and lost messages are reported as gaps.

use std::sync::Arc;

use peerchannel_wire::{Batch, Body, Sequence, StreamId};

use super::inbound::Held;
use super::repair::Loss;
use super::table::StreamTable;
use crate::batched::Deliveries;
use crate::broadcast::env::Env;
use crate::context::Context;
use crate::input::LinkId;
use crate::output::{Delivery, DeliveryLane, Event, GapReason};
use crate::policy::{FilterView, Origination, Verdict};
use crate::time::Time;

/// The circumstances in which a verified batch arrived.
#[derive(Clone, Copy)]
pub(crate) struct BatchArrival<'a> {
    pub(crate) hops: u32,
    /// The neighbors that sent the batch.
    pub(crate) sources: &'a [LinkId],
    /// Whether the batch predates this node's join, so that it is relayed but not delivered.
    pub(crate) is_history: bool,
    /// Whether the stream may be delivered. Until then, every message is held back.
    pub(crate) is_deliverable: bool,
}

/// The result of inserting a batch.
pub(crate) struct Inserted {
    /// Number of new messages.
    pub(crate) fresh: u64,
    /// The messages of the batch that the propagation filter does not allow this node to forward.
    pub(crate) barred: Vec<Sequence>,
    /// The batch's messages, ready to be delivered to the application. Set only if the batch was next in its
    /// stream, so that its messages did not have to be held back.
    pub(crate) in_order: Option<Deliveries>,
}

impl StreamTable {
    /// Inserts the new messages of a batch. A batch that can be delivered immediately and unchanged is
    /// handled as a whole. Otherwise each message passes through the propagation filter and the hold-back
    /// buffer.
    pub(crate) fn insert_batch(
        &mut self,
        env: &mut Env<'_>,
        stream: &StreamId,
        batch: &Arc<Batch>,
        arrival: BatchArrival<'_>,
    ) -> Inserted {
        let BatchArrival { hops, sources, is_history, is_deliverable } = arrival;
        self.fingerprint = None;
        let (mut fresh, mut barred) = (0, Vec::new());
        let asked = self.get(stream).and_then(|i| i.repair()).and_then(|r| r.asked());
        let repairing = asked.is_some_and(|asked| sources.contains(&asked));
        if is_deliverable
            && !is_history
            && env.policy.passes_all(stream)
            && self.table.get_mut(stream).is_some_and(|inbound| inbound.accept_in_order(batch))
        {
            let fresh = batch.count() as u64;
            env.cx.stats.payload_bytes_in += batch.payload_bytes() as u64;
            env.cx.stats.repairs += if repairing { fresh } else { 0 };
            let in_order = Some(Deliveries::new(stream.clone(), hops, batch.clone()));
            return Inserted { fresh, barred, in_order };
        }
        // Messages that are next in order are delivered at once, so they need no capacity.
        let mut turn = self.get(stream).map(|inbound| inbound.contiguous.next());
        for (sequence, body) in batch.messages() {
            let Body::Payload(payload) = body else { continue };
            let room = env.cx.config.hold_back_bytes.saturating_sub(self.held_bytes);
            let Some(inbound) = self.table.get_mut(stream) else { break };
            let next = is_deliverable && turn == Some(sequence);
            if next {
                turn = Some(sequence.next());
            }
            let had = inbound.has(sequence);
            let attributes = batch.attributes(sequence);
            // Memory for a chunked message was reserved before it was fetched.
            let fits = if batch.fits_frame() {
                inbound.may_hold(payload.len() + attributes.size(), room)
            } else {
                payload.len() <= room
            };
            let key = batch.key(sequence).cloned().unwrap_or_default();
            let view = FilterView {
                channel: &stream.channel,
                origin: stream.origin,
                key: &key,
                payload,
                hops,
                origination: Origination::Remote,
            };
            // Filter duplicates and dropped messages too, since the batch is retained and forwarded whole.
            let verdict = env.policy.judge(&view);
            if !verdict.propagates() || (had && inbound.barred_through(sequence).is_some()) {
                barred.push(sequence);
            }
            if had {
                env.cx.stats.duplicates += 1;
                continue;
            }
            if !next && !fits {
                // Drop the message. It is pulled again once the earlier ones have arrived.
                env.cx.overloaded("hold-back");
                continue;
            }
            if verdict != Verdict::LocalAndRemote {
                let (channel, node) = (stream.channel.as_str(), stream.origin);
                tracing::trace!(target: "peerchannel_mesh::flood", event = "message_filtered", channel, node = %node.short(), ?verdict, "filtered");
            }
            if !verdict.propagates() {
                inbound.bar(sequence);
            }
            let held = Held {
                key,
                payload: payload.clone(),
                attributes,
                hops,
                published_ms: batch.published_ms(),
                deliver: verdict.delivers() && !is_history && sequence > inbound.processed(),
                lost: None,
            };
            inbound.proven = true;
            inbound.seen = inbound.seen.max(sequence);
            let cost = held.cost();
            inbound.hold(sequence, held);
            self.held_bytes += cost;
            env.cx.stats.payload_bytes_in += payload.len() as u64;
            env.cx.stats.repairs += u64::from(repairing);
            fresh += 1;
        }
        Inserted { fresh, barred, in_order: None }
    }

    /// Returns whether the hold-back buffer has capacity for one more gap marker in a stream. The marker
    /// stands in for a rejected message, so that its gap is reported in order.
    pub(crate) fn may_hold_gap(&self, cx: &Context, stream: &StreamId) -> bool {
        let free = cx.config.hold_back_bytes.saturating_sub(self.held_bytes);
        self.get(stream).is_some_and(|inbound| inbound.may_hold(0, free))
    }

    /// Holds back a gap marker in place of a message that exceeds the size limit, so that the gap is reported
    /// in order.
    pub(crate) fn hold_too_large(&mut self, stream: &StreamId, sequence: Sequence) {
        let Some(inbound) = self.table.get_mut(stream) else { return };
        inbound.proven = true;
        self.has_refused = true;
        // A message that was fetched only for neighbors is no loss to the application.
        let lost = (sequence > inbound.processed()).then_some(GapReason::TooLarge);
        let held = Held { lost, ..Held::lost(GapReason::TooLarge) };
        self.held_bytes += held.cost();
        inbound.hold(sequence, held);
    }

    /// Returns whether this node has ever refused a message for its size.
    pub(crate) const fn has_refused(&self) -> bool {
        self.has_refused
    }

    /// Delivers the held messages that are next in order. Returns whether the position advanced.
    pub(crate) fn deliver_ready(&mut self, cx: &mut Context, stream: &StreamId) -> bool {
        let Some(inbound) = self.table.get_mut(stream) else { return false };
        let mut moved = false;
        while let Some((sequence, held)) = inbound.pop_next() {
            moved = true;
            self.held_bytes -= held.cost();
            if let Some(reason) = held.lost {
                inbound.gapless_after = sequence;
                cx.stats.gaps += 1;
                cx.emit(Event::Gap { stream: stream.clone(), first: sequence, last: sequence, reason });
            }
            if held.deliver {
                cx.stats.delivered += 1;
                let delivery = Delivery {
                    stream: stream.clone(),
                    sequence,
                    lane: DeliveryLane::Reliable,
                    hops: held.hops,
                    published_ms: held.published_ms,
                    key: held.key,
                    payload: held.payload,
                    own: false,
                };
                cx.outputs.deliver_one(delivery, held.attributes);
            }
        }
        if moved {
            self.fingerprint = None;
        }
        moved
    }

    /// Skips a stream's lost messages and ends their repair. Returns whether a gap was reported, or `None` if
    /// the stream is unknown. If `is_history` is set, the messages predate this node's join and no gap is
    /// reported.
    pub(crate) fn skip_lost(
        &mut self,
        cx: &mut Context,
        stream: &StreamId,
        loss: Loss,
        is_history: bool,
    ) -> Option<bool> {
        let Loss { last, reason } = loss;
        let inbound = self.table.get_mut(stream)?;
        inbound.presumed_old |= is_history && stream.origin != cx.me.node;
        // Messages that were fetched only for neighbors are no loss to the application.
        let is_gap = !is_history && last > inbound.processed();
        let first = inbound.processed().next();
        self.held_bytes -= inbound.skip_to(last);
        inbound.repair = None;
        self.fingerprint = None;
        if is_gap {
            cx.stats.gaps += last.get().saturating_sub(first.get()) + 1;
            cx.emit(Event::Gap { stream: stream.clone(), first, last, reason });
        }
        Some(is_gap)
    }

    /// Records that a stream's position advanced now. Returns `false` if the stream is unknown.
    pub(crate) fn record_progress(&mut self, now: Time, stream: &StreamId) -> bool {
        let Some(inbound) = self.table.get_mut(stream) else { return false };
        inbound.progress = now;
        // A joining node must not skip messages as history while no custodian holds them.
        if self.custodian {
            inbound.checkpoint(now);
        }
        true
    }
}
