//! The publisher task of `node --json`: publishes in command order, subject to the mesh's backpressure.

use peerchannel::{Channel, DeliveryError, Mesh, PublishError, Published};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};

use super::command::{Copies, Publish, PublishLane};
use crate::json::{Line, Reference, publish_error_word};
use crate::output::{Closed, Lines};

/// Capacity of the publish queue. It is small because each entry may hold a maximum-size message.
const QUEUE_MAX: usize = 16;

/// Maximum number of awaited receipts. At the limit, publishing waits for one of them. It is above the
/// library's limit on counts, so that counts alone never delay publishing.
const RECEIPTS_MAX: usize = 8192;

/// A message to publish, with the `ref` (correlation id) of the JSON command that requested it.
#[derive(Debug)]
pub(super) struct PublishRequest {
    pub(super) message: Publish,
    pub(super) reference: Option<Reference>,
}

/// Spawns the publisher task, which ends when the sender is dropped. It returns the tasks that still wait for
/// receipts.
pub(super) fn start(mesh: Mesh, lines: Lines) -> (mpsc::Sender<PublishRequest>, JoinHandle<JoinSet<()>>) {
    let (sender, mut requests) = mpsc::channel::<PublishRequest>(QUEUE_MAX);
    let task = tokio::spawn(async move {
        let mut receipts = JoinSet::new();
        while let Some(request) = requests.recv().await {
            if execute(request, &mesh, &lines, &mut receipts).await.is_err() {
                break;
            }
            while receipts.try_join_next().is_some() {}
            while receipts.len() >= RECEIPTS_MAX {
                receipts.join_next().await;
            }
        }
        receipts
    });
    (sender, task)
}

/// Publishes a message and reports it. Each requested receipt is awaited by a task in `receipts`.
async fn execute(
    PublishRequest { message, reference }: PublishRequest,
    mesh: &Mesh,
    lines: &Lines,
    receipts: &mut JoinSet<()>,
) -> Result<(), Closed> {
    let channel = message.channel.as_str().to_owned();
    let lane = lane_word(&message.lane);
    let count = message.count;
    let stored = message.stored;
    let (epoch, seq, published) = match publish(&mesh.channel(&channel), message).await {
        Ok(accepted) => accepted,
        Err(error) => {
            let word = publish_error_word(&error);
            let reason = error.code();
            return lines.line(Line::error_because(reference, word, reason, &error).text()).await;
        }
    };
    // Sequence numbers start at 1. A reliable message that the filter withheld has none.
    let filtered = seq == 0;
    let held = published.is_some() && !filtered && !mesh.is_online();
    let awaited = if count || stored.is_some() { published } else { None };
    let receipt = awaited.map(|published| Receipt {
        reference: reference.clone(),
        channel: channel.clone(),
        published,
        lines: lines.clone(),
    });
    lines.line(Line::Published { reference, channel, epoch, seq, lane, held, filtered }.text()).await?;
    let Some(receipt) = receipt else { return Ok(()) };
    if count {
        receipts.spawn(receipt.clone().report_reached());
    }
    if let Some(copies) = stored {
        receipts.spawn(receipt.report_stored(copies));
    }
    Ok(())
}

/// A published message whose progress is reported later. Write errors are ignored, because the main task
/// stops the node if stdout is closed.
#[derive(Clone)]
struct Receipt {
    reference: Option<Reference>,
    channel: String,
    published: Published,
    lines: Lines,
}

impl Receipt {
    /// Waits until all members have the message or the wait times out, then reports how many members have it.
    async fn report_reached(self) {
        let Self { reference, channel, published, lines } = self;
        let epoch = published.epoch.get();
        let seq = published.sequence.get();
        let line = match published.delivered().await {
            Ok(reached) => {
                let members = reached.members;
                let of = reached.of;
                Line::Reached { reference, channel, epoch, seq, members, of }
            }
            Err(error @ DeliveryError::Left(_)) => Line::error(reference, "left", &error),
            Err(error @ DeliveryError::Forbidden) => {
                Line::error_because(reference, "publish", error.code(), &error)
            }
            Err(error) => Line::error(reference, "busy", &error),
        };
        let _ = lines.line(line.text()).await;
    }

    /// Waits until enough archives have synced the message, and reports that or the failure.
    async fn report_stored(self, copies: Copies) {
        let Self { reference, channel, published, lines } = self;
        let epoch = published.epoch.get();
        let seq = published.sequence.get();
        let line = match published.stored_within(copies.count, copies.within).await {
            Ok(()) => Line::Stored { reference, channel, epoch, seq, copies: copies.count },
            Err(error) => Line::error_because(reference, "stored", error.code(), &error),
        };
        let _ = lines.line(line.text()).await;
    }
}

/// The epoch and sequence number of a message that the mesh has accepted. A reliable message also has a
/// `Published` handle.
type Accepted = (u64, u64, Option<Published>);

async fn publish(channel: &Channel, message: Publish) -> Result<Accepted, PublishError> {
    let Publish { payload, lane, .. } = message;
    let (epoch, sequence) = match lane {
        PublishLane::Reliable { key, id, headers } => {
            let mut message = channel.message(payload).key(key).headers(headers);
            if let Some(id) = id {
                message = message.id(id);
            }
            let published = message.await?;
            return Ok((published.epoch.get(), published.sequence.get(), Some(published)));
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
    Ok((epoch.get(), sequence.get(), None))
}

/// Returns the lane's name as it appears in `message` events.
fn lane_word(lane: &PublishLane) -> &'static str {
    match lane {
        PublishLane::Reliable { .. } => "reliable",
        PublishLane::Local { .. } => "local",
        PublishLane::Volatile { .. } => "volatile",
    }
}
