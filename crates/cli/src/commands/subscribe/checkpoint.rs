//! The saved cursors of `subscribe --cursor`, and their file format.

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

/// Interval between cursor saves while messages arrive. It bounds the number of messages redelivered after a
/// crash.
const SAVE_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum size of the cursor file per `--channel` or `--match`, in bytes: several times the largest cursor.
const FILE_BYTES_MAX: usize = 64 << 20;

/// The text written to the file in place of a cursor, for a `--channel` or `--match` that has none yet.
const NO_CURSOR: &str = "-";

/// The saved cursors and their file. The file has two lines for each selection (`--channel` or `--match`):
/// its cursor and its description.
pub(super) struct SavedCursors {
    file: PathBuf,
    // Held until a save has ended, even if its caller was cancelled.
    writer: Arc<Mutex<CursorFile>>,
    // Whether the file lists a selection without a cursor.
    is_unfinished: bool,
    // Invariant: both have one entry for each selection.
    of: Vec<String>,
    saved: Vec<Option<Cursor>>,
    at: Instant,
    // Fallback cursors to save for selections that have none yet; empty if there are no fallbacks.
    starts: Vec<Option<Cursor>>,
}

impl SavedCursors {
    /// Locks the cursor file, and reads it if it exists.
    pub(super) fn read(file: PathBuf, mesh: &str, selections: &[Selection]) -> Result<Self, Failure> {
        // Mesh names are case-insensitive.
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
        // A channel belongs to the first selection that matches it, so a new overlapping selection would take
        // the channel away from its saved cursor.
        for (index, added) in
            selections.iter().enumerate().filter(|(index, _)| !entries.contains_key(&of[*index]))
        {
            let mut later =
                selections.iter().zip(&of).skip(index).filter(|(_, of)| entries.contains_key(*of));
            if let Some((known, _)) = later.find(|(known, _)| known.channels().may_overlap(&added.channels()))
            {
                return Err(fault(format!(
                    "{added} overlaps {known}, which has a position: read it with another file"
                )));
            }
        }
        let is_unfinished = of.iter().any(|of| entries.get(of) == Some(&None));
        let saved = of.iter().map(|of| entries.remove(of).flatten()).collect();
        Ok(Self { file, writer, is_unfinished, of, saved, at: Instant::now(), starts: Vec::new() })
    }

    /// Saves the current time as the start position of each `--channel` or `--match` that has no cursor. The
    /// next run then skips nothing, even if this run finds no member or is killed.
    pub(super) async fn start_now(&mut self, selections: &[Selection]) -> Result<(), Failure> {
        if self.is_unfinished {
            return Err(Failure::runtime(format!(
                "--cursor {}: the first run did not finish: repeat its --history, --since or --latest",
                self.file.display()
            )));
        }
        self.starts = selections.iter().map(Selection::cursor_at_now).collect();
        let resumed = self.saved.clone();
        self.save(resumed.clone()).await?;
        // This run can start more precisely than a time-based cursor allows.
        self.saved = resumed;
        Ok(())
    }

    /// Returns the saved cursor of the `--channel` or `--match` selection at `index`.
    pub(super) fn cursor(&self, index: usize) -> Option<Cursor> {
        self.saved.get(index)?.clone()
    }

    /// Returns when the next save is due.
    pub(super) fn due(&self) -> Instant {
        self.at + SAVE_INTERVAL
    }

