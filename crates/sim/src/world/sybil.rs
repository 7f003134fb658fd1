//! Sybils: admitted members that one attacker controls, which follow the protocol but withhold messages.
//!
//! A sybil runs the production state machine, so it gets and keeps links like an honest node. It announces
//! and acknowledges messages but never sends one, even when pulled. It refers peers only to other sybils.
//! [`Sybils`](crate::Sybils) configures their number.

use std::sync::Arc;

use peerchannel_wire::{ControlFrame, MemberCertificate, MemberName, NodeAddress, NodeId, Shuffle};

use super::World;
use crate::fake_crypto;
use crate::place::index_of;
use crate::rng::mix;

impl World {
    /// Returns whether the node at `index` is a malicious sybil. The first node never is.
    pub(super) fn is_sybil(&self, index: u32) -> bool {
        !self.plan.sybils.helpful && self.is_in_sybil_group(index)
    }

    fn is_in_sybil_group(&self, index: u32) -> bool {
        let share = self.plan.sybils.share;
        let drawn = || mix(self.plan.seed ^ mix(u64::from(index) | 1 << 40)) as f64 / u64::MAX as f64;
        share > 0.0 && index > 0 && drawn() < share
    }

    pub(super) fn is_sybil_id(&self, node: &NodeId) -> bool {
        self.is_sybil(index_of(node))
    }

    /// Returns a node's member name. Sybils that share a certificate also share its name.
    pub(super) fn name_of(&self, index: u32) -> MemberName {
        let name = if self.plan.sybils.one_certificate && self.is_in_sybil_group(index) {
            "many".to_owned()
        } else {
            format!("n{index}")
        };
        MemberName::new(&name).unwrap_or_default()
    }

    /// Returns a node's certificate, if the mesh requires one.
    pub(super) fn certificate_of(&self, index: u32) -> Option<Arc<MemberCertificate>> {
        let sybils = self.plan.sybils.one_certificate;
        sybils.then(|| fake_crypto::certificate(&self.name_of(index))).flatten().map(Arc::new)
    }

    /// Removes the references to honest nodes from a sybil's outgoing frame.
    pub(super) fn filter_for_sybil(&self, frame: ControlFrame) -> ControlFrame {
        let own = |nodes: Vec<NodeAddress>| -> Vec<NodeAddress> {
            nodes.into_iter().filter(|node| self.is_sybil_id(&node.node())).collect()
        };
        match frame {
            ControlFrame::Shuffle(shuffle) => {
                let nodes = shuffle.nodes().iter().filter(|told| self.is_sybil_id(&told.address.node()));
                ControlFrame::Shuffle(Shuffle::new(shuffle.hops_left(), nodes.cloned().collect()))
            }
            ControlFrame::Members(mut members) => {
                members.retain(|member| self.is_sybil_id(&member.record.facts().node));
                ControlFrame::Members(members)
            }
            ControlFrame::Welcome(mut welcome) => {
                welcome.referrals = own(welcome.referrals);
                ControlFrame::Welcome(welcome)
            }
            other => other,
        }
    }
}
