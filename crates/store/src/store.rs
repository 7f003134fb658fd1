//! The open store: its database, and what happens when that fails.

use std::cell::Cell;
use std::io;
use std::num::NonZeroU64;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Arc, PoisonError, RwLock};

use peerchannel_wire::{ArchiveScope, ChannelName, GrantId, Listed, MeshId, Position, Revocation, StreamId};
use prost::Message as _;
use redb::{
    Builder, Database, ReadTransaction, ReadableDatabase as _, ReadableTable as _,
    ReadableTableMetadata as _, WriteTransaction,
};

use crate::answer::{PAGE_BYTES, PAGE_ENTRIES};
use crate::changes::{Changes, Committed, OutboxEntry};
use crate::disk::{Backend, Disk};
use crate::error::{Fault, StoreError};
use crate::folder::{FORMAT, Folder};
use crate::reserve::Reserve;
use crate::rules::Rules;
use crate::schema::{self, MessageId, Meta, OutboxRow, StreamRow};
use crate::usage::Usage;
use crate::{read, write};

/// redb's own cache, which only needs the index: batches are read once, and the system caches the file.
const CACHE_BYTES: usize = 16 << 20;

/// The messages of one mesh on disk. Calls block, and may come from several threads.
#[derive(Debug)]
pub struct Store {
    path: PathBuf,
    rules: Rules,
    id: NonZeroU64,
    /// What this run writes to the arrival log belongs to it.
    era: u64,
    may_block: bool,
    // `None` once closed.
    open: RwLock<Option<Open>>,
}

#[derive(Debug)]
struct Open {
    // Dropped before the folder is unlocked. An error if reopening failed.
    database: Result<Database, StoreError>,
    medium: Medium,
}

#[derive(Debug)]
enum Medium {
    Folder(Folder),
    Disk(Arc<dyn Disk>),
}

