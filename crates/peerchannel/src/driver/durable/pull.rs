//! Fills this node's archive from the memory of members: after downtime, and when a publisher asks.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use peerchannel_wire::{NodeId, ReplayQuery, Tier};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::Instrument as _;

use super::sync::{Fetch, PAUSE, RETRY};
use super::writer::Writer;
use crate::driver::host::Host;
use crate::driver::replay::Source;

/// For so long after messages were missed, each neighbor is asked once.
const NEIGHBORS_FOR: Duration = Duration::from_secs(30);

/// How often one of them is asked if it fails.
const ATTEMPTS_MAX: u32 = 3;

/// Most publishers that wait to be pulled from. The others ask again.
const PULLS_MAX: usize = 1024;

/// Most publishers that are pulled from at once, so that a silent one holds up no other.
const FETCHES_MAX: usize = 8;

/// Why an archive should look for messages now.
#[derive(Default)]
pub(super) struct Demands {
    missed: watch::Sender<()>,
    pulls: Mutex<VecDeque<(NodeId, Vec<NodeId>)>>,
    pulled: Notify,
}

impl Demands {
    /// Messages have passed that the store did not get.
    pub(super) fn note_missed(&self) {
        self.missed.send_replace(());
    }

    pub(super) fn missed(&self) -> watch::Receiver<()> {
        self.missed.subscribe()
    }

    /// A member waits for messages that this archive lacks: its own, and those that it offers of other origins.
    pub(super) fn pull_from(&self, member: NodeId, offered: Vec<NodeId>) {
        let mut pulls = self.pulls.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, waiting)) = pulls.iter_mut().find(|(other, _)| *other == member) {
            *waiting = offered;
        } else if pulls.len() < PULLS_MAX {
            pulls.push_back((member, offered));
        }
        self.pulled.notify_one();
    }

    fn take_pull(&self) -> Option<(NodeId, Vec<NodeId>)> {
        self.pulls.lock().unwrap_or_else(PoisonError::into_inner).pop_front()
    }
}

/// Fetches what only memory has: after downtime or a failure of the store, and when a publisher asks.
pub(super) async fn from_memory(host: Arc<Host>, writer: Arc<Writer>, demands: Arc<Demands>) {
    let (mut peers, mut missed) = (host.peers.clone(), demands.missed());
    // Members by `Some`, and this node by `None`.
    let (mut asked, mut running, mut until) = (HashMap::<_, u32>::new(), HashSet::new(), None);
    let mut tasks = JoinSet::new();
    while host.settled().await.is_ok() {
        // One at a time, because they hold much the same.
        let is_due = Instant::now() < *until.get_or_insert_with(|| Instant::now() + NEIGHBORS_FOR)
            && !running.iter().any(|(_, publisher): &(_, Option<NodeId>)| publisher.is_none());
        let members = [None].into_iter().chain(host.neighbors().into_iter().map(Some));
        let attempts = |member: &Option<NodeId>| asked.get(member).copied().unwrap_or(0);
        let next = members.filter(|member| is_due && attempts(member) < ATTEMPTS_MAX).min_by_key(attempts);
        if let Some(member) = next {
            *asked.entry(member).or_default() += 1;
        }
        let room = FETCHES_MAX.saturating_sub(tasks.len());
        let pulls = std::iter::from_fn(|| demands.take_pull())
            .take(room)
            .map(|(publisher, offered)| ((Some(publisher), Some(publisher)), offered));
        for (job @ (member, publisher), offered) in pulls
            .chain(next.map(|member| ((member, None), Vec::new())))
            .filter(|(job, _)| running.insert(*job))
        {
            let (host, writer) = (host.clone(), writer.clone());
            tasks.spawn(
                async move {
                    let fetch =
                        Fetch { host: &host, writer: &writer, source: Source { member, tier: Tier::Memory } };
                    // The runs of an outbox, the earliest first.
                    for publisher in offered.into_iter().map(Some).chain([publisher]) {
                        for channels in writer.store().rules().channels() {
                            let query = ReplayQuery { publisher, ..ReplayQuery::new(channels.clone()) };
                            if fetch.everything(query).await.is_none() {
                                sleep(RETRY).await;
                                return (job, false);
                            }
                        }
                    }
                    sleep(PAUSE).await;
                    (job, true)
                }
                .in_current_span(),
            );
        }
        tokio::select! {
            Some(Ok((job, is_done))) = tasks.join_next() => {
                running.remove(&job);
                if let ((member, None), true) = (job, is_done) {
                    asked.entry(member).and_modify(|attempts| *attempts = ATTEMPTS_MAX);
                }
            }
            _ = peers.changed() => {}
            () = demands.pulled.notified() => {}
            _ = missed.changed() => (asked, until) = (HashMap::new(), None),
        }
    }
}
