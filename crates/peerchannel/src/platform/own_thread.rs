//! A thread of its own for blocking work that allocates much.
//!
//! glibc gives each thread an arena, and rarely returns an arena's free memory. Work that moves between the threads of
//! tokio's pool therefore leaves its peak in each of them (see `cargo xtask bench memory`).

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc;

use super::blocking;

type Work = Box<dyn FnOnce() + Send>;

/// A thread that runs work in order, and ends when this handle is dropped.
pub(crate) struct OwnThread(mpsc::Sender<Work>);

impl OwnThread {
    pub(crate) fn spawn(name: &str) -> io::Result<Self> {
        let (sender, receiver) = mpsc::channel::<Work>();
        let run = move || receiver.into_iter().for_each(|work| work());
        std::thread::Builder::new().name(name.to_owned()).spawn(run)?;
        Ok(Self(sender))
    }

    /// Runs `work` on this thread. It fails as [`blocking()`] does, and continues if the future is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let thread = self.0.clone();
        // A thread of the pool waits for it, so that tokio's shutdown and a paused clock wait too.
        let wait = move || {
            let (sender, receiver) = mpsc::sync_channel(1);
            let work = move || _ = sender.send(catch_unwind(AssertUnwindSafe(work)));
            thread.send(Box::new(work)).ok()?;
            Some(receiver.recv().ok()?.unwrap_or_else(|panic| resume_unwind(panic)))
        };
        blocking(wait).await?.ok_or_else(|| io::Error::other("its thread has ended"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_work_runs_on_one_thread_which_survives_a_panic() {
        let thread = OwnThread::spawn("test").unwrap();
        let id = || std::thread::current().id();
        let first = thread.run(id).await.unwrap();
        assert!(thread.run(|| panic!("expected")).await.is_err());
        assert_eq!(thread.run(id).await.unwrap(), first);
    }
}
