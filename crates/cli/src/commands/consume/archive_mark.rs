//! A file that records that a group has used an archive, and which ones.
//!
//! A group's progress is in its archive. While that is down or wiped, and no running member has seen it, only this file tells
//! the group from a new one, which would find nothing to do.

use std::collections::BTreeSet;
use std::path::PathBuf;

use data_encoding::HEXLOWER;
use peerchannel::Mesh;

use crate::args::{MeshOptions, state_path};
use crate::failure::Failure;
use crate::group_options::GroupOptions;

/// The file's path, or `None` if the user has no home folder.
pub(super) struct ArchiveMark(Option<PathBuf>);

impl ArchiveMark {
    /// Names the file after the setup in which the worker runs, since a test mesh often has the same names.
    pub(super) fn of(mesh: &Mesh, options: &MeshOptions, group: &GroupOptions) -> Self {
        let folder = std::env::current_dir().unwrap_or_default();
        let (mesh, channels) = (mesh.mesh_name().as_str(), group.selection());
        let setup =
            [mesh, &options.resolver.join(" "), &folder.to_string_lossy(), &group.name, channels].join("\0");
        let name = HEXLOWER.encode(&blake3::hash(setup.as_bytes()).as_bytes()[..16]);
        Self(state_path("archived-groups", name))
    }

    /// Writes the file, with the ids of the archives' stores. Without it, a run that finds no archive still prints a
    /// note, so a failure is only logged.
    pub(super) async fn set(&self, mesh: &Mesh) {
        let Some(path) = &self.0 else { return };
        let stores = stores_of(mesh).await;
        if path.exists() && (stores.is_empty() || stores == self.stores()) {
            return;
        }
        let text = Vec::from_iter(stores).join("\n");
        let written =
            path.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| std::fs::write(path, text));
        if let Err(error) = written {
            tracing::debug!(%error, path = %path.display(), "cannot record that the group has an archive");
        }
    }

    /// Returns whether the mesh has archives, but none of those that the file names.
    pub(super) async fn has_only_other_archives(&self, mesh: &Mesh) -> bool {
        let (used, present) = (self.stores(), stores_of(mesh).await);
        !used.is_empty() && !present.is_empty() && used.is_disjoint(&present)
    }

    /// Returns the store ids in the file. Releases up to 0.4.0 wrote none.
    fn stores(&self) -> BTreeSet<String> {
        let text = self.0.as_ref().and_then(|path| std::fs::read_to_string(path).ok());
        text.iter().flat_map(|text| text.split_whitespace()).map(str::to_owned).collect()
    }

    /// Fails if the file exists. Call it when the mesh has no archive.
    pub(super) fn check_unset(&self) -> Result<(), Failure> {
        match self.0.as_ref().filter(|path| path.exists()) {
            Some(path) => Err(Failure::runtime(format!(
                "the group has used an archive, but none was found: start it, or if it is retired, delete {}",
                path.display()
            ))),
            None => Ok(()),
        }
    }
}

async fn stores_of(mesh: &Mesh) -> BTreeSet<String> {
    let members = mesh.members().await.unwrap_or_default();
    members.iter().filter_map(|member| member.store).map(|store| store.to_string()).collect()
}
