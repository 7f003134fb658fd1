//! The file in which `subscribe --cursor` keeps its place.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use peerchannel::{Cursor, ParseCursorError, Text};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::cursor_file::CursorFile;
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
    // Held until a save has ended, even if its caller was cancelled.
    writer: Arc<Mutex<CursorFile>>,
    // The lines of selections that this run does not read.
    unused: String,
    // A selection is in the file without a cursor.
    is_unfinished: bool,
    // Invariant: both have one entry for each selection.
    of: Vec<String>,
    kept: Vec<Option<Cursor>>,
    at: Instant,
    // What is kept for a selection without a cursor; empty if nothing is.
    starts: Vec<Option<Cursor>>,
}

impl Place {
    /// Locks the file, and reads it if it exists.
    pub(super) fn read(file: PathBuf, mesh: &str, selections: &[Selection]) -> Result<Self, Failure> {
        // The names of meshes ignore case.
        let describe = |selection| format!("{selection} of mesh {:?}", mesh.to_lowercase());
        let of: Vec<String> = selections.iter().map(describe).collect();
        let fault = |why: String| Failure::runtime(format!("--cursor {}: {why}", file.display()));
        let writer = Arc::new(Mutex::new(CursorFile::lock(&file).map_err(fault)?));
        let mut entries = match File::open(&file)
            .and_then(|file| Text::read(file, FILE_BYTES_MAX.saturating_mul(of.len())))
        {
            Ok(text) => parse(text.as_str(), &of)
                .map_err(|why| fault(format!("{why}; remove the file to start over")))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            Err(error) => return Err(fault(error.to_string())),
        };
        let is_unfinished = of.iter().any(|of| entries.get(of) == Some(&None));
        let kept = of.iter().map(|of| entries.remove(of).flatten()).collect();
        let unused = entries.iter().map(entry).collect();
        Ok(Self { file, writer, unused, is_unfinished, of, kept, at: Instant::now(), starts: Vec::new() })
    }

    /// Saves that selections without a cursor start now. The next run then skips nothing, even if this one finds
    /// nobody or is killed.
    pub(super) async fn start_now(&mut self, selections: &[Selection]) -> Result<(), Failure> {
        if self.is_unfinished {
            return Err(Failure::runtime(format!(
                "--cursor {}: the first run did not finish: repeat its --history or --latest",
                self.file.display()
            )));
        }
        self.starts = selections.iter().map(Selection::cursor_at_now).collect();
        let resumed = self.kept.clone();
        self.keep(resumed.clone()).await?;
        // This run can start more exactly than a time allows.
        self.kept = resumed;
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
            let text = self.of.iter().zip(&cursors).map(entry).collect::<String>() + &self.unused;
            let mut writer = self.writer.clone().lock_owned().await;
            let written = tokio::task::spawn_blocking(move || writer.replace(&text)).await;
            written.map_err(io::Error::other).and_then(|written| written).map_err(|error| {
                Failure::runtime(format!("--cursor {}: cannot write it: {error}", self.file.display()))
            })?;
            self.kept = cursors;
        }
        self.at = Instant::now();
        Ok(())
    }
}

fn entry((of, cursor): (&String, &Option<Cursor>)) -> String {
    match cursor {
        Some(cursor) => format!("{cursor}\n{of}\n"),
        None => format!("{NO_CURSOR}\n{of}\n"),
    }
}

