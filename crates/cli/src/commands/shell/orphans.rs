//! Reaping of the processes that commands leave behind, if this process is the first of its PID namespace, as in a
//! container. The kernel then makes it the parent of every orphan.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::process::{Child, Command};

/// The ids of the children whose exit status is awaited elsewhere.
static AWAITED: Mutex<BTreeSet<u32>> = Mutex::new(BTreeSet::new());

/// Protects a child from being reaped as an orphan.
pub(super) struct Awaited(Option<u32>);

impl Awaited {
    pub(super) fn spawn(command: &mut Command) -> io::Result<(Child, Self)> {
        // The child may exit before its id is known.
        let mut awaited = lock();
        let child = command.spawn()?;
        awaited.extend(child.id());
        let guard = Self(child.id());
        Ok((child, guard))
    }
}

impl Drop for Awaited {
    fn drop(&mut self) {
        if let Some(id) = self.0 {
            lock().remove(&id);
        }
    }
}

fn lock() -> MutexGuard<'static, BTreeSet<u32>> {
    AWAITED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts a task that reaps orphans once a second, until the process exits.
#[cfg(target_os = "linux")]
pub(super) fn start_reaping() {
    if std::process::id() != 1 {
        return;
    }
    tokio::spawn(async {
        loop {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            while reap_one().is_some() {}
        }
    });
}

#[cfg(not(target_os = "linux"))]
pub(super) const fn start_reaping() {}

/// Returns `None` if no child has exited, or if the first one that has is awaited.
#[cfg(target_os = "linux")]
fn reap_one() -> Option<()> {
    use nix::sys::wait::{Id, WaitPidFlag, waitid, waitpid};

    let awaited = lock();
    let peek = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    let pid = waitid(Id::All, peek).ok()?.pid()?;
    if awaited.contains(&pid.as_raw().cast_unsigned()) {
        return None;
    }
    // It fails if tokio has reaped one of its own children meanwhile.
    let _ = waitpid(pid, Some(WaitPidFlag::WNOHANG));
    Some(())
}
