//! The default location of a member file.

use std::path::PathBuf;

use peerchannel::MeshName;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::config_file::member_path;
use crate::failure::Failure;

/// The characters of a mesh name that are escaped in a file name.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

/// Maximum length of a file's stem, which leaves room for the suffixes of the files beside it.
const STEM_MAX: usize = 200;

/// Returns the path of a mesh's member file if no option names one.
pub(crate) fn default_member_file(mesh: &MeshName) -> Result<PathBuf, Failure> {
    let stem = utf8_percent_encode(mesh.normalized().as_str(), ESCAPED).to_string();
    match member_path(&format!("{stem}.member")) {
        Some(path) if stem.len() <= STEM_MAX => Ok(path),
        Some(_) => Err(Failure::usage("the mesh name is too long for a file name: give --member-file FILE")),
        None => Err(Failure::usage("this user has no home folder: give --member-file FILE")),
    }
}
