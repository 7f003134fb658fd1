//! A local object: its storage, its hash tree, and the set of available pieces.

use std::fs::{self, File};
use std::io::{self, BufReader, Write as _};
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::SystemTime;

use bao_tree::io::outboard::PreOrderMemOutboard;
use bao_tree::io::sync::{decode_ranges, encode_ranges_validated, outboard};
use bao_tree::io::{DecodeError, EncodeError};
use bao_tree::{BaoTree, BlockSize, ChunkNum, ChunkRanges};
use positioned_io::{Cursor, RandomAccessFile, ReadAt};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::bits::Bits;
use crate::disk::{self, Attributes};
use crate::folder::{Folder, Listing};
use crate::info::{Info, Kind, ObjectId, PIECE, SIZE_MAX};
use crate::names::Original;
use crate::offer::Offer;
use crate::partial::Partial;
use crate::permissions::{Class, Modes};
use crate::refusal::Refusal;
use crate::stamp::Stamp;
use crate::unpack::unpack;
use crate::versions::{Record, Version, Versions};

/// Number of 1 KiB BLAKE3 chunks in a piece.
const PIECE_CHUNKS: u64 = PIECE / 1024;
const BLOCK: BlockSize = BlockSize::from_chunk_log(PIECE_CHUNKS.ilog2() as u8);

/// Number of consecutive read errors after which a file is considered unreadable (a guess).
const FAULTS_MAX: u8 = 8;

/// A complete or partial object. Its methods block on file I/O.
#[derive(Debug)]
pub(crate) struct Object {
    pub(crate) info: Info,
    attributes: Attributes,
    modes: Modes,
    original: Option<Original>,
    // Held while a file handle is in use, so that a rename or removal under the write lock finds the file
    // closed. Lock order: before `tree`.
    storage: RwLock<Storage>,
    tree: Mutex<PreOrderMemOutboard>,
    // Held while a piece is read or written. It guards no data, so the public `Source` stays unwind safe.
    turn: AssertUnwindSafe<Arc<tokio::sync::Mutex<()>>>,
    /// The pieces that are available locally.
    pub(crate) here: watch::Sender<Bits>,
    // The path of an object that already existed locally.
    path: PathBuf,
    // The temporary files of an object that is being downloaded.
    partial: Option<Partial>,
    // Number of consecutive failed reads, or `FAULTS_MAX` if the file has changed.
    faults: AtomicU8,
    uploaded: AtomicU64,
    index_memory: AtomicUsize,
}

#[derive(Debug)]
enum Storage {
    /// A file with an open handle: a download in progress, or a file that the application offers. The
    /// application may rename or unlink an offered file while it is open.
    Open(RandomAccessFile),
    /// A file that is reopened for each piece. This node keeps received files closed. Otherwise peers could
    /// exhaust its file descriptors by sending many files.
    Closed { path: PathBuf, modified: Option<SystemTime> },
    /// An offered or unpacked folder.
    Folder(Folder),
    /// A download that failed.
    Gone,
}

/// Where a complete download is stored.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Placement {
    /// Under its name, or a numbered variant if that name is taken.
    Beside,
    /// Under its name, in place of any version that is not newer than this one.
    Replace(Version),
}

/// Why a received piece was not stored.
#[derive(Debug)]
pub(crate) enum Rejected {
    /// The piece failed verification.
    Forged,
    /// A local write failed.
    Io(io::Error),
}

impl Object {
    /// Opens a local file or folder and hashes all of it.
    pub(crate) fn open(path: &Path) -> io::Result<(Self, Listing)> {
        let (storage, size, mut listing) = Storage::open(path)?;
        let modes = Modes::encode(&std::mem::take(&mut listing.modes));
        Ok((Self { modes, ..Self::hash(path, storage, size)? }, listing))
    }

