//! The medium that holds a store: a folder or a custom disk. If the medium contains a store of format 1,
//! opening it migrates that store.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use peerchannel_wire::MeshId;

use super::folder::{Content, FORMAT_1_FILE, Folder, INDEX_FOLDER};
use super::guard;
use super::log::{Access, Blocks, Files, Volume};
use super::migrate::Migration;
use super::recovery::{IndexState, recover};
use super::reserve::Reserve;
use super::write::{Import, Writer};
use crate::disk::Disk;
use crate::error::Fault;
use crate::rules::Rules;

#[derive(Debug)]
pub(super) enum Medium {
    Folder(Folder),
    /// A custom disk, whose index stays in memory.
    Disk(Arc<Blocks>),
}

impl Medium {
    pub(super) fn folder(path: &Path, mesh: MeshId, rules: &Rules) -> Result<Self, Fault> {
        let mut folder = Folder::lock(path)?;
        if folder.content()? == Content::Format1 {
            folder.discard_incomplete()?;
            guard(|| migrate_folder(&folder, mesh, rules))
                .inspect_err(|_| _ = folder.discard_incomplete())?;
            folder.complete()?;
        }
        Ok(Self::Folder(folder))
    }

    pub(super) fn disk(disk: Arc<dyn Disk>, mesh: MeshId, rules: &Rules) -> Result<Self, Fault> {
        if let Some(blocks) = Blocks::open(disk.clone())? {
            return Ok(Self::Disk(Arc::new(blocks)));
        }
        let (size, blocks) = (disk.size()?, Arc::new(Blocks::prepare(disk.clone())?));
        if !blocks.is_empty() {
            let volume: Arc<dyn Volume> = blocks.clone();
            let migrate = || Migration::of_disk(disk.clone(), mesh)?.run(Import::new(&volume, None, rules)?);
            guard(migrate).inspect_err(move |_| _ = disk.resize(size))?;
        }
        blocks.activate()?;
        Ok(Self::Disk(blocks))
    }

    /// Recovers the log, or creates one. `mesh` is `None` when an operator tool opens the store.
    pub(super) fn start(
        &mut self,
        mesh: Option<MeshId>,
        rules: &Rules,
        index_state: IndexState,
    ) -> Result<Writer, Fault> {
        let (volume, index_folder, reserve): (Arc<dyn Volume>, _, _) = match self {
            Self::Folder(folder) => {
                (files(folder), Some(folder.path().join(INDEX_FOLDER)), Reserve::new(folder.path()))
            }
            Self::Disk(blocks) => (blocks.clone(), None, Reserve::default()),
        };
        match guard(|| Writer::start(recover(&volume, (index_folder, index_state), rules)?, reserve, mesh)) {
            Err(Fault::Index(_)) if index_state == IndexState::Trusted => {
                self.start(mesh, rules, IndexState::Damaged)
            }
            Ok(writer) if let Self::Folder(folder) = self => Ok(folder.complete().map(|()| writer)?),
            result => result,
        }
    }
}

/// Begins a new log in a folder that has none.
pub(super) fn import_into(folder: &Folder, rules: &Rules) -> Result<Import, Fault> {
    folder.mark_incomplete()?;
    Import::new(&files(folder), Some(folder.path().join(INDEX_FOLDER)), rules)
}

fn migrate_folder(folder: &Folder, mesh: MeshId, rules: &Rules) -> Result<(), Fault> {
    let migration = Migration::of_file(File::open(folder.path().join(FORMAT_1_FILE))?, mesh)?;
    let (needed, free) = (migration.bytes_needed()?, fs4::available_space(folder.path()).unwrap_or(u64::MAX));
    if free < needed {
        return Err(Fault::NoRoomToMigrate { needed, free });
    }
    migration.run(import_into(folder, rules)?)
}

fn files(folder: &Folder) -> Arc<dyn Volume> {
    Arc::new(Files::new(folder.path(), Access::ReadWrite))
}
