//! The run file, in which the short-lived nodes of one user leave what their next run in a mesh needs: the last
//! committed message of each channel, and the address of a member on the LAN.
//!
//! The file is text, and processes share it under a lock. It is overwritten in place and never synced, so a reader skips
//! the lines that it cannot parse. All access blocks, and is best effort: without the file, readers order the runs by
//! their start times.

use std::fmt::Write as _;
use std::fs::{DirBuilder, File, TryLockError};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use data_encoding::HEXLOWER;
use peerchannel_wire::{ChannelName, Epoch, MeshId, Position, Predecessor, Sequence, StreamId, is_dialable};

/// The first line, which includes the format version.
const HEAD: &str = "peerchannel runs 1";

/// Maximum number of last messages. Those of the channels that were used least recently are dropped first.
const TAILS_MAX: usize = 1024;

/// Maximum file size in bytes. A line has a node id in hex, two numbers and a channel name.
const FILE_MAX: u64 = 256 * (TAILS_MAX as u64 + 2);

/// How often the lock is tried, a millisecond apart. A process holds it only for one read and one write, unless it was
/// stopped.
const LOCK_ATTEMPTS: u32 = 1000;

/// What earlier runs have left.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Runs {
    /// The member that served the last run.
    pub(crate) member: Option<SocketAddr>,
    /// The last messages that no later run has followed, oldest first.
    pub(crate) tails: Vec<Position>,
}

impl Runs {
    /// Records the last message of a run, which has followed the tails in `followed`.
    pub(crate) fn add_tail(&mut self, tail: Position, followed: &[Position]) {
        let channel = &tail.stream.channel;
        self.tails.retain(|other| {
            other.stream.channel != *channel || (other.stream != tail.stream && !followed.contains(other))
        });
        let mut siblings =
            self.tails.iter().enumerate().filter(|(_, other)| other.stream.channel == *channel);
        if let Some((oldest, _)) = siblings.nth_back(Predecessor::RUNS_MAX - 1) {
            self.tails.remove(oldest);
        }
        self.tails.push(tail);
        self.tails.drain(..self.tails.len().saturating_sub(TAILS_MAX));
    }

    fn parse(text: &str) -> Self {
        let mut runs = Self::default();
        for line in text.lines() {
            match line.split_once(' ') {
                Some(("member", address)) => runs.member = address.parse().ok().filter(is_dialable),
                Some(("tail", tail)) => runs.tails.extend(parse_tail(tail)),
                _ => {}
            }
        }
        runs
    }

    fn to_text(&self) -> String {
        let mut text = format!("{HEAD}\n");
        // Writing to a string does not fail.
        if let Some(address) = self.member {
            let _ = writeln!(text, "member {address}");
        }
        for Position { stream, contiguous } in &self.tails {
            let StreamId { origin, epoch, channel } = stream;
            let _ = writeln!(text, "tail {origin} {} {} {}", epoch.get(), contiguous.get(), channel.as_str());
        }
        text
    }
}

fn parse_tail(line: &str) -> Option<Position> {
    let mut words = line.splitn(4, ' ');
    let origin = words.next()?.parse().ok()?;
    let epoch = Epoch::new(words.next()?.parse().ok()?)?;
    let contiguous = Sequence::new(words.next()?.parse().ok()?)?;
    let channel = ChannelName::new(words.next()?).ok()?;
    Some(Position { stream: StreamId { origin, epoch, channel }, contiguous })
}

/// The run file of one mesh.
#[derive(Debug)]
pub(crate) struct RunFile(PathBuf);

impl RunFile {
    pub(crate) fn new(state_folder: &Path, mesh: &MeshId) -> Self {
        Self(state_folder.join("runs").join(HEXLOWER.encode(&mesh.as_bytes()[..16])))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    pub(crate) fn load(&self) -> io::Result<Runs> {
        // Opening a named pipe would block.
        if !self.0.metadata()?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        // If no run can update the file, all would follow the same old run, and not be ordered among themselves.
        let file = File::options().read(true).write(true).open(&self.0)?;
        lock(|| file.try_lock_shared())?;
        read(&file)
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Runs)) -> io::Result<()> {
        let mut folder = DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut folder, 0o700);
        folder.recursive(true).create(self.0.parent().unwrap_or(&self.0))?;
        let mut file = File::options().read(true).write(true).create(true).truncate(false).open(&self.0)?;
        if !file.metadata()?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        lock(|| file.try_lock())?;
        let mut runs = read(&file)?;
        change(&mut runs);
        let text = runs.to_text();
        file.rewind()?;
        file.write_all(text.as_bytes())?;
        file.set_len(text.len() as u64)
    }
}

