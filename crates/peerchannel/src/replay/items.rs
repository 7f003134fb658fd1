//! The conversion of what catch-up delivers into the items of a subscription.

use std::ops::RangeInclusive;

use bytes::Bytes;
use peerchannel_catchup::{Checked, Item};
use peerchannel_mesh::{Delivery, DeliveryLane, GapReason, IncompleteReason};
use peerchannel_wire::{Channels, LoggedBatch, Sequence};

use crate::host::Host;
use crate::types::{Gap, Incoming, Incomplete, Message};

/// Appends the subscription's items for `item` to `items`, marked as history.
pub(super) fn convert(host: &Host, item: Item, items: &mut Vec<Incoming>) {
    let before = items.len();
    match item {
        Item::Messages { logged, checked, first, last, live_after } => {
            convert_batch(host, &logged, &checked, first..=last, items);
            for item in &mut items[before..] {
                if let Incoming::Message(message) = item {
                    message.history = live_after.is_none_or(|last| message.sequence <= last);
                }
            }
        }
        Item::Value { logged, checked, sequence, baseline } => {
            convert_batch(host, &logged, &checked, sequence..=sequence, items);
            let converted = items.drain(before..).next();
            match (converted, baseline) {
                (Some(Incoming::Message(message)), None) => {
                    items.push(Incoming::Message(Message { listed: true, ..message }));
                }
                (Some(Incoming::Message(message)), baseline) => {
                    items.push(Incoming::Message(Message {
                        payload: Bytes::new(),
                        listed: true,
                        baseline,
                        ..message
                    }));
                }
                (Some(Incoming::Gap(gap)), None) => items.push(Incoming::Gap(Gap { hearsay: true, ..gap })),
                _ => {}
            }
        }
        Item::Gap { stream, first, last, reason, is_damaged, is_hearsay } => {
            let name = host.members().name_of(stream.origin).unwrap_or_default();
            let gap = Gap::new(stream, name, first, last, reason);
            items.push(Incoming::Gap(Gap { history: true, damaged: is_damaged, hearsay: is_hearsay, ..gap }));
        }
        other => debug_assert!(false, "{other:?} is not delivered"),
    }
}

/// Converts the `wanted` messages of a batch, except those that the propagation filter does not deliver.
fn convert_batch(
    host: &Host,
    logged: &LoggedBatch,
    checked: &Checked,
    wanted: RangeInclusive<Sequence>,
    items: &mut Vec<Incoming>,
) {
    let LoggedBatch { stream, batch, .. } = logged;
    let name = checked.publisher.as_ref().map_or_default(|publisher| publisher.record.facts().name.clone());
    let filtered = |first, last| Gap {
        history: true,
        ..Gap::new(stream.clone(), name.clone(), first, last, GapReason::Filtered)
    };
    if checked.uncertified {
        return items
            .push(Incoming::Gap(Gap { untrusted: true, ..filtered(*wanted.start(), *wanted.end()) }));
    }
    let own = stream.origin == host.info().node();
    items.reserve(batch.count());
    for (sequence, _) in batch.messages() {
        if !wanted.contains(&sequence) || !checked.delivers(logged, sequence) {
            continue;
        }
        let Some(payload) = batch.payload_of(sequence).cloned() else {
            items.push(Incoming::Gap(filtered(sequence, sequence)));
            continue;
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
        items.push(Incoming::Message(Message { history: true, ..message }));
    }
}

pub(crate) fn report(channels: &Channels, reason: IncompleteReason) -> Incoming {
    Incoming::Incomplete(Incomplete::new(channels.name().cloned(), reason))
}
