//! One object on this machine: its file, the tree of its hashes, and which pieces are there.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use bao_tree::io::outboard::PreOrderMemOutboard;
use bao_tree::io::sync::{decode_ranges, encode_ranges_validated, outboard};
use bao_tree::io::{DecodeError, EncodeError};
use bao_tree::{BaoTree, BlockSize, ChunkNum, ChunkRanges};
use positioned_io::RandomAccessFile;
use rand::seq::IteratorRandom as _;
use tokio::sync::watch;

use crate::bits::Bits;
use crate::info::{Info, ObjectId, PIECE, SIZE_MAX};

/// A piece in BLAKE3's chunks of 1 KiB.
const PIECE_CHUNKS: u64 = PIECE / 1024;
const BLOCK: BlockSize = BlockSize::from_chunk_log(PIECE_CHUNKS.ilog2() as u8);

/// Of the first pieces that are missing one is chosen at random, so that those who fetch at the
/// same time have something for each other (a guess).
const WINDOW: usize = 32;

/// After so many faults in a row a file is taken for unreadable (a guess).
const FAULTS_MAX: u8 = 8;

/// Numbered variants of a name that are tried before a file is refused (a guess).
const NAMES_MAX: u32 = 10_000;

/// An object, whole or in part. Its methods block: files are read and written.
#[derive(Debug)]
pub(crate) struct Object {
    pub(crate) info: Info,
    storage: Mutex<Storage>,
    tree: Mutex<PreOrderMemOutboard>,
    /// The pieces that are here.
    pub(crate) here: watch::Sender<Bits>,
    // Those that somebody was asked for.
    asked: Mutex<Bits>,
    // Where it was there already.
    path: PathBuf,
    // Where it is being written otherwise.
    partial: Option<Partial>,
    // Pieces in a row that could not be read; `FAULTS_MAX` if its file is not any more what it was.
    faults: AtomicU8,
}

#[derive(Debug, Clone)]
enum Storage {
    /// A download in progress, or a file that the application offers and may then rename or unlink.
    Open(Arc<RandomAccessFile>),
    /// A received file, opened for each piece: peers decide how many of these there are.
    Closed { path: PathBuf, modified: Option<SystemTime> },
}

#[derive(Debug)]
struct Partial {
    folder: PathBuf,
    file: PathBuf,
    // What is known of it, for the next run.
    notes: PathBuf,
}

/// What came is not what was asked for, or could not be written.
#[derive(Debug)]
pub(crate) enum Rejected {
    /// The sender's fault.
    Forged,
    /// This machine's.
    Io(io::Error),
}

