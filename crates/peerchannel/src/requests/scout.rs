//! The task that finds the free workers of one channel. It runs while the channel has requests.
//!
//! Probes carry no payload and run concurrently, so a member that is slow or unreachable delays no request.
//! The task also has the timer that skips waiting requests whose futures are not polled.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_runtime::time::{Instant, sleep_until};
use peerchannel_wire::{Epoch, MemberStatus, NodeId};
use rand::seq::SliceRandom as _;
use tokio::task::JoinSet;

use super::roster::{Demand, Probe};
use super::workers::{State, Workers};
use crate::net::exchange::{Availability, Lane, Unserved};
use crate::types::MemberInfo;

/// Interval between reads of the member table while a request waits. The table is local.
const WAITING_INTERVAL: Duration = Duration::from_millis(50);

/// Interval between searches for further workers while no request waits (a guess).
const RELAXED_INTERVAL: Duration = Duration::from_millis(500);

/// Probes members until the channel has had no request for an interval, or the mesh is left.
pub(super) async fn run(workers: Arc<Workers>) {
    let mut probes = JoinSet::new();
    loop {
        let Ok(members) = workers.sessions.members().await else { return };
        let (candidates, refreshed) = (candidates(&members), Instant::now());
        workers.with(|state| state.roster.set_members(&candidates));
        let mut demand = workers.with(|state| state.demand());
        start_probes(&workers, demand, &mut probes);
        loop {
            let interval = if demand == Demand::Waiting { WAITING_INTERVAL } else { RELAXED_INTERVAL };
            let stall = workers.with(|state| state.stall_deadline());
            tokio::select! {
                biased;
                () = sleep_until(stall.unwrap_or(refreshed)), if stall.is_some() => workers.skip_stalled(),
                () = sleep_until(refreshed + interval) => break,
                Some(_) = probes.join_next() => {}
                () = workers.demand.notified() => {}
            }
            demand = workers.with(|state| state.demand());
            if demand == Demand::Waiting {
                start_probes(&workers, demand, &mut probes);
            }
        }
        // Probes in progress may be slow to connect. Their results are useful to the next request.
        while !workers.with(State::take_use) {
            tokio::select! {
                ended = probes.join_next() => if ended.is_none() && workers.with(State::retire_scout) {
                    return;
                },
                () = workers.demand.notified() => {}
            }
        }
    }
}

fn start_probes(workers: &Arc<Workers>, demand: Demand, probes: &mut JoinSet<()>) {
    for (member, kind) in workers.with(|state| state.roster.start_probes(demand, Instant::now())) {
        let workers = workers.clone();
        probes.spawn(async move {
            let result = probe(&workers, member, kind).await;
            workers.update(|state| state.roster.probe_ended(member, &result, Instant::now()));
        });
    }
}

/// Returns the other members that are alive and not suspended. The order is random, so that requesters
/// prefer different workers.
fn candidates(members: &[MemberInfo]) -> Vec<(NodeId, Epoch)> {
    let is_active =
        |member: &&MemberInfo| member.status == MemberStatus::Alive && !member.suspended && !member.own;
    let mut active: Vec<_> =
        members.iter().filter(is_active).map(|member| (member.node, member.epoch)).collect();
    active.shuffle(&mut rand::rng());
    active
}

async fn probe(workers: &Workers, member: NodeId, kind: Probe) -> Result<Availability, Unserved> {
    let sessions = &workers.sessions;
    // If other channels use all watches of the member, a probe still finds it when it is free.
    if kind == Probe::Watch
        && let Some(turn) = sessions.prompt_turn(member, Lane::Watch).await
    {
        return sessions.lease(turn).await?.session().watch(&workers.channel).await;
    }
    let turn = sessions.turn(member, Lane::Probe).await;
    sessions.lease(turn).await?.session().probe(&workers.channel).await
}
