//! Fetches the values that are ahead of this node's clock before it writes a key.
//!
//! The core stamps a value later than the one that it knows. A node that has just connected knows none, so
//! without this a write from a fast clock would beat all later ones. Afterwards values arrive live.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_wire::{ChannelName, Channels, ReplayQuery, Tier, Window};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::source::Source;
use super::values::learn;
use crate::driver::host::{Disruptions, Host};
use crate::types::Left;

/// How long after its join a node waits for the mesh before it writes by its own clock: LAN discovery takes up
/// to two seconds.
const JOIN_WAIT: Duration = Duration::from_secs(3);

/// How long the sources may take, and how much longer the others once one has answered (guesses).
const ANSWER_WAIT: Duration = Duration::from_secs(3);
const GRACE: Duration = Duration::from_millis(500);

/// Channels that are fetched one by one. A writer of more fetches all at once.
const CHANNELS_MAX: usize = 8;

/// Neighbors that are asked beside the archives.
const NEIGHBORS_MAX: usize = 2;

pub(crate) struct ValueClock {
    joined: Instant,
    /// The lock is fair, so writers keep their order.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The channels that were asked for since these disruptions.
    since: Disruptions,
    asked: Vec<Channels>,
    /// Outlives a cancelled call, so that a retry does not start over.
    fetch: Option<Fetch>,
}

struct Fetch {
    /// Each tells whether a source of the best tier has answered.
    tasks: JoinSet<bool>,
    limit: Instant,
}

impl ValueClock {
    pub(crate) fn new() -> Self {
        Self { joined: Instant::now(), state: Mutex::default() }
    }

    /// Takes a bounded time, and none if the channel is synced. Cancel safe.
    pub(crate) async fn sync(&self, host: &Arc<Host>, channel: &ChannelName) -> Result<(), Left> {
        let mut state = self.state.lock().await;
        state.finish_fetch().await;
        if state.since == *host.disruptions.borrow()
            && state.asked.iter().any(|asked| asked.contains(channel))
        {
            return Ok(());
        }
        let _ = timeout_at(self.joined + JOIN_WAIT, host.settled()).await;
        if host.is_online() {
            let _ = timeout(ANSWER_WAIT, host.settled()).await;
        }
        let disruptions = *host.disruptions.borrow();
        if std::mem::replace(&mut state.since, disruptions) != disruptions {
            state.asked.clear();
        }
        let channels =
            if state.asked.len() < CHANNELS_MAX { Channels::One(channel.clone()) } else { Channels::All };
        let window = Window::Since(host.core()?.value_stamp(channel, &[]));
        state.fetch = Some(Fetch::start(host, &ReplayQuery { window, ..ReplayQuery::new(channels.clone()) }));
        state.asked.push(channels);
        state.finish_fetch().await;
        Ok(())
    }
}

impl State {
    async fn finish_fetch(&mut self) {
        while let Some(Fetch { tasks, limit }) = &mut self.fetch {
            match timeout_at(*limit, tasks.join_next()).await {
                Ok(Some(Ok(true))) => *limit = (Instant::now() + GRACE).min(*limit),
                Ok(Some(_)) => {}
                Ok(None) | Err(_) => self.fetch = None,
            }
        }
    }
}

impl Fetch {
    fn start(host: &Arc<Host>, query: &ReplayQuery) -> Self {
        let mut sources = Source::archives(host, &host.archives(), &query.channels);
        sources.retain(|source| source.member.is_none() || host.is_online());
        let best = if sources.is_empty() { Tier::Memory } else { Tier::Archive };
        let is_custodian = |node: &_| host.with(|core, _| core.is_custodian_neighbor(*node)) == Ok(true);
        let neighbors = host.neighbors().into_iter().filter(is_custodian).take(NEIGHBORS_MAX);
        sources.extend(neighbors.map(|node| Source { member: Some(node), tier: Tier::Memory }));
        let ask = |source: Source| {
            let (host, query) = (host.clone(), query.clone());
            async move { learn(&host, source, query).await.is_ok() && source.tier == best }
        };
        Self { tasks: sources.into_iter().map(ask).collect(), limit: Instant::now() + ANSWER_WAIT }
    }
}
