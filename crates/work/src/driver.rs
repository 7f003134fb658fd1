//! The task behind a [`WorkQueue`](crate::WorkQueue). It feeds notices and events to the `Ledger`, the state
//! machine that makes all scheduling decisions, and executes the resulting actions.

use std::collections::HashMap;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel::error::PublishRejectReason;
use peerchannel::{Channel, Events, Incoming, MeshEvent, NodeId, PublishError, Subscription};
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, Id, JoinError, JoinSet};
use tokio::time::{Instant, sleep_until, timeout};

use crate::frames::{News, Notice, RestFrame};
use crate::ledger::{Action, Ledger, TASKS_MAX, Time};
use crate::task::{Task, TaskId};
use crate::{Outcome, WorkError, Worker};

/// Timeout for publishing the `Rest` notice on shutdown, which tells other members that this worker has
/// stopped.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of notices queued for publishing. At the limit the driver stops reading its subscription,
/// which is itself bounded.
const QUEUED_NOTICES_MAX: usize = 2 * TASKS_MAX;

/// A request from a `WorkQueue` handle.
pub(crate) enum Command {
    Submit { payload: Bytes, reply: oneshot::Sender<Result<Bytes, WorkError>> },
    Serve { slots: usize, worker: Worker },
}

/// The result of one of the driver's subtasks.
enum Done {
    Ended(TaskId, Outcome),
    /// A subtask has finished publishing a batch of notices. Holds the notices that could not be published,
    /// with their errors. If such a notice carried a new task, the task's submission fails.
    Published(Vec<(News, PublishError)>),
    Renewed,
}

pub(crate) struct Driver {
    channel: Channel,
    inbox: Subscription,
    events: Events,
    commands: mpsc::Receiver<Command>,
    ledger: Ledger,
    began: Instant,
    worker: Option<Worker>,
    waiting: HashMap<TaskId, oneshot::Sender<Result<Bytes, WorkError>>>,
    // Notices to publish, in order. Only one subtask publishes at a time.
    news: Vec<News>,
    publishing: bool,
    tasks: JoinSet<Done>,
    running: HashMap<TaskId, AbortHandle>,
    // Maps tokio task ids to work task ids, to attribute a panic.
    task_ids: HashMap<Id, TaskId>,
}

impl Driver {
    pub(crate) fn new(
        me: NodeId,
        channel: Channel,
        events: Events,
        commands: mpsc::Receiver<Command>,
    ) -> Self {
        Self {
            inbox: channel.subscribe(),
            channel,
            events,
            commands,
            ledger: Ledger::new(me),
            began: Instant::now(),
            worker: None,
            waiting: HashMap::new(),
            news: Vec::new(),
            publishing: false,
            tasks: JoinSet::new(),
            running: HashMap::new(),
            task_ids: HashMap::new(),
        }
    }

    /// Runs until this node leaves the mesh or the last handle is dropped.
    pub(crate) async fn run(mut self) {
        loop {
            self.execute_actions();
            let due = self.ledger.next_timeout().map(|at| self.began + at);
            tokio::select! {
                command = self.commands.recv() => match command {
                    Some(command) => self.handle_command(command),
                    None => break self.shut_down().await,
                },
                incoming = self.inbox.next(), if self.news.len() < QUEUED_NOTICES_MAX => match incoming {
                    Some(Incoming::Message(message)) if !message.own => {
                        // A payload that is not a notice belongs to another application.
                        if let Ok(Notice { news: Some(news) }) = Notice::decode(message.payload) {
                            let now = self.now();
                            self.ledger.on_notice(now, message.from, message.epoch, news);
                        }
                    }
                    // Lost notices only delay tasks: leases expire, and the submitter republishes.
                    Some(_) => {}
                    None => break,
                },
                event = self.events.next() => match event {
                    Some(MeshEvent::MemberDown { node, .. }) => self.ledger.left(self.now(), node),
                    Some(MeshEvent::MemberUp { node, epoch, .. }) => {
                        self.ledger.gone(self.now(), node, Some(epoch));
                    }
                    Some(_) => {}
                    None => break,
                },
                Some(done) = self.tasks.join_next_with_id(), if !self.tasks.is_empty() => self.done(done),
                () = sleep_until(due.unwrap_or(self.began)), if due.is_some() => {
                    self.ledger.timeout(self.now());
                }
            }
        }
    }