impl Store {
    /// Opens the store in a folder, and creates both if they are missing. The folder stays locked until
    /// the store is closed or dropped.
    ///
    /// All checksums are verified, which reads the whole file. A commit that a crash interrupted is
    /// rolled back.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn open(folder: impl AsRef<Path>, mesh: MeshId, rules: Rules) -> Result<Self, StoreError> {
        let path = folder.as_ref();
        let create = |file: &Path| initialize(&Builder::new().create(file)?, mesh);
        let folder = guard(path, || Folder::open(path, create))?;
        Self::start(path, Medium::Folder(folder), mesh, rules)
    }

    /// Opens the store on a disk of the caller's, which nothing else may use meanwhile. An empty one is
    /// initialized.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn on_disk(disk: Arc<dyn Disk>, mesh: MeshId, rules: Rules) -> Result<Self, StoreError> {
        let path = Path::new("(custom disk)");
        guard(path, || match disk.size()? {
            0 => initialize(&Builder::new().create_with_backend(Backend(disk.clone()))?, mesh),
            _ => Ok(()),
        })?;
        Self::start(path, Medium::Disk(disk), mesh, rules)
    }

    fn start(path: &Path, medium: Medium, mesh: MeshId, rules: Rules) -> Result<Self, StoreError> {
        guard(path, || {
            let database = medium.open()?;
            let meta = Meta::load(&database.begin_read()?.open_table(schema::META)?)?;
            if meta.format > FORMAT {
                return Err(Fault::NewerFormat(meta.format));
            }
            if meta.mesh != mesh.as_bytes() {
                return Err(Fault::OtherMesh);
            }
            if !rules.is_empty() && meta.fingerprint != rules.fingerprint() {
                transact(&database, |transaction| write::reassign(transaction, &rules))?;
            }
            let id = NonZeroU64::new(meta.id).ok_or_else(|| Fault::invalid("header"))?;
            let may_block = !matches!(&medium, Medium::Disk(disk) if !disk.may_block());
            let open = RwLock::new(Some(Open { database: Ok(database), medium }));
            Ok(Self { path: path.to_owned(), rules, id, era: random_id(), may_block, open })
        })
    }

    /// Writes changes, enforces the limits, and syncs. `now_ms` is the time in ms since 1970.
    ///
    /// # Errors
    /// [`StoreError`]. The changes may or may not be on disk then, and the store needs a
    /// [`reopen`](Self::reopen).
    pub fn commit(&self, changes: &Changes, now_ms: u64) -> Result<Committed, StoreError> {
        let write = || {
            self.with(|database| {
                transact(database, |transaction| {
                    write::apply(transaction, &self.rules, changes, (self.era, now_ms))
                })
            })
        };
        if changes.adds_to_outbox() {
            self.with_reserve(Reserve::fill);
        }
        match write() {
            Err(StoreError::Full { .. })
                if changes.only_drains_outbox() && self.with_reserve(Reserve::spend) == Some(true) =>
            {
                self.reopen()?;
                write()
            }
            result => result,
        }
    }

    /// Recovers after a failed commit, without unlocking the folder. Takes as long as opening does.
    ///
    /// # Errors
    /// [`StoreError`], which every call returns until a later attempt succeeds.
    pub fn reopen(&self) -> Result<(), StoreError> {
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        let Some(open) = open.as_mut() else { return Err(self.closed()) };
        let former = std::mem::replace(&mut open.database, Err(self.closed()));
        open.database = guard(&self.path, || {
            drop(former);
            open.medium.open()
        });
        open.database.as_ref().map(|_| ()).map_err(Clone::clone)
    }

    /// Waits for calls in progress, then closes the file and unlocks the folder. Later calls fail.
    pub fn close(&self) {
        let open = self.open.write().unwrap_or_else(PoisonError::into_inner).take();
        // Everything is synced already. An unclean close only costs a repair at the next start.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(open)));
    }

    /// What is held of one stream.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn stream(&self, stream: &StreamId) -> Result<Listed, StoreError> {
        self.read(|transaction| {
            let row = transaction.open_table(schema::STREAMS)?.get(&schema::stream_key(stream)[..])?;
            let row = row.map(|row| schema::decode::<StreamRow>(row.value())).transpose()?;
            row.unwrap_or_default().listed(stream.clone())
        })
    }

    /// A page of the outbox, from an id on; empty if there is no such entry.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn outbox(&self, from: u64) -> Result<Vec<(u64, OutboxEntry)>, StoreError> {
        Ok(self.outbox_stamped(from)?.into_iter().map(|(id, entry, _)| (id, entry)).collect())
    }

    /// Like [`outbox`](Self::outbox), with the [stamp](Changes::put_outbox_stamped) of each entry.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn outbox_stamped(&self, from: u64) -> Result<Vec<(u64, OutboxEntry, Option<u64>)>, StoreError> {
        self.read(|transaction| {
            let (mut entries, mut bytes) = (Vec::new(), 0);
            for entry in transaction.open_table(schema::OUTBOX)?.range(from..)?.take(PAGE_ENTRIES) {
                let (id, row) = entry?;
                bytes += row.value().len();
                let (entry, stamp_ms) = OutboxRow::parse(row.value())?;
                entries.push((id.value(), entry, stamp_ms));
                if bytes >= PAGE_BYTES {
                    break;
                }
            }
            Ok(entries)
        })
    }

    /// The last message that left the outbox in each channel.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn outbox_tails(&self) -> Result<Vec<Position>, StoreError> {
        self.read(|transaction| {
            let table = match transaction.open_table(schema::TAILS) {
                Err(redb::TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
                table => table?,
            };
            let mut tails = Vec::new();
            for entry in table.iter()? {
                let (channel, id) = entry?;
                let channel = ChannelName::new(channel.value()).map_err(|_| Fault::invalid("channel"))?;
                let (origin, epoch, contiguous) = schema::decode::<MessageId>(id.value())?.parse()?;
                tails.push(Position { stream: StreamId { origin, epoch, channel }, contiguous });
            }
            Ok(tails)
        })
    }

    /// The archives that the outbox has seen.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn seen_archives(&self) -> Result<Vec<ArchiveScope>, StoreError> {
        let meta = self.read(|transaction| Meta::load(&transaction.open_table(schema::META)?))?;
        Ok(meta.archives.iter().filter_map(|bytes| ArchiveScope::from_bytes(bytes)).collect())
    }

    /// The revoked tickets, perhaps with some that have ended.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn revocations(&self) -> Result<Vec<Revocation>, StoreError> {
        self.read(|transaction| {
            let mut revocations = Vec::new();
            for entry in transaction.open_table(schema::REVOCATIONS)?.iter()? {
                let (grant, end) = entry?;
                revocations
                    .push(Revocation { grant: GrantId::from_bytes(grant.value()), expires_ms: end.value() });
            }
            Ok(revocations)
        })
    }

    /// How much it holds.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn usage(&self) -> Result<Usage, StoreError> {
        self.read(|transaction| {
            let meta = Meta::load(&transaction.open_table(schema::META)?)?;
            let outbox = transaction.open_table(schema::OUTBOX)?;
            Ok(Usage {
                archive_bytes: meta.pools.values().sum(),
                streams: transaction.open_table(schema::STREAMS)?.len()?,
                values: transaction.open_table(schema::VALUES)?.len()?,
                outbox_messages: outbox.len()?,
                outbox_bytes: meta.outbox_bytes,
                outbox_epoch: meta.outbox_epoch,
                outbox_next: outbox.last()?.map_or(0, |(id, _)| id.value().saturating_add(1)),
            })
        })
    }

    /// A random number from its creation, by which it is recognized after a restart.
    #[must_use]
    pub const fn id(&self) -> NonZeroU64 {
        self.id
    }

    /// Whether its calls may block: always, unless its [`Disk`] says otherwise.
    #[must_use]
    pub const fn may_block(&self) -> bool {
        self.may_block
    }

    /// Its folder, as errors name it.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The rules that it was opened with.
    #[must_use]
    pub const fn rules(&self) -> &Rules {
        &self.rules
    }

    pub(crate) fn read<T>(
        &self,
        read: impl FnOnce(&ReadTransaction) -> Result<T, Fault>,
    ) -> Result<T, StoreError> {
        self.with(|database| read(&database.begin_read()?))
    }

    /// Reads with the number of a stream, if it has one.
    pub(crate) fn read_stream<T>(
        &self,
        stream: &StreamId,
        read: impl FnOnce(&ReadTransaction, u64) -> Result<Option<T>, Fault>,
    ) -> Result<Option<T>, StoreError> {
        self.read(|transaction| match read::stream_number(transaction, stream)? {
            Some(number) => read(transaction, number),
            None => Ok(None),
        })
    }

    fn with<T>(&self, call: impl FnOnce(&Database) -> Result<T, Fault>) -> Result<T, StoreError> {
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        let database = open.as_ref().ok_or_else(|| self.closed())?.database.as_ref().map_err(Clone::clone)?;
        guard(&self.path, || call(database))
    }

    /// `None` on a custom disk.
    fn with_reserve<T>(&self, call: impl FnOnce(&Reserve) -> T) -> Option<T> {
        match &self.open.read().unwrap_or_else(PoisonError::into_inner).as_ref()?.medium {
            Medium::Folder(folder) => Some(call(&folder.reserve)),
            Medium::Disk(_) => None,
        }
    }

    fn closed(&self) -> StoreError {
        Fault::Io(io::Error::other("it is closed")).at(&self.path)
    }
}

