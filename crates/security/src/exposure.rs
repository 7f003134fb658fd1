//! Detection of secret files that other users of the machine can read.

use std::fs::File;

/// Returns the Unix permission bits of a secret file if the file is exposed. A file is exposed if other users
/// can access it and its owner could prevent that with `chmod`.
///
/// Returns `None` for mode 0440 and for files on a read-only mount, because orchestrators such as Kubernetes
/// provide secrets that way. In a Kubernetes pod it also accepts mode 0660, which `fsGroup` gives to the private
/// files of a volume at every start. Always returns `None` for a pipe, and on systems other than Unix.
#[must_use]
pub fn exposed_mode(file: &File) -> Option<u32> {
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt as _;

        use rustix::fs::{StatVfsMountFlags, fstatvfs};

        let mode = file.metadata().ok().filter(std::fs::Metadata::is_file)?.permissions().mode() & 0o777;
        let is_read_only =
            || fstatvfs(file).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::RDONLY));
        // The kubelet sets this variable in every container.
        let is_in_pod = std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();
        let is_from_orchestrator = mode == 0o440 || (mode == 0o660 && is_in_pod);
        (mode & 0o077 != 0 && !is_from_orchestrator && !is_read_only()).then_some(mode)
    }
    #[cfg(not(unix))]
    {
        let _ = file;
        None
    }
}
