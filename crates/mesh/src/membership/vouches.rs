//! The limit on how often other members can vouch for a suspect (docs/protocol.md section 3.10).

use std::collections::BTreeMap;

use peerchannel_wire::{Epoch, MemberMark, NodeId};

/// Number of vouches after which a suspected member must itself prove that it is alive. A vouch is another
/// member's report of a link to the suspect. Vouches are unsigned, and may be mistaken or malicious.
const VOUCHES_MAX: u8 = 3;

/// Maximum number of members whose vouches are counted. At the limit, one member's count is dropped.
const MEMBERS_MAX: usize = 1024;

/// The number of vouches for each member, with the epoch and incarnation to which they apply.
#[derive(Debug, Default)]
pub(super) struct VouchCounts {
    counts: BTreeMap<NodeId, ((Epoch, u32), u8)>,
}

impl VouchCounts {
    /// Counts a vouch for the suspect whose record is `mark`. Returns whether the limit is reached.
    pub(super) fn count(&mut self, mark: MemberMark) -> bool {
        if self.counts.len() >= MEMBERS_MAX && !self.counts.contains_key(&mark.node) {
            self.counts.pop_first();
        }
        let record = (mark.epoch, mark.incarnation);
        let (of, count) = self.counts.entry(mark.node).or_insert((record, 0));
        if *of != record {
            (*of, *count) = (record, 0);
        }
        *count = count.saturating_add(1);
        *count >= VOUCHES_MAX
    }
}