impl Medium {
    fn open(&self) -> Result<Database, Fault> {
        let repaired = Rc::new(Cell::new(false));
        let (mut builder, note) = (Builder::new(), repaired.clone());
        builder.set_cache_size(CACHE_BYTES).set_repair_callback(move |_| note.set(true));
        let mut database = match self {
            Self::Folder(folder) => builder.open(folder.database())?,
            Self::Disk(disk) => builder.create_with_backend(Backend(disk.clone()))?,
        };
        // redb verifies checksums only in a repair, and trusts a file that was closed cleanly.
        if !repaired.get() {
            database.check_integrity()?;
        }
        Ok(database)
    }
}

fn initialize(database: &Database, mesh: MeshId) -> Result<(), Fault> {
    transact(database, |transaction| {
        let meta = Meta { format: FORMAT, id: random_id(), mesh: mesh.as_bytes().into(), ..Meta::default() };
        transaction.open_table(schema::META)?.insert((), &meta.encode_to_vec()[..])?;
        // Creates the other tables.
        write::apply(transaction, &Rules::default(), &Changes::default(), (random_id(), 0)).map(drop)
    })
}

fn random_id() -> u64 {
    rand::random::<u64>().max(1)
}

fn transact<T>(
    database: &Database,
    write: impl FnOnce(&WriteTransaction) -> Result<T, Fault>,
) -> Result<T, Fault> {
    let mut transaction = database.begin_write()?;
    // With one phase, damage to the last commit would look like a torn write and be rolled back silently.
    transaction.set_two_phase_commit(true);
    let result = write(&transaction)?;
    transaction.commit()?;
    Ok(result)
}

/// redb can panic on a damaged page, which must not end the node.
fn guard<T>(path: &Path, call: impl FnOnce() -> Result<T, Fault>) -> Result<T, StoreError> {
    let result = catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|_| Err(Fault::invalid("page")));
    result.map_err(|fault| fault.at(path))
}