    fn now(&self) -> Time {
        self.began.elapsed()
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Submit { payload, reply } => {
                let id = TaskId::new(rand::random());
                if self.ledger.submit(self.now(), id, payload) {
                    self.waiting.insert(id, reply);
                } else {
                    let _ = reply.send(Err(WorkError::Full));
                }
            }
            Command::Serve { slots, worker } => {
                self.worker = Some(worker);
                self.ledger.serve(self.now(), slots);
            }
        }
    }

    fn execute_actions(&mut self) {
        while let Some(action) = self.ledger.actions.pop_front() {
            match action {
                // Renewals bypass the queue: leases could expire while tasks and results are blocked.
                Action::Publish(News::Renew(ids)) => {
                    self.tasks.spawn(renew(self.channel.clone(), ids));
                }
                Action::Publish(news) => self.news.push(news),
                Action::Run(task) => self.begin(task),
                Action::Stop(id) => {
                    tracing::debug!(%id, "another member does it");
                    self.running.remove(&id).inspect(AbortHandle::abort);
                }
                Action::Reply(id, outcome) => {
                    // The submitter may have dropped its future.
                    let reply = self.waiting.remove(&id);
                    reply.map(|reply| reply.send(outcome.map_err(WorkError::Failed)));
                }
            }
        }
        if !self.publishing && !self.news.is_empty() {
            self.publishing = true;
            self.tasks.spawn(publish(self.channel.clone(), std::mem::take(&mut self.news)));
        }
    }

    fn begin(&mut self, task: Task) {
        let Some(worker) = self.worker.clone() else { return };
        let id = task.id;
        let handle = self.tasks.spawn(async move { Done::Ended(id, worker(task).await) });
        self.task_ids.insert(handle.id(), id);
        self.running.insert(id, handle);
    }

    fn done(&mut self, done: Result<(Id, Done), JoinError>) {
        match done {
            Ok((task, Done::Ended(id, outcome))) => {
                self.task_ids.remove(&task);
                self.ended(id, outcome.map_err(|failure| failure.to_string()));
            }
            Ok((_, Done::Published(failed))) => {
                self.publishing = false;
                for (news, error) in failed {
                    self.on_publish_error(news, error);
                }
            }
            Ok((_, Done::Renewed)) => {}
            Err(error) => match self.task_ids.remove(&error.id()) {
                Some(id) if error.is_panic() => self.ended(id, Err("the worker panicked".to_owned())),
                // Aborted because another member has the task, or the runtime is shutting down.
                Some(_) => {}
                None if error.is_panic() => resume_unwind(error.into_panic()),
                None => self.publishing = false,
            },
        }
    }

    fn ended(&mut self, id: TaskId, outcome: Result<Bytes, String>) {
        // An aborted task may have completed just before the abort.
        if self.running.remove(&id).is_some() {
            self.ledger.ended(self.now(), id, outcome);
        }
    }

    fn on_publish_error(&mut self, news: News, error: PublishError) {
        match news {
            // A failed repeat is ignored, since the earlier publish may still get the task executed.
            News::Task(frame) if !frame.again => {
                let Some(id) = TaskId::from_slice(&frame.id) else { return };
                if self.ledger.withdraw(id) {
                    let reply = self.waiting.remove(&id);
                    reply.map(|reply| reply.send(Err(WorkError::Publish(error))));
                }
            }
            // Report an oversized result as a failure. After any other error, the lease expires and another
            // member runs the task.
            News::Outcome(mut frame)
                if matches!(error, PublishError::Rejected(PublishRejectReason::TooLarge { .. }))
                    && frame.failure.is_empty() =>
            {
                frame.failure = format!("the result could not be published: {error}");
                frame.result = Bytes::new();
                self.news.push(News::Outcome(frame));
            }
            _ => tracing::debug!(%error, "a notice about tasks was not published"),
        }
    }

    /// Aborts running tasks and releases their claims, so that other workers need not wait for the leases to
    /// expire.
    async fn shut_down(&mut self) {
        self.tasks.abort_all();
        if self.worker.is_some() {
            let _ = timeout(SHUTDOWN_TIMEOUT, publish(self.channel.clone(), vec![News::Rest(RestFrame {})]))
                .await;
        }
    }
}

async fn publish(channel: Channel, news: Vec<News>) -> Done {
    let mut failed = Vec::new();
    for news in news {
        let payload = Notice { news: Some(news.clone()) }.encode_to_vec();
        failed.extend(channel.publish(payload).await.err().map(|error| (news, error)));
    }
    Done::Published(failed)
}

/// Publishes a lease renewal as a volatile message. Reliable delivery is unnecessary, because the next
/// renewal follows soon.
async fn renew(channel: Channel, ids: Bytes) -> Done {
    let key = ids.slice(..ids.len().min(TaskId::LENGTH));
    let payload = Notice { news: Some(News::Renew(ids)) }.encode_to_vec();
    if let Err(error) = channel.publish_volatile(key, payload).await {
        tracing::debug!(%error, "a renewal was not published");
    }
    Done::Renewed
}

/// Wraps the application's function as a type-erased worker.
pub(crate) fn worker<F>(work: impl Fn(Task) -> F + Send + Sync + 'static) -> Worker
where
    F: Future<Output = Outcome> + Send + 'static,
{
    Arc::new(move |task| Box::pin(work(task)))
}
