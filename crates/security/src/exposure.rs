//! Detection of secret files that other users of the machine can read.

use std::fs::File;

/// Returns the Unix mode of a secret file if other users can access it and its owner can fix that.
///
/// Mode 0440 and files on a read-only mount are accepted: that is how orchestrators such as Kubernetes
/// provide secrets. Always `None` on other systems, and for a pipe.
#[must_use]
pub fn exposed_mode(file: &File) -> Option<u32> {
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt as _;

        use rustix::fs::{StatVfsMountFlags, fstatvfs};

        let mode = file.metadata().ok().filter(std::fs::Metadata::is_file)?.permissions().mode() & 0o777;
        let is_read_only =
            || fstatvfs(file).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::RDONLY));
        (mode & 0o077 != 0 && mode != 0o440 && !is_read_only()).then_some(mode)
    }
    #[cfg(not(unix))]
    {
        let _ = file;
        None
    }
}