    /// Creates a new offer of this object. `offered` is the time in nanoseconds since the Unix epoch.
    pub(crate) fn offer(&self, offered: i64) -> Offer {
        let stamp = Stamp { time: offered, withheld: self.withheld(), is_renamed: self.original.is_some() };
        Offer {
            id: stamp.to_id(&self.info),
            modes: self.modes.clone(),
            offered: Some(offered),
            original: self.original,
            rank: offered,
            ..Offer::new(self.info.clone(), self.attributes)
        }
    }

    /// Returns the permissions that the file, or any entry of the folder, withholds from other users.
    pub(crate) fn withheld(&self) -> u32 {
        self.modes.withheld(Class::of(self.info.kind, self.attributes.executable), self.attributes.mode)
    }

    /// Returns the path from which a local object was opened.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    fn hash(path: &Path, storage: Storage, size: u64) -> io::Result<Self> {
        if size > SIZE_MAX {
            let why = format!("{size} bytes, the limit is {SIZE_MAX}");
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
        }
        let attributes = Attributes::of(&fs::metadata(path)?);
        let mut tree = empty_tree(size, ObjectId::from(bao_tree::blake3::Hash::from_bytes([0; 32])));
        let reader = BufReader::with_capacity(size.min(1 << 20) as usize, Cursor::new(&storage));
        tree.root = outboard(reader, tree.tree, &mut tree)?;
        // `.` and `..` have no name of their own.
        let named = if path.file_name().is_some() { path.to_owned() } else { path.canonicalize()? };
        let name = named.file_name().unwrap_or_default();
        let (kind, index_memory) = match &storage {
            Storage::Folder(folder) => (Kind::Folder, folder.memory()),
            _ => (Kind::File, 0),
        };
        let info = Info::new(tree.root.into(), size, &name.to_string_lossy(), kind);
        let info = info.ok_or_else(|| io::Error::from(io::ErrorKind::FileTooLarge))?;
        Ok(Self {
            here: watch::Sender::new(Bits::all(info.pieces())),
            original: Original::of(name.as_encoded_bytes(), &info.name),
            info,
            attributes,
            modes: Modes::default(),
            storage: RwLock::new(storage),
            tree: Mutex::new(tree),
            path: path.to_owned(),
            partial: None,
            turn: AssertUnwindSafe::default(),
            faults: AtomicU8::new(0),
            uploaded: AtomicU64::new(0),
            index_memory: AtomicUsize::new(index_memory),
        })
    }

    /// Returns an intact copy of the offered object if `folder` has one. Otherwise starts a download into
    /// `folder`.
    ///
    /// # Errors
    /// `WouldBlock` while another receiver is downloading the same content into `folder`.
    pub(crate) fn prepare(offer: Offer, folder: &Path) -> io::Result<Self> {
        let partial = match Partial::claim(folder, &offer.info) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error),
            // A folder that cannot be written may still hold a copy.
            partial => partial,
        };
        let umask = partial.as_ref().map_or_default(|partial| partial.umask);
        let paths = disk::paths(folder, &offer.info.name);
        let copy = Self::find(&offer, paths, |local, offered| umask.is_within(local, offered));
        copy.map_or_else(|| Self::receive(offer, partial?), Ok)
    }

    /// Like [`prepare`](Self::prepare), for a download that is to replace the older versions of its name.
    ///
    /// # Errors
    /// Also a [`Refusal`] if the offer may not take its name. Any partial download is then deleted.
    pub(crate) fn prepare_replacement(offer: Offer, folder: &Path) -> io::Result<Self> {
        let partial = Partial::claim(folder, &offer.info)?;
        match Self::find_replacement(&offer, &partial) {
            Ok(copy) => copy.map_or_else(|| Self::receive(offer, partial), Ok),
            Err(error) => {
                if Refusal::of(&error).is_conflict() {
                    partial.remove();
                }
                Err(error)
            }
        }
    }

    /// Returns the copy that the offer's name holds, or `None` if a download may replace what it holds.
    fn find_replacement(offer: &Offer, Partial { folder, umask, .. }: &Partial) -> io::Result<Option<Self>> {
        // Held during the search, so that no other version replaces a copy before it is recorded.
        let versions = Versions::lock(folder)?;
        let (name, version) = (&offer.info.name, offer.version());
        versions.check_name(name, offer.original)?;
        let newer = versions.get(name)?.filter(|held| *held > version);
        if newer.is_none_or(|newer| newer.has_content_of(version)) {
            let fits = |local, offered| match offer.offered {
                _ if newer.is_some() => true,
                Some(_) => umask.is_exact(local, offered),
                None => umask.is_within(local, offered),
            };
            if let Some(copy) = Self::find(offer, std::iter::once(folder.join(name)), fits) {
                if newer.is_none() {
                    versions
                        .record(name, Record { version, kind: offer.info.kind, original: offer.original })?;
                }
                return Ok(Some(copy));
            }
        }
        if offer.is_superseded {
            return Err(Refusal::Superseded.into());
        }
        versions.check_replaceable(name, version).map(|()| None)
    }

    /// Searches `paths` for an intact copy of the offered object, stopping at the first path that does not
    /// exist. A symbolic link never counts as a copy. `mode_fits` compares each local mode with the offered
    /// one.
    fn find(
        Offer { info, attributes, modes, offered, .. }: &Offer,
        paths: impl Iterator<Item = PathBuf>,
        mode_fits: impl Fn(Option<u32>, Option<u32>) -> bool,
    ) -> Option<Self> {
        // The modes of a folder that version 0.2.0 relayed are only a lower bound.
        let is_summary = offered.is_none() && info.kind == Kind::Folder;
        let mode_fits = |local, offered| is_summary || mode_fits(local, offered);
        let fits = |metadata: &fs::Metadata| match info.kind {
            Kind::File => {
                let lacks_mode = cfg!(unix) && attributes.executable && !Attributes::of(metadata).executable;
                metadata.is_file() && metadata.len() == info.size && !lacks_mode
            }
            Kind::Folder => metadata.is_dir(),
        };
        let copy = |path: PathBuf| {
            let (storage, size, listing) =
                Storage::open(&path).ok().filter(|(_, size, _)| *size == info.size)?;
            let mut offered = modes.decode();
            if !listing.modes.iter().all(|(class, local)| mode_fits(Some(*local), offered(*class))) {
                return None;
            }
            Self::hash(&path, storage, size).ok().filter(|copy| copy.info.id == info.id)
        };
        let found = paths
            .map_while(|path| Some((path.symlink_metadata().ok()?, path)))
            .filter(|(metadata, _)| {
                fits(metadata) && mode_fits(Attributes::of(metadata).mode, attributes.mode)
            })
            .find_map(|(_, path)| copy(path))?;
        Some(Self { info: info.clone(), ..found })
    }

    /// Creates the object for a download. If an interrupted download has left valid pieces in the temporary
    /// files, they are reused.
    ///
    /// # Errors
    /// `StorageFull` if the other pieces do not fit on the disk.
    fn receive(Offer { info, attributes, modes, original, .. }: Offer, partial: Partial) -> io::Result<Self> {
        let file = disk::open_private(&partial.file)?;
        // Checked first, because setting the length allocates the space on file systems without sparse files.
        let allocated = fs4::FileExt::allocated_size(&file)?;
        if let Err(error) = disk::check_space(&partial.folder, info.size.saturating_sub(allocated)) {
            drop(file);
            if allocated == 0 {
                partial.remove();
            }
            return Err(error);
        }
        file.set_len(info.size)?;
        let pieces = info.pieces();
        let mut object = Self {
            storage: RwLock::new(Storage::Open(RandomAccessFile::try_new(file)?)),
            tree: Mutex::new(empty_tree(info.size, info.id)),
            here: watch::Sender::new(Bits::none(pieces)),
            path: PathBuf::new(),
            partial: Some(partial),
            turn: AssertUnwindSafe::default(),
            faults: AtomicU8::new(0),
            uploaded: AtomicU64::new(0),
            index_memory: AtomicUsize::new(0),
            info,
            attributes,
            modes,
            original,
        };
        object.resume();
        Ok(object)
    }

    /// Loads the resume state of an earlier run and verifies each piece that it lists.
    fn resume(&mut self) {
        let Some(notes) = self.partial.as_ref().and_then(|partial| fs::read(&partial.notes).ok()) else {
            return;
        };
        let mut tree = self.lock_tree();
        let size = tree.data.len();
        let Some((hashes, bits)) = notes.split_at_checked(size) else { return };
        tree.data.copy_from_slice(hashes);
        drop(tree);
        let noted = Bits::from_bytes(bits, self.info.pieces());
        let right: Vec<u64> =
            noted.without(&Bits::default()).filter(|index| self.prove(*index).is_ok()).collect();
        self.here.send_modify(|here| right.iter().for_each(|index| _ = here.insert(*index)));
    }

    /// Saves the hash tree and the available pieces, so that a later run can resume.
    pub(crate) fn save_progress(&self) -> io::Result<()> {
        let Some(partial) = &self.partial else { return Ok(()) };
        // Held until the write is done, so that the resume file is not recreated after `finish` has removed
        // it.
        let storage = self.storage_mut();
        if matches!(*storage, Storage::Open(_)) { self.write_notes(partial) } else { Ok(()) }
    }

    fn write_notes(&self, partial: &Partial) -> io::Result<()> {
        // Read the bitmap first: the saved hashes may cover more pieces than it lists, but never fewer.
        let bits = self.here.borrow().to_bytes();
        let mut notes = self.lock_tree().data.clone();
        notes.extend_from_slice(&bits);
        let new = partial.notes.with_extension("new");
        disk::remove(&new);
        disk::create_file(&new)?.write_all(&notes)?;
        disk::rename(&new, &partial.notes)
    }

    /// Returns whether the object already existed locally instead of being downloaded.
    pub(crate) const fn was_found(&self) -> bool {
        self.partial.is_none()
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.here.borrow().is_full()
    }

    /// Reads or writes a piece on the blocking pool, one piece at a time.
    ///
    /// Both hold the lock of the hash tree. Tasks that waited for that on the pool would each start a thread, whose
    /// allocator arena then keeps the memory of several pieces.
    pub(crate) async fn in_turn<T: Send + 'static>(
        self: &Arc<Self>,
        access: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> io::Result<T> {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let object = self.clone();
        let accessed = spawn_blocking(move || {
            let _turn = turn;
            access(&object)
        });
        Ok(accessed.await?)
    }

    /// Reads a piece with its proof. The piece is verified again, because the file may have changed.
    pub(crate) fn read(&self, index: u64) -> Result<Vec<u8>, EncodeError> {
        if !self.here.borrow().contains(index) {
            return Err(io::Error::from(io::ErrorKind::NotFound).into());
        }
        let proven = self.prove(index);
        let faults = match &proven {
            Ok(_) => {
                self.uploaded.fetch_add(PIECE.min(self.info.size - index * PIECE), Ordering::Relaxed);
                0
            }
            // The error may be transient, as on a network disk.
            Err(EncodeError::Io(error)) if error.kind() != io::ErrorKind::UnexpectedEof => {
                self.faults.load(Ordering::Relaxed).saturating_add(1)
            }
            Err(_) => FAULTS_MAX,
        };
        self.faults.store(faults, Ordering::Relaxed);
        proven
    }

    /// Returns whether the file has changed or become unreadable.
    pub(crate) fn is_invalid(&self) -> bool {
        self.faults.load(Ordering::Relaxed) >= FAULTS_MAX
    }

    /// Returns the number of bytes that this node has read from the object to serve other members.
    pub(crate) fn uploaded(&self) -> u64 {
        self.uploaded.load(Ordering::Relaxed)
    }

    /// Returns the memory used by the index of a complete folder, in bytes.
    pub(crate) fn index_memory(&self) -> usize {
        self.index_memory.load(Ordering::Relaxed)
    }

    /// Returns the number of symbolic links in a complete folder.
    pub(crate) fn links(&self) -> usize {
        if let Storage::Folder(folder) = &*self.storage() { folder.links() } else { 0 }
    }

    /// Checks that the object still exists at its path and, for a closed file, is unmodified. If not, marks
    /// the object as invalid.
    pub(crate) fn check_present(&self) -> io::Result<()> {
        let is_present = match &*self.storage() {
            Storage::Open(_) => true,
            Storage::Closed { path, modified } => fs::metadata(path).is_ok_and(|metadata| {
                metadata.is_file()
                    && metadata.len() == self.info.size
                    && metadata.modified().ok() == *modified
            }),
            Storage::Folder(folder) => folder.path(0).is_dir(),
            Storage::Gone => false,
        };
        if !is_present {
            self.faults.store(FAULTS_MAX, Ordering::Relaxed);
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(())
    }

    fn prove(&self, index: u64) -> Result<Vec<u8>, EncodeError> {
        self.check_present()?;
        let mut encoded = Vec::with_capacity(PIECE as usize + 4096);
        encode_ranges_validated(&*self.storage(), &*self.lock_tree(), &piece(index), &mut encoded)?;
        Ok(encoded)
    }

    /// Verifies a piece and writes it.
    pub(crate) fn write(&self, index: u64, encoded: &[u8]) -> Result<(), Rejected> {
        let storage = self.storage();
        let Storage::Open(file) = &*storage else { return Err(Rejected::Io(io::ErrorKind::NotFound.into())) };
        let written = decode_ranges(encoded, &piece(index), file, &mut *self.lock_tree());
        written.map_err(|error| match error {
            DecodeError::Io(error) => Rejected::Io(error),
            _ => Rejected::Forged,
        })?;
        self.here.send_modify(|here| _ = here.insert(index));
        Ok(())
    }

    /// Unlocks the temporary files of a failed download, so that a later attempt can resume. Deletes them if
    /// no piece was received.
    pub(crate) fn discard(&self) {
        let Some(partial) = &self.partial else { return };
        if self.here.borrow().count() == 0 {
            self.remove_partial(partial, Storage::Gone);
        }
        partial.release();
    }

    /// Deletes the temporary files of a download that will not be resumed.
    pub(crate) fn delete_partial(&self) {
        if let Some(partial) = &self.partial {
            self.remove_partial(partial, Storage::Gone);
        }
    }

    /// Closes the handle of a local file, which is then reopened for each read.
    pub(crate) fn close(&self) {
        let mut storage = self.storage_mut();
        if matches!(*storage, Storage::Open(_)) {
            *storage = Storage::closed(self.path.clone());
        }
    }

    /// Closes a complete object and moves it to its final path.
    ///
    /// # Errors
    /// If a folder is malformed or exceeds `size_max`, its download is deleted. After any other error, the
    /// download can be resumed.
    pub(crate) fn finish(&self, size_max: u64, placement: Placement) -> io::Result<PathBuf> {
        let Some(partial) = &self.partial else {
            self.close();
            return self.check_present().map(|()| self.path.clone());
        };
        match self.info.kind {
            Kind::File => self.finish_file(partial, placement),
            Kind::Folder => self.finish_folder(partial, size_max, placement),
        }
    }

    fn finish_file(&self, partial: &Partial, placement: Placement) -> io::Result<PathBuf> {
        let mut storage = self.storage_mut();
        *storage = Storage::Gone;
        let moved = self.place(partial, &partial.file, placement);
        let path = moved.inspect_err(|_| _ = self.write_notes(partial))?;
        *storage = Storage::closed(path.clone());
        partial.remove();
        Ok(path)
    }

    /// Unpacks a folder under a temporary name and moves it into place. Meanwhile, this node keeps serving
    /// pieces from the downloaded file.
    fn finish_folder(&self, partial: &Partial, size_max: u64, placement: Placement) -> io::Result<PathBuf> {
        let staging = partial.file.with_extension("tree");
        // After an interruption from here on, the next run only has to unpack again.
        let _ = self.save_progress();
        disk::remove_tree(&staging);
        let stored = unpack(&partial.file, &staging, size_max, (&self.modes, partial.umask))
            .and_then(|folder| Ok((folder, self.place(partial, &staging, placement)?)));
        let (folder, path) = stored.inspect_err(|error| {
            disk::remove_tree(&staging);
            if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::FileTooLarge) {
                self.remove_partial(partial, Storage::Gone);
            }
        })?;
        self.index_memory.store(folder.memory(), Ordering::Relaxed);
        self.remove_partial(partial, Storage::Folder(folder.moved_to(path.clone())));
        Ok(path)
    }

    /// Applies the offered attributes to the closed file or folder `from`, and moves it to its final path.
    fn place(&self, partial: &Partial, from: &Path, placement: Placement) -> io::Result<PathBuf> {
        self.attributes.seal(from, self.info.kind, partial.umask)?;
        match placement {
            Placement::Beside => disk::move_into(&partial.folder, from, &self.info),
            Placement::Replace(version) => {
                let record = Record { version, kind: self.info.kind, original: self.original };
                Versions::lock(&partial.folder)?.replace(from, &self.info.name, record)
            }
        }
    }

    fn remove_partial(&self, partial: &Partial, successor: Storage) {
        *self.storage_mut() = successor;
        partial.remove();
    }

    fn storage(&self) -> RwLockReadGuard<'_, Storage> {
        self.storage.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn storage_mut(&self) -> RwLockWriteGuard<'_, Storage> {
        self.storage.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_tree(&self) -> MutexGuard<'_, PreOrderMemOutboard> {
        self.tree.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Storage {
    /// Opens a file or scans a folder. Returns the storage, the object's size and the listing.
    fn open(path: &Path) -> io::Result<(Self, u64, Listing)> {
        // Check the type first, since opening a pipe would block.
        let metadata = fs::metadata(path)?;
        if metadata.is_dir() {
            let (folder, listing) = Folder::scan(path)?;
            let size = folder.size();
            return Ok((Self::Folder(folder), size, listing));
        }
        if !metadata.is_file() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a file or folder"));
        }
        let file = File::open(path)?;
        let size = file.metadata()?.len();
        Ok((Self::Open(RandomAccessFile::try_new(file)?), size, Listing { files: 1, ..Listing::default() }))
    }

    fn closed(path: PathBuf) -> Self {
        Self::Closed { modified: fs::metadata(&path).and_then(|metadata| metadata.modified()).ok(), path }
    }
}

