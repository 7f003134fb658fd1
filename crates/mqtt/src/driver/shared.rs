//! The engine behind its lock, and the execution of its effects.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, MutexGuard};
use std::task::Waker;

use mqtt_proto::TopicFilter;
use peerchannel::Mesh;
use peerchannel_work::Job;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::gate::Gate;
use super::lock::lock;
use super::rebase::StartTime;
use super::share_requests::Requests;
use super::uplink::MeshUplink;
use crate::auth::PolicyId;
use crate::engine::{ConnectionId, Effect, Engine, JobId, Now};
use crate::message::{Message, unix_ms};

pub(crate) struct Shared {
    mesh: Mesh,
    began: Instant,
    /// The gate of each policy.
    gates: Vec<Gate>,
    state: Mutex<State>,
    /// The connections' tasks, of which the engine limits the number. `None` once the listener is dropped.
    connections: Mutex<Option<JoinSet<()>>>,
    pub(super) commit: Notify,
    pub(super) replay: Notify,
    pub(super) relist: watch::Sender<()>,
    pub(super) shares: Requests,
    pub(super) start_time: StartTime,
}

/// Asks a connection's task to answer once it has handled all that its stream has received. It is dropped if the
/// connection ends.
pub(super) type DrainRequest = oneshot::Sender<()>;

struct State {
    engine: Engine<MeshUplink>,
    /// The waker of each connection's task, by the connection's id.
    wakers: Vec<Option<Waker>>,
    /// The requests that each connection's task has yet to take.
    drain_requests: BTreeMap<ConnectionId, Vec<DrainRequest>>,
    jobs: HashMap<JobId, Job>,
    last_job: JobId,
}

impl Shared {
    pub(super) fn new(mesh: &Mesh, engine: Engine<MeshUplink>, gates: Vec<Gate>) -> Self {
        Self {
            mesh: mesh.clone(),
            began: Instant::now(),
            gates,
            state: Mutex::new(State {
                engine,
                wakers: Vec::new(),
                drain_requests: BTreeMap::new(),
                jobs: HashMap::new(),
                last_job: 0,
            }),
            connections: Mutex::new(Some(JoinSet::new())),
            commit: Notify::new(),
            replay: Notify::new(),
            relist: watch::Sender::default(),
            shares: Requests::default(),
            start_time: StartTime::new(),
        }
    }

    /// Calls the engine, and executes its effects.
    pub(crate) fn with<T>(&self, call: impl FnOnce(&mut Engine<MeshUplink>) -> T) -> T {
        self.with_state(|state| call(&mut state.engine))
    }

    /// Like [`with`](Self::with), for a connection's task. Has `waker` woken for the connection's next [`Effect::Wake`] or
    /// [`DrainRequest`], and passes the requests so far to `call`.
    pub(super) fn with_waker<T>(
        &self,
        id: ConnectionId,
        waker: &Waker,
        call: impl FnOnce(&mut Engine<MeshUplink>, Vec<DrainRequest>) -> T,
    ) -> T {
        self.with_state(|State { engine, wakers, drain_requests, .. }| {
            wakers.resize(wakers.len().max(id + 1), None);
            if !wakers[id].as_ref().is_some_and(|known| known.will_wake(waker)) {
                wakers[id] = Some(waker.clone());
            }
            call(engine, drain_requests.remove(&id).unwrap_or_default())
        })
    }

    /// Calls `admit`, unless a CONNECT would replace another connection than `drained`. Then it asks that one to drain its
    /// input, and returns it with the answer.
    pub(super) fn admit_or_drain(
        &self,
        id: ConnectionId,
        drained: Option<ConnectionId>,
        admit: impl FnOnce(&mut Engine<MeshUplink>),
    ) -> Option<(ConnectionId, oneshot::Receiver<()>)> {
        self.with_state(|State { engine, wakers, drain_requests, .. }| {
            let Some(previous) = engine.predecessor(id).filter(|previous| Some(*previous) != drained) else {
                admit(engine);
                return None;
            };
            let (request, answer) = oneshot::channel();
            drain_requests.entry(previous).or_default().push(request);
            if let Some(waker) = wakers.get_mut(previous).and_then(Option::take) {
                waker.wake();
            }
            Some((previous, answer))
        })
    }

    pub(super) fn remove(&self, id: ConnectionId) {
        self.with_state(|State { engine, wakers, drain_requests, .. }| {
            wakers.get_mut(id).map(Option::take);
            drain_requests.remove(&id);
            engine.remove(id);
        });
    }

    pub(super) fn offer_job(&self, filter: &TopicFilter, job: Job, message: Message) {
        self.with_state(|state| {
            state.last_job += 1;
            state.jobs.insert(state.last_job, job);
            state.engine.on_job(filter, state.last_job, message);
        });
    }

    fn with_state<T>(&self, call: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.lock_state();
        let result = call(&mut state);
        self.flush(state);
        result
    }

    /// Locks the state, and tells the engine the time.
    fn lock_state(&self) -> MutexGuard<'_, State> {
        let mut state = lock(&self.state);
        let ms = self.began.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
        state.engine.set_time(Now { ms, wall_ms: unix_ms(self.mesh.wall_time()) });
        state
    }

    /// Executes the engine's effects, and releases the lock.
    fn flush(&self, mut state: MutexGuard<'_, State>) {
        let mut woken = Vec::new();
        let State { engine, wakers, jobs, .. } = &mut *state;
        engine.flush(|effect| match effect {
            Effect::Wake(id) => woken.extend(wakers.get_mut(id).and_then(Option::take)),
            Effect::Commit => self.commit.notify_one(),
            Effect::Replay => self.replay.notify_one(),
            Effect::Relist => self.relist.send_replace(()),
            Effect::Share(filter, change) => self.shares.push(filter, change),
            Effect::AcknowledgeJob(job) => jobs.remove(&job).into_iter().for_each(Job::ack),
            Effect::ReturnJob(job) => {
                jobs.remove(&job).into_iter().for_each(|job| job.fail("no MQTT client took it"));
            }
        });
        // The woken tasks need the lock first of all.
        drop(state);
        woken.into_iter().for_each(Waker::wake);
    }

    pub(super) fn spawn_connection(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(tasks) = &mut *lock(&self.connections) {
            while tasks.try_join_next().is_some() {}
            tasks.spawn(task);
        }
    }

    /// Returns whether all connections and workers have ended, and all writes are confirmed.
    pub(crate) fn is_idle(&self) -> bool {
        let has_connections = lock(&self.connections).as_mut().is_some_and(|tasks| {
            while tasks.try_join_next().is_some() {}
            !tasks.is_empty()
        });
        !has_connections && self.shares.is_idle() && self.with(|engine| engine.batches().is_settled())
    }

    /// Aborts the connections, and writes the listener's last records without waiting for them.
    pub(crate) fn abandon(&self) {
        self.with(|engine| {
            engine.stop();
            engine.batches().commit()
        });
        let tasks = lock(&self.connections).take();
        drop(tasks);
    }

    pub(super) const fn mesh(&self) -> &Mesh {
        &self.mesh
    }

    pub(super) fn gate(&self, policy: PolicyId) -> &Gate {
        &self.gates[policy]
    }
}
