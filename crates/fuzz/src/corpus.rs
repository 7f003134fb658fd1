//! The known inputs of the fuzz targets: the golden frames of the wire format, and the corpus saved from
//! fuzzing.

use std::path::PathBuf;
use std::{fs, io};

use crate::Target;

/// The frames that every release must decode, one `name hex` per line.
const GOLDEN: &str = include_str!("../../wire/tests/frames/golden.txt");

/// Maximum size of one fuzz target's saved corpus, in bytes. At this size, the corpus runs in under a second
/// and its diffs can be reviewed.
pub const KEPT_BYTES_MAX: usize = 16 * 1024;

/// Returns the name and bytes of each golden frame, including its length prefix.
pub(crate) fn golden() -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    let lines = GOLDEN.lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split_once(' ')).map(|(name, hex)| (name, unhex(hex)))
}

/// Returns the name and bytes of each golden frame, without its length prefix.
pub(crate) fn golden_bodies() -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    golden().map(|(name, frame)| {
        let prefix = frame.iter().take_while(|byte| **byte >= 0x80).count() + 1;
        (name, if name == "volatile_datagram" { frame } else { frame[prefix..].to_vec() })
    })
}

fn unhex(text: &str) -> Vec<u8> {
    data_encoding::HEXLOWER_PERMISSIVE.decode(text.trim().as_bytes()).unwrap_or_default()
}

impl Target {
    /// Returns the seeds and the saved corpus.
    ///
    /// # Errors
    /// If the corpus file cannot be read.
    pub fn known(&self) -> io::Result<Vec<Vec<u8>>> {
        let mut inputs = (self.seeds)();
        let file = self.file();
        if file.exists() {
            inputs.extend(fs::read_to_string(file)?.lines().map(unhex));
        }
        Ok(inputs)
    }

    /// Saves the shortest of `inputs` as the corpus, up to the [size limit](KEPT_BYTES_MAX) and excluding
    /// seeds. Returns the number saved.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn keep(&self, mut inputs: Vec<Vec<u8>>) -> io::Result<usize> {
        let seeds = (self.seeds)();
        inputs.retain(|input| !input.is_empty() && !seeds.contains(input));
        inputs.sort_by(|a, b| (a.len(), a).cmp(&(b.len(), b)));
        inputs.dedup();
        let mut room = KEPT_BYTES_MAX;
        let fitting = |input: &Vec<u8>| {
            let left = room.checked_sub(input.len());
            room = left.unwrap_or(0);
            left.is_some()
        };
        let lines: Vec<String> = inputs
            .into_iter()
            .take_while(fitting)
            .map(|input| data_encoding::HEXLOWER.encode(&input))
            .collect();
        fs::write(self.file(), lines.join("\n") + "\n")?;
        Ok(lines.len())
    }

    fn file(&self) -> PathBuf {
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("corpora").join(format!("{}.txt", self.name))
    }
}
