//! Execution of an operator tool's request. The running store executes the request, or the tool's own process
//! does if the store is not running.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{io, thread};

use crate::changes::ClockReading;
use crate::engine::control::{Job, LOCK_FILE, Mailbox, Reply, Request};
use crate::engine::folder::{Folder, lock_file};
use crate::engine::medium::Medium;
use crate::engine::recovery::IndexState;
use crate::engine::{guard, random_id};
use crate::error::Fault;
use crate::rules::Rules;

const POLL: Duration = Duration::from_millis(50);

/// Timeout for a running store to respond. The store polls for requests once a second, but may be busy with a
/// compaction.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn execute(
    path: &Path,
    request: Request,
    now_ms: u64,
    report: &mut dyn FnMut(&Reply),
) -> Result<Reply, Fault> {
    let _control_lock = lock_control(path)?;
    let (request, mut deadline) = (Request { id: random_id(), ..request }, Instant::now() + ACCEPT_TIMEOUT);
    loop {
        // A store that is still starting has no mailbox yet, and clears any request when it creates one.
        let mut mailbox = Mailbox::open(path);
        match mailbox.as_mut().ok().and_then(|mailbox| mailbox.reply_to(&request)) {
            Some(Reply { error: Some(error), .. }) => {
                return Err(Fault::other(&format!("its process reports: {error}")));
            }
            Some(reply) if reply.is_done => return Ok(reply),
            Some(reply) => {
                report(&reply);
                deadline = Instant::now() + ACCEPT_TIMEOUT;
            }
            None if Instant::now() >= deadline => {
                mailbox?.send(&Request::default())?;
                return Err(Fault::other(
                    "the process that has it open does not answer: resume or stop that",
                ));
            }
            None => {}
        }
        match Folder::lock(path) {
            Err(Fault::InUse) => mailbox.into_iter().try_for_each(|mut mailbox| mailbox.send(&request))?,
            folder => return execute_locally(folder?, &request, ClockReading::trusted(now_ms), report),
        }
        thread::sleep(POLL);
    }
}

/// Leaves a request for a running store, without waiting for it.
pub(super) fn notify(path: &Path, request: Request) -> Result<(), Fault> {
    let (mut mailbox, _control_lock) = (Mailbox::open(path)?, lock_control(path)?);
    Ok(mailbox.send(&Request { id: random_id(), ..request })?)
}

fn lock_control(path: &Path) -> Result<std::fs::File, Fault> {
    lock_file(&path.join(LOCK_FILE)).map_err(|fault| match fault {
        Fault::InUse => Fault::other("another command is changing it: wait until that has ended"),
        fault => fault,
    })
}

/// Executes an operator tool's request in this process. The store is opened without retention rules, so that
/// nothing is evicted.
fn execute_locally(
    folder: Folder,
    request: &Request,
    now: ClockReading,
    report: &mut dyn FnMut(&Reply),
) -> Result<Reply, Fault> {
    let (path, mut medium) = (folder.path().to_owned(), Medium::Folder(folder));
    let mut job = Job::new(request.clone());
    let mut attempt = |index_state| {
        let mut writer = medium.start(None, &Rules::default(), index_state)?;
        while !job.reply().is_done {
            guard(|| job.advance(&mut writer, now))?;
            report(job.reply());
        }
        Fault::unless_full(writer.close()).map(|()| job.reply().clone())
    };
    let result = match attempt(IndexState::Trusted) {
        Err(Fault::Index(_)) => attempt(IndexState::Damaged),
        result => result,
    };
    // Errors are ignored: only root can change owners, and only a tool run by root needs to.
    let _ = restore_owner(&path);
    result
}

/// Changes the owner of root's files in `folder` to the folder's owner. Otherwise a tool that ran as root
/// would leave files that the archive process cannot write.
#[cfg(unix)]
fn restore_owner(folder: &Path) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt as _, lchown};
    let owner = folder.metadata()?;
    for entry in folder.read_dir()? {
        let entry = entry?;
        let file = entry.metadata()?;
        // Skips hard links, which could point to any file on the system.
        if file.uid() == 0 && owner.uid() != 0 && (file.is_dir() || file.nlink() == 1) {
            lchown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
        }
        if file.is_dir() {
            restore_owner(&entry.path())?;
        }
    }
    Ok(())
}

/// Does nothing, because new files inherit the folder's permissions on this platform.
#[cfg(not(unix))]
const fn restore_owner(_: &Path) -> io::Result<()> {
    Ok(())
}
