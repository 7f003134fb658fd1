//! The workers that `node --json` runs in consumer groups, and the jobs that the client holds.
//!
//! Each worker has a task that writes its events to stdout. The jobs wait in a shared table until the client
//! acknowledges or fails them, and the workers' concurrency bounds that table.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel::Mesh;
use peerchannel_work::{Consumer, ConsumerEvent, GroupError, Job};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::failure::Failure;
use crate::group_action::GroupAction;
use crate::group_options::GroupOptions;
use crate::job_result::JobResult;
use crate::json::{GroupLine, Line, Reference};
use crate::output::Lines;

/// Maximum number of workers (a guess).
const WORKERS_MAX: usize = 256;

/// How long a leaving node waits for its workers. The library gives up on saving earlier, so only a blocked
/// stdout reaches this limit.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Workers {
    // The name of each running worker's group, and a sender whose drop stops the worker.
    running: Vec<(String, oneshot::Sender<()>)>,
    is_leaving: watch::Sender<bool>,
    tasks: JoinSet<Unsaved>,
    // The sum for the tasks that were joined.
    unsaved: Unsaved,
    last_id: u64,
    jobs: Jobs,
    lines: Lines,
}

impl Workers {
    pub(super) fn new(lines: Lines) -> Self {
        Self {
            running: Vec::new(),
            is_leaving: watch::Sender::new(false),
            tasks: JoinSet::new(),
            unsaved: Unsaved::default(),
            last_id: 0,
            jobs: Jobs::default(),
            lines,
        }
    }

    /// Starts a worker, which writes the command's `ok` before its first job.
    pub(super) fn start(
        &mut self,
        mesh: &Mesh,
        group: GroupOptions,
        reference: Option<Reference>,
    ) -> Result<(), Box<Line>> {
        self.remove_ended();
        if self.tasks.len() >= WORKERS_MAX {
            let why = format!("{WORKERS_MAX} workers are running, which is the limit");
            return Err(Line::error(reference, "consume", &why).into());
        }
        let consumer = group.join(mesh).map_err(|error| error_line(reference.clone(), "consume", &error))?;
        let (stop, stopped) = oneshot::channel();
        self.running.push((group.name.clone(), stop));
        self.last_id += 1;
        let (jobs, lines) = (self.jobs.clone(), self.lines.clone());
        let worker = Worker { id: self.last_id, consumer, group: group.name, jobs, lines };
        self.tasks.spawn(worker.run(reference, stopped, self.is_leaving.subscribe()));
        Ok(())
    }

    /// Makes the workers in groups with this name take no more jobs.
    pub(super) fn stop(&mut self, group: &str) -> Result<(), String> {
        self.remove_ended();
        let before = self.running.len();
        self.running.retain(|(name, _)| name != group);
        if self.running.len() < before { Ok(()) } else { Err(format!("not consuming in group {group:?}")) }
    }

    pub(super) fn finish_job(&self, number: u64, result: JobResult) -> Result<(), String> {
        let removed = self.jobs.lock().unfinished.remove(&number);
        let (_, job) = removed.ok_or_else(|| format!("job {number} is unknown or finished"))?;
        result.apply(job);
        Ok(())
    }

    /// Stops all workers, fails their unfinished jobs, and waits until their results are saved.
    ///
    /// # Errors
    /// Fails if any worker of this process has not saved a result, or the start of a new group.
    pub(super) async fn close(&mut self) -> Result<(), Failure> {
        self.running.clear();
        self.is_leaving.send_replace(true);
        let join_all = async {
            while let Some(ended) = self.tasks.join_next().await {
                self.unsaved.add(ended.unwrap_or_default());
            }
        };
        if timeout(CLOSE_TIMEOUT, join_all).await.is_err() {
            self.tasks.shutdown().await;
            return Err(Failure::runtime(
                "stdout is not being read: left without saving the results of jobs",
            ));
        }
        self.unsaved.check().map_err(|error| Failure::runtime(error.to_string()))
    }

    fn remove_ended(&mut self) {
        while let Some(ended) = self.tasks.try_join_next() {
            self.unsaved.add(ended.unwrap_or_default());
        }
        self.running.retain(|(_, stop)| !stop.is_closed());
    }
}

/// What stopped workers have failed to save.
#[derive(Clone, Copy, Default)]
struct Unsaved {
    results: usize,
    group_start: bool,
}

