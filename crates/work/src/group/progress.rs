//! Loading and saving of a group's checkpoints, which are latest values in its own channels.
//!
//! A group normally has one key. Workers that start while all of its progress is unreachable create a second,
//! so that they do not overwrite the first. A dispatcher that sees several keys merges them, and deletes the
//! others once the result is stored.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use peerchannel::channel::ChannelName;
use peerchannel::{Incoming, Mesh, Message, Published, Subscription};
use prost::Message as _;
use tokio::time::{sleep, timeout};

use super::checkpoint::{Checkpoint, Jobs, Place};
use super::control::Control;
use super::journal::{Change, Journal, Save};
use super::names::Names;
use super::stored::{Kind, Stored, VALUES_MAX};
use super::worker::Worker;
use super::{ConsumerEvent, GroupError, Settings};

/// Timeout for the confirmation of a checkpoint or a dead letter, and the delay before a failed load is
/// retried (a guess).
pub(super) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Time to wait for a custodian in a mesh without an archive (a guess).
const COMMIT_TIMEOUT: Duration = Duration::from_millis(250);

pub(super) struct ProgressLog {
    mesh: Mesh,
    names: Names,
    subscription: Subscription,
    key: Bytes,
    journal: Journal,
    control: Control,
    /// The values that the next base makes obsolete, and those that the one being saved does.
    obsolete: BTreeSet<(Kind, Bytes)>,
    deleting: BTreeSet<(Kind, Bytes)>,
}

/// A new value in the group's own channels.
pub(super) enum Update {
    /// Progress of another dispatcher.
    Progress(Foreign),
    Control,
    Unreadable(String),
}

/// A checkpoint of another dispatcher, or a change of one.
pub(super) struct Foreign {
    pub(super) reset_ms: u64,
    pub(super) place: Option<Place>,
    pub(super) jobs: Jobs,
}

impl From<Checkpoint> for Foreign {
    fn from(Checkpoint { reset_ms, place, jobs, .. }: Checkpoint) -> Self {
        Self { reset_ms, place: Some(place), jobs }
    }
}

impl ProgressLog {
    /// Loads a group's checkpoints, the preferable one first; there are none for a new group. Retries until the mesh
    /// has answered and they are readable, because starting without them would repeat or skip messages.
    pub(super) async fn load(
        Settings { mesh, names, .. }: &Settings,
        worker: &Worker,
    ) -> Result<(Self, Vec<Checkpoint>), GroupError> {
        let (stored, subscription) = loop {
            let (stored, omissions, subscription) = Stored::read(mesh, names).await?;
            if let Some(warning) = omissions.untrusted {
                worker.emit(ConsumerEvent::Warning(warning));
            }
            let problem = match (omissions.unreadable, omissions.unanswered) {
                (Some(problem), _) => problem,
                (None, Some(loss)) if stored.first_base().is_none() => {
                    format!("waiting for an archive with the group's progress: {loss}")
                }
                (None, _) => break (stored, subscription),
            };
            drop(subscription);
            worker.emit(ConsumerEvent::Warning(problem));
            sleep(CONFIRM_TIMEOUT).await;
        };
        let (key, stored_id) = match stored.first_base() {
            Some((key, base)) => (key.clone(), base.journal),
            None => (format!("{:016x}", rand::random::<u64>()).into(), 0),
        };
        let progress = Self {
            mesh: mesh.clone(),
            names: names.clone(),
            subscription,
            key,
            journal: Journal::new(mesh.max_message(), stored_id),
            control: stored.control().clone(),
            obsolete: stored.keys().iter().filter(|(kind, _)| *kind != Kind::Control).cloned().collect(),
            deleting: BTreeSet::new(),
        };
        Ok((progress, stored.checkpoints()))
    }

    pub(super) const fn control(&self) -> &Control {
        &self.control
    }

