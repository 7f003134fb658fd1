//! A test helper that runs a program as root in new Linux namespaces.

use std::process::Command;

use super::command_of;

/// Builds an `unshare` with these options, whose next argument is the program. Returns `None` if this machine
/// cannot create the namespaces.
///
/// It adds a user namespace only if that is needed. In one, root loses its rights over other users' files, so
/// under `sudo` it could not reach a checkout in a private home folder.
pub(crate) fn unshare(options: &[&str]) -> Option<Command> {
    for user_options in [&[][..], &["--map-root-user"]] {
        let command = || command_of("unshare".as_ref(), [user_options, options].concat());
        if command().arg("true").output().is_ok_and(|probe| probe.status.success()) {
            return Some(command());
        }
    }
    None
}
