//! The search for the QoS 2 messages that an earlier owner of a session has published, but not recorded.
//!
//! If a listener fails in between, the client sends such a message again. The new owner finds its id in the mesh's
//! history, and does not publish it a second time. That history can have any topic, so it is read only when a client
//! repeats a message.

use std::sync::Arc;

use mqtt_proto::v5::Publish;

use super::checkpoints::Checkpoint;
use super::context::{Context, Effect};

/// How long after its adoption a session keeps the checkpoint for a search. A client repeats its messages as soon as
/// it is connected, and this allows for connections that break before that.
const SEARCHABLE_MS: u64 = 600_000;

/// What this listener knows of the messages that a session's client may repeat.
///
/// ```text
///  adopted ─► Unknown ─ a repeated message ─► Wanted ─► Searching ─► Searched ─ a new message ─► Known
///                └────────────────────────────────── time passes ──────────────────────────────────┘
/// ```
#[derive(Debug)]
pub(super) enum Retries {
    Unknown {
        from: Arc<Checkpoint>,
        until_ms: u64,
    },
    Wanted(Arc<Checkpoint>),
    Searching,
    /// The search may have missed a message that other members have.
    Searched,
    Known,
}

impl Retries {
    pub(super) const fn adopted(from: Arc<Checkpoint>, now_ms: u64) -> Self {
        Self::Unknown { from, until_ms: now_ms + SEARCHABLE_MS }
    }

    /// Asks for a search if one is needed. Returns whether its result is still missing.
    pub(super) fn request_search(&mut self, cx: &mut Context) -> bool {
        if let Self::Unknown { from, .. } = self {
            *self = Self::Wanted(from.clone());
            cx.emit(Effect::Replay);
        }
        !matches!(self, Self::Searched | Self::Known)
    }

    /// Notes a QoS 2 message, and returns whether members may have it from an earlier owner. A client repeats its
    /// messages before it sends new ones.
    pub(super) fn note_message(&mut self, packet: &Publish) -> bool {
        if !packet.dup && matches!(self, Self::Searched) {
            *self = Self::Known;
        }
        packet.dup && !matches!(self, Self::Known)
    }

    /// Releases a checkpoint that no search has needed.
    pub(super) fn expire(&mut self, now_ms: u64) {
        if matches!(self, Self::Unknown { until_ms, .. } if *until_ms <= now_ms) {
            *self = Self::Known;
        }
    }

    pub(super) const fn wanted(&self) -> Option<&Arc<Checkpoint>> {
        if let Self::Wanted(from) = self { Some(from) } else { None }
    }
}
