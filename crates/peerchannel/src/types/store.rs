//! The options, status and errors of a node's message store.

use std::fmt;
use std::num::{NonZeroU64, ParseIntError};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_store::{Disk, Health, Limits, Rules, Store, StoreError};
use peerchannel_wire::{ChannelPattern, Channels, MeshId};
use thiserror::Error;

use super::error::Left;
use super::message::Printable;
use super::pattern_hint;

/// The key under which MQTT listeners keep a channel's retained message, and the bytes that those may take in any
/// archive. Listeners refuse retained messages long before that, so none that they have acknowledged is evicted.
const MQTT_RETAINED_KEY: &[u8] = b"retained";
const MQTT_RETAINED_BYTES: u64 = 1 << 30;

/// The location and limits of a node's message store; see [`Join::store_with`](crate::Join::store_with).
///
/// ```
/// use std::time::Duration;
///
/// use peerchannel::{Limits, StoreOptions};
///
/// let week = Limits::default().age(Duration::from_hours(7 * 24));
/// let options = StoreOptions::new("archive")
///     .keep("sensors/#".parse()?, week)
///     .keep("orders".parse()?, Limits::default().bytes(50 << 30));
/// # Ok::<(), peerchannel::PatternError>(())
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct StoreOptions {
    location: Location,
    rules: Rules,
    /// The rules that were written with the wildcards of another tool. They apply after all others, because
    /// releases up to 0.2.0 read them literally: their limits must not evict what another rule has kept.
    translated: Vec<(ChannelPattern, Limits)>,
    pub(crate) archives: bool,
    pub(crate) outbox_bytes: u64,
    pub(crate) forgotten: Vec<StoreId>,
    pub(crate) required: Vec<Channels>,
    pub(crate) lock_timeout: Duration,
}

#[derive(Debug, Clone)]
enum Location {
    Folder(PathBuf),
    Disk(Arc<dyn Disk>),
}

impl StoreOptions {
    /// Creates the options for a store in a folder, which is created if it is missing and locked while in
    /// use.
    pub fn new(folder: impl AsRef<Path>) -> Self {
        Self::at(Location::Folder(folder.as_ref().to_owned()))
    }

    /// Creates the options for a store on a custom disk, such as a [`SimulatedDisk`](crate::SimulatedDisk).
    pub fn on_disk(disk: impl Disk) -> Self {
        Self::at(Location::Disk(Arc::new(disk)))
    }

    fn at(location: Location) -> Self {
        Self {
            location,
            rules: Rules::default(),
            translated: Vec::new(),
            archives: true,
            outbox_bytes: 1 << 30,
            forgotten: Vec::new(),
            required: Vec::new(),
            lock_timeout: Duration::ZERO,
        }
    }

    /// Archives the channels that match `pattern`. These channels share the given `limits`. May be called
    /// repeatedly: the first matching pattern applies, and channels that match none are not archived.
    /// Default: every channel, with the default [`Limits`].
    ///
    /// The wildcards `*`, `**` and `>` of other tools are accepted as whole levels, and such rules apply after
    /// all others. A rule that may match less than was meant, or that an earlier rule covers, logs a warning.
    ///
    /// Every archive also keeps the progress of consumer groups (`$groups/#`, up to 512 MiB) and their dead
    /// letters (`$dead/#`, up to 256 MiB), and the sessions of MQTT listeners (`$mqtt/#`, up to 1 GiB). A rule for
    /// one of these patterns replaces its limits.
    pub fn keep(mut self, pattern: ChannelPattern, limits: Limits) -> Self {
        let meant = pattern_hint::translate_rule(&pattern);
        self.warn_of_precedence(meant.as_ref().unwrap_or(&pattern), meant.is_none());
        match meant {
            Some(meant) => self.translated.push((meant, limits)),
            None => self.rules = self.rules.keep(pattern, limits),
        }
        self
    }

    /// Disables archiving, so that the store holds only the outbox and ticket revocations. Default: archiving
    /// is disabled only for a node with [`Role::Transient`](crate::Role::Transient).
    pub const fn outbox_only(mut self) -> Self {
        self.archives = false;
        self
    }

