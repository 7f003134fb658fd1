//! [`GroupAdmin`], with which an operator manages a consumer group and its dead letters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use peerchannel::channel::{ChannelName, Channels};
use peerchannel::{History, Mesh};
use prost::Message as _;

use super::checkpoint::Checkpoint;
use super::control::{LETTERS_PREFIX, LetterList, PAUSE_KEY, RESET_KEY, Reset};
use super::dead_letter::{self, DeadLetter};
use super::names::{ALL_PROGRESS, Names};
use super::position::{Position, millis, unix_ms};
use super::status::{self, GroupStatus};
use super::stored::{Kind, Stored};
use super::{GroupError, Selection, Start, progress};

/// How long a change waits for its confirmation (a guess).
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

/// The amount by which a reset raises the read index. No checkpoint from before it has read that much further.
const INDEX_STEP: u64 = 1 << 40;

/// Maximum number of dead letters in one value, and the bytes of each.
const LIST_MAX: usize = 8192;
const LISTED_BYTES: usize = 40;

/// Manages a consumer group, whether or not it has running workers. Created by [`Group::admin`](super::Group::admin).
///
/// A change returns once an archive has stored it, or another member has it if the mesh has no archive. Running
/// workers follow it within moments, unless their dispatcher is of release 0.3.0. Changes need
/// the rights of a worker, and dead letters also the right to read their channel.
///
/// # Errors
/// Every method can fail with [`GroupError::UnknownGroup`], [`GroupError::Unanswered`], [`GroupError::Forbidden`] or
/// [`GroupError::Left`], and a change also with [`GroupError::Unconfirmed`].
///
/// # Examples
/// ```no_run
/// use peerchannel_work::{Group, Letters};
///
/// # async fn example(mesh: peerchannel::Mesh) -> Result<(), peerchannel_work::GroupError> {
/// let billing = Group::new(&mesh, "billing").admin().await?;
/// for letter in billing.dead_letters(100).await?.letters {
///     println!("{}: {}", letter.letter, letter.reason);
/// }
/// billing.retry_dead_letters(Letters::All).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct GroupAdmin {
    mesh: Mesh,
    names: Names,
}

/// A selection of a group's dead letters.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Letters {
    /// All that the group has now.
    All,
    /// Those with these [names](DeadLetter::letter).
    Named(Vec<String>),
}

/// The dead letters of a group that were neither retried nor dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetters {
    /// The oldest of them, in the order in which they failed.
    pub letters: Vec<DeadLetter>,
    /// The number of all of them.
    pub total: u64,
}

/// The outcome of retrying or dropping dead letters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Removed {
    /// The number of letters that were retried or dropped.
    pub count: u64,
    /// The number of letters that the group still has.
    pub left: u64,
}

#[expect(clippy::missing_errors_doc, reason = "the type lists the errors that all methods share")]
impl GroupAdmin {
    pub(super) async fn find(
        mesh: &Mesh,
        name: &str,
        selection: Option<&Selection>,
    ) -> Result<Self, GroupError> {
        let wanted = Names::new(name, selection.unwrap_or(&Selection::Pattern("#".to_owned())))?;
        let groups = status::read_all(mesh, ALL_PROGRESS).await?;
        let all: Vec<_> = groups.iter().filter_map(|stored| Names::of(stored.first_base()?.1).ok()).collect();
        let is_wanted = |names: &&Names| match selection {
            Some(_) => names.id() == wanted.id(),
            None => names.group() == wanted.group(),
        };
        match all.iter().filter(is_wanted).collect::<Vec<_>>()[..] {
            [names] => Ok(Self { mesh: mesh.clone(), names: names.clone() }),
            [] => {
                let describe = |names: &Names| format!("{:?} on {:?}", names.group(), names.selection());
                Err(GroupError::UnknownGroup(all.iter().map(describe).collect()))
            }
            ref several => Err(GroupError::AmbiguousGroup(
                several.iter().map(|it| format!("{:?}", it.selection())).collect(),
            )),
        }
    }

    /// Returns the group's state, as [`groups`](super::groups) does.
    /// Cancel safe.
    pub async fn status(&self, backlog_max: u64) -> Result<GroupStatus, GroupError> {
        let (stored, checkpoint) = self.read().await?;
        status::describe(&self.mesh, checkpoint, stored.control(), backlog_max).await
    }

