//! The engine's part in importing the state of another broker.
//!
//! A queued message is published for its recipient alone. Its session is added afterwards, with a checkpoint from
//! before the message, so an import that is interrupted leaves no session with half of its queue.

use mqtt_proto::v5::Publish;

use super::context::Context;
use super::publisher::{Publisher, Rejection, Sender, Uplink};
use super::sessions::Sessions;
use crate::auth::RetainSource;
use crate::message::Position;
use crate::record::{CheckpointRecord, ClientKey, SessionRecord};

/// An import's view of the engine.
pub(crate) struct Import<'a, U> {
    pub(super) cx: &'a mut Context,
    pub(super) sessions: &'a mut Sessions,
    pub(super) publisher: &'a mut Publisher<U>,
}

/// Who gets an imported message.
#[derive(Debug)]
pub(crate) enum Audience<'a> {
    /// All subscribers of its topic. A retained message may have a source.
    Subscribers(Option<RetainSource>),
    /// Only the client with this id.
    Client(&'a str),
}

/// The point from which imported sessions get messages.
#[derive(Debug)]
pub(crate) struct Beginning {
    checkpoint: CheckpointRecord,
    last_publish: Position,
    wall_ms: u64,
    skips_before_ms: u64,
}

impl<U: Uplink> Import<'_, U> {
    pub(crate) fn has_retained(&mut self, topic: &str) -> bool {
        self.publisher.retained().matching(topic).next().is_some()
    }

    pub(crate) fn has_session(&self, client_id: &str) -> bool {
        self.sessions.knows(ClientKey::of(client_id))
    }

    pub(crate) fn publish(
        &mut self,
        packet: Publish,
        audience: &Audience<'_>,
    ) -> Result<Position, Rejection> {
        let mut sender = Sender { is_import: true, ..Sender::default() };
        match audience {
            Audience::Subscribers(source) => sender.source.clone_from(source),
            Audience::Client(id) => sender.recipient = Some((*id).into()),
        }
        Ok(self.publisher.publish(self.cx, self.sessions, packet, sender)?.id)
    }

    /// Messages of this listener's epoch are told apart by their order. `has_renewed` says that there was another.
    pub(crate) fn begin_sessions(&mut self, has_renewed: bool) -> Beginning {
        Beginning {
            checkpoint: self.sessions.expect_persistent(),
            last_publish: self.publisher.position(),
            wall_ms: self.cx.now.wall_ms,
            skips_before_ms: if has_renewed { self.cx.now.wall_ms } else { 0 },
        }
    }

    /// Adds a disconnected session. Returns the number of its subscriptions that exceed a limit.
    pub(crate) fn add_session(
        &mut self,
        client_id: &str,
        mut record: SessionRecord,
        from: &Beginning,
    ) -> usize {
        for subscription in &mut record.subscriptions {
            subscription.since_series = from.last_publish.series;
            subscription.since_number = from.last_publish.number;
            subscription.since_ms = from.wall_ms;
            subscription.skips_before_ms = from.skips_before_ms;
        }
        let wanted = record.subscriptions.len();
        let id = self.sessions.import(self.cx, client_id, record, from.checkpoint.clone());
        wanted - self.sessions.hub()[id].subscriptions.iter().len()
    }
}
