//! One run of the reader: the driver of its [`CatchUp`], and the application that reads from it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use peerchannel_catchup::{
    Archive, Candidate, CatchUp, Checked, Cut, Env, Failure, Input, Item, Options, Output, Source, Standing,
    Wait,
};
use peerchannel_mesh::{History, Reader, Time};
use peerchannel_wire::{ChannelName, Channels, Cursor, LoggedBatch, NodeId, Sequence, StreamId};

use crate::oracle::Oracle;
use crate::publishers::channel;
use crate::queue::{Entry, LiveQueue};
use crate::sources::Frames;
use crate::world::Mesh;

/// Capacity of the history's queue and of the live queue, in entries.
const CAPACITY: usize = 6;

pub(crate) struct Run {
    machine: CatchUp,
    subscription: Subscription,
    /// The frames that each session has yet to deliver, and when the next one arrives if it is awaited.
    sessions: BTreeMap<usize, (Frames, Option<u64>)>,
    reader: Option<Reader>,
    resumed_from: Option<Cursor>,
    /// Until when the application does not read.
    paused_until_ms: u64,
}

#[derive(Default)]
struct Subscription {
    history: VecDeque<Entry>,
    live: LiveQueue,
    /// When the live queue began to receive messages.
    attached_ms: Option<u64>,
    is_live: bool,
    arrivals: Cut,
}

impl Run {
    pub(crate) fn start(mesh: &Mesh, history: History) -> Self {
        let resumed_from = if let History::From(cursor) = &history { Some(cursor.clone()) } else { None };
        let options = Options::new(NodeId::from_bytes([0; 32]), Channels::One(channel()), mesh.wall_ms());
        let mut subscription = Subscription::default();
        let machine = CatchUp::with_history(
            time(mesh.now_ms),
            options,
            history,
            &mut Lent { mesh, subscription: &mut subscription },
        );
        Self {
            machine,
            subscription,
            sessions: BTreeMap::new(),
            reader: None,
            resumed_from,
            paused_until_ms: 0,
        }
    }

    pub(crate) fn deliver_live(&mut self, logged: &LoggedBatch) {
        let subscription = &mut self.subscription;
        subscription.arrivals.entry(logged.stream.clone()).or_insert(logged.batch.first().previous());
        if subscription.attached_ms.is_some() {
            subscription.live.admit(logged.clone());
        }
    }

    pub(crate) const fn pause_until(&mut self, until_ms: u64) {
        self.paused_until_ms = until_ms;
    }

    /// Lets the application read and catch-up work, until both wait. Returns when to call again.
    pub(crate) fn advance(&mut self, mesh: &mut Mesh, oracle: &mut Oracle) -> u64 {
        for _ in 0..10_000 {
            while let Some(output) = self.machine.poll_output() {
                self.execute(mesh, output);
            }
            if mesh.now_ms >= self.paused_until_ms {
                self.read(mesh, oracle);
            }
            match self.next_input(mesh) {
                Some(input) => self.handle(mesh, input),
                None => {
                    let frames = self.sessions.values().filter_map(|(_, due_ms)| *due_ms);
                    let deadline = self.machine.poll_timeout().map(|at| at.as_nanos().div_ceil(1_000_000));
                    let times = frames.chain(deadline).chain([self.paused_until_ms]);
                    return times.filter(|at| *at > mesh.now_ms).min().unwrap_or(u64::MAX);
                }
            }
        }
        oracle.fail("catch-up is in a busy loop".to_owned());
        u64::MAX
    }

    pub(crate) fn handle(&mut self, mesh: &Mesh, input: Input) {
        self.machine.handle(
            time(mesh.now_ms),
            input,
            &mut Lent { mesh, subscription: &mut self.subscription },
        );
    }

    /// Returns the cursor that the application would save now.
    pub(crate) fn cursor(&self) -> Option<Cursor> {
        self.reader.as_ref().map(|reader| reader.cursor().clone()).or_else(|| self.resumed_from.clone())
    }