    /// Starts no further jobs until [`resume`](Self::resume), also across restarts. Running jobs finish.
    /// Dropping the future may leave the change made.
    pub async fn pause(&self) -> Result<(), GroupError> {
        let (_, checkpoint) = self.read().await?;
        self.warn_of_old_dispatcher(&checkpoint).await?;
        self.write(vec![(PAUSE_KEY.into(), "paused".into())]).await
    }

    /// Ends a [`pause`](Self::pause).
    /// Dropping the future may leave the change made.
    pub async fn resume(&self) -> Result<(), GroupError> {
        self.write(vec![(PAUSE_KEY.into(), Bytes::new())]).await
    }

    /// Makes the group run every message from `start` on, finished or not, and skip the earlier ones. Running jobs
    /// finish, and the group keeps its counters and dead letters.
    /// Dropping the future may leave the change made.
    pub async fn reset(&self, start: Start) -> Result<(), GroupError> {
        let (stored, checkpoint) = self.read().await?;
        self.warn_of_old_dispatcher(&checkpoint).await?;
        let now_ms = unix_ms(self.mesh.wall_time());
        let since_ms = match start {
            Start::Oldest => 0,
            Start::New => now_ms,
            Start::Since(age) => now_ms.saturating_sub(millis(age)),
        };
        let first_index =
            checkpoint.place.index.max(stored.control().reset.first_index).saturating_add(INDEX_STEP);
        let reset = Reset { since_ms: Some(since_ms), first_index, ..self.next_reset(&stored, &checkpoint) };
        self.write(vec![(RESET_KEY.into(), reset.encode_to_vec().into())]).await
    }

    /// Deletes the group's progress and counters, and drops its dead letters. A later worker starts a new group.
    /// Fails with [`GroupError::HasWorkers`] unless all workers have stopped.
    /// Dropping the future may leave the change made in part.
    pub async fn delete(self) -> Result<(), GroupError> {
        let (stored, checkpoint) = self.read().await?;
        let workers = status::workers(&self.mesh, &checkpoint).await?.len();
        if workers > 0 {
            return Err(GroupError::HasWorkers(workers));
        }
        let deletion = Reset {
            deleted_ms: unix_ms(self.mesh.wall_time()),
            group: checkpoint.group.clone(),
            selection: checkpoint.selection.clone(),
            ..self.next_reset(&stored, &checkpoint)
        };
        let others = stored
            .keys()
            .iter()
            .filter(|(kind, key)| (*kind, &key[..]) != (Kind::Control, RESET_KEY.as_bytes()));
        let mut values = vec![(Kind::Control, RESET_KEY.into(), deletion.encode_to_vec().into())];
        values.extend(others.map(|(kind, key)| (*kind, key.clone(), Bytes::new())));
        self.publish(values).await
    }

    /// Returns the oldest `limit` dead letters. Fails with [`GroupError::LettersUnreadable`] if some may be missing.
    /// Cancel safe.
    pub async fn dead_letters(&self, limit: usize) -> Result<DeadLetters, GroupError> {
        let (stored, checkpoint) = self.read().await?;
        let mut listing = DeadLetters { letters: Vec::new(), total: 0 };
        self.visit_letters(&stored, &checkpoint, |_, letter| {
            listing.total += 1;
            if listing.letters.len() < limit {
                listing.letters.push(letter);
            }
        })
        .await?;
        Ok(listing)
    }

    /// Sends dead letters back to the group, and to no other reader. They become jobs with new attempts and their
    /// original channel, key, headers and identity. Those with one key run in the order in which they failed.
    ///
    /// [`Letters::All`] leaves those that [cannot be retried](DeadLetter::can_retry). Naming one of those fails with
    /// [`GroupError::NotRetryable`], and an unknown name with [`GroupError::UnknownLetter`].
    /// Dropping the future may leave the change made in part.
    pub async fn retry_dead_letters(&self, letters: Letters) -> Result<Removed, GroupError> {
        self.remove_letters(letters, Fate::Retried).await
    }

    /// Takes dead letters off the group's list. They stay in their channel until they expire or are purged. An
    /// unknown name fails with [`GroupError::UnknownLetter`].
    /// Dropping the future may leave the change made in part.
    pub async fn drop_dead_letters(&self, letters: Letters) -> Result<Removed, GroupError> {
        self.remove_letters(letters, Fate::Dropped).await
    }

