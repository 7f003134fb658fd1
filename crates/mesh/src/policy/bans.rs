//! Temporary bans of nodes.
//!
//! A ban is local: no other node is notified, and the banned node stays a member. This node closes its links
//! to the banned node and does not dial it. It still forwards the banned node's messages, but does not
//! deliver them. The driver must refuse the banned node's inbound connections during admission
//! (docs/protocol.md section 2.8).

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::NodeId;

use super::Policy;
use super::filter::{FilterView, Origination, Verdict};
use crate::context::{Context, Timer};
use crate::time::Time;

/// Maximum number of simultaneous bans (a guess: more than an operator needs, with negligible memory).
pub const BANS_MAX: usize = 1024;

/// The reason why a node could not be banned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BanError {
    /// The node to ban is this node.
    #[error("a node cannot ban itself")]
    Oneself,
    /// The limit on simultaneous bans is reached.
    #[error("{0} nodes are banned, which is the limit: unban some first")]
    TooMany(usize),
}

/// The banned nodes, and when their bans expire.
#[derive(Debug, Default)]
pub(crate) struct Bans {
    // Invariant: at most BANS_MAX; `Timer::Bans` is set to the earliest end.
    until: BTreeMap<NodeId, Time>,
}

impl Bans {
    pub(crate) fn has(&self, node: NodeId) -> bool {
        self.until.contains_key(&node)
    }

    /// Restricts a filter's verdict so that messages from a banned node are not delivered.
    pub(super) fn restrict_verdict(&self, message: &FilterView<'_>, verdict: Verdict) -> Verdict {
        match verdict {
            _ if message.origination == Origination::Local || !self.has(message.origin) => verdict,
            Verdict::LocalAndRemote | Verdict::Remote => Verdict::Remote,
            Verdict::Local | Verdict::None => Verdict::None,
        }
    }

    fn next_expiry(&self) -> Option<Time> {
        self.until.values().min().copied()
    }

    pub(crate) fn expired(&self, now: Time) -> Vec<NodeId> {
        self.until.iter().filter(|(_, until)| **until <= now).map(|(node, _)| *node).collect()
    }
}

impl Policy {
    /// Implements `Node::bans`.
    pub(crate) fn remaining_bans(&self, now: Time) -> impl Iterator<Item = (NodeId, Duration)> {
        self.bans.until.iter().map(move |(node, until)| (*node, until.since(now)))
    }

    fn update_ban_timer(&mut self, cx: &mut Context) {
        match self.bans.next_expiry() {
            Some(end) => cx.timers.set(Timer::Bans, end),
            None => cx.timers.cancel(&Timer::Bans),
        }
    }

    pub(crate) fn add_ban(&mut self, cx: &mut Context, node: NodeId, until: Time) -> Result<(), BanError> {
        if node == cx.me.node {
            return Err(BanError::Oneself);
        }
        if self.bans.until.len() >= BANS_MAX && !self.bans.has(node) {
            return Err(BanError::TooMany(BANS_MAX));
        }
        self.bans.until.insert(node, until);
        self.update_ban_timer(cx);
        Ok(())
    }

    /// Lifts a ban. Returns whether there was one.
    pub(crate) fn remove_ban(&mut self, cx: &mut Context, node: NodeId) -> bool {
        let was = self.bans.until.remove(&node).is_some();
        self.update_ban_timer(cx);
        was
    }
}
