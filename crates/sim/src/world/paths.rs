//! Shortest paths over the mesh's links, which are a lower bound on message latency.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::{World, ns};
use crate::place::index_of;

impl World {
    /// Returns the largest shortest-path delay from a node over links in ns, or `None` if a running node is
    /// unreachable. Uses Dijkstra's algorithm.
    pub(super) fn farthest_by_links(&self, from: u32) -> Option<u64> {
        let mut shortest = vec![u64::MAX; self.hosts.len()];
        let mut ahead = BinaryHeap::from([Reverse((0, from))]);
        shortest[from as usize] = 0;
        let (mut reached, mut farthest) = (0, 0);
        while let Some(Reverse((delay, node))) = ahead.pop() {
            if delay > shortest[node as usize] {
                continue;
            }
            (reached, farthest) = (reached + 1, delay);
            let here = &self.hosts[node as usize];
            for neighbor in here.core.iter().flat_map(|core| core.neighbors()) {
                let other = index_of(&neighbor.node);
                let Some(there) = self.hosts.get(other as usize).filter(|there| there.up) else { continue };
                let through = delay + ns(here.place.delay_to(&there.place, &self.plan.map));
                if through < shortest[other as usize] {
                    shortest[other as usize] = through;
                    ahead.push(Reverse((through, other)));
                }
            }
        }
        (reached == self.up).then_some(farthest)
    }
}