    /// Waits for an update; `None` once this node has left the mesh. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Update> {
        loop {
            if let Incoming::Message(message) = self.subscription.next().await?
                && let Some(update) = self.apply(message)
            {
                return Some(update);
            }
        }
    }

    fn apply(&mut self, message: Message) -> Option<Update> {
        let (_, kind) = Kind::of(&message)?;
        if !self.names.is_from_worker(&self.mesh, &message) {
            return None;
        }
        let is_own = (message.from, message.epoch) == (self.mesh.node_id(), self.mesh.epoch());
        let Message { key, payload, channel, .. } = message;
        let foreign = match kind {
            Kind::Control => {
                return Some(match self.control.apply(&key, payload) {
                    Ok(()) => Update::Control,
                    Err(problem) => {
                        Update::Unreadable(format!("cannot read a value in {channel}: {problem}"))
                    }
                });
            }
            _ if is_own || payload.is_empty() => return None,
            Kind::Checkpoint => Checkpoint::parse(payload).ok()?.into(),
            Kind::Change => {
                let Change { reset_ms, place, jobs, .. } = Change::parse(payload).ok()?;
                Foreign { reset_ms, place, jobs }
            }
        };
        // The other dispatcher may have overwritten this one's values.
        self.journal.on_saved(false);
        if self.obsolete.len() < VALUES_MAX {
            self.obsolete.insert((kind, key.clone()));
        }
        // The lowest key survives, so two dispatchers never delete each other's.
        if kind == Kind::Checkpoint && key < self.key {
            self.key = key;
        }
        Some(Update::Progress(foreign))
    }

    /// Returns a future that publishes a checkpoint and waits for its confirmation, and the bytes that it
    /// publishes. Its outcome belongs in [`on_saved`](Self::on_saved).
    pub(super) fn save(
        &mut self,
        checkpoint: Checkpoint,
        needs_archive: bool,
    ) -> (impl Future<Output = Result<Confirmation, String>> + use<>, usize) {
        let Save { bank, changes, base } = if self.may_publish_changes() {
            self.journal.save(checkpoint, rand::random())
        } else {
            let base = checkpoint.within(self.mesh.max_message()).encode_to_vec();
            Save { base: Some(base.into()), ..Save::default() }
        };
        // A key of another release may be too long for a suffix.
        let prefix = String::from_utf8_lossy(&self.key[..self.key.len().min(16)]);
        let slot_key = |slot: usize| Bytes::from(format!("{prefix}/{bank}/{slot}"));
        let mut values: Vec<_> =
            changes.into_iter().map(|(slot, change)| ((Kind::Change, slot_key(slot)), change)).collect();
        if let Some(base) = base {
            values.push(((Kind::Checkpoint, self.key.clone()), base));
            self.deleting.append(&mut self.obsolete);
        }
        for (key, _) in &values {
            self.deleting.remove(key);
            self.obsolete.insert(key.clone());
        }
        let bytes = values.iter().map(|(_, value)| value.len()).sum();
        let mesh = self.mesh.clone();
        let names = self.names.clone();
        let deleting = self.deleting.clone();
        let saving = async move {
            let mut confirmation = Confirmation::Received;
            for ((kind, key), value) in values {
                let published = publish(&mesh, &names, kind, key, value).await?;
                confirmation = confirm(&published, needs_archive).await?;
            }
            for (kind, key) in deleting {
                publish(&mesh, &names, kind, key, Bytes::new()).await?;
            }
            Ok(confirmation)
        };
        (saving, bytes)
    }

    pub(super) fn on_saved(&mut self, is_stored: bool) {
        self.journal.on_saved(is_stored);
        if is_stored {
            self.deleting.clear();
        }
    }

    /// A member's rights may name just the channels that release 0.3.0 used.
    fn may_publish_changes(&self) -> bool {
        ChannelName::new(&self.names.changes())
            .is_ok_and(|name| self.mesh.rights().check_exchange(&name).is_ok())
    }
}

/// Deletes a group's values.
pub(super) async fn delete(mesh: &Mesh, names: &Names, stored: Stored) -> Result<(), GroupError> {
    let mut deletions = Vec::new();
    for (kind, key) in stored.keys() {
        deletions.push(
            publish(mesh, names, *kind, key.clone(), Bytes::new()).await.map_err(|_| GroupError::Left)?,
        );
    }
    for deletion in deletions {
        confirm(&deletion, false).await.map_err(|_| GroupError::Left)?;
    }
    Ok(())
}

/// Publishes one of a group's values.
pub(super) async fn publish(
    mesh: &Mesh,
    names: &Names,
    kind: Kind,
    key: Bytes,
    value: Bytes,
) -> Result<Published, String> {
    let channel = mesh.channel(kind.channel(names));
    channel.exempt_from_flush();
    channel.publish_keyed(key, value).await.map_err(|error| error.to_string())
}

/// Whether a message is known to outlive this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Confirmation {
    Received,
    /// The mesh has no archive, and no custodian has answered in time.
    Missing,
}

/// Waits until an archive has stored a message. Without `needs_archive`, it is enough that
/// another member has it.
pub(super) async fn confirm(published: &Published, needs_archive: bool) -> Result<Confirmation, String> {
    if needs_archive {
        published.stored_within(1, CONFIRM_TIMEOUT).await.map_err(|error| error.to_string())?;
        return Ok(Confirmation::Received);
    }
    // Without an archive nothing is durable, so a missing custodian must not stop the group.
    match timeout(COMMIT_TIMEOUT, published.committed()).await {
        Ok(Ok(_)) => Ok(Confirmation::Received),
        _ => Ok(Confirmation::Missing),
    }
}
