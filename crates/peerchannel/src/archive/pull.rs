//! The task that fills this node's archive with messages that members still hold in memory. It fetches after
//! the archive was down, and when a publisher asks it to.

use std::sync::Arc;

use peerchannel_catchup::Source;
use peerchannel_runtime::time::{Instant, sleep};
use peerchannel_wire::{NodeId, ReplayQuery};
use tokio::task::JoinSet;
use tracing::Instrument as _;

use super::demands::Demands;
use super::pull_plan::{Pull, PullPlan};
use super::sync::{Fetch, RETRY, ROUND_INTERVAL_MIN};
use super::writer::Writer;
use crate::host::Host;

/// Fetches messages from members' memory after downtime or a store failure, and at a publisher's request.
pub(super) async fn from_memory(host: Arc<Host>, writer: Arc<Writer>, demands: Arc<Demands>) {
    let mut peers = host.watches().peers();
    let mut missed = demands.missed();
    let mut plan = PullPlan::default();
    let mut tasks = JoinSet::new();
    while host.can_replay().await.is_ok() {
        let waiting: Vec<_> = std::iter::from_fn(|| demands.take_pull()).take(plan.room()).collect();
        let sweep =
            plan.start_sweep(Instant::now(), &host.members().neighbors()).map(|pull| (pull, Vec::new()));
        let start = |(publisher, offered)| Some((plan.start_publisher(publisher)?, offered));
        for (pull, offered) in waiting.into_iter().filter_map(start).chain(sweep) {
            let host = host.clone();
            let writer = writer.clone();
            let task = async move {
                let drops = writer.drops();
                let is_complete = fetch(&host, &writer, pull, offered).await.is_some();
                if is_complete && pull == Pull::Sweep(None) {
                    writer.note_repaired(drops);
                    host.registry().request_catch_up();
                }
                sleep(if is_complete { ROUND_INTERVAL_MIN } else { RETRY }).await;
                (pull, is_complete)
            };
            tasks.spawn(task.in_current_span());
        }
        tokio::select! {
            Some(Ok((pull, is_complete))) = tasks.join_next() => {
                if is_complete { plan.on_completed(pull) } else { plan.on_failed(pull) }
            }
            _ = peers.changed() => {}
            () = demands.pulled() => {}
            _ = missed.changed() => plan.on_missed(),
        }
    }
}

/// Copies messages from one member's memory to the store. Returns `None` on failure.
///
/// `offered` lists the node ids that the publisher used in earlier runs, oldest first. Their messages are
/// copied first.
async fn fetch(host: &Arc<Host>, writer: &Arc<Writer>, pull: Pull, offered: Vec<NodeId>) -> Option<()> {
    let (member, publisher) = match pull {
        Pull::Sweep(member) => (member, None),
        Pull::Publisher(publisher) => (Some(publisher), Some(publisher)),
    };
    let fetch = Fetch { host, writer, source: Source::memory(member), monitor: None };
    for publisher in offered.into_iter().map(Some).chain([publisher]) {
        for channels in writer.store().rules().channels() {
            fetch.everything(ReplayQuery { publisher, ..ReplayQuery::new(channels.clone()) }).await?;
        }
    }
    Some(())
}
