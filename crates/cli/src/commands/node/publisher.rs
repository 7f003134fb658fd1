//! The publisher task of `node --json`: publishes in command order, subject to the mesh's backpressure.

use peerchannel::{Channel, DeliveryError, Mesh, PublishError, Published};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::command::{Publish, PublishLane};
use crate::json::{Line, publish_error_word, publish_reason_word};
use crate::output::Lines;

/// Capacity of the publish queue. It is small because each entry may hold a maximum-size message.
const QUEUE_MAX: usize = 16;

/// A message to publish, with the `ref` (correlation id) of the JSON command that requested it.
#[derive(Debug)]
pub(super) struct PublishRequest {
    pub(super) message: Publish,
    pub(super) reference: Option<Value>,
}

/// Spawns the publisher task, which ends when the sender is dropped.
pub(super) fn start(mesh: Mesh, lines: Lines) -> (mpsc::Sender<PublishRequest>, JoinHandle<()>) {
    let (sender, mut orders) = mpsc::channel::<PublishRequest>(QUEUE_MAX);
    let task = tokio::spawn(async move {
        while let Some(PublishRequest { message, reference }) = orders.recv().await {
            let channel = mesh.channel(&message.channel);
            let reliable = matches!(message.lane, PublishLane::Reliable { .. });
            let lane = lane_word(&message.lane);
            let (mut counted, count) = (None, message.count);
            let line = match publish(&channel, message).await {
                Ok((channel, epoch, seq, published)) => {
                    counted = published.filter(|_| count).map(|p| (reference.clone(), channel.clone(), p));
                    // Sequence numbers start at 1. A reliable message that the filter withheld has none.
                    let filtered = seq == 0;
                    let held = reliable && !filtered && !mesh.is_online();
                    Line::Published { reference, channel, epoch, seq, lane, held, filtered }
                }
                Err(error) => {
                    let (word, reason) = (publish_error_word(&error), publish_reason_word(&error));
                    Line::error_because(reference, word, reason, &error)
                }
            };
            if lines.line(line.text()).await.is_err() {
                return;
            }
            if let Some((reference, channel, published)) = counted {
                // The library bounds the number of pending receipts, and each task ends on completion or with
                // the mesh.
                tokio::spawn(report_reached(reference, channel, published, lines.clone()));
            }
        }
    });
    (sender, task)
}

/// Waits until all members have a message or the wait times out, then reports how many members have it.
async fn report_reached(reference: Option<Value>, channel: String, published: Published, lines: Lines) {
    let (epoch, seq) = (published.epoch.get(), published.sequence.get());
    let line = match published.delivered().await {
        Ok(reached) => {
            let (members, of) = (reached.members, reached.of);
            Line::Reached { reference, channel, epoch, seq, members, of }
        }
        Err(error @ DeliveryError::Left(_)) => Line::error(reference, "left", &error),
        Err(error) => Line::error(reference, "busy", &error),
    };
    // If stdout is closed, the main task stops the node.
    let _ = lines.line(line.text()).await;
}

/// The channel, epoch and sequence number of a message that the mesh has accepted. A reliable message also
/// has a `Published` handle.
type Accepted = (String, u64, u64, Option<Published>);

async fn publish(channel: &Channel, message: Publish) -> Result<Accepted, PublishError> {
    let Publish { channel: name, payload, lane, .. } = message;
    let (epoch, sequence) = match lane {
        PublishLane::Reliable { key } => {
            let published = channel.publish_keyed(key, payload).await?;
            return Ok((name, published.epoch.get(), published.sequence.get(), Some(published)));
        }
        PublishLane::Local { hops } => {
            let sent = channel.publish_hop_limited(hops, payload).await?;
            (sent.epoch, sent.sequence)
        }
        PublishLane::Volatile { key } => {
            let sent = channel.publish_volatile(key, payload).await?;
            (sent.epoch, sent.sequence)
        }
    };
    Ok((name, epoch.get(), sequence.get(), None))
}

/// Returns the lane's name as it appears in `message` events.
fn lane_word(lane: &PublishLane) -> &'static str {
    match lane {
        PublishLane::Reliable { .. } => "reliable",
        PublishLane::Local { .. } => "local",
        PublishLane::Volatile { .. } => "volatile",
    }
}