impl Object {
    /// A file of this machine: reads all of it for its hash.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let facts = file.metadata()?;
        if !facts.is_file() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a file"));
        }
        if facts.len() > SIZE_MAX {
            let why = format!("{} bytes, the limit is {SIZE_MAX}", facts.len());
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
        }
        let mut tree = empty_tree(facts.len(), ObjectId::from(bao_tree::blake3::Hash::from_bytes([0; 32])));
        tree.root = outboard(BufReader::with_capacity(1 << 20, &file), tree.tree, &mut tree)?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let info = Info::new(tree.root.into(), facts.len(), &name);
        let info = info.ok_or_else(|| io::Error::from(io::ErrorKind::FileTooLarge))?;
        let here = watch::Sender::new(Bits::all(info.pieces()));
        let storage = Mutex::new(Storage::Open(Arc::new(RandomAccessFile::try_new(file)?)));
        let path = path.to_owned();
        Ok(Self {
            info,
            storage,
            tree: Mutex::new(tree),
            here,
            asked: Mutex::default(),
            path,
            partial: None,
            faults: AtomicU8::new(0),
        })
    }

    /// An intact copy in the folder, under the offered name or a numbered variant before the first free one.
    pub(crate) fn find(info: &Info, folder: &Path) -> Option<Self> {
        let taken = paths(folder, &info.name).map_while(|path| Some((fs::metadata(&path).ok()?, path)));
        let fitting = taken.filter(|(facts, _)| facts.is_file() && facts.len() == info.size);
        let found =
            fitting.filter_map(|(_, path)| Self::open(&path).ok()).find(|copy| copy.info.id == info.id)?;
        Some(Self { info: info.clone(), ..found })
    }

    /// An object to be fetched into a folder. Pieces of an earlier run are used if they are right.
    pub(crate) fn receive(info: Info, folder: &Path) -> io::Result<Self> {
        // All that tells it from others: whoever offers something like it gets files of its own.
        let name = format!(".{}-{}", info.id, info.size);
        let partial = Partial {
            folder: folder.to_owned(),
            file: folder.join(format!("{name}.part")),
            notes: folder.join(format!("{name}.notes")),
        };
        let file = File::options().read(true).write(true).create(true).truncate(false).open(&partial.file)?;
        file.set_len(info.size)?;
        let pieces = info.pieces();
        let mut object = Self {
            storage: Mutex::new(Storage::Open(Arc::new(RandomAccessFile::try_new(file)?))),
            tree: Mutex::new(empty_tree(info.size, info.id)),
            here: watch::Sender::new(Bits::none(pieces)),
            asked: Mutex::new(Bits::none(pieces)),
            path: PathBuf::new(),
            partial: Some(partial),
            faults: AtomicU8::new(0),
            info,
        };
        object.resume();
        Ok(object)
    }

    /// Takes up what an earlier run left, each piece after a look at it.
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
        let mut asked = self.lock_asked();
        right.into_iter().for_each(|index| _ = asked.insert(index));
    }

    /// Notes for a later run what is here.
    pub(crate) fn note(&self) -> io::Result<()> {
        let Some(partial) = &self.partial else { return Ok(()) };
        // Held to the end, so that no notes appear after `finish` has removed them.
        let storage = self.lock_storage();
        if matches!(*storage, Storage::Closed { .. }) {
            return Ok(());
        }
        // Before the hashes: these may know more than the bits say, never less.
        let bits = self.here.borrow().to_bytes();
        let mut notes = self.lock_tree().data.clone();
        notes.extend_from_slice(&bits);
        let new = partial.notes.with_extension("new");
        fs::write(&new, notes)?;
        fs::rename(new, &partial.notes)
    }

    /// Whether it was in the folder before it was offered.
    pub(crate) const fn was_found(&self) -> bool {
        self.partial.is_none()
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.here.borrow().is_full()
    }

    /// A piece with its proof, looked at once more: files change.
    pub(crate) fn read(&self, index: u64) -> Result<Vec<u8>, EncodeError> {
        if !self.here.borrow().contains(index) {
            return Err(io::Error::from(io::ErrorKind::NotFound).into());
        }
        let proven = self.prove(index);
        let faults = match &proven {
            Ok(_) => 0,
            // A network disk may be back in a moment.
            Err(EncodeError::Io(error)) if error.kind() != io::ErrorKind::UnexpectedEof => {
                self.faults.load(Ordering::Relaxed).saturating_add(1)
            }
            Err(_) => FAULTS_MAX,
        };
        self.faults.store(faults, Ordering::Relaxed);
        proven
    }

    /// Whether its file has changed, or cannot be read any more.
    pub(crate) fn is_spoilt(&self) -> bool {
        self.faults.load(Ordering::Relaxed) >= FAULTS_MAX
    }

    /// The file to read or write. Marks a received file as spoilt if it was moved or modified.
    pub(crate) fn file(&self) -> io::Result<Arc<RandomAccessFile>> {
        let storage = self.lock_storage().clone();
        let (path, modified) = match storage {
            Storage::Open(file) => return Ok(file),
            Storage::Closed { path, modified } => (path, modified),
        };
        let unchanged = |facts: fs::Metadata| {
            facts.is_file() && facts.len() == self.info.size && facts.modified().ok() == modified
        };
        if !fs::metadata(&path).is_ok_and(unchanged) {
            self.faults.store(FAULTS_MAX, Ordering::Relaxed);
            return Err(io::ErrorKind::NotFound.into());
        }
        RandomAccessFile::open(path).map(Arc::new)
    }

    fn prove(&self, index: u64) -> Result<Vec<u8>, EncodeError> {
        let mut encoded = Vec::with_capacity(PIECE as usize + 4096);
        encode_ranges_validated(&*self.file()?, &*self.lock_tree(), &piece(index), &mut encoded)?;
        Ok(encoded)
    }

    /// Checks a piece and writes it.
    pub(crate) fn write(&self, index: u64, encoded: &[u8]) -> Result<(), Rejected> {
        let file = self.file().map_err(Rejected::Io)?;
        let written = decode_ranges(encoded, &piece(index), &*file, &mut *self.lock_tree());
        written.map_err(|error| match error {
            DecodeError::Io(error) => Rejected::Io(error),
            _ => Rejected::Forged,
        })?;
        self.here.send_modify(|here| _ = here.insert(index));
        Ok(())
    }

    /// A piece that nobody was asked for, and that somebody with these has.
    pub(crate) fn ask(&self, theirs: &Bits) -> Option<u64> {
        let mut asked = self.lock_asked();
        let index = theirs.without(&asked).take(WINDOW).choose(&mut rand::rng())?;
        asked.insert(index);
        Some(index)
    }

    /// Who was asked for a piece does not send it.
    pub(crate) fn give_up(&self, index: u64) {
        if !self.here.borrow().contains(index) {
            self.lock_asked().remove(index);
            // Others look for something to do.
            self.here.send_modify(|_| ());
        }
    }

    /// Leaves nothing of an object of which nothing came.
    pub(crate) fn discard(&self) {
        if let Some(Partial { file, notes, .. }) = &self.partial
            && self.here.borrow().count() == 0
        {
            let _ = fs::remove_file(file);
            let _ = fs::remove_file(notes);
        }
    }

    /// Gives a complete file its name, or one like it that is free, and closes it.
    pub(crate) fn finish(&self) -> io::Result<PathBuf> {
        let (path, facts) = match &self.partial {
            None => (self.path.clone(), fs::metadata(&self.path)?),
            Some(partial) => {
                let file = File::options().write(true).open(&partial.file)?;
                file.sync_all()?;
                let facts = file.metadata()?;
                (self.rename(partial)?, facts)
            }
        };
        *self.lock_storage() = Storage::Closed { path: path.clone(), modified: facts.modified().ok() };
        if let Some(Partial { folder, notes, .. }) = &self.partial {
            let _ = fs::remove_file(notes);
            // Makes the rename durable, on systems that can sync a directory.
            let _ = File::open(folder).and_then(|folder| folder.sync_all());
        }
        Ok(path)
    }

    fn rename(&self, Partial { folder, file, .. }: &Partial) -> io::Result<PathBuf> {
        for path in paths(folder, &self.info.name) {
            // Made, not looked for: another program may have the same idea.
            match File::options().write(true).create_new(true).open(&path) {
                Ok(_) => {
                    fs::rename(file, &path).inspect_err(|_| _ = fs::remove_file(&path))?;
                    return Ok(path);
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::new(io::ErrorKind::AlreadyExists, "too many files of this name"))
    }

    fn lock_storage(&self) -> MutexGuard<'_, Storage> {
        self.storage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_tree(&self) -> MutexGuard<'_, PreOrderMemOutboard> {
        self.tree.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_asked(&self) -> MutexGuard<'_, Bits> {
        self.asked.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Where a file may be stored: `a.txt`, `a (2).txt`, and so on.
fn paths(folder: &Path, name: &str) -> impl Iterator<Item = PathBuf> {
    let (stem, extension) = name.split_at(name.rfind('.').unwrap_or(name.len()));
    let numbered = (2..=NAMES_MAX).map(move |number| folder.join(format!("{stem} ({number}){extension}")));
    std::iter::once(folder.join(name)).chain(numbered)
}

/// 64 bytes for each piece: 256 KiB for a gigabyte.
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

    #[test]
    fn an_object_is_rebuilt_from_pieces_in_any_order_and_keeps_its_hash() {
        for size in [0, 1, 1000, PIECE as usize, 3 * PIECE as usize + 5] {
            let folder = tempfile::tempdir().unwrap();
            let path = file(folder.path(), size);
            let whole = Object::open(&path).unwrap();
            assert_eq!(whole.info.id.hash(), bao_tree::blake3::hash(&fs::read(&path).unwrap()));
            let copy = Object::receive(whole.info.clone(), folder.path()).unwrap();
            while let Some(index) = copy.ask(&whole.here.borrow()) {
                copy.write(index, &whole.read(index).unwrap()).unwrap();
            }
            assert!(copy.is_complete(), "{size}");
            let written = copy.finish().unwrap();
            assert_eq!(written.file_name().unwrap(), "some file (2).bin");
            assert_eq!(fs::read(written).unwrap(), fs::read(path).unwrap());
            assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2, "nothing else is left");
        }
    }

    #[test]
    fn a_forged_piece_is_refused_and_a_changed_file_is_not_served() {
        let folder = tempfile::tempdir().unwrap();
        let path = file(folder.path(), 2 * PIECE as usize);
        let whole = Object::open(&path).unwrap();
        let copy = Object::receive(whole.info.clone(), folder.path()).unwrap();
        let mut forged = whole.read(0).unwrap();
        *forged.last_mut().unwrap() ^= 1;
        assert!(matches!(copy.write(0, &forged), Err(Rejected::Forged)));
        assert!(matches!(copy.write(1, &whole.read(0).unwrap()), Err(Rejected::Forged)));
        assert!(copy.read(0).is_err() && copy.here.borrow().count() == 0);
        fs::write(path, vec![0; 2 * PIECE as usize]).unwrap();
        assert!(whole.read(0).is_err());
    }

    #[test]
    fn a_later_run_takes_up_what_is_right() {
        let folder = tempfile::tempdir().unwrap();
        let whole = Object::open(&file(folder.path(), 4 * PIECE as usize)).unwrap();
        let copy = Object::receive(whole.info.clone(), folder.path()).unwrap();
        for index in [0, 1, 3] {
            copy.write(index, &whole.read(index).unwrap()).unwrap();
        }
        copy.note().unwrap();
        let part = copy.partial.as_ref().unwrap().file.clone();
        drop(copy);
        let mut bytes = fs::read(&part).unwrap();
        bytes[PIECE as usize + 7] ^= 1;
        fs::write(&part, bytes).unwrap();
        let again = Object::receive(whole.info.clone(), folder.path()).unwrap();
        let here: Vec<u64> = again.here.borrow().without(&Bits::default()).collect();
        assert_eq!(here, [0, 3], "the damaged one is fetched again");
        let mut missing: Vec<u64> = std::iter::from_fn(|| again.ask(&whole.here.borrow())).collect();
        missing.sort_unstable();
        assert_eq!(missing, [1, 2]);
    }
}
