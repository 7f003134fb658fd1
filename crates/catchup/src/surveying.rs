//! The step that surveys the sources for a subscription, within one turn.

use std::collections::BTreeSet;

use peerchannel_mesh::IncompleteReason;

use crate::context::{Context, Stage};
use crate::env::Cut;
use crate::eviction;
use crate::inquiry::Inquiry;
use crate::io::{Input, Output, Wait};
use crate::ledger::RightsReview;
use crate::question::Recall;
use crate::survey::Survey;

pub(crate) struct Surveying {
    recall: Recall,
    known: Cut,
    /// `None` until the turn is granted.
    inquiry: Option<Box<Inquiry>>,
}

impl Surveying {
    /// `known` holds further streams to ask the archives about, each with its last sequence.
    pub(crate) const fn new(cx: &mut Context<'_>, recall: Recall, known: Cut) -> Self {
        cx.outputs.wait_for(Wait::Turn);
        Self { recall, known, inquiry: None }
    }

    /// Returns the survey once it is complete.
    pub(crate) fn handle(&mut self, cx: &mut Context<'_>, mut input: Input) -> Option<Survey> {
        loop {
            let inquiry =
                self.inquiry.get_or_insert_with(|| Box::new(inquire(cx, &self.recall, &self.known)));
            let mut survey = inquiry.handle(cx.now, input, Some(cx.planner), cx.outputs)?;
            let listed = survey.streams.len();
            survey.streams.retain(|stream, _| cx.env.may_read(&stream.channel));
            if survey.streams.len() < listed {
                cx.planner.note_unreadable(cx.env.read_rights());
            }
            cx.planner.review(&survey, cx.env.wall_ms());
            if cx.planner.window() == inquiry.question().query.window {
                cx.outputs.end_turn();
                if *cx.stage == Stage::Unstarted && cx.planner.has_lost_archives(&survey) {
                    cx.outputs.report(IncompleteReason::ArchiveReplaced);
                }
                if cx.planner.is_open() {
                    cx.outputs.push(Output::Evicted(eviction::reaches_into(cx.planner.window(), &survey)));
                }
                cx.latest.note_survey(&survey, *cx.stage != Stage::Unstarted);
                return Some(survey);
            }
            // The first reading of an archive's clock has moved the cursor's start time.
            self.inquiry = None;
            input = Input::Ready(Wait::Turn);
        }
    }
}

fn inquire(cx: &mut Context<'_>, recall: &Recall, known: &Cut) -> Inquiry {
    if cx.planner.review_rights(cx.env.read_rights()) == RightsReview::MayHaveSkipped {
        cx.outputs.report(IncompleteReason::RightsChanged);
    }
    let age_ms = cx.age_ms();
    cx.planner.redate(cx.env.wall_ms(), age_ms);
    let mut question = cx.planner.question(&cx.options.channels, recall.clone(), age_ms);
    if *cx.stage != Stage::Live
        && let Some(grace) = cx.options.grace
    {
        question.grace = grace;
    }
    let sources = match recall {
        Recall::All(publishers) => cx.env.sources(publishers),
        Recall::Nothing | Recall::Recent(_) => cx.env.sources(&BTreeSet::new()),
    };
    Inquiry::new(question, sources, cx.env.archives(), known.clone())
}
