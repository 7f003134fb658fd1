//! Collection of a [`Topology`]. This module selects the members to poll, and combines their diagnostics
//! reports.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerchannel::{Diagnostics, Left, LinkDiagnostics, MemberInfo, MemberStatus, Mesh, NodeId};
use tokio::time::{Instant, sleep};

use crate::inventory::Inventory;
use crate::poll::{INTERVAL, Poll};
use crate::readings::Readings;
use crate::topology::{Link, Member, MemberState, ReportState, Topology};

/// Maximum number of polled members. Each needs a connection, and a node allows 1,024 connections.
const MEMBERS_MAX: usize = 512;

/// Delay between the first requests to different members, so that their handshakes do not all compete for the
/// CPU.
const STAGGER: Duration = Duration::from_millis(10);

/// How long a departed member stays on the dashboard. A slow member also stays marked as slow for this long.
const LINGER: Duration = Duration::from_secs(5);

impl Topology {
    /// Collects a snapshot of the mesh's topology. Polls every member until it has reported twice, or until
    /// `timeout` expires. Two reports are needed to compute rates. Collecting takes a little over a second if
    /// all members answer.
    ///
    /// Before calling this, wait for [the member list](Mesh::wait_members). Cancel safe.
    ///
    /// # Errors
    /// [`Left`] if this node has left the mesh.
    pub async fn of(mesh: &Mesh, timeout: Duration) -> Result<Self, Left> {
        let (mut survey, began) = (Survey::new(mesh.clone()), Instant::now());
        let mut topology = survey.refresh().await?;
        while began.elapsed() < timeout {
            sleep(INTERVAL / 10).await;
            // Check before and after the refresh: it may add an unsettled member, or miss a report that
            // arrives during it.
            let was_settled = survey.is_settled();
            topology = survey.refresh().await?;
            if was_settled && survey.is_settled() {
                break;
            }
        }
        topology.members.retain(|member| !matches!(member.status, MemberState::Failed | MemberState::Left));
        Ok(topology)
    }
}

/// Polls the diagnostics of the displayed members, with one task per member.
pub(crate) struct Survey {
    mesh: Mesh,
    members: BTreeMap<NodeId, Watched>,
    inventory: Inventory,
}

struct Watched {
    info: MemberInfo,
    // `None` while the member is suspended or gone.
    poll: Option<Poll>,
    last_alive: Instant,
    slow: Option<(Instant, &'static str)>,
}

impl Survey {
    pub(crate) fn new(mesh: Mesh) -> Self {
        Self { mesh, members: BTreeMap::new(), inventory: Inventory::default() }
    }

    /// Syncs with the member table, and combines the reports received so far into a topology. Cancel safe.
    pub(crate) async fn refresh(&mut self) -> Result<Topology, Left> {
        let (table, size) = (self.mesh.members().await?, self.mesh.size().await?);
        let now = Instant::now();
        let archives = table.iter().filter(|member| member.archive).cloned().collect();
        let all_watched = self.follow(now, table);
        let readings: BTreeMap<NodeId, Readings> = self
            .members
            .iter()
            .filter_map(|(node, watched)| Some((*node, watched.poll.as_ref()?.readings())))
            .collect();
        self.inventory.update(now, archives, &readings, size);
        let Links { links, reported, congested_towards } = Links::combine(now, &readings);
        let member = |watched: &mut Watched| {
            let congested = congested_towards.contains(&watched.info.node);
            watched.member(now, readings.get(&watched.info.node), congested)
        };
        let mut topology = Topology {
            mesh: self.mesh.mesh_name().clone(),
            observer: self.mesh.node_id(),
            size: size.members,
            complete: size.complete && all_watched,
            partitions: 1,
            members: self.members.values_mut().map(member).collect(),
            links: links.into_values().collect(),
            archives: self.inventory.archives(),
        };
        topology.find_partitions(reported);
        Ok(topology)
    }

    pub(crate) fn dismiss_archive(&mut self, key: &str) {
        self.inventory.dismiss(key);
    }

    fn is_settled(&self) -> bool {
        self.members.values().filter_map(|watched| watched.poll.as_ref()).all(Poll::is_settled)
    }

