//! The thread that writes registrations to the store. It uses group commit: changes that arrive during one
//! commit are batched into the next.
//!
//! There is no timer or batch size to tune. An idle thread commits a single registration immediately, and a
//! busy thread batches all changes that arrived during the previous fsync.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use tokio::sync::{mpsc, oneshot};

use crate::metrics::Counters;
use crate::store::{Change, Store};

/// Capacity of the queue of changes that wait to be committed. If the queue is full, further clients wait. At
/// 1 400 commits/s, a full queue drains in a few batches.
const WAITING_MAX: usize = 4096;

/// Maximum number of client requests that are stored in one commit. The limit bounds the latency that clients
/// see. It is far above the number of requests that normally arrive during one fsync.
const BATCH_MAX: usize = 1024;

/// Changes to persist, with a channel for the result.
#[derive(Debug)]
pub(crate) struct Commit {
    pub(crate) changes: Vec<Change>,
    /// Receives whether the changes are durable. The receiver may already be dropped.
    pub(crate) done: oneshot::Sender<bool>,
}

/// Starts the store thread. It exits and drops the store once all senders are dropped.
pub(crate) fn start(
    mut store: Box<dyn Store>,
    counters: Arc<Counters>,
) -> io::Result<(mpsc::Sender<Commit>, JoinHandle<()>)> {
    let (sender, mut requests) = mpsc::channel::<Commit>(WAITING_MAX);
    let thread = std::thread::Builder::new().name("resolver-store".to_owned()).spawn(move || {
        let (mut batch, mut changes) = (Vec::new(), Vec::new());
        while requests.blocking_recv_many(&mut batch, BATCH_MAX) > 0 {
            for request in &mut batch {
                changes.append(&mut request.changes);
            }
            let stored = match store.commit(&changes) {
                Ok(()) => true,
                Err(error) => {
                    tracing::error!(%error, "the store failed; clients are told to try again");
                    counters.commits_failed.add(1);
                    false
                }
            };
            if stored {
                counters.commits.add(1);
                counters.changes_committed.add(changes.len());
            }
            changes.clear();
            for request in batch.drain(..) {
                let _ = request.done.send(stored);
            }
        }
    })?;
    Ok((sender, thread))
}
