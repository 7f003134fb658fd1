//! Starts what subscriptions need beside live delivery: a [`Replay`] of their history, and a [`Follower`] where
//! there are archives. The core gathers a history only if a replay cannot; see [`Driver::replays`].

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock, Weak};

use peerchannel_mesh::{History, IncompleteReason, Past, PastItem, Reader};
use peerchannel_wire::Channels;
use peerchannel_wire::limits::CURSOR_STREAMS_MAX;
use tokio::sync::oneshot;

use super::Driver;
use super::command::Begun;
use super::replay::{Began, Follower, Replay, report};
use crate::dispatch::{Beginning, Inlet, PreludeSender, Queued as _, prelude};
use crate::types::{Gap, Incoming, Message};

/// Those that wait, by the core's numbers. The application makes them more, nobody else.
#[derive(Debug, Default)]
pub(super) struct Beginnings(HashMap<u64, Waiting>);

#[derive(Debug)]
struct Waiting {
    began: Began,
    // Unused unless it becomes a replay.
    output: PreludeSender<Incoming>,
    beginning: Beginning<Incoming>,
    inlet: Weak<Inlet>,
    start: Arc<OnceLock<Reader>>,
    reports: Vec<Incoming>,
    // Set while it waits for the member table.
    past: Option<Past>,
}

impl Beginnings {
    /// The history with this number will begin with a report that it is incomplete.
    pub(super) fn incomplete(&mut self, token: u64, reason: IncompleteReason) {
        if let Some(waiting) = self.0.get_mut(&token) {
            waiting.reports.push(report(&waiting.began.channels, reason));
        }
    }
}

impl Driver {
    /// The subscription hears what is delivered from here on, and the core gathers what was
    /// before: in one step, so that nothing is between the two.
    pub(super) fn begin_history(
        &mut self,
        channels: Channels,
        largest: usize,
        lossless: bool,
        (history, resumes_latest): (History, bool),
        reply: oneshot::Sender<Begun>,
    ) {
        let name = match &channels {
            Channels::One(name) => name.clone(),
            Channels::Matching(pattern) => pattern.as_name().clone(),
            Channels::All => return,
        };
        let arrivals = Arc::default();
        let (beginning, inlet, receiver) = self.registry.messages_after(&channels, largest, &arrivals);
        if lossless {
            self.registry.make_lossless(&receiver);
        }
        if history != History::Last(0) {
            beginning.set_fallback(report(&channels, IncompleteReason::HistoryUnanswered));
        }
        let ((output, prelude), start) = (prelude(largest), Arc::default());
        let began = Began {
            channels,
            name,
            history,
            resumes_latest,
            wall_ms: self.registry.clock().now_ms(),
            arrivals,
        };
        let waiting = Waiting {
            began,
            output,
            beginning,
            inlet,
            start: Arc::clone(&start),
            reports: Vec::new(),
            past: None,
        };
        if !self.replays(&waiting.began) {
            let (Began { name, history, .. }, most) = (&waiting.began, self.registry.history_bytes());
            let token = self.core.with(|core, now| core.history(now, name, history.clone(), most));
            self.beginnings.0.insert(token, waiting);
        } else {
            self.replay(waiting);
        }
        // A caller that no longer waits does not want it: its end of the queue is gone then.
        let _ = reply.send(Begun { prelude, receiver, start });
    }

    /// Whether a history is replayed. Otherwise the core gathers it from the neighbors, which also works with
    /// release 0.1.0, and asks nobody for a history without messages.
    fn replays(&self, Began { channels, history, .. }: &Began) -> bool {
        let host = self.durable.host();
        let needs_replay = matches!(history, History::From(cursor)
            if cursor.positions.len() > CURSOR_STREAMS_MAX || cursor.relies_on_archive());
        if needs_replay || channels.name().is_none() || host.knows_archive(&Channels::All) {
            return true;
        }
        *history != History::Last(0)
            && host.knows_members()
            && !self.core.with(|core, _| core.has_legacy_member())
    }

    /// Gives every subscription a follower, once the mesh has an archive.
    pub(super) fn follow_archives(&mut self) {
        let (host, turns) = (self.durable.host().clone(), self.durable.replay_turns().clone());
        if host.knows_archive(&Channels::All) {
            for inlet in self.registry.take_unfollowed() {
                self.spawn_background(Follower::from_now(host.clone(), turns.clone(), inlet).run());
            }
        }
    }

