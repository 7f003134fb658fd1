//! The change from root to the user of a `mosquitto.conf`, which Mosquitto makes before it opens any other file.
//!
//! Without a `user` line, that is `mosquitto`, or else `nobody`. The files of such a setup may belong to
//! root, so the listener then changes its user only if that one can use everything, and otherwise says what is missing.

use std::ffi::CString;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::unistd::{self, AccessFlags, Gid, Uid, User};

use crate::failure::Failure;
use crate::output::tell;

/// The lowest port that any user may bind.
const UNPRIVILEGED_PORT_MIN: u16 = 1024;

/// What the process uses after the change.
#[derive(Debug, Default)]
pub(super) struct Needs {
    pub(super) reads: Vec<PathBuf>,
    /// Files and folders that it writes, and creates if they are missing.
    pub(super) writes: Vec<PathBuf>,
    pub(super) ports: Vec<u16>,
}

/// Changes the user for good, if the process is root. `configured` is the value of `user`.
pub(super) fn leave_root(configured: Option<&str>, needs: &Needs) -> Result<(), Failure> {
    if !Uid::effective().is_root() || configured == Some("root") {
        return Ok(());
    }
    let name = configured.unwrap_or("mosquitto");
    let find = |name| User::from_name(name).ok().flatten();
    let user = if name == "mosquitto" { find(name).or_else(|| find("nobody")) } else { find(name) };
    let Some(user) = user else {
        if configured.is_some() {
            return Err(Failure::usage(format!(
                "mosquitto.conf names the user {name:?}, who does not exist"
            )));
        }
        warn_of_root("there is no user \"mosquitto\"");
        return Ok(());
    };
    let failure = |error| Failure::runtime(format!("cannot become the user {:?}: {error}", user.name));
    if configured.is_none()
        && let Some(obstacle) = find_obstacle(&user, needs).map_err(failure)?
    {
        warn_of_root(&format!("the user {:?} {obstacle}", user.name));
        return Ok(());
    }
    join_groups(&user)
        .and_then(|()| unistd::setgid(user.gid))
        .and_then(|()| unistd::setuid(user.uid))
        .map_err(failure)?;
    tell(&format!(
        "note: running as the user {:?}; the line `user` in mosquitto.conf names another",
        user.name
    ));
    Ok(())
}

fn warn_of_root(reason: &str) {
    tell(&format!(
        "warning: running as root, because {reason}; change that, or add `user root` to mosquitto.conf"
    ));
}

fn join_groups(user: &User) -> nix::Result<()> {
    unistd::initgroups(&CString::new(user.name.as_str()).map_err(|_| Errno::EINVAL)?, user.gid)
}

/// Takes on a user's rights for a moment, and returns the first thing that it cannot do.
fn find_obstacle(user: &User, needs: &Needs) -> nix::Result<Option<String>> {
    if let Some(port) = needs.ports.iter().find(|port| (1..UNPRIVILEGED_PORT_MIN).contains(port)) {
        return Ok(Some(format!("cannot bind the port {port}")));
    }
    let own_group = Gid::effective();
    let own_groups = unistd::getgroups()?;
    // In a container, root can lack the right to change its user.
    let became =
        join_groups(user).and_then(|()| unistd::setegid(user.gid)).and_then(|()| unistd::seteuid(user.uid));
    let obstacle = match became {
        Ok(()) => find_inaccessible(needs),
        Err(error) => Some(format!("is not available to this process ({error})")),
    };
    unistd::seteuid(Uid::from_raw(0))?;
    unistd::setegid(own_group)?;
    if unistd::getgroups()? != own_groups {
        unistd::setgroups(&own_groups)?;
    }
    Ok(obstacle)
}

fn find_inaccessible(needs: &Needs) -> Option<String> {
    if let Some(path) = needs.reads.iter().find(|path| access(path, AccessFlags::R_OK).is_err()) {
        return Some(format!("cannot read {path:?}"));
    }
    needs.writes.iter().find(|path| !is_writable(path)).map(|path| format!("cannot write {path:?}"))
}

/// Returns whether a path can be written with the entries in it, or can be created.
fn is_writable(path: &Path) -> bool {
    let rights = AccessFlags::R_OK | AccessFlags::W_OK;
    match access(path, rights) {
        Ok(()) => {
            path.read_dir().into_iter().flatten().flatten().all(|entry| access(&entry.path(), rights).is_ok())
        }
        Err(Errno::ENOENT) => {
            let Ok(absolute) = std::path::absolute(path) else { return false };
            let mut folders = absolute.ancestors().map(|folder| access(folder, rights));
            folders.find(|result| *result != Err(Errno::ENOENT)) == Some(Ok(()))
        }
        Err(_) => false,
    }
}

fn access(path: &Path, rights: AccessFlags) -> nix::Result<()> {
    unistd::faccessat(nix::fcntl::AT_FDCWD, path, rights, nix::fcntl::AtFlags::AT_EACCESS)
}
