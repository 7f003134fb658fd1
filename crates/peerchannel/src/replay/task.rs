//! The task that drives one subscription's [`CatchUp`].

use std::future::pending;
use std::sync::Arc;

use peerchannel_catchup::{CatchUp, Env, Input, Options, Output, Wait};
use peerchannel_mesh::{History, Time};
use peerchannel_runtime::time::sleep_until;
use peerchannel_wire::Cursor;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::sessions::Sessions;
use super::subscriber::{HistorySink, Subscriber};
use super::verify::Verifier;
use crate::dispatch::{Inlet, Yielded};
use crate::host::{Disruptions, Host, Task};
use crate::platform::Clock;
use crate::types::Left;

/// Maximum number of this node's subscriptions that have sessions with other members open at once. Each opens at
/// most two sessions per member.
const TURNS_MAX: usize = 4;

/// Creates the catch-up tasks of one mesh. Each runs until its subscription ends.
pub(crate) struct Replays {
    host: Arc<Host>,
    turns: Arc<Semaphore>,
}

impl Replays {
    pub(crate) fn new(host: Arc<Host>) -> Self {
        Self { host, turns: Arc::new(Semaphore::new(TURNS_MAX)) }
    }

    /// Returns the task that replays a history, and then follows the subscription.
    pub(crate) fn with_history(&self, mut options: Options, mut history: History, sink: HistorySink) -> Task {
        let yielded = match &mut history {
            History::From(cursor) if options.resumes_latest => {
                Some(Yielded::new(cursor.take_value_dates(), u64::MAX))
            }
            _ => None,
        };
        let subscriber =
            Subscriber::with_history(self.host.clone(), self.turns.clone(), &options, sink, yielded);
        options.echo |= self.host.config().echo;
        self.task(subscriber, |now, env| CatchUp::with_history(now, options, history, env))
    }

    /// Returns the task that follows a running subscription. `cursor` is the end of the history that the core has
    /// gathered for it, if it requested any.
    pub(crate) fn follow(&self, inlet: Arc<Inlet>, cursor: Option<Cursor>) -> Task {
        let mut options = Options::new(self.host.info().node(), inlet.channels().clone(), inlet.began_ms());
        options.echo = self.host.config().echo || inlet.echoes();
        let subscriber = Subscriber::live(self.host.clone(), self.turns.clone(), inlet, cursor.is_some());
        self.task(subscriber, |now, env| match cursor {
            Some(cursor) => CatchUp::after_history(now, options, cursor, env),
            None => CatchUp::without_history(now, options, env),
        })
    }

    fn task(&self, mut subscriber: Subscriber, begin: impl FnOnce(Time, &mut dyn Env) -> CatchUp) -> Task {
        let clock = Clock::new();
        let mut disruptions = self.host.watches().disruptions().clone();
        let disruptions_passed = *disruptions.borrow_and_update();
        let driver = Driver {
            machine: begin(clock.now(), &mut subscriber),
            subscriber,
            sessions: Sessions::new(self.host.clone()),
            host: self.host.clone(),
            turns: self.turns.clone(),
            turn: None,
            clock,
            disruptions,
            disruptions_passed,
        };
        Box::pin(driver.run())
    }
}

struct Driver {
    machine: CatchUp,
    subscriber: Subscriber,
    sessions: Sessions,
    host: Arc<Host>,
    turns: Arc<Semaphore>,
    turn: Option<OwnedSemaphorePermit>,
    clock: Clock,
    disruptions: watch::Receiver<Disruptions>,
    /// The counters as of the last input that reported them.
    disruptions_passed: Disruptions,
}

impl Driver {
    async fn run(mut self) {
        if let Some(closed) = self.subscriber.history_closed() {
            tokio::select! {
                biased;
                result = self.run_until(Subscriber::is_live) => if result.is_err() { return },
                () = closed => return,
            }
        }
        let inlet = self.subscriber.inlet().clone();
        tokio::select! {
            biased;
            () = inlet.closed() => {}
            _ = self.run_until(|_| false) => {}
        }
    }

