//! The backup of a store's subfolder `keys`, in which its node keeps the keyring of sealed channels.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::engine::folder::KEYS_FOLDER;
use crate::engine::log::{sync_folder, unless_missing};

/// How often the folder is listed before the node's writes are given up on.
const LISTINGS_MAX: usize = 64;

/// Copies the keys, if the store has any. Their files never change, but the node merges them: it adds the result and
/// then deletes the parts. The copy is therefore complete once every file of one listing has been copied.
pub(super) fn back_up(store: &Path, backup: &Path) -> io::Result<()> {
    let (from, to, mut copied) = (store.join(KEYS_FOLDER), backup.join(KEYS_FOLDER), BTreeSet::new());
    if !from.try_exists()? {
        return Ok(());
    }
    fs::create_dir(&to)?;
    for _ in 0..LISTINGS_MAX {
        let mut is_complete = true;
        for entry in from.read_dir()? {
            let name = entry?.file_name();
            if copied.insert(name.clone()) {
                is_complete &= unless_missing(copy(&from.join(&name), &to.join(&name)).map(|()| true))?;
            }
        }
        if is_complete {
            return sync_folder(&to);
        }
    }
    Err(io::Error::other("the keys change faster than they can be copied: try again"))
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::copy(from, to)?;
    File::options().write(true).open(to)?.sync_all()
}