    /// Starts and stops polling tasks to match the member table. Returns whether all live members fit within
    /// `MEMBERS_MAX`.
    fn follow(&mut self, now: Instant, mut table: Vec<MemberInfo>) -> bool {
        table.sort_by_key(|info| !info.own);
        let (mut before, mut all_watched) = (std::mem::take(&mut self.members), true);
        let (mut room, mut delay) = (MEMBERS_MAX - before.len(), Duration::ZERO);
        for info in table {
            let alive = info.status == MemberStatus::Alive;
            let mut watched = match before.remove(&info.node) {
                Some(watched) if alive || now.duration_since(watched.last_alive) <= LINGER => watched,
                None if alive && room > 0 => {
                    room -= 1;
                    Watched { info: info.clone(), poll: None, last_alive: now, slow: None }
                }
                _ => {
                    all_watched &= !alive;
                    continue;
                }
            };
            let reachable = alive && !info.suspended;
            // A restarted member may have been upgraded or reconfigured.
            if !reachable || info.epoch != watched.info.epoch {
                watched.poll = None;
            }
            if reachable && watched.poll.is_none() {
                watched.poll = Some(Poll::start(self.mesh.inspect(info.node), delay));
                delay += STAGGER;
            }
            if alive {
                watched.last_alive = now;
            }
            self.members.insert(info.node, Watched { info, ..watched });
        }
        all_watched
    }
}

impl Watched {
    fn member(&mut self, now: Instant, readings: Option<&Readings>, congested: bool) -> Member {
        let slowness = readings.and_then(|readings| readings.slowness(now));
        if let Some(why) = slowness.or_else(|| congested.then_some("a neighbor's queue to it is full")) {
            self.slow = Some((now, why));
        }
        self.slow = self.slow.filter(|(at, _)| readings.is_some() && now.duration_since(*at) <= LINGER);
        let info = &self.info;
        Member {
            node: info.node,
            name: info.name.clone(),
            status: match info.status {
                MemberStatus::Alive if info.suspended => MemberState::Suspended,
                MemberStatus::Alive => MemberState::Alive,
                MemberStatus::Failed => MemberState::Failed,
                MemberStatus::Left => MemberState::Left,
            },
            archive: info.archive,
            rights: info.rights.clone(),
            addresses: info.addresses.clone(),
            partition: None,
            data: readings.map_or(ReportState::Unreachable, |readings| readings.state(now)),
            slow: self.slow.map(|(_, why)| why),
            diagnostics: readings.and_then(|readings| readings.counters(now)),
        }
    }
}

/// The links that members list in their current diagnostics reports.
#[derive(Default)]
struct Links {
    links: BTreeMap<(NodeId, NodeId), Link>,
    /// Every link as (reporter, neighbor). Includes links to nodes that are not polled, and links that the
    /// other end does not report.
    reported: Vec<(NodeId, NodeId)>,
    congested_towards: BTreeSet<NodeId>,
}

impl Links {
    fn combine(now: Instant, all: &BTreeMap<NodeId, Readings>) -> Self {
        let mut links = Self::default();
        for (node, readings) in all {
            for link in readings.report(now).into_iter().flat_map(|report| &report.links) {
                links.reported.push((*node, link.neighbor));
                let Some(other_end) = all.get(&link.neighbor).filter(|_| link.neighbor != *node) else {
                    continue;
                };
                // Skip a link that the other end does not report: it has just opened or closed, or is
                // fabricated.
                let lacks_it = |report: &Diagnostics| report.links.iter().all(|back| back.neighbor != *node);
                if !other_end.report(now).is_some_and(lacks_it) {
                    links.add(*node, link, readings.link_rates(link));
                }
            }
        }
        links
    }

    fn add(
        &mut self,
        reporter: NodeId,
        seen: &LinkDiagnostics,
        (sent, received): (Option<f64>, Option<f64>),
    ) {
        if seen.congested {
            self.congested_towards.insert(seen.neighbor);
        }
        let ((a, a_to_b), (b, b_to_a)) = if reporter < seen.neighbor {
            ((reporter, sent), (seen.neighbor, received))
        } else {
            ((seen.neighbor, received), (reporter, sent))
        };
        let rtt_ms = seen.rtt.as_micros() as f64 / 1000.0;
        let LinkDiagnostics { path, queue_bytes, congested, .. } = *seen;
        match self.links.entry((a, b)) {
            Entry::Vacant(entry) => {
                entry.insert(Link { a, b, rtt_ms, path, a_to_b, b_to_a, queue_bytes, congested });
            }
            Entry::Occupied(entry) => {
                let link = entry.into_mut();
                link.rtt_ms = link.rtt_ms.min(rtt_ms);
                link.path = link.path.max(path);
                link.a_to_b = link.a_to_b.or(a_to_b);
                link.b_to_a = link.b_to_a.or(b_to_a);
                link.queue_bytes = link.queue_bytes.saturating_add(queue_bytes);
                link.congested |= congested;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use peerchannel::PathKind;

    use super::*;
    use crate::topology::tests::node;

    #[test]
    fn link_contradicted_by_other_end_is_omitted() {
        let now = Instant::now();
        let reporting = |neighbors: &[u8]| {
            let (mut readings, mut report) = (Readings::default(), Diagnostics::default());
            for neighbor in neighbors {
                let mut link = LinkDiagnostics::new(node(*neighbor), Duration::ZERO, PathKind::Direct);
                link.congested = true;
                report.links.push(link);
            }
            readings.record(now, Ok(report));
            readings
        };
        let all = [reporting(&[0, 1, 2, 3, 9]), reporting(&[0]), reporting(&[]), Readings::default()];
        let links = Links::combine(now, &(0..).map(node).zip(all).collect());
        assert_eq!(links.links.into_keys().collect::<Vec<_>>(), [(node(0), node(1)), (node(0), node(3))]);
        assert_eq!(links.congested_towards, [0, 1, 3].map(node).into());
    }
}
