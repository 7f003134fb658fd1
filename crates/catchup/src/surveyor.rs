//! [`Surveyor`], which finds out what the sources hold without reading anything.

use peerchannel_mesh::Time;
use peerchannel_wire::ReplayQuery;

use crate::env::{Archive, Candidate, Cut};
use crate::inquiry::Inquiry;
use crate::io::{Input, Output};
use crate::outputs::Outputs;
use crate::question::Question;
use crate::survey::Survey;

/// Lists the streams of all sources once. It is driven like a [`CatchUp`](crate::CatchUp), but needs no turn and
/// has outputs only for sessions.
#[derive(Debug)]
pub struct Surveyor {
    inquiry: Inquiry,
    outputs: Outputs,
}

impl Surveyor {
    /// Prepares a survey. `sources` and `archives` are as in [`Env`](crate::Env).
    #[must_use]
    pub fn new(query: ReplayQuery, sources: Vec<Candidate>, archives: Vec<Archive>) -> Self {
        let mut outputs = Outputs::default();
        outputs.wake_at(Time::ZERO);
        Self { inquiry: Inquiry::new(Question::of_everything(query), sources, archives, Cut::new()), outputs }
    }

    /// Handles an input, and returns the survey once it is complete.
    pub fn handle(&mut self, now: Time, input: Input) -> Option<Survey> {
        if !self.outputs.accept(now, &input) {
            return None;
        }
        self.inquiry.handle(now, input, None, &mut self.outputs)
    }

    /// Returns the next action to execute.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop()
    }

    /// Returns when [`Input::Timeout`] is due.
    #[must_use]
    pub const fn poll_timeout(&self) -> Option<Time> {
        self.outputs.deadline()
    }
}
