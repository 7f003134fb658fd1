//! The order of one client's messages across topics, which the mesh does not keep because it orders only each channel.
//!
//! A message names its [`Predecessor`], the client's previous message, if that is in another channel. The
//! [`Sequencer`] of each other listener holds the message until its predecessor has been routed or reported lost. A
//! replay is sorted by a [`Window`] instead.

mod recent;
mod sequencer;
mod window;

use self::recent::Recent;
pub(crate) use self::sequencer::{Arrival, Sequencer};
pub(crate) use self::window::Window;
use crate::message::{Position, Predecessor};
use crate::record::ClientKey;

/// The last message of each of this listener's recent clients, with its epoch and time.
///
/// An entry outlives the client's connection and session, so that a device's next message follows its will.
#[derive(Debug, Default)]
pub(crate) struct LastMessages(Recent<ClientKey, (Position, u64, u64)>);

impl LastMessages {
    pub(crate) fn get(&self, client: ClientKey, now_ms: u64) -> Option<Predecessor> {
        let (id, epoch, published_ms) = self.0.get(&client)?;
        Some(Predecessor { id, epoch, age_ms: now_ms.saturating_sub(published_ms) })
    }

    pub(crate) fn set(&mut self, client: ClientKey, id: Position, epoch: u64, now_ms: u64) {
        self.0.set(client, (id, epoch, now_ms), now_ms);
    }
}
