//! Times for the runs of a publisher that agree with their order, even if its clock has gone back between them.

use std::collections::HashMap;

use peerchannel_wire::{Sequence, StreamId};

/// A set of streams, and which of them follow which (docs/protocol.md section 4.21).
#[derive(Debug, Default)]
pub(crate) struct Runs(HashMap<StreamId, Run>);

#[derive(Debug)]
pub(crate) struct Run {
    last: Sequence,
    published_ms: u64,
    /// The time before which none of its messages ranks.
    floor_ms: u64,
    follows: Vec<StreamId>,
}

impl Run {
    /// Describes a stream by its last message, that message's publish time, and the streams of its predecessors.
    pub(crate) const fn new(last: Sequence, published_ms: u64, follows: Vec<StreamId>) -> Self {
        Self { last, published_ms, floor_ms: 0, follows }
    }

    pub(crate) const fn last(&self) -> Sequence {
        self.last
    }

    /// Returns the time by which the last message ranks.
    pub(crate) fn last_ms(&self) -> u64 {
        self.published_ms.max(self.floor_ms)
    }
}

impl Runs {
    pub(crate) fn insert(&mut self, stream: StreamId, run: Run) {
        self.0.insert(stream, run);
    }

    /// Makes each run rank after the last messages of those that it follows. Each link is visited once, so a cycle ends.
    pub(crate) fn date_after_predecessors(&mut self) {
        let mut streams: Vec<StreamId> = self.0.keys().cloned().collect();
        // The order decides where a cycle is cut, and a hash map's is random.
        streams.sort_unstable();
        for stream in streams {
            // A depth-first search, in which each stream on the path follows the next one.
            let mut path = vec![stream];
            while let Some(stream) = path.pop() {
                if let Some(earlier) = self.0.get_mut(&stream).and_then(|run| run.follows.pop()) {
                    path.extend([stream, earlier]);
                } else if let Some(later) = path.last() {
                    self.date_after(later, &stream);
                }
            }
        }
    }

    fn date_after(&mut self, later: &StreamId, earlier: &StreamId) {
        let Some(earlier_ms) = self.0.get(earlier).map(Run::last_ms) else { return };
        if let Some(run) = self.0.get_mut(later) {
            run.floor_ms = run.floor_ms.max(earlier_ms.saturating_add(1));
        }
    }

    pub(crate) fn floor_ms(&self, stream: &StreamId) -> u64 {
        self.0.get(stream).map_or(0, |run| run.floor_ms)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&StreamId, &Run)> {
        self.0.iter()
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{ChannelName, Epoch, NodeId};

    use super::*;

    fn stream(number: u8) -> StreamId {
        let channel = ChannelName::new("c").unwrap();
        StreamId { origin: NodeId::from_bytes([number; 32]), epoch: Epoch::new(1).unwrap(), channel }
    }

    /// Returns the times of runs that are given by their publish time and the indices of their predecessors.
    fn dated(given: &[(u64, &[u8])]) -> Vec<u64> {
        let mut runs = Runs::default();
        for (number, (published_ms, follows)) in (0..).zip(given) {
            let follows = follows.iter().copied().map(stream).collect();
            runs.insert(stream(number), Run::new(Sequence::ZERO.next(), *published_ms, follows));
        }
        runs.date_after_predecessors();
        (0..).zip(given).map(|(number, _)| runs.0[&stream(number)].last_ms()).collect()
    }

    #[test]
    fn run_ranks_after_all_runs_that_it_follows() {
        assert_eq!(dated(&[(10, &[]), (20, &[0])]), [10, 20]);
        assert_eq!(dated(&[(90, &[]), (10, &[0]), (20, &[1]), (95, &[2])]), [90, 91, 92, 95]);
        assert_eq!(dated(&[(20, &[1]), (10, &[2]), (90, &[])]), [92, 91, 90]);
        assert_eq!(dated(&[(50, &[]), (1, &[0]), (70, &[0]), (2, &[1, 2])]), [50, 51, 70, 71]);
        assert_eq!(dated(&[(10, &[7])]), [10], "its predecessor is not in the log");
    }

    #[test]
    fn cycle_of_runs_ends() {
        assert!(dated(&[(10, &[1]), (20, &[0]), (5, &[2])]).iter().all(|ms| *ms < 25));
    }
}