    /// Takes from the core the histories that can be replayed by now.
    pub(super) fn replay_waiting_histories(&mut self) {
        for (token, waiting) in std::mem::take(&mut self.beginnings.0) {
            if !self.replays(&waiting.began) {
                self.beginnings.0.insert(token, waiting);
                continue;
            }
            self.core.with(|core, _| core.cancel_history(token));
            self.replay(waiting);
        }
    }

    fn replay(&mut self, waiting: Waiting) {
        let replay = Replay::new(
            self.durable.host().clone(),
            self.durable.replay_turns().clone(),
            waiting.began,
            waiting.output,
            waiting.beginning,
        );
        self.spawn_background(replay.run());
    }

    /// Whether somebody is known to publish under another spelling of the name.
    fn is_spelled_otherwise(&self, Began { channels, name, .. }: &Began) -> bool {
        self.core.with(|core, _| core.positions(channels).any(|position| position.stream.channel != *name))
    }

    /// The members are known: tells the histories that waited for that.
    pub(super) fn tell_held_histories(&mut self) {
        let waiting = self.beginnings.0.iter_mut();
        let held: Vec<_> =
            waiting.filter_map(|(token, waiting)| Some((*token, waiting.past.take()?))).collect();
        for (token, past) in held {
            self.tell_history(token, past);
        }
    }

    pub(super) fn tell_history(&mut self, token: u64, past: Past) {
        if self.durable.host().knows_archive(&Channels::All) {
            self.replay_waiting_histories();
        }
        let Some(mut waiting) = self.beginnings.0.remove(&token) else { return };
        // The answer may overtake the member table, which has the publishers' names and the archives. The core awaits
        // it for a bounded time.
        let is_nameless = |item: &PastItem| matches!(item, PastItem::Message(delivery) if self.core.name_of(delivery.stream.origin).is_none());
        let may_replay = waiting.began.history != History::Last(0)
            && !self.core.with(|core, _| core.has_legacy_neighbor());
        if !self.readiness.borrow().members_known && (may_replay || past.items.iter().any(is_nameless)) {
            self.beginnings.0.insert(token, Waiting { past: Some(past), ..waiting });
            return;
        }
        // The core has gathered one spelling of the name. Only a replay has the others.
        if matches!(waiting.began.channels, Channels::Matching(_)) {
            if !self.core.with(|core, _| core.has_legacy_neighbor()) {
                return self.replay(waiting);
            }
            if self.is_spelled_otherwise(&waiting.began) && waiting.began.history != History::Last(0) {
                waiting.reports.push(report(&waiting.began.channels, IncompleteReason::HistoryUnanswered));
            }
        }
        let Waiting { began, beginning, inlet, start, reports, .. } = waiting;
        let items: Vec<Incoming> = past
            .items
            .into_iter()
            .map(|item| match item {
                PastItem::Message(delivery) => {
                    let name = self.name_of(delivery.stream.origin);
                    Incoming::Message(Message { history: true, ..Message::new(delivery, name) })
                }
                PastItem::Gap { stream, first, last, reason, hearsay } => {
                    let name = self.name_of(stream.origin);
                    Incoming::Gap(Gap {
                        history: true,
                        hearsay,
                        ..Gap::new(stream, name, first, last, reason)
                    })
                }
            })
            .collect();
        // A wide cursor can only be resumed by a replay, which release 0.1.0 does not serve.
        let is_narrow = self.core.with(|core, _| core.has_legacy_member());
        let mut reader =
            if is_narrow { Reader::new(past.read) } else { Reader::wide(past.read, &BTreeMap::new()) };
        // Before the first item is there to be read.
        let _ = start.set(reader.clone());
        let has_cursor = !is_narrow && began.history != History::Latest && !began.resumes_latest;
        if let Some(inlet) = inlet.upgrade().filter(|inlet| has_cursor && self.registry.claim(inlet)) {
            items.iter().for_each(|item| _ = item.read(&mut reader));
            let (host, turns) = (self.durable.host().clone(), self.durable.replay_turns().clone());
            self.spawn_background(
                Follower::after_gathered(host, turns, inlet, reader.cursor().clone()).run(),
            );
        }
        beginning.begin_with(reports.into_iter().chain(items));
    }
}
