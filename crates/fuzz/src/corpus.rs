//! Known inputs: the golden frames of the wire format, and what fuzzing found worth keeping.

use std::path::PathBuf;
use std::{fs, io};

use crate::Target;

/// The frames that every release must understand, a line `name hex` each.
const GOLDEN: &str = include_str!("../../wire/tests/frames/golden.txt");

/// Most bytes of inputs kept for one target: replaying them takes part of a second, and reading
/// their difference in a review is possible.
pub const KEPT_BYTES_MAX: usize = 16 * 1024;

/// The golden frames with their names, length prefix included.
pub(crate) fn golden() -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    let lines = GOLDEN.lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split_once(' ')).map(|(name, hex)| (name, unhex(hex)))
}

/// The golden frames without their length prefixes.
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
    /// The seeds, and what was kept of earlier runs.
    ///
    /// # Errors
    /// If the file with the latter cannot be read.
    pub fn known(&self) -> io::Result<Vec<Vec<u8>>> {
        let mut inputs = (self.seeds)();
        let file = self.file();
        if file.exists() {
            inputs.extend(fs::read_to_string(file)?.lines().map(unhex));
        }
        Ok(inputs)
    }

    /// Keeps of these inputs the shortest ones, as far as there is [room](KEPT_BYTES_MAX), beside
    /// what is a seed anyway. Returns how many.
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
