//! Support for an application that consumes messages slowly: redelivery from retention, and backpressure on
//! the publisher.
//!
//! The node itself receives, forwards and acknowledges messages at full speed. A publisher paces itself with
//! roll calls, which ask the members for their positions. The node answers a roll call with the application's
//! position instead of its own. The publisher therefore treats a slow application exactly like a member on a
//! slow link (docs/protocol.md section 4.6).

use peerchannel_wire::{Body, Sequence, StreamId, StreamRange};

use super::inbound::Inbound;
use super::table::StreamTable;
use crate::context::Context;
use crate::output::{Delivery, DeliveryLane, GapReason, PastItem};
use crate::store::{Retained, Store};

impl StreamTable {
    /// Records the position of the application in a stream. Returns `false` unless it is a known stream of another member.
    pub(crate) fn record_consumed(&mut self, stream: &StreamId, through: Option<Sequence>) -> bool {
        let Some(inbound) = self.table.get_mut(stream) else {
            self.local.set_consumed(stream, through);
            return false;
        };
        inbound.consumed = through;
        true
    }

    /// Returns the first message of a stream that this node may still read from retention: its own uncommitted messages,
    /// and those that the application has not consumed.
    pub(crate) fn needed_from(&self, cx: &Context, stream: &StreamId) -> Option<Sequence> {
        if cx.is_own(stream) {
            let committed = self.local.committed(&stream.channel).map(|(position, _)| position);
            let committed = committed.unwrap_or_default();
            return Some(self.local.consumed(stream).map_or(committed, |at| at.min(committed)).next());
        }
        self.get(stream).map_or_else(|| self.local.consumed(stream), Inbound::consumed).map(Sequence::next)
    }

    /// Returns a range of messages from retention for redelivery, for `Node::replay`.
    pub(crate) fn replay(&self, cx: &Context, store: &Store, range: &StreamRange) -> Vec<PastItem> {
        let (stream, first, own) = (range.stream(), range.first(), cx.is_own(range.stream()));
        let gap = |first, last, reason| PastItem::Gap {
            stream: stream.clone(),
            first,
            last,
            reason,
            hearsay: false,
        };
        let last = if own { range.last().min(self.position_of(cx, stream)) } else { range.last() };
        if first > last {
            return Vec::new();
        }
        let Some(Retained { batch, hops, .. }) = store.peek(stream, first) else {
            let end = store.next_after(stream, first).map_or(last, Sequence::previous);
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
