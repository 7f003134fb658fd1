//! A small thread pool that runs simulation jobs until all are done or a deadline passes.

use std::sync::Mutex;
use std::sync::mpsc;
use std::time::Instant;

use crate::outcome::Outcome;

use super::Job;

/// A finished job.
#[derive(Debug)]
pub struct Finished {
    /// Index of the job in the list.
    pub job: usize,
    /// The job's outcome, or the reason why it failed.
    pub result: Result<Outcome, String>,
}

/// Runs the jobs in order on `workers` threads, and passes each result to the callback. Starts no job after
/// the deadline, and returns the indices of those not started.
pub fn carry_out(
    jobs: &[Job],
    workers: usize,
    deadline: Option<Instant>,
    run: impl Fn(&Job) -> Result<Outcome, String> + Sync,
    mut on_finished: impl FnMut(Finished),
) -> Vec<usize> {
    let next = Mutex::new(0..jobs.len());
    let take = || {
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return None;
        }
        // The lock cannot be poisoned, because taking the next index cannot panic.
        next.lock().unwrap_or_else(std::sync::PoisonError::into_inner).next()
    };
    let (sender, finished) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..workers.clamp(1, jobs.len().max(1)) {
            let sender = sender.clone();
            let (take, run) = (&take, &run);
            scope.spawn(move || {
                while let Some(job) = take() {
                    let result = run(&jobs[job]);
                    if sender.send(Finished { job, result }).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        for job in finished {
            on_finished(job);
        }
    });
    next.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner).collect()
}
