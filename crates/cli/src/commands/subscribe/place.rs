//! The file in which `subscribe --cursor` keeps its place.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use peerchannel::{Cursor, ParseCursorError, Text};
use tokio::time::Instant;

use super::selection::Selection;
use crate::failure::Failure;
use crate::printable::printable;

/// How often the place is written while messages come: what may come again after a crash.
const PAUSE: Duration = Duration::from_millis(100);

/// Several times the largest cursor.
const FILE_BYTES_MAX: usize = 64 << 20;

/// Stands for the cursor of a selection that has none yet, while another has.
const NO_CURSOR: &str = "-";

/// A place and its file, which has two lines for each selection: the cursor, and what it is a place in.
pub(super) struct Place {
    file: PathBuf,
    // Invariant: both have one entry for each selection.
    of: Vec<String>,
    kept: Vec<Option<Cursor>>,
    at: Instant,
    // What is kept for a selection without a cursor; empty if nothing is.
    starts: Vec<Option<Cursor>>,
}

impl Place {
    /// Reads the file, if there is one. A place in other channels would be none in these.
    pub(super) fn read(file: PathBuf, mesh: &str, selections: &[Selection]) -> Result<Self, Failure> {
        // The names of meshes ignore case.
        let describe = |selection| format!("{selection} of mesh {:?}", mesh.to_lowercase());
        let of: Vec<String> = selections.iter().map(describe).collect();
        let fault = |why: String| {
            Failure::runtime(format!("--cursor {}: {why}; remove the file to start over", file.display()))
        };
        let kept = match File::open(&file)
            .and_then(|file| Text::read(file, FILE_BYTES_MAX.saturating_mul(of.len())))
        {
            Ok(text) => parse(text.as_str(), &of).map_err(fault)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // Now rather than after the first message.
                let new = beside(&file);
                File::create(&new).and_then(|_| fs::remove_file(&new)).map_err(|error| {
                    Failure::runtime(format!("--cursor {}: cannot write it: {error}", file.display()))
                })?;
                vec![None; of.len()]
            }
            Err(error) => return Err(Failure::runtime(format!("--cursor {}: {error}", file.display()))),
        };
        Ok(Self { file, of, kept, at: Instant::now(), starts: Vec::new() })
    }

    /// Notes that this run starts with new messages. If it ends when only some selections have a cursor,
    /// the next run must not skip what the others missed.
    pub(super) fn start_now(&mut self, selections: &[Selection]) -> Result<(), Failure> {
        if self.kept.iter().any(Option::is_some) && self.kept.iter().any(Option::is_none) {
            return Err(Failure::runtime(format!(
                "--cursor {}: the first run did not finish: repeat its --history or --latest",
                self.file.display()
            )));
        }
        if selections.len() > 1 {
            self.starts = selections.iter().map(Selection::cursor_at_now).collect();
        }
        Ok(())
    }

    /// Where the last run ended in the selection with this index.
    pub(super) fn cursor(&self, index: usize) -> Option<Cursor> {
        self.kept.get(index)?.clone()
    }

    /// When it is to be written next.
    pub(super) fn due(&self) -> Instant {
        self.at + PAUSE
    }

    /// Writes a new place. Of a process that is killed meanwhile the old one stays.
    pub(super) async fn keep(&mut self, mut cursors: Vec<Option<Cursor>>) -> Result<(), Failure> {
        for (cursor, start) in cursors.iter_mut().zip(&self.starts).filter(|(cursor, _)| cursor.is_none()) {
            cursor.clone_from(start);
        }
        if self.kept != cursors && cursors.iter().any(Option::is_some) {
            let entry = |(cursor, of): (&Option<Cursor>, &String)| match cursor {
                Some(cursor) => format!("{cursor}\n{of}\n"),
                None => format!("{NO_CURSOR}\n{of}\n"),
            };
            let (file, text) =
                (self.file.clone(), cursors.iter().zip(&self.of).map(entry).collect::<String>());
            let written = tokio::task::spawn_blocking(move || write(&file, &text)).await;
            written.map_err(io::Error::other).and_then(|written| written).map_err(|error| {
                Failure::runtime(format!("--cursor {}: cannot write it: {error}", self.file.display()))
            })?;
            self.kept = cursors;
        }
        self.at = Instant::now();
        Ok(())
    }
}

fn parse(text: &str, of: &[String]) -> Result<Vec<Option<Cursor>>, String> {
    let lines: Vec<&str> = text.trim_end().split('\n').collect();
    let cursor = |line: &&str| match *line {
        NO_CURSOR => Ok(None),
        line => line.parse().map(Some).map_err(|error: ParseCursorError| error.to_string()),
    };
    let others: Vec<&str> = lines.iter().copied().skip(1).step_by(2).collect();
    if !others.is_empty() && others != of {
        return Err(format!(
            "it holds a position in {}, not in {}",
            printable(&others.join(", ")),
            of.join(", ")
        ));
    }
    // A file may also be a bare cursor, as the library prints it.
    let cursors: Vec<_> = lines.iter().step_by(2).map(cursor).collect::<Result<_, _>>()?;
    if cursors.len() != of.len() {
        return Err(format!("it does not hold one position for each of {}", of.join(", ")));
    }
    Ok(cursors)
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
            Place::read(file.clone(), mesh, &[Selection::Channel(ChannelName::new(channel).unwrap())])
        };
        assert!(read("kitchen", "chat").unwrap().cursor(0).is_none(), "there is no file yet");
        let place = read("kitchen", "chat").unwrap();
        let positions = std::collections::BTreeMap::new();
        let cursor = Cursor { channel: ChannelName::new("chat").unwrap(), since_ms: 0, positions };
        write(&file, &format!("{cursor}\n{}\n", place.of[0])).unwrap();
        assert_eq!(read("Kitchen", "chat").unwrap().cursor(0), Some(cursor.clone()));
        for (mesh, channel) in [("cellar", "chat"), ("kitchen", "news")] {
            let why = read(mesh, channel).err().unwrap().to_string();
            assert!(why.contains("\"chat\" of mesh \"kitchen\""), "{why}");
        }
        // What an earlier version wrote says nothing of its channel.
        write(&file, &cursor.to_string()).unwrap();
        assert!(read("cellar", "chat").is_ok());
    }

    #[tokio::test]
    async fn a_selection_without_a_cursor_does_not_hold_up_the_others() {
        let folder = tempfile::tempdir().unwrap();
        let [a, b] = ["a", "b"].map(|name| ChannelName::new(name).unwrap());
        let selections = [Selection::Channel(a), Selection::Channel(b.clone())];
        let read = || Place::read(folder.path().join("place"), "m", &selections).unwrap();
        let cursor = Cursor { channel: b, since_ms: 0, positions: std::collections::BTreeMap::new() };
        read().keep(vec![None, Some(cursor.clone())]).await.unwrap();
        assert_eq!([read().cursor(0), read().cursor(1)], [None, Some(cursor)]);
        assert!(read().start_now(&selections).unwrap_err().to_string().contains("did not finish"));
    }
}
