//! Support for a consumer that falls behind: redelivery from retention, and backpressure.
//!
//! The node receives, forwards and acknowledges at full speed. Only the roll calls that pace a
//! publisher are answered with the consumer's position, so the slow-member rule applies to the
//! consumer exactly as it does to a slow link (docs/protocol.md section 4.6).

use peerchannel_wire::{Body, Sequence, StreamId, StreamRange};

use crate::broadcast::BroadcastEvent;
use crate::node::Node;
use crate::output::{Delivery, DeliveryLane, GapReason, PastItem};
use crate::store::Retained;

impl Node {
    /// Implements `Node::set_consumed`.
    pub(crate) fn set_consumed_inner(&mut self, stream: &StreamId, through: Option<Sequence>) {
        if let Some(inbound) = self.streams.get_mut(stream) {
            inbound.consumed = through;
            self.broadcast_events.push_back(BroadcastEvent::PositionMoved(stream.clone()));
        }
    }

    /// Implements `Node::replay`.
    pub(crate) fn replay_inner(&self, range: &StreamRange) -> Vec<PastItem> {
        let (stream, first, own) = (range.stream(), range.first(), self.is_own(range.stream()));
        let gap = |first, last, reason| PastItem::Gap {
            stream: stream.clone(),
            first,
            last,
            reason,
            hearsay: false,
        };
        let last = if own { range.last().min(self.had_through(stream)) } else { range.last() };
        if first > last {
            return Vec::new();
        }
        let Some(Retained { batch, hops, .. }) = self.retention.find(stream, first) else {
            let end = self.retention.next_after(stream, first).map_or(last, Sequence::previous);
            return vec![gap(first, end.min(last), GapReason::Gone)];
        };
        let item = |(sequence, body): (Sequence, &Body)| match body {
            Body::Payload(payload) => PastItem::Message(Delivery {
                stream: stream.clone(),
                sequence,
                lane: DeliveryLane::Reliable,
                hops: *hops,
                published_ms: batch.published_ms(),
                key: batch.key(sequence).cloned().unwrap_or_default(),
                payload: payload.clone(),
                own,
            }),
            Body::Withheld(_) => gap(sequence, sequence, GapReason::Filtered),
        };
        batch.messages().filter(|(sequence, _)| (first..=last).contains(sequence)).map(item).collect()
    }
}
