//! Deduplication of `Unreachable` events. An isolated node retries its dial targets indefinitely, but should
//! report each one only once.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use peerchannel_wire::NodeId;

use crate::types::MeshEvent;

/// Maximum number of dial targets that are remembered as already reported unreachable. It equals the core's
/// limit on dial candidates. When the limit is reached, all entries are cleared, so targets may be reported
/// again.
const REPORTED_MAX: usize = 256;

/// The node id and address of a dial, as far as they are known.
type DialTarget = (Option<NodeId>, Option<SocketAddr>);

/// The unreachable targets that were reported, each with its last error.
#[derive(Debug, Default)]
pub(super) struct UnreachableFilter {
    reported: BTreeMap<DialTarget, String>,
}

impl UnreachableFilter {
    /// Returns `false` if the event repeats an earlier `Unreachable` event for the same target and error.
    pub(super) fn should_report(&mut self, event: &MeshEvent) -> bool {
        match event {
            MeshEvent::Unreachable { node, address, detail } => {
                let target = (*node, *address);
                if self.reported.get(&target) == Some(detail) {
                    return false;
                }
                if self.reported.len() >= REPORTED_MAX && !self.reported.contains_key(&target) {
                    self.reported.clear();
                }
                self.reported.insert(target, detail.clone());
            }
            // The target has answered, so its next failure is reported again.
            MeshEvent::NeighborUp { node, address } => self.clear_target(Some(*node), Some(*address)),
            MeshEvent::Refused { node, address, .. } => self.clear_target(*node, *address),
            MeshEvent::Online | MeshEvent::Offline => self.reported.clear(),
            _ => {}
        }
        true
    }

    fn clear_target(&mut self, node: Option<NodeId>, address: Option<SocketAddr>) {
        let has_answered = |target: &DialTarget| {
            target.0.is_some() && target.0 == node || target.1.is_some() && target.1 == address
        };
        self.reported.retain(|target, _| !has_answered(target));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Refusal;

    fn at(port: u16) -> Option<SocketAddr> {
        Some(SocketAddr::from(([192, 0, 2, 1], port)))
    }

    fn silent(port: u16, detail: &str) -> MeshEvent {
        MeshEvent::Unreachable { node: None, address: at(port), detail: detail.to_owned() }
    }

    #[test]
    fn unreachable_target_is_reported_once_per_error() {
        let mut filter = UnreachableFilter::default();
        assert!(filter.should_report(&silent(1, "no answer")));
        assert!(!filter.should_report(&silent(1, "no answer")));
        assert!(filter.should_report(&silent(2, "no answer")), "another");
        assert!(filter.should_report(&silent(1, "no route")), "another reason");
        assert!(!filter.should_report(&silent(2, "no answer")));
        let refused = MeshEvent::Refused { node: None, address: at(2), reason: Refusal::Busy };
        assert!(
            filter.should_report(&refused) && filter.should_report(&refused),
            "only timeouts are suppressed"
        );
        assert!(filter.should_report(&silent(2, "no answer")), "the target answered");
        assert!(!filter.should_report(&silent(1, "no route")));
        filter.should_report(&MeshEvent::Offline);
        assert!(filter.should_report(&silent(1, "no route")), "the mesh was lost");
    }

    #[test]
    fn filter_remembers_a_bounded_number_of_unreachable_targets() {
        let mut filter = UnreachableFilter::default();
        for port in 0..2 * REPORTED_MAX {
            assert!(filter.should_report(&silent(u16::try_from(port).unwrap(), "no answer")));
            assert!(filter.reported.len() <= REPORTED_MAX);
        }
    }
}
