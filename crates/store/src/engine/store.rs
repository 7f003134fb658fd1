//! The handle to an open store. It serializes writers, allows concurrent readers, and rebuilds the index if
//! the index is damaged.

use std::fmt;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use peerchannel_wire::MeshId;

use super::control::{Job, Mailbox};
use super::damage::Inspection;
use super::index::schema::{OUTBOX, SEGMENTS};
use super::index::{View, key, numbers};
use super::medium::Medium;
use super::recovery::IndexState;
use super::write::Writer;
use super::{Storage, guard, lock};
use crate::changes::{Changes, ClockReading, Committed};
use crate::disk::Disk;
use crate::error::{Fault, StoreError};
use crate::health::{Damage, Health};
use crate::rules::Rules;
use crate::usage::Usage;

/// The messages of one mesh on disk. Calls block, and may come from several threads.
pub struct Store {
    path: PathBuf,
    mesh: MeshId,
    rules: Rules,
    id: NonZeroU64,
    may_block: bool,
    // `None` once closed.
    open: RwLock<Option<Open>>,
    mailbox: Mutex<Option<(Mailbox, Option<Job>)>>,
    /// The number of the last segment whose checksums `scrub` verified.
    scrubbed: AtomicU64,
    health: Mutex<Health>,
}

struct Open {
    // Dropped before the folder is unlocked. An error if rebuilding the index failed.
    engine: Result<Engine, StoreError>,
    /// Number of index rebuilds so far. If several callers hit the same damage, the first caller rebuilds the
    /// index. The other callers see that the count has changed, and skip the rebuild.
    generation: u64,
    medium: Medium,
}

struct Engine {
    storage: Arc<Storage>,
    writer: Mutex<Writer>,
}

