//! Reports each unreachable dial target only once, because an isolated node retries it indefinitely.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use peerchannel_wire::NodeId;

use crate::types::MeshEvent;

/// Maximum number of reported targets that are remembered; it equals the core's limit on candidates. At the
/// limit all are cleared, and may be reported again.
const TOLD_MAX: usize = 256;

/// The node id and address of a dial, as far as they are known.
type DialTarget = (Option<NodeId>, Option<SocketAddr>);

/// The unreachable targets that were reported, each with its last error.
#[derive(Debug, Default)]
pub(super) struct UnreachableFilter {
    told: BTreeMap<DialTarget, String>,
}

impl UnreachableFilter {
    /// Returns `false` if the event repeats an earlier `Unreachable` event for the same target and error.
    pub(super) fn should_report(&mut self, event: &MeshEvent) -> bool {
        match event {
            MeshEvent::Unreachable { node, address, detail } => {
                let target = (*node, *address);
                if self.told.get(&target) == Some(detail) {
                    return false;
                }
                if self.told.len() >= TOLD_MAX && !self.told.contains_key(&target) {
                    self.told.clear();
                }
                self.told.insert(target, detail.clone());
            }
            // The target has answered, so its next failure is reported again.
            MeshEvent::NeighborUp { node, address } => self.forget(Some(*node), Some(*address)),
            MeshEvent::Refused { node, address, .. } => self.forget(*node, *address),
            MeshEvent::Online | MeshEvent::Offline => self.told.clear(),
            _ => {}
        }
        true
    }

    fn forget(&mut self, node: Option<NodeId>, address: Option<SocketAddr>) {
        let answers =
            |told: &DialTarget| told.0.is_some() && told.0 == node || told.1.is_some() && told.1 == address;
        self.told.retain(|target, _| !answers(target));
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
    fn a_dead_address_is_told_once_and_then_when_something_changes() {
        let mut told = UnreachableFilter::default();
        assert!(told.should_report(&silent(1, "no answer")));
        assert!(!told.should_report(&silent(1, "no answer")));
        assert!(told.should_report(&silent(2, "no answer")), "another");
        assert!(told.should_report(&silent(1, "no route")), "another reason");
        assert!(!told.should_report(&silent(2, "no answer")));
        let refused = MeshEvent::Refused { node: None, address: at(2), reason: Refusal::Busy };
        assert!(told.should_report(&refused) && told.should_report(&refused), "only silence is told once");
        assert!(told.should_report(&silent(2, "no answer")), "somebody was there");
        assert!(!told.should_report(&silent(1, "no route")));
        told.should_report(&MeshEvent::Offline);
        assert!(told.should_report(&silent(1, "no route")), "the mesh was lost");
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let mut told = UnreachableFilter::default();
        for port in 0..2 * TOLD_MAX {
            assert!(told.should_report(&silent(u16::try_from(port).unwrap(), "no answer")));
            assert!(told.told.len() <= TOLD_MAX);
        }
    }
}
