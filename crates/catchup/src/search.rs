//! The step of a catch-up round that finds out what live delivery has missed, and where it is.

use std::time::Duration;

use crate::context::Context;
use crate::draft::{Draft, Live};
use crate::env::{Cut, Standing};
use crate::io::{Input, Wait};
use crate::question::Recall;
use crate::survey::Survey;
use crate::surveying::Surveying;

/// How long catch-up lets the mesh settle. It lets one round handle a whole burst of reconnects, and gives a
/// missing message that is still in flight time to arrive.
pub(crate) const SETTLE: Duration = Duration::from_millis(500);

pub(crate) struct Search {
    state: State,
    depth: Depth,
    recall: Recall,
    cut: Cut,
    standing: Standing,
}

/// How thoroughly the sources are asked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    Archives,
    Members,
    MembersAfterSettling,
}

/// ```text
///  Cutting ─► Surveying ─┬──────────────────────────────────────────────┬─► a draft ─► done
///     ▲                  └─ an archive is ahead ─► Lagging(survey) ─────┘      │
///     └──────────────────────── messages are missing: deeper ◄─────────────────┘
/// ```
enum State {
    /// Waits for a cut, perhaps after a pause.
    Cutting,
    Surveying(Surveying),
    /// Pauses, and then waits for a newer cut.
    Lagging(Box<Survey>),
}

impl Search {
    pub(crate) fn new(cx: &mut Context<'_>) -> Box<Self> {
        cx.outputs.wait_for(Wait::Cut);
        Box::new(Self {
            state: State::Cutting,
            depth: Depth::Archives,
            recall: Recall::Nothing,
            cut: Cut::new(),
            standing: Standing::default(),
        })
    }

    /// Returns the last survey and the draft made from it, once the search has ended.
    pub(crate) fn handle(&mut self, cx: &mut Context<'_>, input: Input) -> Option<(Survey, Draft)> {
        match (&mut self.state, input) {
            (State::Surveying(surveying), input) => {
                let survey = surveying.handle(cx, input)?;
                if cx.has_holes() || survey.more_since_ms().is_some() || !is_ahead(cx, &survey) {
                    return self.draft(cx, survey);
                }
                // An archive is often a moment ahead of live delivery.
                cx.wake_in(SETTLE);
                self.state = State::Lagging(Box::new(survey));
            }
            (State::Cutting, Input::Cut(cut)) => {
                // Taken before the survey: a hole that opens during the survey is left to the next round.
                self.standing = cx.follow_live(&cut);
                self.cut = cut;
                self.state =
                    State::Surveying(Surveying::new(cx, self.recall.clone(), self.standing.holes.clone()));
            }
            (State::Lagging(survey), Input::Cut(cut)) => {
                let survey = std::mem::take(&mut **survey);
                cx.follow_live(&cut);
                self.cut = cut;
                return self.draft(cx, survey);
            }
            (State::Cutting | State::Lagging(_), _) => cx.outputs.wait_for(Wait::Cut),
        }
        None
    }

    fn draft(&mut self, cx: &mut Context<'_>, mut survey: Survey) -> Option<(Survey, Draft)> {
        cx.planner.fill_window(&survey);
        let live = Live {
            cut: &self.cut,
            standing: &self.standing,
            silent: cx.options.silent(),
            age_ms: cx.age_ms(),
        };
        let draft = cx.planner.missed(&mut survey, &live);
        let unavailable = draft.unavailable();
        if self.depth == Depth::Archives && !unavailable.is_empty() {
            self.depth = Depth::Members;
            cx.outputs.wait_for(Wait::Cut);
        } else if self.depth != Depth::MembersAfterSettling && !draft.holes().is_empty() {
            self.depth = Depth::MembersAfterSettling;
            cx.wake_in(SETTLE);
        } else {
            return Some((survey, draft));
        }
        self.recall = Recall::All(unavailable);
        self.state = State::Cutting;
        None
    }
}

/// Returns whether a source has messages that the subscription has not read.
fn is_ahead(cx: &Context<'_>, survey: &Survey) -> bool {
    survey
        .streams
        .iter()
        .any(|(stream, offers)| offers.iter().any(|offer| cx.planner.position(stream) < Some(offer.end())))
}