impl Store {
    /// Opens the store in a folder. The folder and the store are created if they are missing. The folder
    /// stays locked until the store is closed or dropped.
    ///
    /// A commit that a crash interrupted is rolled back. Opening normally reads only the end of the log. It
    /// reads everything if the index is damaged, or if the store has format 1 and must be migrated.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn open(folder: impl AsRef<Path>, mesh: MeshId, rules: Rules) -> Result<Self, StoreError> {
        let path = folder.as_ref();
        let medium = Medium::folder(path, mesh, &rules);
        medium.and_then(|medium| Self::start(path, medium, mesh, rules)).map_err(|fault| fault.at(path))
    }

    /// Opens the store on a custom disk, which nothing else may use meanwhile. An empty disk is initialized.
    /// The index is held in memory, so opening reads the whole disk.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn on_disk(disk: Arc<dyn Disk>, mesh: MeshId, rules: Rules) -> Result<Self, StoreError> {
        let (path, may_block) = (Path::new("(custom disk)"), disk.may_block());
        let medium = Medium::disk(disk, mesh, &rules);
        let mut store = medium
            .and_then(|medium| Self::start(path, medium, mesh, rules))
            .map_err(|fault| fault.at(path))?;
        store.may_block = may_block;
        Ok(store)
    }

    fn start(path: &Path, mut medium: Medium, mesh: MeshId, rules: Rules) -> Result<Self, Fault> {
        let writer = medium.start(Some(mesh), &rules, IndexState::Trusted)?;
        let id = writer.storage().index.read(|view| NonZeroU64::new(view.meta.summary.id));
        // The store works without a mailbox. Tools then report that they cannot reach it.
        let mailbox = matches!(medium, Medium::Folder(_)).then(|| Mailbox::create(path).ok()).flatten();
        Ok(Self {
            path: path.to_owned(),
            mesh,
            rules,
            id: id.ok_or_else(|| Fault::invalid("store id"))?,
            may_block: true,
            mailbox: Mutex::new(mailbox.map(|mailbox| (mailbox, None))),
            scrubbed: AtomicU64::new(0),
            health: Mutex::new(writer.health()),
            open: RwLock::new(Some(Open { engine: Ok(Engine::new(writer)), generation: 0, medium })),
        })
    }

    /// Writes `changes`, enforces the retention limits, and syncs to disk. `now_ms` is the wall-clock time in
    /// ms since 1970. The store trusts that time, so a forward jump of the clock can expire messages.
    ///
    /// # Errors
    /// [`StoreError`]. After an error, the changes may or may not be on disk. Reads still work, and a later
    /// commit may succeed.
    pub fn commit(&self, changes: &Changes, now_ms: u64) -> Result<Committed, StoreError> {
        self.commit_at(changes, ClockReading::trusted(now_ms))
    }

    /// Like [`commit`](Self::commit), but also takes a monotonic time. The store can then detect a sudden
    /// adjustment of the wall clock, and expires no messages because of it.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn commit_at(&self, changes: &Changes, now: ClockReading) -> Result<Committed, StoreError> {
        self.write(|writer| writer.commit(changes, now))
    }

    /// Erases expired data, salvages damaged segments, serves [`StoreFolder`](crate::StoreFolder) requests
    /// and updates [`health`](Self::health). Call it about once a second. Returns newly found damage.
    ///
    /// # Errors
    /// [`StoreError`]. A full disk only postpones the work.
    pub fn maintain(&self, now: ClockReading) -> Result<Vec<Damage>, StoreError> {
        if let Some((mailbox, unfinished)) = &mut *lock(&self.mailbox)
            && let Some(mut job) =
                unfinished.take().or_else(|| mailbox.pending_request(&self.path).map(Job::new))
        {
            // Requests are idempotent, so it is harmless to serve one again if its reply cannot be written.
            let _ = mailbox.answer(job.reply());
            if let Err(error) = self.write(|writer| job.advance(writer, now)) {
                job.fail(&error.to_string());
            }
            let _ = mailbox.answer(job.reply());
            *unfinished = Some(job).filter(|job| !job.reply().is_done);
        }
        self.write(|writer| {
            let result = Fault::unless_full(writer.maintain(now));
            *lock(&self.health) = writer.health();
            result.map(|()| writer.take_damage())
        })
    }

    /// Verifies the checksums of one log segment. Each call checks the next segment. Any damage is repaired
    /// later by [`maintain`](Self::maintain).
    ///
    /// Returns the segment's size in bytes, or `None` once all segments have been checked. The next call then
    /// starts again with the first segment.
    ///
    /// # Errors
    /// [`StoreError`]. The next call continues with the following segment.
    pub fn scrub(&self) -> Result<Option<u64>, StoreError> {
        self.with(|Engine { storage, .. }| {
            let start = key([self.scrubbed.swap(0, Ordering::Relaxed) + 1]);
            let Some((row_key, row)) = storage.index.read(|view| view.range(SEGMENTS, start..).first())?
            else {
                return storage.index.verify().map(|()| None);
            };
            let [segment] = numbers(&row_key);
            self.scrubbed.store(segment, Ordering::Relaxed);
            if !Inspection::read(storage, segment)?.is_intact(storage)?
                && storage.index.read(|view| view.get(SEGMENTS, &row_key))?.is_some()
            {
                lock(&storage.suspects).insert(segment);
            }
            Ok(Some(row.bytes))
        })
    }

    /// Recovers after a failed commit, without unlocking the folder.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn reopen(&self) -> Result<(), StoreError> {
        self.rebuild_if(|open| open.engine.is_err());
        self.write(Writer::repair)
    }

    /// Waits for calls in progress, then closes the files and unlocks the folder. Later calls fail.
    pub fn close(&self) {
        lock(&self.mailbox).take();
        let open = self.open.write().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(Open { engine: Ok(engine), .. }) = &open {
            // Everything is synced already. An unclean close only costs a replay at the next start.
            let _ = guard(|| lock(&engine.writer).close());
        }
    }

    /// Returns the size of the store's contents.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn usage(&self) -> Result<Usage, StoreError> {
        self.read(|view, _| {
            let last = view.range_back(OUTBOX, ..).first()?;
            Ok(Usage {
                outbox_next: last.map_or(0, |(_, row)| row.record.id.saturating_add(1)),
                ..view.meta.usage()
            })
        })
    }

    /// Returns the store's usage and damage counters as of the last call to [`maintain`](Self::maintain).
    /// Never waits for the disk.
    #[must_use]
    pub fn health(&self) -> Health {
        lock(&self.health).clone()
    }

    /// Returns the store's id, a random number chosen at creation that identifies it across restarts.
    #[must_use]
    pub const fn id(&self) -> NonZeroU64 {
        self.id
    }

    /// Returns whether calls may block, which is true unless the store's [`Disk`] reports otherwise.
    #[must_use]
    pub const fn may_block(&self) -> bool {
        self.may_block
    }

    /// Returns the store's folder, as shown in errors.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the rules that the store was opened with.
    #[must_use]
    pub const fn rules(&self) -> &Rules {
        &self.rules
    }

    pub(super) fn read<T>(
        &self,
        read: impl Fn(View<'_>, &Storage) -> Result<T, Fault>,
    ) -> Result<T, StoreError> {
        self.with(|Engine { storage, .. }| storage.index.read(|view| read(view, storage)))
    }

    /// Records the damage that a read has found, and replaces the damaged segments.
    pub(super) fn salvage(&self) -> Result<(), StoreError> {
        self.write(Writer::salvage)
    }

    fn write<T>(&self, mut write: impl FnMut(&mut Writer) -> Result<T, Fault>) -> Result<T, StoreError> {
        self.with(|engine| write(&mut lock(&engine.writer)))
    }

    /// Runs `call`. If it finds the index damaged, rebuilds the index and retries once.
    fn with<T>(&self, mut call: impl FnMut(&Engine) -> Result<T, Fault>) -> Result<T, StoreError> {
        let mut attempt = || {
            let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
            let open = open.as_ref().ok_or_else(|| self.closed())?;
            open.engine.as_ref().map(|engine| (guard(|| call(engine)), open.generation)).map_err(Clone::clone)
        };
        let result = match attempt()? {
            (Err(Fault::Index(_)), generation) => {
                self.rebuild_if(|open| open.generation == generation);
                attempt()?.0
            }
            (result, _) => result,
        };
        result.map_err(|fault| fault.at(&self.path))
    }

    fn rebuild_if(&self, is_needed: impl Fn(&Open) -> bool) {
        if !self.open.read().unwrap_or_else(PoisonError::into_inner).as_ref().is_some_and(&is_needed) {
            return;
        }
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(open) = open.as_mut().filter(|open| is_needed(open)) {
            (open.engine, open.generation) = (Err(self.closed()), open.generation + 1);
            let writer = open.medium.start(Some(self.mesh), &self.rules, IndexState::Damaged);
            open.engine = writer.map(Engine::new).map_err(|fault| fault.at(&self.path));
        }
    }

    fn closed(&self) -> StoreError {
        Fault::other("it is closed").at(&self.path)
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.close();
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("path", &self.path).field("id", &self.id).finish_non_exhaustive()
    }
}

impl Engine {
    fn new(writer: Writer) -> Self {
        Self { storage: writer.storage().clone(), writer: Mutex::new(writer) }
    }
}
