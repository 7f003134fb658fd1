//! The permission bits of sent files and folders, and how a receiver applies them (`protocol.md §5.8`).
//!
//! A receiver grants only the bits that both the sender and its own umask grant. The modes of a folder's
//! entries travel in the offer and not in the hashed index. A folder therefore has the same hash under every
//! umask, which lets a receiver recognize its own copy, and resume a download that version 0.2.0 began.

use std::fs::{File, Metadata};
use std::sync::Arc;

use crate::info::Kind;

/// The read, write and execute bits. The setuid, setgid and sticky bits are neither sent nor accepted.
pub(crate) const MODE_BITS: u32 = 0o777;

/// The bits of the group and of other users.
pub(crate) const SHARED_BITS: u32 = 0o077;

/// Maximum number of runs in an offer (a guess), which then take at most 20 KiB. A folder that needs more is
/// sent with one run per class, which grants only what all entries of the class grant.
const RUNS_MAX: usize = 4096;

/// Positions of the class and of the length in a run. The mode takes the lowest bits.
const CLASS_SHIFT: u32 = 9;
const LENGTH_SHIFT: u32 = 11;

/// A group of folder entries that usually have the same mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    File = 0,
    Executable = 1,
    Folder = 2,
}

impl Class {
    const ALL: [Self; 3] = [Self::File, Self::Executable, Self::Folder];

    pub(crate) const fn of(kind: Kind, executable: bool) -> Self {
        match kind {
            Kind::File if executable => Self::Executable,
            Kind::File => Self::File,
            Kind::Folder => Self::Folder,
        }
    }

    /// Returns the mode, before the umask, of an entry whose sender reports none.
    const fn default_mode(self) -> u32 {
        if matches!(self, Self::File) { 0o666 } else { MODE_BITS }
    }
}

/// The modes of a folder's entries in index order, run-length encoded for each class. Empty if the sender
/// reports none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Modes(Arc<[u32]>);

impl Modes {
    pub(crate) fn encode(entries: &[(Class, u32)]) -> Self {
        let classes = Class::ALL.map(|class| {
            let modes = entries.iter().filter(|entry| entry.0 == class).map(|entry| entry.1);
            (class as u32, modes.collect::<Vec<_>>())
        });
        let run = |class: u32, modes: &[u32]| {
            let common = modes.iter().fold(MODE_BITS, |common, mode| common & mode);
            ((modes.len() as u32) << LENGTH_SHIFT) | (class << CLASS_SHIFT) | common
        };
        let exact = classes
            .iter()
            .flat_map(|(class, modes)| modes.chunk_by(PartialEq::eq).map(move |equal| run(*class, equal)));
        Self::from_runs(&exact.collect::<Vec<_>>()).unwrap_or_else(|| {
            tracing::warn!(
                "the permissions in a folder change more than {RUNS_MAX} times, so each entry gets only \
                 those that all entries of its type have: send it in parts to preserve them"
            );
            Self(classes.iter().map(|(class, modes)| run(*class, modes)).collect())
        })
    }

    /// Returns the shared bits that an object withholds. `class` and `mode` describe the object itself. A
    /// folder withholds every bit that one of its entries lacks and would get by default.
    pub(crate) fn withheld(&self, class: Class, mode: Option<u32>) -> u32 {
        let lacking = |run: &u32| {
            let class = Class::ALL.get((run >> CLASS_SHIFT) as usize & 0b11);
            class.map_or(0, |class| class.default_mode() & !run)
        };
        let own = !mode.unwrap_or(class.default_mode());
        self.0.iter().map(lacking).fold(own, |all, bits| all | bits) & SHARED_BITS
    }

    /// Returns the widest mode and entry modes for an object of `class` that has these
    /// [`withheld`](Self::withheld) bits.
    pub(crate) fn withholding(class: Class, withheld: u32) -> (Option<u32>, Self) {
        let run = |class: Class| {
            (u32::MAX << LENGTH_SHIFT) | ((class as u32) << CLASS_SHIFT) | (class.default_mode() & !withheld)
        };
        let entries = if class == Class::Folder { Self(Class::ALL.map(run).into()) } else { Self::default() };
        (Some((class.default_mode() | SHARED_BITS) & !withheld), entries)
    }

    /// Wraps the runs of an offer, or returns `None` if there are too many.
    pub(crate) fn from_runs(runs: &[u32]) -> Option<Self> {
        (runs.len() <= RUNS_MAX).then(|| Self(runs.into()))
    }

