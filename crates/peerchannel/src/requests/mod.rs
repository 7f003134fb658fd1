//! The outgoing requests of one mesh: open sessions, and the choice of a worker.
//!
//! This state is shared by the handles. A request to a member that has an idle session involves neither the
//! driver's task nor any other.

mod pool;

mod sessions;
mod workers;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use peerchannel_wire::ChannelName;

use self::sessions::Sessions;
use crate::host::Host;
use crate::net::Listeners;

pub(crate) use self::workers::Workers;

/// Number of channels above which the workers of unused channels are no longer remembered (a guess).
const CHANNELS_MAX: usize = 256;

/// The requester's state in one mesh.
pub(crate) struct Requester {
    sessions: Arc<Sessions>,
    // Keyed by the normalized channel name.
    workers: Mutex<HashMap<ChannelName, Arc<Workers>>>,
}

impl Requester {
    pub(crate) fn new(host: Arc<Host>, listeners: Arc<Listeners>) -> Self {
        Self { sessions: Arc::new(Sessions::new(host, listeners)), workers: Mutex::default() }
    }

    pub(crate) const fn sessions(&self) -> &Arc<Sessions> {
        &self.sessions
    }

    /// Returns the workers of a channel.
    pub(crate) fn workers(&self, channel: &ChannelName) -> Arc<Workers> {
        let mut all = lock(&self.workers);
        let channel = channel.normalized();
        if let Some(workers) = all.get(&channel) {
            return workers.clone();
        }
        if all.len() >= CHANNELS_MAX {
            all.retain(|_, workers| Arc::strong_count(workers) > 1);
        }
        let workers = Arc::new(Workers::new(channel.clone(), self.sessions.clone()));
        all.insert(channel, workers.clone());
        workers
    }
}

impl Drop for Requester {
    fn drop(&mut self) {
        for workers in lock(&self.workers).values() {
            workers.abort_scout();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
