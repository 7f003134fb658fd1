//! The file in which `subscribe --cursor` keeps its place.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use peerchannel::{Channels, Cursor, ParseCursorError, Text};
use tokio::time::Instant;

use crate::failure::Failure;
use crate::printable::printable;

/// How often the place is written while messages come: what may come again after a crash.
const PAUSE: Duration = Duration::from_millis(100);

/// Several times the largest cursor.
const FILE_BYTES_MAX: usize = 64 << 20;

/// A place and its file: the cursor in one line, and in the next what it is a place in.
pub(super) struct Place {
    file: PathBuf,
    of: String,
    kept: Option<Cursor>,
    at: Instant,
}

impl Place {
    /// Reads the file, if there is one. A place in another channel would be none in this one.
    pub(super) fn read(file: PathBuf, mesh: &str, channels: &Channels) -> Result<Self, Failure> {
        let what = match channels {
            Channels::All => "all channels".to_owned(),
            Channels::Matching(pattern) => format!("pattern {:?}", pattern.as_str()),
            Channels::One(channel) => format!("channel {:?}", channel.as_str()),
        };
        // The names of meshes ignore case.
        let of = format!("{what} of mesh {:?}", mesh.to_lowercase());
        let fault = |why: String| {
            Failure::runtime(format!("--cursor {}: {why}; remove the file to begin anew", file.display()))
        };
        let kept = match File::open(&file).and_then(|file| Text::read(file, FILE_BYTES_MAX)) {
            Ok(text) => {
                let text = text.as_str();
                let (cursor, other) = text.trim_end().split_once('\n').unwrap_or((text.trim_end(), &of));
                if other != of {
                    return Err(fault(format!("it holds a place in {}, not in {of}", printable(other))));
                }
                Some(cursor.parse().map_err(|error: ParseCursorError| fault(error.to_string()))?)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // Now rather than after the first message.
                let new = beside(&file);
                File::create(&new).and_then(|_| fs::remove_file(&new)).map_err(|error| {
                    Failure::runtime(format!("--cursor {}: cannot write it: {error}", file.display()))
                })?;
                None
            }
            Err(error) => return Err(Failure::runtime(format!("--cursor {}: {error}", file.display()))),
        };
        Ok(Self { file, of, kept, at: Instant::now() })
    }

    /// Where the last run ended.
    pub(super) fn cursor(&self) -> Option<Cursor> {
        self.kept.clone()
    }

    /// When it is to be written next.
    pub(super) fn due(&self) -> Instant {
        self.at + PAUSE
    }

    /// Writes a new place. Of a process that is killed meanwhile the old one stays.
    pub(super) async fn keep(&mut self, cursor: Cursor) -> Result<(), Failure> {
        if self.kept.as_ref() != Some(&cursor) {
            let (file, text) = (self.file.clone(), format!("{cursor}\n{}\n", self.of));
            let written = tokio::task::spawn_blocking(move || write(&file, &text)).await;
            written.map_err(io::Error::other).and_then(|written| written).map_err(|error| {
                Failure::runtime(format!("--cursor {}: cannot write it: {error}", self.file.display()))
            })?;
            self.kept = Some(cursor);
        }
        self.at = Instant::now();
        Ok(())
    }
}

/// Where a new place is written before it takes the old one's.
fn beside(file: &Path) -> PathBuf {
    let mut name = file.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    file.with_file_name(name)
}

fn write(file: &Path, text: &str) -> io::Result<()> {
    let new = beside(file);
    let mut written = File::create(&new)?;
    written.write_all(text.as_bytes())?;
    written.sync_all()?;
    fs::rename(&new, file)
}

#[cfg(test)]
mod tests {
    use peerchannel::ChannelName;

    use super::*;

    #[test]
    fn a_place_in_another_channel_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("place");
        let read = |mesh: &str, channel: &str| {
            Place::read(file.clone(), mesh, &Channels::One(ChannelName::new(channel).unwrap()))
        };
        assert!(read("kitchen", "chat").unwrap().cursor().is_none(), "there is no file yet");
        let place = read("kitchen", "chat").unwrap();
        let positions = std::collections::BTreeMap::new();
        let cursor = Cursor { channel: ChannelName::new("chat").unwrap(), since_ms: 0, positions };
        write(&file, &format!("{cursor}\n{}\n", place.of)).unwrap();
        assert_eq!(read("Kitchen", "chat").unwrap().cursor(), Some(cursor.clone()));
        for (mesh, channel) in [("cellar", "chat"), ("kitchen", "news")] {
            let why = read(mesh, channel).err().unwrap().to_string();
            assert!(why.contains("\"chat\" of mesh \"kitchen\""), "{why}");
        }
        // What an earlier version wrote says nothing of its channel.
        write(&file, &cursor.to_string()).unwrap();
        assert!(read("cellar", "chat").is_ok());
    }
}