fn read(file: &File) -> io::Result<Runs> {
    let mut bytes = Vec::new();
    file.take(FILE_MAX).read_to_end(&mut bytes)?;
    Ok(Runs::parse(&String::from_utf8_lossy(&bytes)))
}

fn lock(try_lock: impl Fn() -> Result<(), TryLockError>) -> io::Result<()> {
    for _ in 0..LOCK_ATTEMPTS {
        match try_lock() {
            Err(TryLockError::WouldBlock) => std::thread::sleep(Duration::from_millis(1)),
            result => return Ok(result?),
        }
    }
    Err(io::Error::other("another process holds its lock"))
}

/// Returns the user's folder for the state of this library, if there is a home folder.
pub(crate) fn default_state_folder() -> Option<PathBuf> {
    // The XDG specification requires that a relative path be ignored.
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let in_home = |path| Some(std::env::home_dir().filter(|home| home.is_absolute())?.join(path));
    let base = variable("XDG_STATE_HOME").or_else(|| {
        if cfg!(windows) {
            variable("LOCALAPPDATA")
        } else if cfg!(target_os = "macos") {
            in_home("Library/Application Support")
        } else {
            in_home(".local/state")
        }
    });
    Some(base?.join("peerchannel"))
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::NodeId;

    use super::*;

    fn tail(epoch: u64, channel: &str) -> Position {
        let (origin, epoch) = (NodeId::from_bytes([1; 32]), Epoch::new(epoch).unwrap());
        let stream = StreamId { origin, epoch, channel: ChannelName::new(channel).unwrap() };
        Position { stream, contiguous: Sequence::ZERO.next() }
    }

    #[test]
    fn run_replaces_the_tails_that_it_has_followed_and_keeps_those_of_overlapping_runs() {
        let mut runs = Runs { member: None, tails: vec![tail(1, "c"), tail(1, "other")] };
        let followed = runs.tails.clone();
        runs.add_tail(tail(2, "c"), &followed);
        runs.add_tail(tail(3, "c"), &followed);
        assert_eq!(runs.tails, [tail(1, "other"), tail(2, "c"), tail(3, "c")]);
    }

    #[test]
    fn oldest_tails_are_dropped_at_the_limits() {
        let mut runs = Runs::default();
        (1..=20).for_each(|epoch| runs.add_tail(tail(epoch, "c"), &[]));
        assert!(runs.tails.iter().map(|tail| tail.stream.epoch.get()).eq(5..=20));
        (0..TAILS_MAX).for_each(|number| runs.add_tail(tail(1, &format!("{number:0127}")), &[]));
        assert_eq!(runs.tails.len(), TAILS_MAX);
        assert!(runs.to_text().len() as u64 <= FILE_MAX);
    }

    #[test]
    fn concurrent_updates_lose_nothing_and_damaged_lines_are_skipped() {
        let folder = tempfile::tempdir().unwrap();
        let file = &RunFile::new(folder.path(), &MeshId::from_bytes([2; 32]));
        file.update(|_| {}).unwrap();
        std::fs::write(file.path(), b"\0\xff\ntail 1 2\r\nmember 192.0.2.1:4000\r\ntail").unwrap();
        std::thread::scope(|scope| {
            for epoch in 1..=8 {
                scope.spawn(move || file.update(|runs| runs.add_tail(tail(epoch, "a b"), &[])).unwrap());
            }
        });
        let runs = file.load().unwrap();
        assert_eq!(runs.member, "192.0.2.1:4000".parse().ok());
        assert!((1..=8).all(|epoch| runs.tails.contains(&tail(epoch, "a b"))), "{runs:?}");
    }
}
