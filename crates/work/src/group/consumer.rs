//! [`Consumer`], the application's handle to its worker in a group.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use super::stats::{ConsumerStats, Recorder};
use super::supervisor::Supervisor;
use super::worker::Worker;
use super::{ConsumerEvent, GroupError, Job, Settings};

/// Time for which [`Consumer::close`] waits until the results are saved. It covers the election of a new
/// dispatcher after a lease has expired.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);

/// A running worker of a consumer group, created by [`Group::join`](super::Group::join). Like every handle, it
/// keeps this node in the mesh.
///
/// Stop it with [`close`](Self::close). Dropping it is like a crash, except that the other workers notice at
/// once: its unfinished jobs are retried, and its most recent acknowledgements may be lost.
#[must_use = "the worker stops when it is dropped"]
pub struct Consumer {
    worker: Arc<Worker>,
    /// Asks the supervisor to stop in order. Dropping it stops the supervisor at once.
    stop: Option<oneshot::Sender<()>>,
    supervisor: Option<JoinHandle<()>>,
}

impl Consumer {
    pub(super) fn start(settings: Settings, concurrency: usize, until_caught_up: bool) -> Self {
        let worker =
            Arc::new(Worker::new(concurrency, settings.start, until_caught_up, Recorder::new(&settings)));
        let (stop, stopped) = oneshot::channel();
        let supervisor = tokio::spawn(Supervisor::start(settings, worker.clone(), stopped));
        Self { worker, stop: Some(stop), supervisor: Some(supervisor) }
    }

    /// Waits for the next job or report. Cancel safe.
    ///
    /// No job arrives while this worker holds as many as its [concurrency](super::Group::concurrency). Returns
    /// `None` once the worker takes no more jobs; [`close`](Self::close) then tells whether it failed.
    pub async fn next(&mut self) -> Option<ConsumerEvent> {
        self.worker.next().await
    }

    /// Waits for the next job like [`next`](Self::next), and logs the other events as warnings. Cancel safe.
    pub async fn next_job(&mut self) -> Option<Job> {
        loop {
            match self.next().await? {
                ConsumerEvent::Job(job) => return Some(*job),
                event => tracing::warn!("{event}"),
            }
        }
    }

    /// Runs `handler` for each job in a task of its own, until the worker takes no more jobs. Then closes the
    /// worker. `Ok` acknowledges the job, and an error or a panic fails it.
    ///
    /// Dropping the future aborts the running handlers, and fails their jobs.
    ///
    /// # Errors
    /// Those of [`close`](Self::close).
    ///
    /// # Examples
    /// ```
    /// # use peerchannel::Mesh;
    /// # use peerchannel_work::Group;
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let here = "127.0.0.1:0".parse()?;
    /// # let shop = Mesh::join("shop").open().listen(here).resolver("none").await?;
    /// # let near_shop = format!("static:{}", shop.local_address());
    /// # let mesh = Mesh::join("shop").open().listen(here).resolver(near_shop).await?;
    /// shop.channel("orders").publish("2").await?;
    ///
    /// let mut consumer = Group::new(&mesh, "billing").channel("orders").until_caught_up().join()?;
    /// consumer
    ///     .run(|job| {
    ///         let cups = job.text().parse::<u32>();
    ///         async move { cups.map(|cups| println!("billing {cups} cups")) }
    ///     })
    ///     .await?;
    /// assert_eq!(consumer.stats().acknowledged, 1);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn run<F, E>(&mut self, handler: impl Fn(&Job) -> F) -> Result<(), GroupError>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display,
    {
        let mut running = JoinSet::new();
        while let Some(job) = self.next_job().await {
            while running.try_join_next().is_some() {}
            let handling = handler(&job);
            running.spawn(async move {
                match handling.await {
                    Ok(()) => job.ack(),
                    Err(error) => job.fail(error.to_string()),
                }
            });
        }
        self.close().await
    }

    /// Stops taking jobs, so that [`next`](Self::next) returns `None`. Jobs that the application has not taken
    /// yet go to other workers.
    pub fn stop(&self) {
        self.worker.drain();
    }

    /// Stops the worker without repeating any job. Takes no more jobs, waits for the results of those that the
    /// application holds, and then waits up to 20 s until the results and the group's start are saved.
    ///
    /// Call it before leaving the mesh. Cancel safe: a later call continues.
    ///
    /// # Errors
    /// [`GroupError::Unsaved`], [`GroupError::StartUnsaved`], [`GroupError::Incomplete`], or the error that had
    /// already stopped the worker.
    pub async fn close(&mut self) -> Result<(), GroupError> {
        if self.stop.is_some() {
            self.worker.drain();
            self.worker.idle().await;
            let _ = timeout(CLOSE_TIMEOUT, self.worker.settled()).await;
            self.stop.take().map(|stop| stop.send(()));
        }
        if let Some(supervisor) = &mut self.supervisor {
            let ended = supervisor.await;
            self.supervisor = None;
            if let Err(error) = ended
                && error.is_panic()
            {
                std::panic::resume_unwind(error.into_panic());
            }
        }
        self.worker.outcome()
    }

    /// Returns this worker's counters.
    #[must_use]
    pub fn stats(&self) -> ConsumerStats {
        self.worker.stats()
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer").field("stats", &self.stats()).finish_non_exhaustive()
    }
}