    async fn remove_letters(&self, letters: Letters, fate: Fate) -> Result<Removed, GroupError> {
        self.check_rights()?;
        let (stored, checkpoint) = self.read().await?;
        let mut listed = BTreeMap::new();
        let mut order = Vec::new();
        let mut originals = BTreeMap::new();
        let existing = self
            .visit_letters(&stored, &checkpoint, |position, letter| {
                listed.insert(letter.letter, position);
                originals.insert(position, (letter.from, letter.epoch, letter.channel, letter.sequence));
                if letter.can_retry || fate == Fate::Dropped {
                    order.push(position);
                }
            })
            .await?;
        let is_all = letters == Letters::All;
        let chosen = match letters {
            Letters::All => order,
            Letters::Named(names) => choose(&names, &listed, order)?,
        };
        let removed =
            Removed { count: chosen.len() as u64, left: listed.len().saturating_sub(chosen.len()) as u64 };

        // The lists of earlier calls are combined, so that they stay few and lose the letters that have expired.
        let control = stored.control();
        let earlier: Vec<_> = control.lists().iter().filter(|(_, list)| !list.is_returning).collect();
        let settled: BTreeSet<_> = earlier.iter().flat_map(|(_, list)| list.positions()).collect();
        let mut kept: Vec<_> = settled.intersection(&existing).copied().collect();
        let pruned = (settled.len() - kept.len()) as u64;
        let mut expired = control.expired().saturating_add(pruned);
        if is_all {
            // Letters that expired before anybody retried or dropped them no longer count either.
            let known = control.removed().len() as u64 - pruned + listed.len() as u64;
            expired = expired.max(checkpoint.jobs.totals.dead_letters.saturating_sub(known));
        }
        let template = LetterList { expired, ..LetterList::default() };
        let mut values = Vec::new();
        match fate {
            Fate::Retried => {
                self.warn_of_old_dispatcher(&checkpoint).await?;
                // After a reset, one message can have several letters. It runs once.
                let mut seen = BTreeSet::new();
                let (first, later): (Vec<_>, Vec<_>) =
                    chosen.iter().partition(|it| seen.insert(&originals[*it]));
                let returned_ms = unix_ms(self.mesh.wall_time());
                values =
                    self.lists(&first, &LetterList { is_returning: true, returned_ms, ..template.clone() });
                kept.extend(later);
            }
            Fate::Dropped => kept.extend(chosen),
        }
        values.extend(self.lists(&kept, &template));
        if values.is_empty() {
            values.push((
                format!("{LETTERS_PREFIX}{:016x}", rand::random::<u64>()).into(),
                template.encode_to_vec().into(),
            ));
        }
        self.write(values).await?;
        self.write(earlier.into_iter().map(|(key, _)| (key.clone(), Bytes::new())).collect()).await?;
        Ok(removed)
    }

    /// Calls `visit` for each dead letter that is on the group's list, oldest first. Returns the positions of all
    /// that its channel has, listed or not.
    async fn visit_letters(
        &self,
        stored: &Stored,
        checkpoint: &Checkpoint,
        mut visit: impl FnMut(Position, DeadLetter),
    ) -> Result<BTreeSet<Position>, GroupError> {
        let channel = ChannelName::new(&checkpoint.dead_letter_channel)?;
        self.mesh.rights().check_read(&Channels::One(channel.clone()))?;
        let history =
            self.mesh.channel(channel.as_str()).subscribe().history_with_echo(History::Last(u32::MAX));
        let mut history = history.await.map_err(|_| GroupError::Left)?;
        let removed = stored.control().removed();
        let mut existing = BTreeSet::new();
        while let Some(item) = history.next_in_history().await {
            if dead_letter::may_be_repaired(&item) {
                return Err(GroupError::LettersUnreadable(item.to_string()));
            }
            if let Some(message) = item.message()
                && let Some((position, letter, _)) = dead_letter::parse(&self.mesh, &self.names, &message)
                && unix_ms(letter.failed) >= stored.control().reset.deleted_ms
                && existing.insert(position)
                && !removed.contains(&position)
            {
                visit(position, letter);
            }
        }
        Ok(existing)
    }