    fn next_input(&mut self, mesh: &Mesh) -> Option<Input> {
        for (session, (frames, due_ms)) in &mut self.sessions {
            if due_ms.take_if(|due_ms| *due_ms <= mesh.now_ms).is_some() {
                let reply = frames.pop_front().map_or(Err(Failure::Unavailable), |(_, reply)| reply);
                return Some(Input::Replied { session: *session, reply });
            }
        }
        let subscription = &mut self.subscription;
        let queued = if subscription.is_live { subscription.live.len() } else { subscription.history.len() };
        let is_ready = match self.machine.poll_wait() {
            Some(Wait::Cut) => return Some(Input::Cut(mesh.positions.clone())),
            Some(Wait::Mesh) => mesh.is_connected,
            Some(Wait::Room) => queued < CAPACITY,
            Some(Wait::Hole) => subscription.live.take_due(),
            other => other.is_some(),
        };
        if is_ready {
            return self.machine.poll_wait().map(Input::Ready);
        }
        self.machine.poll_timeout().is_some_and(|at| at <= time(mesh.now_ms)).then_some(Input::Timeout)
    }

    fn execute(&mut self, mesh: &mut Mesh, output: Output) {
        match output {
            Output::Ask { session, source, request } => {
                self.sessions.insert(session, (mesh.answer(source, request), None));
                self.execute(mesh, Output::Receive(session));
            }
            Output::Receive(session) => {
                let (frames, due_ms) = self.sessions.get_mut(&session).expect("an open session");
                *due_ms = Some(mesh.now_ms + frames.front().expect("no frame is awaited after the last").0);
            }
            Output::CloseSessions | Output::EndTurn => self.sessions.clear(),
            Output::Start(reader, last_value) => {
                self.put(Entry::Start(reader));
                self.execute(mesh, Output::Deliver(Vec::from_iter(last_value)));
            }
            Output::Deliver(items) => {
                for item in items {
                    self.deliver(item);
                }
            }
            Output::Report(_) => self.put(Entry::Report),
            Output::Checkpoint(checkpoint) => self.put(Entry::Checkpoint(checkpoint)),
            Output::GoLive(checkpoint) => {
                self.put(Entry::EndOfHistory);
                self.subscription.is_live = true;
                if let Some(checkpoint) = checkpoint {
                    self.put(Entry::Checkpoint(checkpoint));
                }
            }
            _ => {}
        }
    }

    fn deliver(&mut self, item: Item) {
        match item {
            Item::Messages { logged, first, last, .. } => {
                let is_history = !self.subscription.is_live;
                for (sequence, _) in
                    logged.batch.messages().filter(|(sequence, _)| (first..=last).contains(sequence))
                {
                    self.put(Entry::Message { logged: logged.clone(), sequence, is_history });
                }
            }
            Item::Value { logged, sequence, .. } => self.put(Entry::Value { logged, sequence }),
            Item::Gap { stream, first, last, .. } => self.put(Entry::Gap { stream, first, last }),
            other => unreachable!("the model does not know {other:?}"),
        }
    }

    fn put(&mut self, entry: Entry) {
        if self.subscription.is_live {
            self.subscription.live.pass(entry);
        } else {
            self.subscription.history.push_back(entry);
        }
    }

    /// Reads all entries as a subscription does, whose cursor drops what the live queue repeats of the history.
    fn read(&mut self, mesh: &Mesh, oracle: &mut Oracle) {
        let Subscription { history, live, is_live, .. } = &mut self.subscription;
        while let Some(entry) = history.pop_front().or_else(|| if *is_live { live.pop() } else { None }) {
            match (entry, &mut self.reader) {
                (Entry::Start(reader), _) => self.reader = Some(*reader),
                (Entry::Value { logged, sequence }, _) => oracle.on_value(&logged, sequence),
                (Entry::Report, _) => oracle.on_report(),
                (Entry::EndOfHistory, _) => oracle.on_end_of_history(),
                (Entry::Checkpoint(checkpoint), Some(reader)) => checkpoint.apply(reader),
                (Entry::Message { logged, sequence, is_history }, Some(reader)) => {
                    let StreamId { origin, epoch, .. } = logged.stream;
                    if reader.read(origin, epoch, sequence, logged.batch.published_ms()) || is_history {
                        oracle.on_message(&logged, sequence);
                    }
                }
                (Entry::Gap { stream, first, last }, Some(reader)) => {
                    if reader.skip(stream.origin, stream.epoch, last) {
                        oracle.on_gap(&stream, first..=last, mesh.expired(&stream));
                    }
                }
                (_, None) => oracle.fail("an item precedes the first cursor".to_owned()),
            }
        }
    }
}

