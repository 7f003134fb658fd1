//! Loading and saving of a group's checkpoints, which are latest values in its progress channel.
//!
//! A group normally has one key. Workers that start while all of its progress is unreachable create a second,
//! so that they do not overwrite the first. A dispatcher that sees several keys merges them, and deletes the
//! others once the result is stored.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use peerchannel::{Channel, History, Incoming, Mesh, Published, Subscription};
use prost::Message as _;
use tokio::time::{sleep, timeout};

use super::checkpoint::Checkpoint;
use super::names::Names;
use super::worker::Worker;
use super::{ConsumerEvent, GroupError, Settings};

/// Timeout for the confirmation of a checkpoint or a dead letter, and the delay before a failed load is
/// retried (a guess).
pub(super) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Time to wait for a custodian in a mesh without an archive (a guess).
const COMMIT_TIMEOUT: Duration = Duration::from_millis(250);

/// Maximum number of other keys that wait for deletion. Further ones are left to a later dispatcher.
const OBSOLETE_MAX: usize = 64;

pub(super) struct Progress {
    mesh: Mesh,
    names: Names,
    subscription: Subscription,
    key: Bytes,
    obsolete: BTreeSet<Bytes>,
}

impl Progress {
    /// Loads a group's checkpoints; there are none for a new group. Retries until the mesh has answered and the
    /// checkpoints are readable, because starting without them would repeat or skip messages.
    pub(super) async fn load(
        settings: &Settings,
        worker: &Worker,
    ) -> Result<(Self, Vec<Checkpoint>), GroupError> {
        let (mesh, channel) = (settings.mesh.clone(), settings.names.progress());
        loop {
            let subscription = mesh.channel(&channel).subscribe().history(History::Latest).await;
            let mut subscription = subscription.map_err(|_| GroupError::Left)?;
            let (mut keys, mut checkpoints, mut unreadable, mut unanswered) =
                (BTreeSet::new(), Vec::new(), None, None);
            while let Some(item) = subscription.next_in_history().await {
                match item {
                    Incoming::Message(message) if message.key.is_empty() || message.payload.is_empty() => {}
                    Incoming::Message(message) if !settings.names.is_from_worker(&mesh, &message) => {
                        worker.emit(ConsumerEvent::Warning(format!(
                            "ignoring progress in {channel} from {:?}, which is not known to be a worker: jobs may be \
                             repeated or skipped",
                            message.name.as_str()
                        )));
                    }
                    Incoming::Message(message) => match Checkpoint::parse(message.payload) {
                        Ok(checkpoint) if checkpoints.len() <= OBSOLETE_MAX => {
                            keys.insert(message.key);
                            checkpoints.push(checkpoint);
                        }
                        Ok(_) => {}
                        Err(problem) => {
                            unreadable = Some(format!("cannot read the progress in {channel}: {problem}"));
                        }
                    },
                    loss => {
                        unanswered =
                            Some(format!("waiting for an archive with the group's progress: {loss}"));
                    }
                }
            }
            let Some(problem) = unreadable.or(unanswered.filter(|_| checkpoints.is_empty())) else {
                let new_key = || Bytes::from(format!("{:016x}", rand::random::<u64>()));
                let key = keys.pop_first().unwrap_or_else(new_key);
                return Ok((
                    Self { mesh, names: settings.names.clone(), subscription, key, obsolete: keys },
                    checkpoints,
                ));
            };
            worker.emit(ConsumerEvent::Warning(problem));
            sleep(CONFIRM_TIMEOUT).await;
        }
    }

    /// Waits for a checkpoint from another dispatcher; `None` once this node has left the mesh. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Checkpoint> {
        loop {
            if let Incoming::Message(message) = self.subscription.next().await?
                && (message.from, message.epoch) != (self.mesh.node_id(), self.mesh.epoch())
                && self.names.is_from_worker(&self.mesh, &message)
                && let Ok(checkpoint) = Checkpoint::parse(message.payload)
            {
                // The lowest key survives, so two dispatchers never delete each other's.
                let other = if message.key < self.key && !message.key.is_empty() {
                    std::mem::replace(&mut self.key, message.key)
                } else {
                    message.key
                };
                if other != self.key && !other.is_empty() && self.obsolete.len() < OBSOLETE_MAX {
                    self.obsolete.insert(other);
                }
                return Some(checkpoint);
            }
        }
    }

    /// Returns a future that publishes a checkpoint and waits for its confirmation.
    pub(super) fn save(
        &mut self,
        checkpoint: &Checkpoint,
        needs_archive: bool,
    ) -> impl Future<Output = Result<(), String>> + use<> {
        let (key, payload) = (self.key.clone(), checkpoint.encode_to_vec());
        let (channel, obsolete) =
            (self.mesh.channel(self.names.progress()), std::mem::take(&mut self.obsolete));
        async move {
            let published = channel.publish_keyed(key, payload).await.map_err(|error| error.to_string())?;
            confirm(&published, needs_archive).await?;
            for key in obsolete {
                channel.publish_keyed(key, Bytes::new()).await.map_err(|error| error.to_string())?;
            }
            Ok(())
        }
    }
}

/// Deletes all checkpoints in a group's progress channel.
pub(super) async fn delete(channel: &Channel) -> Result<(), GroupError> {
    let mut values = channel.subscribe().history(History::Latest).await.map_err(|_| GroupError::Left)?;
    let mut keys = BTreeSet::new();
    while let Some(item) = values.next_in_history().await {
        keys.extend(item.message().map(|message| message.key).filter(|key| !key.is_empty()));
    }
    for key in keys {
        let deleted = channel.publish_keyed(key, Bytes::new()).await.map_err(|_| GroupError::Left)?;
        confirm(&deleted, false).await.map_err(|_| GroupError::Left)?;
    }
    Ok(())
}

/// Waits until an archive has stored a message. Without `needs_archive`, it is enough that
/// another member has it.
pub(super) async fn confirm(published: &Published, needs_archive: bool) -> Result<(), String> {
    if needs_archive {
        published.stored_within(1, CONFIRM_TIMEOUT).await.map_err(|error| error.to_string())
    } else {
        // Without an archive nothing is durable, so a missing custodian must not stop the group.
        let _ = timeout(COMMIT_TIMEOUT, published.committed()).await;
        Ok(())
    }
}