impl ReadAt for Storage {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Open(file) => file.read_at(position, buffer),
            Self::Closed { path, .. } => File::open(path)?.read_at(position, buffer),
            Self::Folder(folder) => folder.read_at(position, buffer),
            Self::Gone => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

/// Allocates a zeroed hash tree, which takes 64 bytes per piece: 256 KiB for a gigabyte.
fn empty_tree(size: u64, root: ObjectId) -> PreOrderMemOutboard {
    let tree = BaoTree::new(size, BLOCK);
    let bytes = usize::try_from(tree.outboard_size()).unwrap_or(0);
    PreOrderMemOutboard { root: root.hash(), tree, data: vec![0; bytes] }
}

fn piece(index: u64) -> ChunkRanges {
    ChunkRanges::from(ChunkNum(index * PIECE_CHUNKS)..ChunkNum((index + 1) * PIECE_CHUNKS))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(folder: &Path, size: usize) -> PathBuf {
        let path = folder.join("some file.bin");
        let bytes: Vec<u8> = (0..size).map(|n| (n * 31 % 251) as u8).collect();
        fs::write(&path, bytes).unwrap();
        path
    }

    fn offer(object: &Object) -> Offer {
        object.offer(0)
    }

    fn receive(whole: &Object, folder: &Path) -> io::Result<Object> {
        Object::receive(offer(whole), Partial::claim(folder, &whole.info)?)
    }

    fn fetch_rest(copy: &Object, whole: &Object) -> usize {
        let missing: Vec<u64> = whole.here.borrow().without(&copy.here.borrow()).collect();
        for index in missing.iter().rev() {
            copy.write(*index, &whole.read(*index).unwrap()).unwrap();
        }
        missing.len()
    }

    #[test]
    fn interrupted_folder_download_resumes_from_saved_pieces() {
        let (outbox, inbox) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let root = outbox.path().join("tree");
        fs::create_dir_all(root.join("sub")).unwrap();
        file(&root, PIECE as usize + 3);
        let inner = file(&root.join("sub"), 2 * PIECE as usize);
        let whole = Object::open(&root).unwrap().0;
        let copy = receive(&whole, inbox.path()).unwrap();
        copy.write(1, &whole.read(1).unwrap()).unwrap();
        copy.save_progress().unwrap();
        // Simulate the leftovers of a crash during unpacking.
        fs::create_dir_all(copy.partial.as_ref().unwrap().file.with_extension("tree").join("stale")).unwrap();
        drop(copy);

        let copy = receive(&whole, inbox.path()).unwrap();
        assert_eq!(fetch_rest(&copy, &whole), 3, "of four pieces");
        let stored = copy.finish(u64::MAX, Placement::Beside).unwrap();
        assert_eq!(fs::read(stored.join("sub/some file.bin")).unwrap(), fs::read(&inner).unwrap());
        assert_eq!(fs::read_dir(&stored).unwrap().count(), 2);
        assert_eq!(fs::read_dir(inbox.path()).unwrap().count(), 1, "nothing else is left");
        assert!((0..4).all(|index| copy.read(index).unwrap() == whole.read(index).unwrap()));
        assert!(Object::prepare(offer(&whole), inbox.path()).unwrap().was_found());

        fs::remove_file(inner).unwrap();
        assert!(whole.read(3).is_err() && whole.is_invalid());
    }

    #[test]
    fn second_receiver_reuses_the_file_after_waiting_for_the_lock() {
        let (outbox, inbox) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let path = file(outbox.path(), 10);
        for whole in [&path, outbox.path()].map(|path: &Path| Object::open(path).unwrap().0) {
            let prepare = || Object::prepare(offer(&whole), inbox.path());
            let failed = prepare().unwrap();
            fetch_rest(&failed, &whole);
            failed.discard();
            drop(failed);
            let first = prepare().unwrap();
            fetch_rest(&first, &whole);
            assert_eq!(prepare().unwrap_err().kind(), io::ErrorKind::WouldBlock);
            let stored = first.finish(u64::MAX, Placement::Beside).unwrap();
            assert_eq!(prepare().unwrap().finish(u64::MAX, Placement::Beside).unwrap(), stored);
        }
        assert_eq!(fs::read_dir(inbox.path()).unwrap().count(), 2, "nothing else is left");
    }

    #[test]
    fn discarding_a_download_without_pieces_deletes_its_files() {
        let (outbox, inbox) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let whole = Object::open(&file(outbox.path(), 10)).unwrap().0;
        let copy = receive(&whole, inbox.path()).unwrap();
        copy.discard();
        copy.save_progress().unwrap();
        assert_eq!(fs::read_dir(inbox.path()).unwrap().count(), 0);
    }

    #[cfg(unix)]
    #[test]
    fn temporary_files_are_not_written_through_symbolic_links() {
        for extension in ["part", "notes", "new"] {
            let (outbox, inbox) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            let whole = Object::open(&file(outbox.path(), 10)).unwrap().0;
            let outside = outbox.path().join("outside");
            fs::write(&outside, "mine").unwrap();
            let link = inbox.path().join(format!(".{}-10.{extension}", whole.info.id));
            std::os::unix::fs::symlink(&outside, link).unwrap();
            match receive(&whole, inbox.path()) {
                Ok(copy) => {
                    fetch_rest(&copy, &whole);
                    copy.save_progress().unwrap();
                    copy.finish(u64::MAX, Placement::Beside).unwrap();
                }
                Err(error) => assert!(error.to_string().ends_with("part exists and is not a regular file")),
            }
            assert_eq!(fs::read(outside).unwrap(), b"mine", "{extension}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn temporary_files_are_private_even_if_an_older_version_created_them() {
        use std::os::unix::fs::PermissionsExt as _;

        let (outbox, inbox) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let whole = Object::open(&file(outbox.path(), 10)).unwrap().0;
        for _ in 0..2 {
            let copy = receive(&whole, inbox.path()).unwrap();
            copy.save_progress().unwrap();
            for path in fs::read_dir(inbox.path()).unwrap().map(|entry| entry.unwrap().path()) {
                assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600, "{path:?}");
                fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap();
            }
        }
    }

    #[test]
    fn older_download_that_finishes_last_does_not_replace() {
        let (outbox, inbox) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let [older, newer] = [1, 2].map(|time: u8| {
            let whole = Object::open(&file(outbox.path(), time.into())).unwrap().0;
            let offer = whole.offer(time.into());
            let copy = Object::prepare_replacement(offer.clone(), inbox.path()).unwrap();
            fetch_rest(&copy, &whole);
            move || copy.finish(u64::MAX, Placement::Replace(offer.version()))
        });
        let path = newer().unwrap();
        assert_eq!(Refusal::of(&older().unwrap_err()), Refusal::Superseded);
        assert_eq!(fs::read(path).unwrap().len(), 2);
    }

    #[test]
    fn pieces_in_any_order_rebuild_the_object() {
        for size in [0, 1, 1000, PIECE as usize, 3 * PIECE as usize + 5] {
            let folder = tempfile::tempdir().unwrap();
            let path = file(folder.path(), size);
            let whole = Object::open(&path).unwrap().0;
            assert_eq!(whole.info.id.hash(), bao_tree::blake3::hash(&fs::read(&path).unwrap()));
            let copy = receive(&whole, folder.path()).unwrap();
            fetch_rest(&copy, &whole);
            assert!(copy.is_complete(), "{size}");
            let written = copy.finish(u64::MAX, Placement::Beside).unwrap();
            assert_eq!(written.file_name().unwrap(), "some file (2).bin");
            assert_eq!(fs::read(written).unwrap(), fs::read(path).unwrap());
            assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2, "nothing else is left");
        }
    }

    #[test]
    fn forged_piece_and_changed_file_fail_verification() {
        let folder = tempfile::tempdir().unwrap();
        let path = file(folder.path(), 2 * PIECE as usize);
        let whole = Object::open(&path).unwrap().0;
        let copy = receive(&whole, folder.path()).unwrap();
        let mut forged = whole.read(0).unwrap();
        *forged.last_mut().unwrap() ^= 1;
        assert!(matches!(copy.write(0, &forged), Err(Rejected::Forged)));
        assert!(matches!(copy.write(1, &whole.read(0).unwrap()), Err(Rejected::Forged)));
        assert!(copy.read(0).is_err() && copy.here.borrow().count() == 0);
        fs::write(path, vec![0; 2 * PIECE as usize]).unwrap();
        assert!(whole.read(0).is_err());
    }

    #[test]
    fn resumed_download_reuses_only_the_intact_pieces() {
        let folder = tempfile::tempdir().unwrap();
        let whole = Object::open(&file(folder.path(), 4 * PIECE as usize)).unwrap().0;
        let copy = receive(&whole, folder.path()).unwrap();
        for index in [0, 1, 3] {
            copy.write(index, &whole.read(index).unwrap()).unwrap();
        }
        copy.save_progress().unwrap();
        let part = copy.partial.as_ref().unwrap().file.clone();
        drop(copy);
        let mut bytes = fs::read(&part).unwrap();
        bytes[PIECE as usize + 7] ^= 1;
        fs::write(&part, bytes).unwrap();
        let again = receive(&whole, folder.path()).unwrap();
        let here: Vec<u64> = again.here.borrow().without(&Bits::default()).collect();
        assert_eq!(here, [0, 3], "the damaged one is fetched again");
        assert_eq!(fetch_rest(&again, &whole), 2);
    }
}
