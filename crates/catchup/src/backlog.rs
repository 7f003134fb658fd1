//! The step of a history that reads archives whose stream listings span several replies (*pages*).
//!
//! It reads the streams of one page before it requests the next, until every listing has ended. No live queue is open
//! meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::context::Context;
use crate::doubts::{Doubts, RETRY_DELAYS};
use crate::draft::Draft;
use crate::env::Cut;
use crate::io::{Input, Output};
use crate::latest::value_sources;
use crate::question::Recall;
use crate::read::{Missing, Outcome, Pass};
use crate::stalls::Stalls;
use crate::survey::Survey;
use crate::surveying::Surveying;

pub(crate) struct Backlog {
    state: State,
    missing: Missing,
    stalls: Stalls,
    /// Whether the current pass only finishes the previous one, so that a checkpoint can follow.
    is_finishing: bool,
}

/// ```text
///  Pausing ─► Surveying ─► Reading ─► done
///     ▲ ◄────────┘ doubts, holes │ more pages
///     └──────────────────────────┘
/// ```
enum State {
    Pausing(Recall),
    Surveying { surveying: Surveying, is_thorough: bool },
    Reading { pass: Box<Pass>, has_more: bool },
}

impl Backlog {
    pub(crate) fn new(cx: &mut Context<'_>, missing: Missing) -> Self {
        Self::in_state(pause(cx, Duration::ZERO, Recall::Nothing), missing)
    }

    /// Reads a listing of this node's own archive that has only one page.
    pub(crate) fn of_one_page(cx: &mut Context<'_>, mut survey: Survey) -> Self {
        let draft = cx.draft(&mut survey, &Cut::new(), &cx.env.arrivals());
        let pass = read(cx, &survey, draft, Missing::Stop);
        Self::in_state(State::Reading { pass: Box::new(pass), has_more: false }, Missing::Stop)
    }

    fn in_state(state: State, missing: Missing) -> Self {
        Self { state, missing, stalls: Stalls::default(), is_finishing: false }
    }

    /// Returns `Some` once the backlog is read.
    pub(crate) fn handle(&mut self, cx: &mut Context<'_>, input: Input, doubts: &mut Doubts) -> Option<()> {
        self.state = match &mut self.state {
            State::Pausing(recall) => State::Surveying {
                is_thorough: *recall != Recall::Nothing,
                surveying: Surveying::new(cx, recall.clone(), Cut::new()),
            },
            State::Surveying { surveying, is_thorough } => {
                let is_thorough = *is_thorough;
                let survey = surveying.handle(cx, input)?;
                self.plan(cx, survey, is_thorough, doubts)
            }
            State::Reading { pass, has_more } => {
                let is_last = !*has_more || doubts.is_blocking;
                let outcome = pass.handle(cx, input)?;
                self.end_pass(cx, outcome);
                if is_last {
                    return Some(());
                }
                pause(cx, Duration::ZERO, Recall::Nothing)
            }
        };
        None
    }

    fn plan(
        &self,
        cx: &mut Context<'_>,
        mut survey: Survey,
        is_thorough: bool,
        doubts: &mut Doubts,
    ) -> State {
        survey.clip(|stream| cx.planner.is_pending(stream));
        if self.is_finishing {
            cx.planner.limit_to_unfinished(&mut survey);
        }
        let mut draft = cx.draft(&mut survey, &Cut::new(), &Cut::new());
        if let Some(delay) = doubts.resolve(cx, &draft) {
            return pause(cx, delay, Recall::Nothing);
        }
        if !is_thorough && self.missing != Missing::Stop && !draft.unavailable().is_empty() {
            let delay = if draft.holes().is_empty() { Duration::ZERO } else { RETRY_DELAYS[0] };
            return pause(cx, delay, Recall::All(draft.unavailable()));
        }
        doubts.is_blocking = !draft.advances();
        let mut overdue = BTreeSet::new();
        if self.is_finishing {
            // Such a pass cannot read a predecessor, so no stream times out in it.
            draft.repeat_page();
        } else {
            overdue = self.stalls.overdue();
        }
        let has_more = survey.more_since_ms().is_some() || self.is_finishing;
        let missing =
            if self.missing == Missing::Retry && !overdue.is_empty() { Missing::Gap } else { self.missing };
        let overdue = (has_more || missing == Missing::Gap).then_some(overdue);
        State::Reading { pass: Box::new(read(cx, &survey, draft, missing).in_backlog(overdue)), has_more }
    }

    fn end_pass(&mut self, cx: &mut Context<'_>, outcome: Outcome) {
        cx.latest.forget_read(cx.planner);
        if let Some((checkpoint, _)) = cx.planner.checkpoint(cx.env.wall_ms(), |node| cx.env.is_alive(node)) {
            cx.outputs.push(Output::Checkpoint(checkpoint));
        }
        if !self.is_finishing {
            self.stalls.count_pass(cx.planner.unfinished().map(|(stream, ..)| stream));
        }
        self.is_finishing = outcome.needs_lookup && !self.is_finishing;
    }
}

fn pause(cx: &mut Context<'_>, delay: Duration, recall: Recall) -> State {
    cx.wake_in(delay);
    State::Pausing(recall)
}

fn read(cx: &mut Context<'_>, survey: &Survey, draft: Draft, missing: Missing) -> Pass {
    if survey.is_archived() {
        cx.planner.rely_on_archive();
    }

    let (parts, additions) = cx.planner.adopt(draft, &Cut::new());
    let value_sources = cx.latest.is_resumed().then(|| value_sources(survey));
    Pass::new(cx, survey, parts, missing).begin_with(cx, additions, value_sources)
}
