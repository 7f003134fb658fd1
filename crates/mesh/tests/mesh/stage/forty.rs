//! Test fixtures for one node in a mesh of forty members. Most tests of neighbor and membership rules use
//! them.

use peerchannel_mesh::{Config, Event, MemberLoss, Time};
use peerchannel_wire::ControlFrame;

use super::{SECOND, Stage, id};

/// Returns a configuration that effectively disables audits, the periodic liveness checks of random members.
pub fn no_audits() -> Config {
    let mut config = Config::default();
    config.audit_interval = 86_400 * SECOND;
    config
}

/// Returns a node with `count` inbound near links in a mesh of forty.
pub fn linked(config: &Config, count: u16, change: impl FnOnce(&mut Stage)) -> Stage {
    let mut stage = Stage::new(config);
    change(&mut stage);
    stage.link_in_forty(count);
    stage
}

impl Stage {
    /// Has peers 1 to `count` open near links. The node knows from the first link on that the mesh is large.
    pub fn link_in_forty(&mut self, count: u16) {
        self.connect_near([1]);
        self.report_alive(1, 101..140);
        self.connect_near(2..=count);
    }

    /// Returns the times at which neighbor `of` was sent a probe for member `about`.
    pub fn probes_sent(&self, of: u16, about: u16) -> Vec<Time> {
        self.sent(of, |frame| matches!(frame, ControlFrame::Probe { node, .. } if *node == id(about)))
    }

    /// Returns whether the node reported member `n` as failed.
    pub fn reported_failed(&self, n: u16) -> bool {
        let gone = |event: &Event| matches!(event, Event::MemberDown { node, loss: MemberLoss::Failed, .. } if *node == id(n));
        self.events.iter().any(gone)
    }
}
