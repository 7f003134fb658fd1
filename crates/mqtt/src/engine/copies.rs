//! Recognition of a message that the mesh has more than once, because its publisher retried it.
//!
//! The copies have one id and different positions. A subscription yields only one of them, but a session can be
//! supplied by several subscriptions in turn.

use std::collections::VecDeque;

use peerchannel::channel::MESSAGE_ID_WINDOW;

use crate::message::Position;
use crate::record::MessageId;

/// Number of ids that a session remembers (a guess at ten times the messages in flight at a crash).
const IDS_MAX: usize = 256;

/// The newest ids that a session has queued. Each has the position of its copy, unless it is from a record.
#[derive(Debug, Default)]
pub(super) struct Copies(VecDeque<(MessageId, Option<Position>)>);

impl Copies {
    pub(super) fn restore(acknowledged: &[MessageId]) -> Self {
        Self(acknowledged.iter().take(IDS_MAX).map(|id| (*id, None)).collect())
    }

    /// Returns the ids whose copy `is_acknowledged` accepts, newest first.
    pub(super) fn acknowledged(
        &self,
        is_acknowledged: impl Fn(Position) -> bool,
    ) -> impl Iterator<Item = MessageId> {
        self.0.iter().filter(move |(_, position)| position.is_none_or(&is_acknowledged)).map(|(id, _)| *id)
    }

    pub(super) fn contains(&self, id: MessageId) -> bool {
        self.0.iter().any(|(known, _)| {
            known.hash == id.hash
                && u128::from(known.published_ms.abs_diff(id.published_ms)) <= MESSAGE_ID_WINDOW.as_millis()
        })
    }

    pub(super) fn insert(&mut self, id: MessageId, position: Position) {
        self.0.truncate(IDS_MAX - 1);
        self.0.push_front((id, Some(position)));
    }

    pub(super) fn clear(&mut self) {
        self.0 = VecDeque::new();
    }
}
