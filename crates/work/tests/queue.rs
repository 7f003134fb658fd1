//! Integration tests of work queues. They run complete nodes on a simulated network in virtual time.
#![allow(clippy::unwrap_used, clippy::panic)] // Test helpers may panic.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerchannel::Mesh;
use peerchannel_simnet::{Conditions, Network};
use peerchannel_work::{Outcome, Task, WorkError, WorkQueue};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// How long one task takes.
const TASK: Duration = Duration::from_secs(10);

/// A log of task runs: the worker's name, the payload and the attempt number.
type Notes = Arc<Mutex<Vec<(&'static str, String, u32)>>>;

struct World {
    network: Network,
    meshes: Vec<Mesh>,
    started: Notes,
    done: Notes,
}

impl World {
    fn new() -> Self {
        let network = Network::new(3, Conditions::default(), |_, _| Duration::from_millis(20));
        Self { network, meshes: Vec::new(), started: Notes::default(), done: Notes::default() }
    }

    /// Starts a member that joins the mesh through the first member's address, and opens the work queue on
    /// it.
    async fn join(&mut self) -> (Mesh, WorkQueue) {
        let address = |place| SocketAddr::from(([10, 0, 0, place], 4000));
        let place = u8::try_from(self.meshes.len() + 1).unwrap();
        let join = Mesh::join("m").open().socket(self.network.socket(address(place)));
        let mesh = join.resolver(format!("static:{}", address(1))).await.unwrap();
        self.meshes.push(mesh.clone());
        let queue = WorkQueue::new(&mesh, "work");
        (mesh, queue)
    }

    /// Starts a worker that runs one task at a time.
    async fn worker(&mut self, name: &'static str) -> (Mesh, WorkQueue) {
        let (mesh, queue) = self.join().await;
        let (started, done) = (self.started.clone(), self.done.clone());
        let work = move |task: Task| {
            let (text, done) = (String::from_utf8_lossy(&task.payload).into_owned(), done.clone());
            let note = (name, text.clone(), task.attempt);
            started.lock().unwrap().push(note.clone());
            async move {
                sleep(TASK).await;
                done.lock().unwrap().push(note);
                Outcome::Ok(format!("{text} by {name}").into())
            }
        };
        queue.serve(1, work).await.unwrap();
        (mesh, queue)
    }

    async fn settle(&self) {
        for mesh in &self.meshes {
            mesh.wait_members().await.unwrap();
        }
        sleep(Duration::from_secs(5)).await;
    }

    fn started(&self) -> Vec<(&'static str, String, u32)> {
        self.started.lock().unwrap().clone()
    }
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(3600), future).await.expect("it hangs")
}

#[tokio::test(start_paused = true)]
async fn tasks_are_shared_by_all_workers_and_each_is_done_once() {
    let mut world = World::new();
    let (_ann, queue) = world.join().await;
    let mut workers = Vec::new();
    for name in ["bob", "cy", "di"] {
        workers.push(world.worker(name).await);
    }
    world.settle().await;
    let began = Instant::now();
    let mut results = JoinSet::new();
    for number in 0..30 {
        let queue = queue.clone();
        results.spawn(async move { queue.submit(number.to_string()).await.unwrap() });
    }
    assert_eq!(within(results.join_all()).await.len(), 30);
    // Thirty tasks of ten seconds on three workers: no worker was idle for long.
    assert!(began.elapsed() < TASK * 13, "{:?}", began.elapsed());
    let (mut tasks, mut of_workers) = (BTreeMap::new(), BTreeMap::new());
    for (worker, task, _) in world.done.lock().unwrap().clone() {
        *tasks.entry(task).or_insert(0) += 1;
        *of_workers.entry(worker).or_insert(0) += 1;
    }
    assert!(tasks.len() == 30 && tasks.values().all(|times| *times == 1), "{tasks:?}");
    assert!(of_workers.len() == 3 && of_workers.values().all(|tasks| *tasks >= 5), "{of_workers:?}");
}

/// A partition isolates a worker while it runs a task. That worker continues, and a second worker reruns the
/// task. The submitter receives only one result.
#[tokio::test(start_paused = true)]
async fn submitter_gets_one_result_when_a_partition_makes_a_task_run_twice() {
    let mut world = World::new();
    let (_ann, queue) = world.join().await;
    let workers = [world.worker("bob").await, world.worker("cy").await];
    world.settle().await;
    let submitted = tokio::spawn(async move { queue.submit("render").await });
    while world.started().is_empty() {
        sleep(Duration::from_millis(100)).await;
    }
    let first = world.started()[0].0;
    let cut = if first == "bob" { &workers[0].0 } else { &workers[1].0 };
    world.network.silence(cut.local_address());
    let result = within(submitted).await.unwrap().unwrap();
    let [(_, _, 1), (second, _, 2)] = world.started()[..] else { panic!("{:?}", world.started()) };
    assert_eq!(result, format!("render by {second}"));
    assert_ne!(first, second);
    // The first worker's result arrives late and has no effect.
    world.network.restore(cut.local_address());
    sleep(Duration::from_secs(120)).await;
    assert_eq!(world.started().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn task_of_leaving_worker_is_taken_over_at_once() {
    let mut world = World::new();
    let (_ann, queue) = world.join().await;
    let workers = [world.worker("bob").await, world.worker("cy").await];
    world.settle().await;
    let submitted = tokio::spawn(async move { queue.submit("render").await });
    while world.started().is_empty() {
        sleep(Duration::from_millis(100)).await;
    }
    let began = Instant::now();
    let leaving = if world.started()[0].0 == "bob" { &workers[0].0 } else { &workers[1].0 };
    leaving.leave().await;
    within(submitted).await.unwrap().unwrap();
    assert!(began.elapsed() < TASK + Duration::from_secs(4), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn submit_returns_the_error_of_each_kind_of_failure() {
    let mut world = World::new();
    let (ann, queue) = world.join().await;
    let submitted = queue.clone();
    let submitted = tokio::spawn(async move { submitted.submit("impossible").await });
    sleep(Duration::from_secs(300)).await;
    let (_bob, worker) = world.join().await;
    let fail = |task: Task| async move {
        match &task.payload[..] {
            b"bug" => panic!("a bug of the application's"),
            _ => Outcome::Err("no such frame".into()),
        }
    };
    worker.serve(1, fail).await.unwrap();
    assert_eq!(within(submitted).await.unwrap(), Err(WorkError::Failed("no such frame".into())));
    assert_eq!(within(queue.submit("bug")).await, Err(WorkError::Failed("the worker panicked".into())));
    let large = vec![0; (1 << 20) + 1];
    assert!(matches!(within(queue.submit(large)).await, Err(WorkError::Publish(_))));
    ann.leave().await;
    assert_eq!(within(queue.submit("late")).await, Err(WorkError::Left));
}

#[tokio::test(start_paused = true)]
async fn lone_worker_runs_its_own_tasks() {
    let mut world = World::new();
    let (_ann, queue) = world.worker("ann").await;
    assert_eq!(within(queue.submit("x")).await.unwrap(), "x by ann");
}