    /// Sets the outbox's limit in bytes, where each message counts 256 bytes extra. Default: 1 GiB.
    pub const fn outbox_bytes(mut self, bytes: u64) -> Self {
        self.outbox_bytes = bytes;
        self
    }

    /// Sets how long the join waits for a folder that another process is using. Default: it fails at once.
    pub const fn lock_timeout(mut self, timeout: Duration) -> Self {
        self.lock_timeout = timeout;
        self
    }

    pub(crate) fn folder(&self) -> Option<&Path> {
        match &self.location {
            Location::Folder(folder) => Some(folder),
            Location::Disk(_) => None,
        }
    }

    pub(crate) fn may_block(&self) -> bool {
        match &self.location {
            Location::Folder(_) => true,
            Location::Disk(disk) => disk.may_block(),
        }
    }

    /// Stops the outbox from waiting for an archive that was shut down for good. Until the program restarts,
    /// the outbox ignores the archive even if it is a member.
    /// [`Mesh::awaited_archives`](crate::Mesh::awaited_archives) gives the id. May be called repeatedly.
    /// Default: none.
    ///
    /// If a channel has no other archive, the outbox then republishes the messages that no reachable member
    /// has.
    pub fn forget_archive(mut self, archive: StoreId) -> Self {
        self.forgotten.push(archive);
        self
    }

    /// Makes the outbox keep the messages of these channels until an archive has them. May be called repeatedly.
    /// Default: it does so only for channels of which it has seen an archive.
    ///
    /// Patterns accept the wildcards of other tools, as in [`keep`](Self::keep).
    pub fn require_archive(mut self, channels: Channels) -> Self {
        if let Channels::Matching(pattern) = &channels {
            self.required.extend(pattern_hint::translate_rule(pattern).map(Channels::Matching));
        }
        self.required.push(channels);
        self
    }

    /// Logs a warning if a new rule has no effect, or takes channels from an earlier translated rule.
    fn warn_of_precedence(&self, pattern: &ChannelPattern, is_literal: bool) {
        let channels = Channels::Matching(pattern.clone());
        let text = pattern.as_str();
        let translated = self.translated.iter().map(|(earlier, _)| Channels::Matching(earlier.clone()));
        let (passed, ahead): (Vec<_>, Vec<_>) = translated.partition(|_| is_literal);
        let covering = self.rules.channels().chain(&ahead).find(|earlier| earlier.covers(&channels));
        if let Some(Channels::Matching(earlier)) = covering {
            let earlier = earlier.as_str();
            tracing::warn!(
                "the rule {text:?} has no effect, because the first match applies: put it before {earlier:?}"
            );
        }
        if let Some(Channels::Matching(earlier)) =
            passed.iter().find(|earlier| earlier.may_overlap(&channels))
        {
            let earlier = earlier.as_str();
            tracing::warn!(
                "the rule {text:?} applies before an earlier one with the wildcards of another tool: write that \
                 one as {earlier:?} to keep its place"
            );
        }
    }

    /// Opens the store. This does blocking I/O.
    pub(crate) fn open(self, mesh: MeshId) -> Result<Store, StoreError> {
        let rules = self
            .translated
            .into_iter()
            .fold(self.rules, |rules, (pattern, limits)| rules.keep(pattern, limits));
        let rules = match rules {
            _ if !self.archives => Rules::default(),
            rules if rules.is_empty() => rules.keep_all(Limits::default()).with_built_in(),
            rules => rules.with_built_in(),
        };
        let rules = rules.reserve(MQTT_RETAINED_KEY, MQTT_RETAINED_BYTES);
        match self.location {
            Location::Folder(folder) => Store::open(folder, mesh, rules),
            Location::Disk(disk) => Store::on_disk(disk, mesh, rules),
        }
    }
}

