//! A mesh of forty, in which most rules about neighbors and members are looked at.

use peerchannel_mesh::{Config, Event, MemberLoss, Time};
use peerchannel_wire::ControlFrame;

use super::{SECOND, Stage, id};

/// Nobody checks random members.
pub fn quiet() -> Config {
    let mut config = Config::default();
    config.audit_interval = 86_400 * SECOND;
    config
}

/// A node with so many near links that others opened, in a mesh of forty.
pub fn linked(config: &Config, count: u16, change: impl FnOnce(&mut Stage)) -> Stage {
    let mut stage = Stage::new(config);
    change(&mut stage);
    stage.link_in_forty(count);
    stage
}

impl Stage {
    /// Peers, numbers 1 and up, open near links. The mesh is large from the first one on.
    pub fn link_in_forty(&mut self, count: u16) {
        self.near([1]);
        self.teach(1, 101..140);
        self.near(2..=count);
    }

    /// When a neighbor was asked about a member.
    pub fn questions(&self, of: u16, about: u16) -> Vec<Time> {
        self.sent(of, |frame| matches!(frame, ControlFrame::Probe { node, .. } if *node == id(about)))
    }

    /// Whether the node told that a member is gone without a goodbye.
    pub fn told_failed(&self, n: u16) -> bool {
        let gone = |event: &Event| matches!(event, Event::MemberDown { node, loss: MemberLoss::Failed, .. } if *node == id(n));
        self.events.iter().any(gone)
    }
}