    /// Saves the cursors atomically if they have changed. A crash leaves the old ones.
    pub(super) async fn save(&mut self, mut cursors: Vec<Option<Cursor>>) -> Result<(), Failure> {
        for (cursor, start) in cursors.iter_mut().zip(&self.starts).filter(|(cursor, _)| cursor.is_none()) {
            cursor.clone_from(start);
        }
        if self.saved != cursors && cursors.iter().any(Option::is_some) {
            let text = self.of.iter().zip(&cursors).map(entry).collect::<String>();
            let mut writer = self.writer.clone().lock_owned().await;
            let written = tokio::task::spawn_blocking(move || writer.replace(&text)).await;
            written.map_err(io::Error::other).and_then(|written| written).map_err(|error| {
                Failure::runtime(format!("--cursor {}: cannot write it: {error}", self.file.display()))
            })?;
            self.saved = cursors;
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

/// Parses the cursor file. Returns a map from the description of each `--channel` or `--match` to its cursor.
///
/// `of` lists the descriptions of the selections in this run. It may include selections that are not in the
/// file. If it lacks one that is in the file, parsing fails, because that selection's position would be lost.
fn parse(text: &str, of: &[String]) -> Result<BTreeMap<String, Option<Cursor>>, String> {
    let lines: Vec<&str> = text.trim_end().split('\n').collect();
    let cursor = |line: &&str| match *line {
        NO_CURSOR => Ok(None),
        line => line.parse().map(Some).map_err(|error: ParseCursorError| error.to_string()),
    };
    let others: Vec<String> = lines.iter().skip(1).step_by(2).map(|line| line.trim().to_owned()).collect();
    if !others.iter().all(|other| of.contains(other)) {
        return Err(format!(
            "it holds a position in {}, not in {}: select all of its channels to resume",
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
    Ok(names.iter().cloned().zip(cursors).collect())
}

#[cfg(test)]
mod tests {
    use std::fs::write;

    use peerchannel::ChannelName;

    use super::*;

    #[test]
    fn cursor_for_another_channel_is_rejected() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("place");
        let read = |mesh: &str, channel: &str| {
            SavedCursors::read(file.clone(), mesh, &[Selection::Channel(ChannelName::new(channel).unwrap())])
        };
        assert!(read("kitchen", "chat").unwrap().cursor(0).is_none(), "there is no file yet");
        let of = read("kitchen", "chat").unwrap().of;
        let positions = BTreeMap::new();
        let cursor = Cursor { channel: ChannelName::new("chat").unwrap(), since_ms: 0, positions };
        write(&file, format!("{cursor}\n{}\n", of[0])).unwrap();
        assert_eq!(read("Kitchen", "chat").unwrap().cursor(0), Some(cursor.clone()));
        for (mesh, channel) in [("cellar", "chat"), ("kitchen", "news")] {
            let why = read(mesh, channel).err().unwrap().to_string();
            assert!(why.contains("\"chat\" of mesh \"kitchen\""), "{why}");
        }
        // A file from an earlier version does not name its channel.
        write(&file, cursor.to_string()).unwrap();
        assert!(read("cellar", "chat").is_ok());
    }

    #[tokio::test]
    async fn cursors_are_saved_even_if_one_channel_has_none_yet() {
        let folder = tempfile::tempdir().unwrap();
        let [a, b] = ["a", "b"].map(|name| ChannelName::new(name).unwrap());
        let selections = [Selection::Channel(a), Selection::Channel(b.clone())];
        let read = || SavedCursors::read(folder.path().join("place"), "m", &selections).unwrap();
        let cursor = Cursor { channel: b, since_ms: 0, positions: BTreeMap::new() };
        read().save(vec![None, Some(cursor.clone())]).await.unwrap();
        assert_eq!(read().saved, [None, Some(cursor)]);
        assert!(read().start_now(&selections).await.unwrap_err().to_string().contains("did not finish"));
    }

    fn open(
        folder: &tempfile::TempDir,
        channels: &[&str],
    ) -> Result<(SavedCursors, Vec<Selection>), Failure> {
        let selections: Vec<_> =
            channels.iter().map(|name| Selection::Channel(ChannelName::new(name).unwrap())).collect();
        Ok((SavedCursors::read(folder.path().join("place"), "m", &selections)?, selections))
    }

    #[tokio::test]
    async fn adding_a_channel_keeps_the_start_cursors_of_other_channels() {
        let folder = tempfile::tempdir().unwrap();
        let run = async |channels| {
            let (mut checkpoint, selections) = open(&folder, channels).unwrap();
            checkpoint.start_now(&selections).await.unwrap();
            checkpoint.saved
        };
        assert_eq!(run(&["b"]).await, [None]);
        let added = run(&["a", "b"]).await;
        assert!(added[0].is_none() && added[1].is_some());
        assert_eq!(run(&["a", "b", "c"]).await[1], added[1]);
    }

    #[tokio::test]
    async fn new_channel_is_rejected_if_a_saved_pattern_covers_it() {
        let folder = tempfile::tempdir().unwrap();
        let selections = Selection::list(&["a/b".to_owned()], &["a/#".parse().unwrap()]).unwrap();
        let read = |selections| SavedCursors::read(folder.path().join("place"), "m", selections);
        read(&selections[1..]).unwrap().start_now(&selections[1..]).await.unwrap();
        assert!(read(&selections).err().unwrap().to_string().contains("overlaps"));
    }

    #[test]
    fn locked_cursor_file_rejects_second_reader() {
        let folder = tempfile::tempdir().unwrap();
        let _first = open(&folder, &["a"]).unwrap();
        assert!(open(&folder, &["a"]).err().unwrap().to_string().contains("another process"));
    }

    #[tokio::test]
    async fn cancelled_save_does_not_race_with_the_next_save() {
        let folder = tempfile::tempdir().unwrap();
        let (mut checkpoint, selections) = open(&folder, &["a"]).unwrap();
        let at = |since_ms| vec![Some(Cursor { since_ms, ..selections[0].cursor_at_now().unwrap() })];
        for round in 0..50 {
            tokio::select! {
                biased;
                result = checkpoint.save(at(2 * round)) => result.unwrap(),
                () = std::future::ready(()) => {}
            }
            checkpoint.save(at(2 * round + 1)).await.unwrap();
        }
        drop(checkpoint);
        assert_eq!(open(&folder, &["a"]).unwrap().0.saved, at(99));
    }
}