/// The cursors by selection. A file that has none of those in `of` is probably the wrong one.
fn parse(text: &str, of: &[String]) -> Result<BTreeMap<String, Option<Cursor>>, String> {
    let lines: Vec<&str> = text.trim_end().split('\n').collect();
    let cursor = |line: &&str| match *line {
        NO_CURSOR => Ok(None),
        line => line.parse().map(Some).map_err(|error: ParseCursorError| error.to_string()),
    };
    let others: Vec<String> = lines.iter().skip(1).step_by(2).map(|line| line.trim().to_owned()).collect();
    if !others.is_empty() && !others.iter().any(|other| of.contains(other)) {
        return Err(format!(
            "it holds a position in {}, not in {}",
            printable(&others.join(", ")),
            of.join(", ")
        ));
    }
    // A file may also be a bare cursor, as the library prints it.
    let cursors: Vec<_> = lines.iter().step_by(2).map(cursor).collect::<Result<_, _>>()?;
    let names = if others.is_empty() { of } else { &others };
    if cursors.len() != names.len() {
        return Err(format!("it does not hold one position for each of {}", of.join(", ")));
    }
    // A damaged name must not pass for another selection, which would start this one anew.
    let entries: BTreeMap<_, _> = names.iter().cloned().zip(cursors).collect();
    let mesh = |name: &String| name.rsplit_once("\" of mesh \"").map(|(_, mesh)| mesh.to_owned());
    let is_damaged = |(name, cursor): &(&String, &Option<Cursor>)| {
        let names = |cursor: &Cursor| {
            ["channel", "pattern"]
                .iter()
                .any(|kind| name.starts_with(&format!("{kind} {:?} ", cursor.channel.as_str())))
        };
        !of.contains(name) && (mesh(name) != of.first().and_then(mesh) || !cursor.as_ref().is_none_or(names))
    };
    match entries.iter().find(is_damaged) {
        Some((name, _)) => Err(format!("the line `{}` is damaged", printable(name))),
        None => Ok(entries),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::write;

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
        let of = read("kitchen", "chat").unwrap().of;
        let positions = std::collections::BTreeMap::new();
        let cursor = Cursor { channel: ChannelName::new("chat").unwrap(), since_ms: 0, positions };
        write(&file, format!("{cursor}\n{}\n", of[0])).unwrap();
        assert_eq!(read("Kitchen", "chat").unwrap().cursor(0), Some(cursor.clone()));
        for (mesh, channel) in [("cellar", "chat"), ("kitchen", "news")] {
            let why = read(mesh, channel).err().unwrap().to_string();
            assert!(why.contains("\"chat\" of mesh \"kitchen\""), "{why}");
        }
        // What an earlier version wrote says nothing of its channel.
        write(&file, cursor.to_string()).unwrap();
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
        assert_eq!(read().kept, [None, Some(cursor)]);
        assert!(read().start_now(&selections).await.unwrap_err().to_string().contains("did not finish"));
    }

    fn open(folder: &tempfile::TempDir, channels: &[&str]) -> Result<(Place, Vec<Selection>), Failure> {
        let selections: Vec<_> =
            channels.iter().map(|name| Selection::Channel(ChannelName::new(name).unwrap())).collect();
        Ok((Place::read(folder.path().join("place"), "m", &selections)?, selections))
    }

    #[tokio::test]
    async fn a_start_is_saved_at_once_and_survives_added_and_omitted_channels() {
        let folder = tempfile::tempdir().unwrap();
        let run = async |channels| {
            let (mut place, selections) = open(&folder, channels).unwrap();
            place.start_now(&selections).await.unwrap();
            place.kept
        };
        assert_eq!(run(&["b"]).await, [None]);
        let added = run(&["a", "b"]).await;
        assert!(added[0].is_none() && added[1].is_some());
        run(&["a", "c"]).await;
        assert_eq!(run(&["b"]).await, added[1..]);
        let file = folder.path().join("place");
        let text = std::fs::read_to_string(&file).unwrap();
        write(&file, &text[..text.len() - 3]).unwrap();
        assert!(open(&folder, &["a", "b"]).err().unwrap().to_string().contains("is damaged"));
    }

    #[test]
    fn a_second_reader_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let _first = open(&folder, &["a"]).unwrap();
        assert!(open(&folder, &["a"]).err().unwrap().to_string().contains("another process"));
    }

    #[tokio::test]
    async fn a_cancelled_save_does_not_race_with_the_next() {
        let folder = tempfile::tempdir().unwrap();
        let (mut place, selections) = open(&folder, &["a"]).unwrap();
        let at = |since_ms| vec![Some(Cursor { since_ms, ..selections[0].cursor_at_now().unwrap() })];
        for round in 0..50 {
            tokio::select! {
                biased;
                result = place.keep(at(2 * round)) => result.unwrap(),
                () = std::future::ready(()) => {}
            }
            place.keep(at(2 * round + 1)).await.unwrap();
        }
        drop(place);
        assert_eq!(open(&folder, &["a"]).unwrap().0.kept, at(99));
    }
}
