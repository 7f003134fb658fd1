//! Delivery of messages from the core to the application's subscriptions.

use peerchannel_mesh::{Deliveries, Delivery, DeliveryLane};
use peerchannel_wire::Attributes;

use super::context::Context;
use super::queues::Queues;
use crate::dispatch::Messages;
use crate::types::{Incoming, Message, log_target};

/// Delivers `first`, and any messages of the same stream that directly follow it in `queues`. Delivering them
/// together wakes the subscribers only once.
pub(super) fn deliver(cx: &Context, first: Delivery, attributes: Attributes, queues: &mut Queues) {
    let stream = first.stream.clone();
    if first.sequence.get() == 1 && first.lane == DeliveryLane::Reliable {
        let follows =
            cx.core.with(|core, _| core.retention().at_or_before(&stream, first.sequence)?.predecessor());
        if let Some(predecessor) = follows {
            cx.registry.order_after(&stream, &predecessor, first.published_ms);
        }
    }
    let name = cx.name_of(stream.origin);
    let mut messages = Vec::new();
    let mut next = Some((first, attributes));
    while let Some((delivery, attributes)) = next {
        trace(&delivery);
        messages.push(Incoming::Message(Message::new(delivery, attributes, name.clone())));
        next = queues.pop_delivery(&stream);
    }
    cx.registry.deliver(&stream.channel, &messages);
}

/// Delivers the messages of a batch.
pub(super) fn deliver_batch(cx: &Context, deliveries: Deliveries) {
    if tracing::enabled!(target: log_target::OUTPUTS, tracing::Level::TRACE) {
        for delivery in deliveries.clone() {
            trace(&delivery);
        }
    }
    let name = cx.name_of(deliveries.stream().origin);
    if let Some(predecessor) = deliveries.batch().predecessor() {
        cx.registry.order_after(deliveries.stream(), &predecessor, deliveries.batch().published_ms());
    }
    cx.registry.deliver_batch(&Messages::new(deliveries, name));
}

fn trace(Delivery { stream, sequence, hops, payload, .. }: &Delivery) {
    tracing::trace!(
        target: log_target::OUTPUTS,
        event = "message_delivered", channel = %stream.channel, node = %stream.origin.short(),
        sequence = sequence.get(), hops, bytes = payload.len(), "delivered"
    );
}