    pub(crate) fn runs(&self) -> &[u32] {
        &self.0
    }

    /// Returns a function that yields the mode of the next entry of a class, if the sender reported one.
    pub(crate) fn decode(&self) -> impl FnMut(Class) -> Option<u32> {
        let mut classes = Class::ALL.map(|class| {
            let runs = self.0.iter().filter(move |run| (*run >> CLASS_SHIFT) & 0b11 == class as u32);
            runs.flat_map(|run| std::iter::repeat_n(run & MODE_BITS, (run >> LENGTH_SHIFT) as usize))
        });
        move |class| classes[class as usize].next()
    }
}

/// The permission bits that a folder withholds from new files. The default stands for a file system without
/// Unix permissions, such as FAT.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Umask(Option<u32>);

impl Umask {
    /// Returns the umask under which a file that asks for all permissions gets the mode `granted`.
    pub(crate) fn granting(granted: Option<u32>) -> Self {
        Self(granted.map(|granted| !granted & MODE_BITS))
    }

    /// Gives a private file or folder its final mode. If that fails, it stays private.
    pub(crate) fn apply(self, file: &File, class: Class, offered: Option<u32>) {
        let Some(umask) = self.0 else { return };
        set_mode(file, offered.unwrap_or(class.default_mode()) & !umask);
    }

    /// Returns whether a local copy has the mode that a download would get.
    pub(crate) fn is_exact(self, local: Option<u32>, offered: Option<u32>) -> bool {
        let (Some(umask), Some(local), Some(offered)) = (self.0, local, offered) else { return true };
        local == offered & !umask
    }

    /// Returns whether a local copy grants other users nothing that the sender withholds from them.
    pub(crate) fn is_within(self, local: Option<u32>, offered: Option<u32>) -> bool {
        let (Some(_), Some(local), Some(offered)) = (self.0, local, offered) else { return true };
        local & !offered & SHARED_BITS == 0
    }
}

/// Returns the permission bits, or `None` on a system that has none.
#[cfg(unix)]
#[allow(clippy::unnecessary_wraps, reason = "other systems return `None`")]
pub(crate) fn mode_of(metadata: &Metadata) -> Option<u32> {
    Some(std::os::unix::fs::MetadataExt::mode(metadata) & MODE_BITS)
}

#[cfg(not(unix))]
pub(crate) const fn mode_of(_: &Metadata) -> Option<u32> {
    None
}

#[cfg(unix)]
fn set_mode(file: &File, mode: u32) {
    use std::os::unix::fs::PermissionsExt as _;
    const SETGID: u32 = 0o2000;
    // A folder inherits this bit from the receiver's own shared folder.
    let folder = file.metadata().ok().filter(Metadata::is_dir);
    let inherited = folder.map_or(0, |folder| folder.permissions().mode() & SETGID);
    let _ = file.set_permissions(std::fs::Permissions::from_mode(mode | inherited));
}

#[cfg(not(unix))]
const fn set_mode(_: &File, _: u32) {}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip(entries: &[(Class, u32)]) -> Vec<(Class, u32)> {
        let modes = Modes::encode(entries);
        let mut next = modes.decode();
        entries.iter().map(|(class, _)| (*class, next(*class).unwrap())).collect()
    }

    #[test]
    fn summary_of_a_folder_is_no_wider_than_any_entry() {
        for (file, restored) in [(0o644, [0o644, 0o755]), (0o640, [0o640, 0o751]), (0o600, [0o600, 0o711])] {
            let modes = Modes::encode(&[(Class::File, 0o664), (Class::File, file), (Class::Folder, 0o755)]);
            let (root, modes) = Modes::withholding(Class::Folder, modes.withheld(Class::Folder, Some(0o755)));
            assert_eq!([Class::File, Class::Folder].map(modes.decode()), restored.map(Some));
            assert_eq!(root, Some(restored[1]));
        }
    }

    #[test]
    fn modes_are_exact_up_to_the_limit_and_narrowed_above_it() {
        let alternating = |count| {
            let files = (0..count).map(|number| (Class::File, [0o640, 0o604][number % 2]));
            files.flat_map(|file| [file, (Class::Folder, 0o750)]).collect::<Vec<_>>()
        };
        assert_eq!(round_trip(&alternating(RUNS_MAX - 1)), alternating(RUNS_MAX - 1));
        let narrowed = [(Class::File, 0o600), (Class::Folder, 0o750)].repeat(RUNS_MAX);
        assert_eq!(round_trip(&alternating(RUNS_MAX)), narrowed);
    }
}
