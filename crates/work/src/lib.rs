//! Tasks for whoever has time: a work queue of a mesh, without a server.
//!
//! # The idea
//! Any member [submits](WorkQueue::submit) tasks, and any that [serves](WorkQueue::serve) does some of
//! them. Nobody hands them out: by a hash of the task and their ids the workers know who comes first.
//! If that one is busy or gone, the next takes the task a moment later. Whoever leaves or crashes is
//! replaced, and with every worker that joins there is more power.
//!
//! This runs: two members in one process, which find each other by an address. Between machines of one
//! network leave the `listen` and `resolver` options out.
//!
//! ```
//! use peerchannel::Mesh;
//! use peerchannel_work::WorkQueue;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // On each machine that is to help, four at a time:
//! let here = "127.0.0.1:0".parse()?;
//! let ann = Mesh::join("studio").open().listen(here)
//! #   .resolver("static:127.0.0.1:9") // Asks no network: nobody is there.
//!     .await?;
//! let helper = WorkQueue::new(&ann, "render");
//! helper.serve(4, |task| async move { Ok(format!("{}, rendered", task.text()).into()) }).await?;
//!
//! // On any machine:
//! let near_ann = format!("static:{}", ann.local_address());
//! let bob = Mesh::join("studio").open().listen(here).resolver(near_ann).await?;
//! let farm = WorkQueue::new(&bob, "render");
//! assert_eq!(farm.submit("frame 7").await?, "frame 7, rendered");
//! # Ok(())
//! # }
//! ```
//!
//! # Promises
//! - **At least once.** A task that was submitted is done, as long as its submitter lives and now
//!   and then a worker is there. Its submitter gets one outcome: the first.
//! - **Taken over.** When a worker leaves, others have its tasks at once; when it crashes or its
//!   network is gone, after 15 s at most.
//!
//! # What is not promised
//! - **Exactly once.** Two members may do one task at the same time: those that a broken network
//!   keeps apart, for as long as that lasts, and now and then two that took it at the same moment; of
//!   these one is stopped when it hears of the other. So a task should bear to be done twice, or
//!   write with its [`attempt`](Task::attempt): a store that refuses an attempt older than the last
//!   one it saw is safe from a worker that was given up and does not know it yet.
//! - **Order.** Tasks begin in about the order in which they came.
//! - **Secrecy.** Tasks and outcomes are messages to every member that has the queue open. What is
//!   large is better sent as a file, and named in the task.

mod driver;
mod frames;
mod ledger;
mod task;
mod workers;

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use peerchannel::{Left, Mesh, PublishError};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};

pub use crate::task::{Task, TaskId};

use crate::driver::{Command, Driver};

/// Orders of handles that wait for the queue; further ones wait for a place.
const COMMANDS_MAX: usize = 64;

/// What a worker makes of a task: a result, or what went wrong. Both go to the submitter; a task that
/// failed is not tried again.
pub type Outcome = Result<Bytes, Box<dyn std::error::Error + Send + Sync>>;

type Worker = Arc<dyn Fn(Task) -> Pin<Box<dyn Future<Output = Outcome> + Send>> + Send + Sync>;

/// A queue of tasks in a channel of a mesh. Cheap to clone.
///
/// With the last handle this member gives back what it is doing. Until then it counts as a handle
/// of the mesh.
#[derive(Debug, Clone)]
pub struct WorkQueue {
    commands: mpsc::Sender<Command>,
}

/// Why there is no result.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum WorkError {
    /// The worker says so.
    #[error("the task failed: {0}")]
    Failed(String),
    /// 16 384 tasks are open, or 64 MiB of them.
    #[error("too many tasks are open: wait until some are done")]
    Full,
    /// The task could not be published: nobody will do it.
    #[error(transparent)]
    Publish(PublishError),
    /// The mesh was left. The task may be done all the same.
    #[error("left the mesh before the task was done")]
    Left,
}

impl WorkQueue {
    /// Opens the queue of a channel, which is for nothing else: the same name at all members. Open it
    /// once for each node and clone the handle: two queues of one node do not hear each other.
    ///
    /// It subscribes to the events of the mesh. An application that wants to hear of its own join
    /// calls [`Mesh::events`] before. Must be called within a tokio runtime.
    #[must_use]
    pub fn new(mesh: &Mesh, channel: impl AsRef<str>) -> Self {
        let (commands, orders) = mpsc::channel(COMMANDS_MAX);
        let driver = Driver::new(mesh.node_id(), mesh.channel(channel), mesh.events(), orders);
        tokio::spawn(driver.run());
        Self { commands }
    }

    /// Has a task done by any worker, this member included if it serves, and returns the result.
    /// While there is no worker it waits for one.
    ///
    /// Payload and result are messages of the mesh, with its limits. Dropping the future does not
    /// take the task back.
    ///
    /// # Errors
    /// [`WorkError`].
    pub async fn submit(&self, payload: impl Into<Bytes> + Send) -> Result<Bytes, WorkError> {
        let (reply, outcome) = oneshot::channel();
        let command = Command::Submit { payload: payload.into(), reply };
        self.commands.send(command).await.map_err(|_| WorkError::Left)?;
        outcome.await.map_err(|_| WorkError::Left)?
    }

    /// Does tasks from now on, up to `at_once` at the same time; a later call replaces both the number
    /// and the function. With 0 it takes no more, and ends what it began.
    ///
    /// The future of a task is dropped where another member turns out to do it, or has done it. A
    /// panic is a failure of the task. Cancel safe: it is done or not begun.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn serve<F>(
        &self,
        at_once: usize,
        work: impl Fn(Task) -> F + Send + Sync + 'static,
    ) -> Result<(), Left>
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        let command = Command::Serve { places: at_once, worker: driver::worker(work) };
        self.commands.send(command).await.map_err(|_| Left)
    }
}