const fn time(ms: u64) -> Time {
    Time::from_nanos(ms * 1_000_000)
}

/// What the driver lends to the machine for one call. Signatures, rights and resumed values are not modelled.
struct Lent<'a> {
    mesh: &'a Mesh,
    subscription: &'a mut Subscription,
}

impl Env for Lent<'_> {
    fn wall_ms(&self) -> u64 {
        self.mesh.wall_ms()
    }

    fn archives(&self) -> Vec<Archive> {
        self.mesh.members.iter().filter_map(|member| member.as_archive()).collect()
    }

    fn sources(&self, _: &BTreeSet<NodeId>) -> Vec<Candidate> {
        self.mesh.members.iter().filter_map(|member| member.as_candidate()).collect()
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.sources(&BTreeSet::new()).iter().any(|candidate| candidate.source.member == Some(node))
    }

    fn may_read(&self, _: &ChannelName) -> bool {
        true
    }

    fn others_wait(&self) -> bool {
        self.mesh.is_contended
    }

    fn positions(&self) -> Cut {
        self.mesh.positions.clone()
    }

    fn last_before_join(&self, _: &StreamId) -> Sequence {
        Sequence::ZERO
    }

    fn verify(&mut self, _: Source, _: &LoggedBatch) -> Result<Checked, Failure> {
        Ok(Checked::default())
    }

    fn retain(&mut self, _: &LoggedBatch) {}

    fn retain_value(&mut self, _: &LoggedBatch, _: &Checked) {}

    fn arrivals(&self) -> Cut {
        self.subscription.arrivals.clone()
    }

    fn has_arrived(&self, stream: &StreamId) -> bool {
        self.subscription.arrivals.contains_key(stream)
    }

    fn lacks_value(&self, _: &LoggedBatch) -> bool {
        false
    }

    fn may_have_newer_value(&self, _: &LoggedBatch) -> bool {
        false
    }

    fn reset_queue(&mut self) {
        self.subscription.live = LiveQueue::default();
        self.subscription.attached_ms = None;
    }

    fn attach(&mut self, replayed: BTreeSet<StreamId>, _: u64, _: Option<u64>) -> Cut {
        let mut ends = self.positions();
        ends.retain(|stream, _| replayed.contains(stream));
        self.subscription.live.end_history_at(ends);
        self.subscription.attached_ms = Some(self.mesh.now_ms);
        self.positions()
    }

    fn apply_backpressure(&mut self) {}

    fn has_overflowed(&self) -> bool {
        self.subscription.live.len() > CAPACITY
    }

    fn age(&self) -> Duration {
        match self.subscription.attached_ms {
            Some(attached_ms) if self.subscription.is_live => {
                Duration::from_millis(self.mesh.now_ms - attached_ms)
            }
            _ => Duration::ZERO,
        }
    }

    fn set_parks(&mut self, parks: bool) {
        assert!(parks, "the member table always has archives");
    }

    fn park(&mut self, stream: &StreamId, read: Sequence, through: Sequence) -> bool {
        self.subscription.live.park(stream, read, through)
    }

    fn release(&mut self, read: &dyn Fn(&StreamId) -> Option<Sequence>) {
        self.subscription.live.release(read);
    }

    fn has_holes(&self) -> bool {
        self.subscription.live.has_holes()
    }

    fn standing(&mut self, _: &Cut) -> Standing {
        self.subscription.live.standing()
    }

    fn take_over(&mut self, positions: Vec<(StreamId, Sequence)>, _: u64) {
        for (stream, position) in positions {
            self.subscription.live.take_over(stream, position);
        }
    }
}
