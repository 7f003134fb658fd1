//! The log: numbered, append-only segments of checksummed frames. It does not interpret records.
//!
//! A commit is one write to the last segment and one sync. The new end of the log is then written to the
//! *head* file, without a sync. Recovery uses the head to distinguish damage to a confirmed commit from a
//! torn write.

mod blocks;
mod files;
mod frame;
pub(super) mod slot;
mod volume;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use prost::Message;

pub(super) use self::blocks::Blocks;
pub(super) use self::files::{Access, Files, sync_folder, unless_missing};
pub(super) use self::frame::{Frame, Location};
use self::volume::zeros;
pub(super) use self::volume::{FileName, Volume};
use super::{lock, random_id};
use crate::error::Fault;

const HEAD_BYTES: usize = 128;

/// Minimum length in bytes of a range that the log erases by punching a file hole. A range of this length
/// always includes a whole file system block.
pub(super) const HOLE_BYTES_MIN: u64 = 8192;

/// Size of each read when salvaging a file that has unreadable sectors.
const PAGE_BYTES: usize = 4096;

/// A position in the log, at the boundary between two frames.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(crate) struct LogPosition {
    #[prost(uint64, tag = "1")]
    pub(crate) segment: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) offset: u64,
}

/// The content of the head file, which records how far the log has been synced.
#[derive(Clone, Message)]
pub(crate) struct LogHead {
    /// The position up to which the log is synced.
    #[prost(message, required, tag = "1")]
    pub(crate) end: LogPosition,
    /// The store's id. This field and `mesh` are a redundant copy of the store's identity.
    #[prost(fixed64, tag = "2")]
    pub(crate) id: u64,
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) mesh: Vec<u8>,
}

/// The result of scanning part of a segment.
#[derive(Debug, Default)]
pub(crate) struct SegmentScan {
    pub(crate) frames: Vec<Frame>,
    /// The end of the scanned range, if nonzero bytes follow the last frame.
    pub(crate) unparsed_end: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct Segments {
    volume: Arc<dyn Volume>,
    names: Mutex<BTreeMap<u64, FileName>>,
}

impl Segments {
    pub(crate) fn open(volume: Arc<dyn Volume>) -> Result<Self, Fault> {
        let mut names = BTreeMap::new();
        for name in volume.segments()? {
            if let Some(other) = names.insert(name.number, name) {
                return Err(Fault::Corrupt(format!("{name} and {other} belong to different stores")));
            }
        }
        Ok(Self { volume, names: Mutex::new(names) })
    }

    /// Writes headers and bodies as one commit, without a sync. Returns the offset at which it ends.
    pub(crate) fn append(&self, at: LogPosition, records: &[(Vec<u8>, Bytes)]) -> io::Result<u64> {
        let new = || FileName { number: at.segment, salt: random_id() };
        let name = *lock(&self.names).entry(at.segment).or_insert_with(new);
        if at.offset == 0 {
            self.volume.create(name)?;
        }
        let framing = Location::default().bytes() as usize;
        let mut buffer = Vec::with_capacity(
            records.iter().map(|(header, body)| framing + header.len() + body.len()).sum(),
        );
        for (index, (header, body)) in records.iter().enumerate() {
            let begins = if index == 0 { frame::BEGINS_COMMIT } else { 0 };
            let ends = if index + 1 == records.len() { frame::ENDS_COMMIT } else { 0 };
            let offset = at.offset + buffer.len() as u64;
            frame::encode(&mut buffer, (name, offset), begins | ends, (header, body));
        }
        self.volume.write(name, at.offset, &buffer).map(|()| at.offset + buffer.len() as u64)
    }

    /// Preallocates space by writing zeros after the end of the log. A later commit that overwrites the zeros
    /// changes no file metadata. Syncing that commit therefore need not wait for the file system's journal.
    pub(crate) fn preallocate(&self, segment: u64, range: Range<u64>) -> io::Result<()> {
        let Some(name) = self.name(segment) else { return Ok(()) };
        self.volume.write(name, range.start, &zeros(range.end - range.start)?)
    }

    /// Makes a segment durable. Fails with `NotFound` if its file was deleted, which writes to it do not notice.
    pub(crate) fn sync(&self, segment: u64) -> io::Result<()> {
        let Some(name) = self.name(segment) else { return Ok(()) };
        self.volume.sync(name)?;
        self.volume.length(name).map(drop)
    }

    /// Durably removes everything after a position.
    pub(crate) fn truncate(&self, end: LogPosition) -> io::Result<()> {
        self.remove(self.numbers().into_iter().filter(|number| *number > end.segment))?;
        let Some(name) = self.name(end.segment) else { return Ok(()) };
        if self.length(end.segment)? > end.offset {
            self.volume.truncate(name, end.offset)?;
        }
        unless_missing(self.volume.sync(name))
    }

    /// Durably replaces the bodies of some frames of a segment with zeros.
    pub(crate) fn erase(&self, segment: u64, frames: &[Location]) -> io::Result<()> {
        let (Some(name), length) = (self.name(segment), self.length(segment)?) else { return Ok(()) };
        for frame in frames.iter().filter(|frame| frame.end() <= length) {
            self.volume.erase(name, frame.end() - frame.erasable_bytes(), frame.erasable_bytes())?;
        }
        unless_missing(self.volume.sync(name))
    }

