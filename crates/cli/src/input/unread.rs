//! Checks of stdin that consume none of it, for commands whose single argument may have been misread.

use std::io::{self, BufRead as _};

use crate::output::tell;

/// Waits until stdin has data or ends, and returns whether it is empty. An error is left to the next read.
pub(crate) async fn is_empty() -> bool {
    let peek = || io::stdin().lock().fill_buf().is_ok_and(<[u8]>::is_empty);
    tokio::task::spawn_blocking(peek).await.unwrap_or(false)
}

/// Returns whether stdin is a character device, such as a terminal or `/dev/null`.
#[cfg(unix)]
pub(crate) fn is_device() -> bool {
    use std::os::fd::AsFd as _;
    use std::os::unix::fs::FileTypeExt as _;

    let metadata = io::stdin().as_fd().try_clone_to_owned().and_then(|fd| std::fs::File::from(fd).metadata());
    metadata.is_ok_and(|metadata| metadata.file_type().is_char_device())
}

#[cfg(not(unix))]
pub(crate) const fn is_device() -> bool {
    false
}

/// Warns if data was piped into a command that sends its argument instead. Never blocks.
pub(crate) fn warn_if_piped() {
    if has_own_piped_data().unwrap_or(false) {
        tell(
            "warning: the argument after -c CHANNEL is the message, so the piped input is ignored; if it is \
             the mesh, give it with --mesh",
        );
    }
}

/// Returns whether stdin is a pipe that holds data meant for this process. A pipe that the parent also has is
/// not: it feeds a `while read` loop or the script itself. Nor is one from ssh, which forwards its stdin unasked.
#[cfg(target_os = "linux")]
fn has_own_piped_data() -> io::Result<bool> {
    use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};

    let stdin_of = |process| std::fs::metadata(format!("/proc/{process}/fd/0"));
    let (own, parents) = (stdin_of(std::process::id())?, stdin_of(std::os::unix::process::parent_id())?);
    let is_set = |name| std::env::var_os(name).is_some();
    Ok(own.file_type().is_fifo()
        && (own.dev(), own.ino()) != (parents.dev(), parents.ino())
        && (is_set("SSH_TTY") || !is_set("SSH_CONNECTION"))
        && rustix::io::ioctl_fionread(io::stdin())? > 0)
}

/// Other systems do not show the parent's stdin.
#[cfg(not(target_os = "linux"))]
fn has_own_piped_data() -> io::Result<bool> {
    Err(io::ErrorKind::Unsupported.into())
}