/// The state of a node's store. Its counters start at zero when the node joins.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreStatus {
    /// The store's id.
    pub id: StoreId,
    /// The store's rules, sizes and damage, at most about a second old.
    pub health: Health,
    /// The error that currently prevents writes, if any. After the node has left, it also reports messages
    /// that the store had missed during a failure, and had not yet written.
    pub failure: Option<StoreError>,
    /// The number of times that the store went from working to failing.
    pub failures: u64,
    /// The number of write transactions that the store has synced to disk.
    pub syncs: u64,
    /// The total time that the store has spent writing and syncing transactions.
    pub sync_time: Duration,
    /// How long the store has been catching up with the other live archives; zero if it has every message
    /// that they listed.
    pub lag: Duration,
    /// Whether an archive has copied the other live archives once since the join, or has found no member. Until then,
    /// it may lack what they hold, and none of them should be stopped.
    pub is_caught_up: bool,
    /// The number of messages that an archive has fetched in its first copy of each other archive.
    pub copied_messages: u64,
    /// The number of messages that it has yet to copy, as far as the other archives have listed them.
    pub missing_messages: u64,
}

/// The metrics of a node's store, in [`MeshStats`](crate::MeshStats). [`StoreStatus`] has the details.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct StoreStats {
    /// The size of the store's files in bytes.
    pub disk_bytes: u64,
    /// Free bytes on the store's file system; `None` on a custom disk.
    pub free_bytes: Option<u64>,
    /// Bytes that count against the limits of the store's rules; `None` unless it is an archive.
    pub archived_bytes: Option<u64>,
    /// The sum of the rules' limits in bytes; `None` unless the store is an archive.
    pub archived_bytes_max: Option<u64>,
    /// Whether the last write failed.
    pub is_failing: bool,
    /// The number of times that the store went from working to failing.
    pub failures: u64,
    /// The number of times that the store has found damage since it was created.
    pub damage_count: u64,
    /// Messages lost to damage and still missing.
    pub damaged_messages: u64,
    /// Latest values lost to damage and still missing.
    pub damaged_values: u64,
    /// Whether the store has lost data that it cannot identify; see [`Health::has_unidentified_loss`].
    pub has_unidentified_loss: bool,
    /// The number of write transactions that the store has synced to disk.
    pub syncs: u64,
    /// The total time that the store has spent writing and syncing transactions.
    pub sync_time: Duration,
    /// See [`StoreStatus::lag`]; `None` unless it is an archive.
    pub lag: Option<Duration>,
    /// Messages in the outbox.
    pub outbox_messages: u64,
    /// The size of the outbox's messages in bytes.
    pub outbox_bytes: u64,
    /// The outbox's limit in bytes.
    pub outbox_bytes_max: u64,
}

/// Identifies an archive by its store, across restarts and identities. Its text form is 16 hexadecimal
/// digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreId(pub(crate) NonZeroU64);

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for StoreId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        // Reparse as decimal, because only that parser has an error for zero.
        u64::from_str_radix(text, 16)?.to_string().parse().map(Self)
    }
}

/// Why a message is not confirmed by enough archives. It may still be stored later.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StoredError {
    /// The timeout expired.
    #[error("{stored} of {wanted} archives have confirmed the message: {}", shortfall(*.archives, *.wanted, .failure.as_deref()))]
    #[non_exhaustive]
    TimedOut {
        /// The number of archives that have synced the message.
        stored: usize,
        /// The number of copies requested.
        wanted: usize,
        /// The number of known archives that may store the channel, including this node.
        archives: usize,
        /// The last failure that an archive reported, if any.
        failure: Option<String>,
    },
    /// This node's own store failed, and no other archive is known.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The propagation filter kept the message on this node.
    #[error("the propagation filter kept the message on this node, so no archive gets it")]
    Filtered,
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
    /// This member lost its right to the channel before a custodian acknowledged the message.
    #[error("this member has lost the right to publish in the channel: the message may be lost")]
    Forbidden,
}

fn shortfall(archives: usize, wanted: usize, failure: Option<&str>) -> String {
    match failure {
        Some(failure) => format!("one reports: {}", Printable(failure)),
        None if archives < wanted => {
            format!(
                "the mesh has {archives} for this channel within reach, so check the network and the channels \
                 that each archive keeps, or start another member with a store"
            )
        }
        None => "the others did not answer in time".to_owned(),
    }
}