    /// Returns the keys and values of lists with these positions. The keys sort in the order of the positions.
    fn lists(&self, positions: &[Position], template: &LetterList) -> Vec<(Bytes, Bytes)> {
        let batch: u64 = rand::random();
        let chunks = positions.chunks(LIST_MAX.min(self.mesh.max_message() / LISTED_BYTES).max(1));
        let list = |(index, chunk): (usize, &[Position])| {
            let list =
                LetterList { positions: chunk.iter().copied().map(Into::into).collect(), ..template.clone() };
            (format!("{LETTERS_PREFIX}{batch:016x}/{index:06}").into(), list.encode_to_vec().into())
        };
        chunks.enumerate().map(list).collect()
    }

    async fn warn_of_old_dispatcher(&self, checkpoint: &Checkpoint) -> Result<(), GroupError> {
        if checkpoint.journal == 0 && !status::workers(&self.mesh, checkpoint).await?.is_empty() {
            tracing::warn!(
                "this takes effect only once the group's workers of release 0.3.0 are upgraded or stopped"
            );
        }
        Ok(())
    }

    fn next_reset(&self, stored: &Stored, checkpoint: &Checkpoint) -> Reset {
        let last = &stored.control().reset;
        let earliest_ms = last.reset_ms.max(checkpoint.reset_ms).saturating_add(1);
        let reset_ms = unix_ms(self.mesh.wall_time()).max(earliest_ms);
        Reset { reset_ms, deleted_ms: last.deleted_ms, ..Reset::default() }
    }

    /// Returns the group's values, and the checkpoint that a dispatcher would continue from.
    async fn read(&self) -> Result<(Stored, Checkpoint), GroupError> {
        let (stored, omissions, _) = Stored::read(&self.mesh, &self.names).await?;
        if omissions.unanswered.is_some() {
            return Err(GroupError::Unanswered);
        }
        let checkpoint =
            stored.checkpoints().into_iter().next().ok_or(GroupError::UnknownGroup(Vec::new()))?;
        Ok((stored, checkpoint))
    }

    fn check_rights(&self) -> Result<(), GroupError> {
        self.names.check_worker(self.mesh.rights())?;
        Ok(self.mesh.rights().check_exchange(&ChannelName::new(&self.names.control())?)?)
    }

    /// Publishes keys and values in the control channel.
    async fn write(&self, values: Vec<(Bytes, Bytes)>) -> Result<(), GroupError> {
        self.publish(values.into_iter().map(|(key, value)| (Kind::Control, key, value)).collect()).await
    }

    async fn publish(&self, values: Vec<(Kind, Bytes, Bytes)>) -> Result<(), GroupError> {
        self.check_rights()?;
        let is_archived = self.mesh.has_archive_for(&Channels::One(ChannelName::new(&self.names.control())?));
        let mut pending = Vec::new();
        for (kind, key, value) in values {
            let published = progress::publish(&self.mesh, &self.names, kind, key, value).await;
            pending.push(published.map_err(GroupError::Unconfirmed)?);
        }
        for published in pending {
            let confirmed = if is_archived {
                published.stored_within(1, CONFIRM_TIMEOUT).await.map_err(|error| error.to_string())
            } else {
                match tokio::time::timeout(CONFIRM_TIMEOUT, published.committed()).await {
                    Ok(committed) => committed.map_err(|error| error.to_string()),
                    Err(_) => Err("no member has acknowledged it".to_owned()),
                }
            };
            confirmed.map_err(GroupError::Unconfirmed)?;
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Retried,
    Dropped,
}

/// Returns those of the `eligible` letters that `names` selects from the `listed` ones.
fn choose(
    names: &[String],
    listed: &BTreeMap<String, Position>,
    mut eligible: Vec<Position>,
) -> Result<Vec<Position>, GroupError> {
    let mut wanted = BTreeMap::new();
    for name in names {
        wanted.insert(*listed.get(name).ok_or_else(|| GroupError::UnknownLetter(name.clone()))?, name);
    }
    eligible.retain(|position| wanted.remove(position).is_some());
    match wanted.pop_first() {
        Some((_, name)) => Err(GroupError::NotRetryable(name.clone())),
        None => Ok(eligible),
    }
}
