//! The loop that monitors a mesh and produces one update per second for all open dashboard pages.

use std::sync::Arc;

use peerchannel::{Incoming, Left, Mesh};
use serde::Serialize;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::clock::unix_ms;
use crate::groups::GroupList;
use crate::journal::{Event, Journal};
use crate::mqtt::Listener;
use crate::poll::INTERVAL;
use crate::roster::RosterList;
use crate::survey::Survey;
use crate::topology::Topology;
use crate::traffic::{Preview, Summary, Traffic};

/// One complete update for the dashboard's web page. Its `events` and `messages` may repeat entries of
/// earlier updates.
#[derive(Debug)]
pub(crate) struct Update {
    time: u64,
    pub(crate) topology: Topology,
    roster: RosterList,
    traffic: Summary,
    events: Vec<Event>,
    messages: Vec<Preview>,
}

/// The ids of the last event and the last message that were sent to one browser page.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    event: u64,
    message: u64,
}

impl Update {
    /// Serializes the update as JSON, omitting the events and messages that the page has already received.
    pub(crate) fn json_after(
        &self,
        seen: &mut Seen,
        groups: &GroupList,
        mqtt: &[Listener],
        demo: bool,
    ) -> serde_json::Result<String> {
        #[derive(Serialize)]
        struct Json<'a> {
            time: u64,
            demo: bool,
            topology: &'a Topology,
            roster: &'a RosterList,
            groups: &'a GroupList,
            mqtt: &'a [Listener],
            #[serde(flatten)]
            traffic: &'a Summary,
            events: &'a [Event],
            messages: &'a [Preview],
        }
        let events = &self.events[self.events.partition_point(|event| event.id <= seen.event)..];
        let messages = &self.messages[self.messages.partition_point(|message| message.id <= seen.message)..];
        seen.event = events.last().map_or(seen.event, |event| event.id);
        seen.message = messages.last().map_or(seen.message, |message| message.id);
        let Self { time, ref topology, ref roster, ref traffic, .. } = *self;
        serde_json::to_string(&Json { time, demo, topology, roster, groups, mqtt, traffic, events, messages })
    }
}

/// Sends page updates to `updates` until the node leaves the mesh. The first update is sent immediately.
/// `dismissals` receives the keys of absent archives that the user has dismissed.
pub(crate) async fn monitor(
    mesh: Mesh,
    updates: watch::Sender<Option<Arc<Update>>>,
    mut dismissals: mpsc::Receiver<String>,
) -> Result<(), Left> {
    let (mut events, mut messages) = (mesh.events(), mesh.subscribe_all());
    let mut journal = Journal::new(&mesh.members().await?);
    let (mut survey, mut traffic) = (Survey::new(mesh.clone()), Traffic::new(Instant::now()));
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            // A flood of messages must not delay the updates.
            biased;
            _ = ticks.tick() => {
                let (topology, now) = (survey.refresh().await?, Instant::now());
                journal.topology(now, &topology);
                let summary = traffic.end_interval(now);
                let (events, messages) = (journal.events(), traffic.tail());
                let roster = RosterList::new(mesh.roster().await);
                let update = Update { time: unix_ms(), topology, roster, traffic: summary, events, messages };
                updates.send_replace(Some(Arc::new(update)));
            }
            Some(key) = dismissals.recv() => survey.dismiss_archive(&key),
            event = events.next() => journal.mesh_event(Instant::now(), &event.ok_or(Left)?),
            incoming = messages.next() => match incoming.ok_or(Left)? {
                Incoming::Message(message) => traffic.message(message),
                Incoming::Gap(gap) => {
                    traffic.gap(&gap);
                    journal.loss(Some(gap.from), format!("{}: {gap}", gap.channel));
                }
                Incoming::Lagged(missed) => traffic.lagged(missed),
                other => journal.loss(None, other.to_string()),
            },
        }
        // Subscriptions that always have an item never yield by themselves.
        tokio::task::coop::consume_budget().await;
    }
}

#[cfg(test)]
mod tests;
