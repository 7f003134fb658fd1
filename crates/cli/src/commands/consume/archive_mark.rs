//! A file that records that a group has used an archive.
//!
//! A group's progress is in its archive. While that is down and no running member has seen it, only this file tells
//! the group from a new one, which would find nothing to do.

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

    /// Creates the file. Without it, a run that finds no archive still prints a note, so a failure is only logged.
    pub(super) fn set(&self) {
        let Some(path) = self.0.as_ref().filter(|path| !path.exists()) else { return };
        let created =
            path.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| std::fs::write(path, ""));
        if let Err(error) = created {
            tracing::debug!(%error, path = %path.display(), "cannot record that the group has an archive");
        }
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
