//! Unit tests of the link table, and a helper that adds neighbors in the tests of other components.

use std::time::Duration;

use peerchannel_wire::{DisconnectReason, Epoch, Features, LinkNumber, NodeId};

use super::{Links, NeighborStatus, PerLink};
use crate::context::Context;
use crate::input::{LinkId, LinkLoss, LinkOpened};
use crate::output::NeighborLoss;
use crate::time::Time;

impl Links {
    /// Brings up link `n` to a peer in epoch 1. Every byte of the peer's id is `n`.
    pub(crate) fn add_neighbor(&mut self, cx: &mut Context, n: u8) -> LinkId {
        let link = LinkId(n.into());
        let opened = LinkOpened {
            link,
            peer: NodeId::from_bytes([n; 32]),
            dial: None,
            address: ([192, 0, 2, n], 1000).into(),
            number: LinkNumber(n.into()),
            rtt: Duration::from_millis(10),
            features: Features::SUPPORTED,
        };
        self.open(cx, Time::ZERO, &opened, None);
        self.get_mut(link).unwrap().epoch = Epoch::new(1);
        self.set_up(cx, Time::ZERO, link, NeighborStatus::default());
        link
    }
}

#[test]
fn disconnected_link_drains_until_both_data_lanes_finish() {
    let (mut cx, mut links) = (Context::for_tests(), Links::default());
    let id = links.add_neighbor(&mut cx, 1);
    assert!(links.begin_draining(&mut cx, Time::ZERO, id, DisconnectReason::LeavingMesh));
    assert_eq!([links.note_lane_finished(id), links.note_lane_finished(id)], [false, true]);
    let closed = links.close(&mut cx, Time::ZERO, id, NeighborLoss::Lost(LinkLoss::Reset)).unwrap();
    assert_eq!(closed.loss, NeighborLoss::Disconnected(DisconnectReason::LeavingMesh));
    assert!(closed.was_present && !closed.broke);
}

#[test]
fn removing_per_link_state_resets_only_that_link() {
    let (mut cx, mut links) = (Context::for_tests(), Links::default());
    let ids = [2, 1, 3].map(|n| links.add_neighbor(&mut cx, n));
    let mut state = PerLink::<u64>::default();
    for id in ids {
        *state.of_mut(links.get(id).unwrap()) = id.0 * 10;
    }
    state.remove(ids[0]);
    assert_eq!(ids.map(|id| *state.by_id(id)), [0, 10, 30]);
    assert!(state.values().eq(&[10, 30]));
}
