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
    /// The channels that were fetched since these disruptions. The lock is fair, so writers keep their order.
    synced: Mutex<(Disruptions, Vec<Channels>)>,
}

impl ValueClock {
    pub(crate) fn new() -> Self {
        Self { joined: Instant::now(), synced: Mutex::default() }
    }

    /// Takes a bounded time, and nothing if the channel is synced. Cancel safe.
    pub(crate) async fn sync(&self, host: &Arc<Host>, channel: &ChannelName) -> Result<(), Left> {
        let (since, synced) = &mut *self.synced.lock().await;
        if *since == *host.disruptions.borrow() && synced.iter().any(|synced| synced.contains(channel)) {
            return Ok(());
        }
        let _ = timeout_at(self.joined + JOIN_WAIT, host.settled()).await;
        if host.is_online() {
            let _ = timeout(ANSWER_WAIT, host.settled()).await;
        }
        let disruptions = *host.disruptions.borrow();
        if std::mem::replace(since, disruptions) != disruptions {
            synced.clear();
        }
        let channels =
            if synced.len() < CHANNELS_MAX { Channels::One(channel.clone()) } else { Channels::All };
        let window = Window::Since(host.core()?.value_stamp(channel, &[]));
        Box::pin(fetch(host, ReplayQuery { window, ..ReplayQuery::new(channels.clone()) })).await;
        synced.push(channels);
        Ok(())
    }
}

async fn fetch(host: &Arc<Host>, query: ReplayQuery) {
    let mut sources = Source::archives(host, &host.archives(), &query.channels);
    sources.retain(|source| source.member.is_none() || host.is_online());
    let main = if sources.is_empty() { Tier::Memory } else { Tier::Archive };
    let is_custodian = |node: &_| host.with(|core, _| core.is_custodian_neighbor(*node)) == Ok(true);
    let neighbors = host.neighbors().into_iter().filter(is_custodian).take(NEIGHBORS_MAX);
    sources.extend(neighbors.map(|node| Source { member: Some(node), tier: Tier::Memory }));
    let mut tasks = JoinSet::new();
    for source in sources {
        let (host, query) = (host.clone(), query.clone());
        tasks.spawn(async move { learn(&host, source, query).await.is_ok() && source.tier == main });
    }
    let mut limit = Instant::now() + ANSWER_WAIT;
    while let Ok(Some(result)) = timeout_at(limit, tasks.join_next()).await {
        if matches!(result, Ok(true)) {
            limit = limit.min(Instant::now() + GRACE);
        }
    }
}
