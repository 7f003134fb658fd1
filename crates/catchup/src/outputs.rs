//! The outputs that the driver has yet to take, and what catch-up waits for.

use std::collections::{BTreeSet, VecDeque};

use peerchannel_mesh::{IncompleteReason, Time};
use peerchannel_wire::ReplayRequest;

use crate::env::Source;
use crate::io::{Input, Item, Output, Wait};

#[derive(Debug, Default)]
pub(crate) struct Outputs {
    queue: VecDeque<Output>,
    wait: Option<Wait>,
    deadline: Option<Time>,
    /// The sessions whose next frame is awaited.
    receiving: BTreeSet<usize>,
    reported: Vec<IncompleteReason>,
    /// Whether a report was made since the subscription last had room.
    has_pending_report: bool,
    steps: u64,
    unanswered: u64,
}

impl Outputs {
    /// Returns whether `input` is awaited. If so, it ends the wait and cancels the deadline.
    pub(crate) fn accept(&mut self, now: Time, input: &Input) -> bool {
        let is_awaited = match input {
            Input::Timeout => self.deadline.is_some_and(|deadline| deadline <= now),
            Input::Ready(wait) => self.wait == Some(*wait) && *wait != Wait::Cut,
            Input::Cut(_) => self.wait == Some(Wait::Cut),
            Input::Replied { session, .. } => self.receiving.remove(session),
            Input::Reconnected | Input::Disrupted => false,
        };
        if is_awaited {
            self.has_pending_report &= !matches!(input, Input::Ready(Wait::Room));
            self.wait = None;
            self.deadline = None;
        }
        is_awaited
    }

    pub(crate) const fn wait_for(&mut self, wait: Wait) {
        self.wait = Some(wait);
    }

    pub(crate) const fn cancel_wait(&mut self) {
        self.wait = None;
    }

    pub(crate) const fn wake_at(&mut self, deadline: Time) {
        self.deadline = Some(deadline);
    }

    pub(crate) fn ask(&mut self, session: usize, source: Source, request: ReplayRequest) {
        self.receiving.insert(session);
        self.push(Output::Ask { session, source, request });
    }

    pub(crate) fn receive(&mut self, session: usize) {
        self.receiving.insert(session);
        self.push(Output::Receive(session));
    }

    pub(crate) fn close_sessions(&mut self) {
        self.receiving.clear();
        self.push(Output::CloseSessions);
    }

    pub(crate) fn end_turn(&mut self) {
        self.receiving.clear();
        self.push(Output::EndTurn);
    }

    /// Delivers items, and counts that as a step even if there are none.
    pub(crate) fn deliver(&mut self, items: Vec<Item>) {
        self.steps += 1;
        if !items.is_empty() {
            self.push(Output::Deliver(items));
        }
    }

    /// Notifies the subscription that it may be missing messages, unless `reason` was already reported.
    pub(crate) fn report(&mut self, reason: IncompleteReason) {
        if reason == IncompleteReason::HistoryUnanswered {
            self.unanswered += 1;
            self.push(Output::Recovered(false));
        }
        if !self.reported.contains(&reason) {
            self.reported.push(reason);
            self.has_pending_report = true;
            self.push(Output::Report(reason));
        }
    }

    /// Makes the next [`report`](Self::report) of `reason` notify the subscription again.
    pub(crate) fn rearm(&mut self, reason: IncompleteReason) {
        self.reported.retain(|other| *other != reason);
    }

    pub(crate) fn push(&mut self, output: Output) {
        self.queue.push_back(output);
    }

    pub(crate) fn pop(&mut self) -> Option<Output> {
        self.queue.pop_front()
    }

    pub(crate) const fn wait(&self) -> Option<Wait> {
        self.wait
    }

    pub(crate) const fn deadline(&self) -> Option<Time> {
        self.deadline
    }

    pub(crate) const fn has_pending_report(&self) -> bool {
        self.has_pending_report
    }

    /// Returns the number of deliveries. Callers compare two results to detect progress.
    pub(crate) const fn steps(&self) -> u64 {
        self.steps
    }

    /// Returns how many times a source was found missing, including those times that were not reported again.
    pub(crate) const fn unanswered(&self) -> u64 {
        self.unanswered
    }
}
