//! The state that all steps of one subscription's catch-up share.

use std::time::Duration;

use peerchannel_mesh::{IncompleteReason, Time};

use crate::checkpoint::Checkpoint;
use crate::draft::{CursorAdditions, Draft};
use crate::env::{Cut, Env, Standing};
use crate::io::{Item, Options, Output};
use crate::latest::Latest;
use crate::outputs::Outputs;
use crate::plan::Planner;
use crate::survey::Survey;
use crate::time::millis;

/// How far the subscription has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It has no cursor yet.
    Unstarted,
    History,
    Live,
}

/// What has happened to live delivery since the sources were last asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Freshness {
    Current,
    Disrupted,
    Reconnected,
    /// The sources were not asked, or their answers were incomplete.
    Unknown,
}

/// What a step borrows while it handles one input.
pub(crate) struct Context<'a> {
    pub(crate) now: Time,
    pub(crate) env: &'a mut dyn Env,
    pub(crate) options: &'a Options,
    pub(crate) planner: &'a mut Planner,
    pub(crate) latest: &'a mut Latest,
    pub(crate) outputs: &'a mut Outputs,
    pub(crate) stage: &'a mut Stage,
    pub(crate) freshness: &'a mut Freshness,
}

impl Context<'_> {
    pub(crate) fn wake_in(&mut self, delay: Duration) {
        self.outputs.wake_at(self.now + delay);
    }

    /// Drafts a plan for the history. See [`Planner::draft`].
    pub(crate) fn draft(&self, survey: &mut Survey, cut: &Cut, arrivals: &Cut) -> Draft {
        let mut draft = self.planner.draft(survey, cut, arrivals);
        draft.skip_unwanted(|channel| self.env.wants_history(channel));
        draft
    }

    /// Sends the stream positions in `additions` to the subscription. The first call sends them as its
    /// starting cursor, together with `last_value`. Later calls send them as a cursor update.
    pub(crate) fn start(&mut self, additions: &CursorAdditions, last_value: Option<Item>) {
        if *self.stage == Stage::Unstarted {
            *self.stage = Stage::History;
            self.outputs.push(Output::Start(Box::new(self.planner.reader(additions)), last_value));
        } else {
            self.outputs.push(Output::Checkpoint(self.planner.named(additions)));
        }
    }

    /// Stops waiting for the absent archive that `draft` has doubts about, and reports that.
    pub(crate) fn give_up(&mut self, draft: &Draft) {
        self.planner.give_up(draft);
        self.outputs.rearm(IncompleteReason::ArchiveReplaced);
        self.outputs.report(IncompleteReason::ArchiveReplaced);
    }

    /// Returns a cursor update if all planned messages are read, and gives the gate the positions that it drops.
    pub(crate) fn checkpoint(&mut self) -> Option<Checkpoint> {
        let (checkpoint, dropped) =
            self.planner.checkpoint(self.env.wall_ms(), |node| self.env.is_alive(node))?;
        self.env.take_over(dropped, self.planner.horizon_ms());
        Some(checkpoint)
    }

    /// Advances the read positions to those that live delivery has reached.
    pub(crate) fn follow_live(&mut self, cut: &Cut) -> Standing {
        self.planner.note_history(cut, |stream| self.env.last_before_join(stream));
        let standing = self.env.standing(cut);
        self.planner.follow(&standing);
        standing
    }

    /// Resumes the parked streams whose holes are filled.
    pub(crate) fn release(&mut self) {
        self.env.release(&|stream| self.planner.position(stream));
    }

    /// Returns whether the subscription has relied on an archive, or any archive may store its channels.
    pub(crate) fn is_archived(&self) -> bool {
        self.planner.relies_on_archive()
            || self.env.archives().iter().any(|archive| archive.may_store(&self.options.channels))
    }

    pub(crate) fn has_holes(&self) -> bool {
        self.env.has_holes() || self.planner.unfinished().next().is_some()
    }

    pub(crate) fn age_ms(&self) -> u64 {
        millis(self.env.age())
    }
}