    /// Replaces whole frames with a hole, if the file system supports holes.
    pub(crate) fn punch(&self, segment: u64, range: Range<u64>) -> io::Result<()> {
        self.name(segment)
            .map_or(Ok(()), |name| self.volume.erase(name, range.start, range.end - range.start))
    }

    pub(crate) fn remove(&self, segments: impl IntoIterator<Item = u64>) -> io::Result<()> {
        let names: Vec<_> = segments.into_iter().filter_map(|number| self.name(number)).collect();
        if !names.is_empty() {
            self.volume.remove(&names)?;
            names.iter().for_each(|name| _ = lock(&self.names).remove(&name.number));
        }
        Ok(())
    }

    /// Returns the header and the body of a frame, or `None` if either is damaged or missing.
    pub(crate) fn read(&self, location: Location) -> io::Result<Option<(Bytes, Bytes)>> {
        let Some(name) = self.name(location.segment) else { return Ok(None) };
        let mut buffer = zeros(location.bytes())?;
        match self.volume.read(name, location.offset, &mut buffer) {
            Err(error) if is_damage(&error) => return Ok(None),
            result => result?,
        }
        let frame = Frame::parse(name, location.offset, &buffer.into());
        Ok(frame.and_then(|frame| frame.body().map(|body| (frame.header, body))))
    }

    /// Parses the frames in a range of a segment, stopping at the end of the file.
    pub(crate) fn scan(&self, segment: u64, range: Range<u64>) -> io::Result<SegmentScan> {
        let end = range.end.min(self.length(segment)?);
        let Some(name) = self.name(segment).filter(|_| end > range.start) else {
            return Ok(SegmentScan::default());
        };
        let (bytes, length) = (self.salvage(name, range.start..end), self.length(segment)?);
        if (1..end).contains(&length) {
            // A running store has trimmed its preallocated space meanwhile.
            return self.scan(segment, range.start..length);
        }
        let bytes = bytes?;
        let frames = Frame::parse_all(name, range.start, &bytes);
        let parsed = frames.last().map_or(0, |frame| frame.location.end().min(end) - range.start);
        Ok(SegmentScan { frames, unparsed_end: (!frame::is_zero(&bytes[parsed as usize..])).then_some(end) })
    }

    /// Reads a range of a file, skipping bad sectors.
    ///
    /// Fails only if the whole device has failed, which means that no page is readable and a test write fails
    /// too. The data on a failed device may still be intact, so the store must not treat it as damaged.
    fn salvage(&self, name: FileName, range: Range<u64>) -> io::Result<Bytes> {
        let mut buffer = zeros(range.end - range.start)?;
        let mut result = self.volume.read(name, range.start, &mut buffer);
        if result.as_ref().is_err_and(is_damage) {
            for (offset, page) in range.step_by(PAGE_BYTES).zip(buffer.chunks_mut(PAGE_BYTES)) {
                result = result.or(self.volume.read(name, offset, page).inspect_err(|_| page.fill(0xff)));
            }
            result = result.or_else(|_| self.probe());
        }
        result.map(|()| buffer.into())
    }

    /// Tests whether the device works by rewriting and syncing a padding byte of the head file. A read would
    /// not do, because it could be served from the cache.
    fn probe(&self) -> io::Result<()> {
        let mut buffer = [0; 1];
        self.volume.read(FileName::HEADS[0], HEAD_BYTES as u64 - 1, &mut buffer)?;
        self.volume.write(FileName::HEADS[0], HEAD_BYTES as u64 - 1, &buffer)?;
        self.sync_head()
    }

    /// Reads both copies of the head file, which records the synced end of the log. Returns the newer copy,
    /// or `None` if both are damaged or missing.
    pub(crate) fn head(volume: &dyn Volume) -> Option<LogHead> {
        let read = |name| {
            let mut buffer = [0; HEAD_BYTES];
            volume.read(name, 0, &mut buffer).ok().and_then(|()| slot::decode::<LogHead>(&buffer))
        };
        FileName::HEADS.into_iter().filter_map(read).max_by_key(|head| head.end)
    }

    pub(crate) fn write_head(&self, head: &LogHead) -> io::Result<()> {
        let slot = slot::encode(head, HEAD_BYTES);
        FileName::HEADS.into_iter().try_for_each(|name| {
            let write = || self.volume.write(name, 0, &slot);
            write().or_else(|_| self.volume.create(name).and_then(|()| write()))
        })
    }

    pub(crate) fn sync_head(&self) -> io::Result<()> {
        self.volume.sync(FileName::HEADS[0])
    }

    /// Returns a segment's file length, or zero if the file is missing.
    pub(crate) fn length(&self, segment: u64) -> io::Result<u64> {
        self.name(segment).map_or(Ok(0), |name| unless_missing(self.volume.length(name)))
    }

    pub(crate) fn numbers(&self) -> Vec<u64> {
        lock(&self.names).keys().copied().collect()
    }

    pub(crate) fn name(&self, segment: u64) -> Option<FileName> {
        lock(&self.names).get(&segment).copied()
    }
}

/// Returns whether a read failed because of damaged data, rather than permissions or a lack of resources.
pub(super) fn is_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    // `ERROR_CRC` and `EIO`, which have no `ErrorKind`.
    let bad_sector = if cfg!(windows) { 23 } else { 5 };
    matches!(error.kind(), InvalidData | NotFound | UnexpectedEof) || error.raw_os_error() == Some(bad_sector)
}
