//! Outages that hit all members together, and the check that a crash during one is still reported.

use std::collections::BTreeSet;
use std::time::Duration;

use chacha20::ChaCha8Rng;
use peerchannel::{MemberStatus, Mesh, MeshEvent, NodeId};
use rand::RngExt;
use tokio::time::{Instant, advance, sleep};

use super::world::{World, ms};

/// Time within which all members report a crash, counted from the end of the outage
/// (docs/reference/feature-guarantees.md).
const REPORTED_WITHIN: Duration = Duration::from_secs(13);

/// The same time if a member saves power, and may not have noticed the outage.
const LOW_POWER_REPORTED_WITHIN: Duration = Duration::from_secs(37);

/// Maximum wait for the members to know each other. It covers a low-power node's queries of its resolver.
const FORMED_WITHIN: Duration = Duration::from_secs(750);

/// The shortest outage that every member notices and takes for a reason to check its links.
const NOTICED: Duration = Duration::from_secs(7);

/// An event that hits all members at once.
#[derive(Debug, Clone, Copy)]
pub(super) enum Outage {
    /// The host stops all processes, and their clocks keep running.
    Pause(Duration),
    /// The wall clock jumps forward, and the links survive. Each node checks them as it does after an address
    /// change, which nodes on a simulated socket cannot observe.
    ClockJump(Duration),
    /// The applications suspend their nodes.
    Suspension(Duration),
}

impl Outage {
    /// Returns an outage of the host, which needs no help from the applications.
    pub(super) fn of_host(rng: &mut ChaCha8Rng) -> Self {
        let lasts = ms(rng.random_range(2000..20_000));
        if rng.random() { Self::Pause(lasts) } else { Self::ClockJump(lasts.max(NOTICED)) }
    }

    fn any(rng: &mut ChaCha8Rng) -> Self {
        if rng.random_bool(0.25) {
            Self::Suspension(ms(rng.random_range(0..20_000)))
        } else {
            Self::of_host(rng)
        }
    }

    /// Runs the outage to its end. Only a suspension is limited to `members`.
    pub(super) async fn inject(self, world: &World, members: &[Mesh]) {
        tracing::info!(outage = ?self, "outage");
        match self {
            Self::Pause(lasts) => advance(lasts).await,
            Self::ClockJump(by) => world.step_clock(by),
            Self::Suspension(lasts) => {
                for member in members {
                    member.suspend().await.unwrap();
                }
                sleep(lasts).await;
                for member in members {
                    member.resume().await.unwrap();
                }
            }
        }
    }
}

/// Crashes `victim` shortly before an outage of the `survivors`. Fails unless all of them report it in time,
/// and report nobody else.
pub(super) async fn check_crash(
    world: &World,
    rng: &mut ChaCha8Rng,
    victim: Mesh,
    survivors: &[Mesh],
) -> Result<(), String> {
    let dead = victim.node_id();
    let living: BTreeSet<NodeId> = survivors.iter().map(Mesh::node_id).collect();
    let is_formed = |alive: &BTreeSet<NodeId>| alive.contains(&dead) && alive.is_superset(&living);
    if !wait_all(survivors, FORMED_WITHIN, is_formed).await {
        return Err("the members do not know each other".to_owned());
    }
    // Links form a little later than member tables.
    sleep(ms(2000)).await;
    for survivor in survivors {
        // The first subscription also yields all earlier events.
        drop(survivor.events());
    }
    let events: Vec<_> = survivors.iter().map(Mesh::events).collect();

    tracing::info!(%dead, "crash");
    world.kill(victim);
    let delay = ms(rng.random_range(0..7000));
    sleep(delay).await;
    let outage = Outage::any(rng);
    outage.inject(world, survivors).await;

    let may_miss_outage = world.has_low_power_hosts() && matches!(outage, Outage::Pause(by) if by < NOTICED);
    let limit = if may_miss_outage { LOW_POWER_REPORTED_WITHIN } else { REPORTED_WITHIN };
    if !wait_all(survivors, limit, |alive| !alive.contains(&dead)).await {
        return Err(format!("a crash {delay:?} before {outage:?} was not reported within {limit:?}"));
    }
    for mut events in events {
        while let Some(event) = events.try_next() {
            if matches!(&event, MeshEvent::MemberDown { node, .. } if living.contains(node)) {
                return Err(format!("a healthy member was reported after {outage:?}: {event}"));
            }
        }
    }
    Ok(())
}

/// Waits until `holds` for the members that each of `nodes` lists as alive. Returns `false` after `limit`.
async fn wait_all(nodes: &[Mesh], limit: Duration, holds: impl Fn(&BTreeSet<NodeId>) -> bool) -> bool {
    let deadline = Instant::now() + limit;
    for node in nodes {
        while !holds(&alive(node).await) {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(ms(250)).await;
        }
    }
    true
}

async fn alive(node: &Mesh) -> BTreeSet<NodeId> {
    let members = node.members().await.unwrap();
    members.iter().filter(|member| member.status == MemberStatus::Alive).map(|member| member.node).collect()
}