    async fn run_until(&mut self, is_done: fn(&Subscriber) -> bool) -> Result<(), Left> {
        loop {
            while let Some(output) = self.machine.poll_output() {
                self.execute(output).await;
                self.resend_reports().await;
            }
            if is_done(&self.subscriber) {
                return Ok(());
            }
            self.resend_reports().await;
            let input = self.next_input().await?;
            self.pass_disruptions();
            if let Some(input) = input {
                self.machine.handle(self.clock.now(), input, &mut self.subscriber);
            }
        }
    }

    /// Sending can wait for the application, which must not keep other subscriptions from their turn.
    async fn resend_reports(&mut self) {
        if self.turn.is_none() {
            self.subscriber.resend_reports().await;
        }
    }

    fn pass_disruptions(&mut self) {
        let current = *self.disruptions.borrow_and_update();
        let before = std::mem::replace(&mut self.disruptions_passed, current);
        if before != current {
            let input =
                if before.connects == current.connects { Input::Disrupted } else { Input::Reconnected };
            self.machine.handle(self.clock.now(), input, &mut self.subscriber);
        }
    }

    async fn execute(&mut self, output: Output) {
        match output {
            Output::Start(reader, last_value) => self.subscriber.start(*reader, last_value).await,
            Output::Deliver(items) => self.subscriber.deliver(items).await,
            Output::Report(reason) => self.subscriber.report(reason).await,
            Output::Checkpoint(checkpoint) => self.subscriber.checkpoint(checkpoint).await,
            Output::GoLive(checkpoint) => self.subscriber.go_live(checkpoint).await,
            Output::Recovered(has_recovered) => self.subscriber.inlet().set_recovered(has_recovered),
            Output::Evicted(is_evicted) => self.subscriber.set_evicted(is_evicted),
            Output::CloseSessions => {
                self.sessions.execute(output);
                // Only a survey does this. The records that one source then supplies serve the whole pass, because
                // another source may lack them.
                *self.subscriber.verifier() =
                    Verifier::for_history(&self.host, self.subscriber.inlet().channels());
            }
            Output::EndTurn => {
                self.sessions.execute(output);
                self.turn = None;
            }
            output => self.sessions.execute(output),
        }
    }

    /// Waits for the next input. Returns `None` for a disruption, which interrupts no wait other than that for a hole:
    /// a restarted wait would lose its place in the queue for a turn.
    async fn next_input(&mut self) -> Result<Option<Input>, Left> {
        let is_idle = self.machine.poll_wait() == Some(Wait::Hole);
        let is_interruptible = is_idle || self.machine.poll_wait().is_none();
        if is_idle {
            *self.subscriber.verifier() = Verifier::default();
        }
        let timeout = async {
            match self.machine.poll_timeout() {
                Some(deadline) => sleep_until(self.clock.instant(deadline)).await,
                None => pending().await,
            }
        };
        let ready = async {
            let Some(wait) = self.machine.poll_wait() else { return pending().await };
            let channels = self.subscriber.inlet().channels();
            match wait {
                Wait::Mesh => {
                    self.host.can_replay().await?;
                    self.host.selected(channels).await?;
                }
                // The semaphore is never closed.
                Wait::Turn => self.turn = self.turns.clone().acquire_owned().await.ok(),
                Wait::Room => self.subscriber.room().await,
                Wait::Hole => self.subscriber.inlet().due().await,
                Wait::Cut => return self.host.delivered(channels).await.map(Input::Cut),
                other => debug_assert!(false, "{other:?} is not awaited"),
            }
            Ok(Input::Ready(wait))
        };
        tokio::select! {
            biased;
            changed = self.disruptions.changed(), if is_interruptible => changed.map(|()| None).map_err(|_| Left),
            Some(frame) = self.sessions.next() => Ok(Some(self.sessions.accept(frame, self.subscriber.verifier()))),
            input = ready => input.map(Some),
            () = timeout => Ok(Some(Input::Timeout)),
        }
    }
}
