//! The latest values in a group's own channels: its checkpoints, their changes, and the operators' decisions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use peerchannel::channel::Lane;
use peerchannel::{History, Incoming, Mesh, Message, Subscription};

use super::GroupError;
use super::checkpoint::Checkpoint;
use super::control::Control;
use super::journal::{self, Change, SLOTS_MAX};
use super::names::Names;

/// Maximum number of one group's values, and of their bytes. A group that is at all its limits has a tenth.
pub(super) const VALUES_MAX: usize = 16 * SLOTS_MAX;
const BYTES_MAX: usize = 256 << 20;

/// Maximum number of a group's checkpoints. Further ones are left to a later dispatcher.
const CHECKPOINTS_MAX: usize = 64;

/// The channel of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Checkpoint,
    Change,
    Control,
}

#[derive(Debug, Default)]
pub(super) struct Stored {
    bases: BTreeMap<Bytes, Checkpoint>,
    changes: BTreeMap<Bytes, Change>,
    control: Control,
    keys: BTreeSet<(Kind, Bytes)>,
    bytes: usize,
}

/// What [`Stored::read`] has left out.
#[derive(Debug, Default)]
pub(super) struct Omissions {
    /// A report that values may be missing.
    pub(super) unanswered: Option<String>,
    pub(super) unreadable: Option<String>,
    /// A value from a member that is not known to be a worker.
    pub(super) untrusted: Option<String>,
}

impl Kind {
    /// Returns the id of the group whose value a message is, and the kind of that value.
    pub(super) fn of(message: &Message) -> Option<(&str, Self)> {
        if message.lane != Lane::Reliable || message.key.is_empty() {
            return None;
        }
        let rest = message.channel.as_str().strip_prefix("$groups/")?;
        match rest.split_once('/') {
            None => Some((rest, Self::Checkpoint)),
            Some((id, "changes")) => Some((id, Self::Change)),
            Some((id, "control")) => Some((id, Self::Control)),
            Some(_) => None,
        }
    }

    pub(super) fn channel(self, names: &Names) -> String {
        match self {
            Self::Checkpoint => names.progress(),
            Self::Change => names.changes(),
            Self::Control => names.control(),
        }
    }
}

impl Stored {
    /// Reads a group's values. Also returns the subscription, which goes on with later ones.
    pub(super) async fn read(
        mesh: &Mesh,
        names: &Names,
    ) -> Result<(Self, Omissions, Subscription), GroupError> {
        let subscription = mesh.subscribe_matching(names.own_channels())?.lossless().wait_for_keys();
        let mut subscription =
            subscription.history_with_echo(History::Latest).await.map_err(|_| GroupError::Left)?;
        let mut stored = Self::default();
        let mut omissions = Omissions::default();
        while let Some(item) = subscription.next_in_history().await {
            let message = match item {
                Incoming::Message(message) => message,
                Incoming::Gap(gap) if gap.channel.as_str() == names.workers() => continue,
                loss => {
                    omissions.unanswered = Some(loss.to_string());
                    continue;
                }
            };
            let Some((_, kind)) = Kind::of(&message) else { continue };
            let channel = message.channel.clone();
            if !message.payload.is_empty() && !names.is_from_worker(mesh, &message) {
                omissions.untrusted = Some(format!(
                    "ignoring progress in {channel} from {:?}, which is not known to be a worker: jobs may be \
                     repeated or skipped",
                    message.name.as_str()
                ));
            } else if let Err(problem) = stored.insert(kind, message) {
                omissions.unreadable = Some(format!("cannot read the progress in {channel}: {problem}"));
            }
        }
        Ok((stored, omissions, subscription))
    }

    /// Adds a value, or removes a deleted one. The error describes the problem to the user.
    pub(super) fn insert(&mut self, kind: Kind, Message { key, payload, .. }: Message) -> Result<(), String> {
        self.bytes += payload.len();
        if self.keys.len() >= VALUES_MAX || self.bytes > BYTES_MAX {
            return Err("it is too large".to_owned());
        }
        if payload.is_empty() {
            self.keys.remove(&(kind, key.clone()));
        } else {
            self.keys.insert((kind, key.clone()));
        }
        match kind {
            Kind::Control => self.control.apply(&key, payload)?,
            Kind::Change if payload.is_empty() => _ = self.changes.remove(&key),
            Kind::Change => _ = self.changes.insert(key, Change::parse(payload)?),
            Kind::Checkpoint if payload.is_empty() => _ = self.bases.remove(&key),
            Kind::Checkpoint if self.bases.len() < CHECKPOINTS_MAX => {
                self.bases.insert(key, Checkpoint::parse(payload)?);
            }
            Kind::Checkpoint => _ = self.keys.remove(&(kind, key)),
        }
        Ok(())
    }

    /// Returns the checkpoints with their changes applied, the one to continue from first.
    pub(super) fn checkpoints(&self) -> Vec<Checkpoint> {
        let mut checkpoints: Vec<_> =
            self.bases.values().map(|base| journal::assemble(base, self.changes.values())).collect();
        for checkpoint in &mut checkpoints {
            checkpoint.reset_ms = self.control.reset_of(checkpoint.reset_ms, Some(&checkpoint.place));
        }
        checkpoints.sort_by_key(|checkpoint| Reverse((checkpoint.reset_ms, checkpoint.place.preference())));
        checkpoints
    }

    /// Returns the checkpoint with the lowest key, without its changes.
    pub(super) fn first_base(&self) -> Option<(&Bytes, &Checkpoint)> {
        self.bases.first_key_value()
    }

    pub(super) const fn control(&self) -> &Control {
        &self.control
    }

    /// Returns the keys of all values, including unreadable ones.
    pub(super) const fn keys(&self) -> &BTreeSet<(Kind, Bytes)> {
        &self.keys
    }
}
