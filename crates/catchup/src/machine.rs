//! [`CatchUp`], which routes each input to the subscription's history or to its follower.

use std::fmt;

use peerchannel_mesh::{History, Time};
use peerchannel_wire::{ChannelName, Channels, Cursor};

use crate::context::{Context, Freshness, Stage};
use crate::env::{Cut, Env};
use crate::follow::Follower;
use crate::history::Replay;
use crate::io::{Input, Options, Output, Wait};
use crate::latest::Latest;
use crate::outputs::Outputs;
use crate::plan::Planner;
use crate::search::SETTLE;

/// The catch-up of one subscription. The [crate's documentation](crate) says how to drive it.
pub struct CatchUp {
    phase: Phase,
    options: Options,
    planner: Planner,
    latest: Latest,
    outputs: Outputs,
    stage: Stage,
    freshness: Freshness,
}

/// ```text
///                 ┌─────────────── the live queue overflowed, or a source had less than it listed ──┐
///                 ▼                                                                                 │
///  History:   attach ─► survey ─► plan ─► latest values ─► cursor ─► read up to the cut ────────────┤
///                 ▲        │ an archive has several pages                                           │ all read
///                 └─ backlog ◄┘                                                                     │ or parked
///                 ┌──────────────────────────────────── go live ◄───────────────────────────────────┘
///                 ▼
///  Following:   idle ─ a hole, a disruption, a timer ─► survey ─► plan ─► read ─► release ─► values ─► checkpoint ─┐
///                 ▲                                                                                                │
///                 └───────────────────────── sooner while a hole or an archive is open ◄───────────────────────────┘
/// ```
enum Phase {
    History(Box<Replay>),
    Following(Follower),
}

impl CatchUp {
    /// Starts to read a history.
    pub fn with_history(now: Time, options: Options, history: History, env: &mut dyn Env) -> Self {
        let latest = Latest::of(&history, options.resumes_latest);
        let planner = Planner::new(name_of(&options.channels), history, options.began_ms, options.silent());
        Self::begin(Phase::History(Box::default()), options, planner, latest, Freshness::Unknown)
            .started(now, env)
    }

    /// Follows a running subscription that got its history elsewhere. `cursor` is the position at the end of it.
    pub fn after_history(now: Time, options: Options, cursor: Cursor, env: &mut dyn Env) -> Self {
        let planner = Planner::new(cursor.channel.clone(), History::From(cursor), options.began_ms, None);
        Self::begin(
            Phase::Following(Follower::new(true)),
            options,
            planner,
            Latest::default(),
            Freshness::Current,
        )
        .started(now, env)
    }

    /// Follows a running subscription that requested no history.
    pub fn without_history(now: Time, options: Options, env: &mut dyn Env) -> Self {
        env.set_parks(env.archives().iter().any(|archive| archive.may_store(&options.channels)));
        // A new subscription has missed nothing yet.
        let is_new = env.age() < SETTLE;
        let freshness = if is_new { Freshness::Current } else { Freshness::Unknown };
        let start = if is_new { env.positions() } else { Cut::new() };
        let planner = Planner::live(name_of(&Channels::All), options.began_ms, start);
        Self::begin(Phase::Following(Follower::new(false)), options, planner, Latest::default(), freshness)
            .started(now, env)
    }

    /// Handles an input. `now` must not decrease.
    pub fn handle(&mut self, now: Time, input: Input, env: &mut dyn Env) {
        match input {
            Input::Reconnected => self.freshness = self.freshness.max(Freshness::Reconnected),
            Input::Disrupted => self.freshness = self.freshness.max(Freshness::Disrupted),
            _ if !self.outputs.accept(now, &input) => return,
            _ => {}
        }
        let (phase, mut cx) = self.split(now, env);
        match (&mut *phase, input) {
            (Phase::History(_), Input::Reconnected | Input::Disrupted) => {}
            (Phase::Following(follower), Input::Reconnected | Input::Disrupted) => {
                follower.on_disruption(&mut cx);
            }
            (Phase::Following(follower), input) => follower.handle(&mut cx, input),
            (Phase::History(replay), input) => {
                replay.handle(&mut cx, input);
                if *cx.stage == Stage::Live {
                    // A new subscription to latest values need not wait indefinitely for an archive, because it
                    // lists the values again when the archive returns.
                    let mut follower = Follower::new(!cx.latest.is_new());
                    follower.start(&mut cx);
                    *phase = Phase::Following(follower);
                }
            }
        }
    }

    /// Returns the next action to execute.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop()
    }

    /// Returns the condition that catch-up waits for.
    #[must_use]
    pub const fn poll_wait(&self) -> Option<Wait> {
        self.outputs.wait()
    }

    /// Returns when [`Input::Timeout`] is due.
    #[must_use]
    pub const fn poll_timeout(&self) -> Option<Time> {
        self.outputs.deadline()
    }

    fn begin(phase: Phase, options: Options, planner: Planner, latest: Latest, freshness: Freshness) -> Self {
        let stage = if matches!(phase, Phase::History(_)) { Stage::Unstarted } else { Stage::Live };
        Self { phase, options, planner, latest, outputs: Outputs::default(), stage, freshness }
    }

    fn started(mut self, now: Time, env: &mut dyn Env) -> Self {
        let (phase, mut cx) = self.split(now, env);
        match phase {
            Phase::History(_) => Replay::start(&mut cx),
            Phase::Following(follower) => follower.start(&mut cx),
        }
        self
    }

    fn split<'a>(&'a mut self, now: Time, env: &'a mut dyn Env) -> (&'a mut Phase, Context<'a>) {
        let Self { phase, options, planner, latest, outputs, stage, freshness } = self;
        (phase, Context { now, env, options, planner, latest, outputs, stage, freshness })
    }
}

impl fmt::Debug for CatchUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CatchUp").field("stage", &self.stage).finish_non_exhaustive()
    }
}

/// Returns the subscribed channel name or pattern, in the form in which a cursor stores it.
fn name_of(channels: &Channels) -> ChannelName {
    match channels {
        Channels::One(name) => name.clone(),
        Channels::Matching(pattern) => pattern.as_name().clone(),
        Channels::All => ChannelName::new("#").expect("a valid name"),
    }
}
