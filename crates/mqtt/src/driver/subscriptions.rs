//! The subscriptions to the channels of all topics, which the feed, the retained values and the replays read.

use peerchannel::channel::{Channels, IncompleteReason};
use peerchannel::error::{HistoryError, Left};
use peerchannel::security::{Right, Rights};
use peerchannel::{History, Incoming, Mesh, Subscription};

use super::uplink::MeshUplink;
use crate::engine::Engine;
use crate::message::RETAINED_KEY;
use crate::record::EMPTY_CHANNEL;

/// Maximum number of items for one call of the engine.
pub(super) const BATCH_MAX: usize = 256;

/// Subscribes to the channels of all topics.
pub(super) async fn subscribe(mesh: &Mesh, history: History) -> Result<Subscription, HistoryError> {
    topics(mesh).ok_or(Left)?.history_with_echo(history).await
}

/// Subscribes to the topics that this listener may read. One that may only publish gets a subscription without messages.
pub(super) fn topics(mesh: &Mesh) -> Option<Subscription> {
    let pattern = if reads_topics(mesh.rights()) { "#" } else { EMPTY_CHANNEL };
    // A client that has the retained message which a write first lost to would otherwise keep it.
    Some(mesh.subscribe_matching(pattern).ok()?.lossless().with_republished(|copy| copy.key == RETAINED_KEY))
}

pub(super) fn reads_topics(rights: &Rights) -> bool {
    "#".parse().is_ok_and(|all| rights.check_read(&Channels::Matching(all)).is_ok())
}

pub(super) fn reads_all_topics(rights: &Rights) -> bool {
    "#".parse().is_ok_and(|all| rights.holds(&Right::Read(all)))
}

/// Returns whether the mesh has an archive of any topic, or expects one to return.
pub(super) fn is_archived(mesh: &Mesh) -> bool {
    "#".parse().is_ok_and(|all| mesh.has_archive_for(&Channels::Matching(all)))
}

/// Counts and logs a loss report.
pub(super) fn report(engine: &mut Engine<MeshUplink>, loss: &Incoming) {
    let count = match loss {
        Incoming::Gap(gap) => gap.count(),
        Incoming::Lagged(count) => *count,
        Incoming::Incomplete(report) if report.reason == IncompleteReason::KeyMissing => {
            return tracing::warn!("MQTT clients get no messages from the mesh: {report}");
        }
        _ => 1,
    };
    engine.on_loss(count, loss);
}
