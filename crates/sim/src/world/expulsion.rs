//! The spread of a scripted expulsion. It names nobody in the mesh, so that only its spread is measured.

use std::sync::Arc;

use peerchannel_mesh::Node;
use peerchannel_wire::{Expulsion, MemberName, Signature};

use super::World;
use super::life::MESH;
use crate::fake_crypto;
use crate::place::node_id;
use crate::rng::mix;
use crate::watch::seconds;

impl World {
    /// Has a node sign an expulsion, whose name is the index of the event's mark.
    pub(super) fn expel(&mut self, index: u32, mark: usize) {
        let name = MemberName::new(&mark.to_string()).unwrap_or_default();
        let Some(certificate) = fake_crypto::certificate(&self.name_of(index)) else { return };
        let Some(mut core) = self.hosts[index as usize].core.take() else { return };
        let signer = (node_id(self.plan.seed, index, 0), Arc::new(certificate), 0);
        let sign = |transcript: &[u8]| {
            let digest = transcript.iter().fold(0, |sum, byte| mix(sum ^ u64::from(*byte)));
            Signature::from_bytes(std::array::from_fn(|at| digest.to_le_bytes()[at % 8]))
        };
        self.accept_expulsion(&mut core, &Expulsion::new(&MESH, (&name, 0), signer, sign));
        self.drain(index, core);
    }

    /// Accepts an expulsion as the driver does, and counts the node in the event's mark.
    pub(super) fn accept_expulsion(&mut self, core: &mut Node, expulsion: &Expulsion) {
        let mark = expulsion
            .name
            .as_str()
            .parse()
            .ok()
            .filter(|_| core.add_expulsion(self.time(), expulsion) == Ok(true));
        if let Some(mark) = mark.and_then(|mark: usize| self.watch.marks.get_mut(mark)) {
            (mark.nodes, mark.until) = (mark.nodes + 1, Some(seconds(self.now)));
        }
    }
}
