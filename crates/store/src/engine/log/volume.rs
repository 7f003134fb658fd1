//! The file operations that the log needs. A folder or a custom disk provides them.

use std::fmt::{self, Debug};
use std::io;

/// The name of a segment, or of a head file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct FileName {
    pub(crate) number: u64,
    /// Random key for the segment's checksums. It ensures that no message payload can be mistaken for a frame
    /// of the log.
    pub(crate) salt: u64,
}

impl FileName {
    /// The names of the two copies of the head file. With two copies, damage to one cannot hide a truncation
    /// of the log.
    pub(crate) const HEADS: [Self; 2] = [Self { number: 0, salt: 1 }, Self { number: 0, salt: 2 }];

    /// Parses the name of a segment.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (number, salt) = text.strip_suffix(".log")?.split_once('-')?;
        let name = Self { number: number.parse().ok()?, salt: u64::from_str_radix(salt, 16).ok()? };
        (name.number > 0 && name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self { number: 0, salt } => write!(f, "head-{salt}"),
            Self { number, salt } => write!(f, "{number:010}-{salt:016x}.log"),
        }
    }
}

/// A flat set of files. Changes to a file's content are durable only after [`sync`](Self::sync).
pub(crate) trait Volume: Debug + Send + Sync {
    fn segments(&self) -> io::Result<Vec<FileName>>;

    /// Creates a file unless it exists.
    fn create(&self, name: FileName) -> io::Result<()>;

    /// Returns the length of a file, which may include zero padding.
    fn length(&self, name: FileName) -> io::Result<u64>;

    fn read(&self, name: FileName, offset: u64, buffer: &mut [u8]) -> io::Result<()>;

    fn write(&self, name: FileName, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Replaces a range with zeros.
    fn erase(&self, name: FileName, offset: u64, length: u64) -> io::Result<()>;

    fn truncate(&self, name: FileName, length: u64) -> io::Result<()>;

    fn sync(&self, name: FileName) -> io::Result<()>;

    /// Removes files durably.
    fn remove(&self, names: &[FileName]) -> io::Result<()>;
}

pub(crate) fn zeros(length: u64) -> io::Result<Vec<u8>> {
    Ok(vec![0; usize::try_from(length).map_err(|_| io::ErrorKind::OutOfMemory)?])
}