impl Unsaved {
    fn add(&mut self, other: Self) {
        self.results += other.results;
        self.group_start |= other.group_start;
    }

    fn check(self) -> Result<(), GroupError> {
        if self.results > 0 {
            return Err(GroupError::Unsaved(self.results));
        }
        if self.group_start {
            return Err(GroupError::StartUnsaved);
        }
        Ok(())
    }
}

/// Returns the line that answers the `groups` command.
pub(super) async fn list_groups(mesh: Mesh, backlog_max: u64, reference: Option<Reference>) -> String {
    match peerchannel_work::groups(&mesh, backlog_max).await {
        Ok(groups) => GroupLine::groups(reference, groups).text(),
        Err(error @ GroupError::Left) => Line::error(reference, "left", &error).text(),
        Err(error) => Line::error(reference, "groups", &error).with_code(error.code()).text(),
    }
}

/// Returns the line that answers the `group` command.
pub(super) async fn manage_group(mesh: Mesh, action: GroupAction, reference: Option<Reference>) -> String {
    match action.run(&mesh).await {
        Ok(answer) => GroupLine::answer(reference, &action, answer).text(),
        Err(error @ GroupError::Left) => Line::error(reference, "left", &error).text(),
        Err(error) => error_line(reference, "group", &error).text(),
    }
}

fn error_line(reference: Option<Reference>, command: &'static str, error: &GroupError) -> Line {
    let reason = if matches!(error, GroupError::Forbidden(_)) { "forbidden" } else { command };
    Line::error_because(reference, command, reason, error).with_code(error.code())
}

/// The unfinished jobs of all workers.
#[derive(Clone, Default)]
struct Jobs(Arc<Mutex<JobTable>>);

#[derive(Default)]
struct JobTable {
    // Each job with the id of its worker, by number.
    unfinished: BTreeMap<u64, (u64, Job)>,
    last_number: u64,
}

impl Jobs {
    fn lock(&self) -> MutexGuard<'_, JobTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The task of one worker. It ignores write errors, because the main task stops the node if stdout is closed.
struct Worker {
    id: u64,
    consumer: Consumer,
    group: String,
    jobs: Jobs,
    lines: Lines,
}

impl Worker {
    /// Reports jobs until the worker is stopped, and then closes it.
    async fn run(
        mut self,
        reference: Option<Reference>,
        mut stopped: oneshot::Receiver<()>,
        mut is_leaving: watch::Receiver<bool>,
    ) -> Unsaved {
        if let Some(reference) = reference.clone() {
            let _ = self.lines.line(Line::Ok { reference, cmd: "consume" }.text()).await;
        }
        loop {
            let event = tokio::select! {
                biased;
                _ = &mut stopped => None,
                event = self.consumer.next() => event,
            };
            let Some(event) = event else { break };
            self.report(event).await;
        }
        // Stop first, so that a failed job is not replaced by another.
        self.consumer.stop();
        tokio::select! {
            _ = self.consumer.close() => {}
            _ = is_leaving.wait_for(|is_leaving| *is_leaving) => {}
        }
        self.fail_unfinished();
        let error = self.consumer.close().await.err();
        while let Some(event) = self.consumer.next().await {
            self.report(event).await;
        }
        let stats = self.consumer.stats();
        let detail = error.as_ref().map(GroupError::to_string);
        let _ = self.lines.line(GroupLine::stopped(reference, &self.group, stats, detail).text()).await;
        Unsaved { results: stats.unsaved, group_start: error == Some(GroupError::StartUnsaved) }
    }

    async fn report(&self, event: ConsumerEvent) {
        let line = match event {
            ConsumerEvent::Job(job) => self.add(*job),
            other => GroupLine::report(&self.group, other),
        };
        let _ = self.lines.line(line.text()).await;
    }

    /// Adds a job to the table, and returns its `job` event.
    fn add(&self, job: Job) -> GroupLine {
        let mut table = self.jobs.lock();
        let number = table.last_number + 1;
        let line = GroupLine::job(number, &self.group, &job);
        table.unfinished.insert(number, (self.id, job));
        table.last_number = number;
        line
    }

    fn fail_unfinished(&self) {
        let mut table = self.jobs.lock();
        for (_, (_, job)) in table.unfinished.extract_if(.., |_, (worker, _)| *worker == self.id) {
            job.fail("the worker left before it had finished the job");
        }
    }
}
