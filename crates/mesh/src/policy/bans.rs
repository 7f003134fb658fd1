//! Temporary bans of nodes.
//!
//! A ban is local: no other node is told, and the banned node stays a member. This node closes its links to
//! it, does not dial it, and forwards its messages without delivering them. The driver must refuse its
//! inbound connections in admission (docs/protocol.md section 2.8).

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::NodeId;

use super::Policy;
use super::filter::{FilterView, Origination, Verdict};
use crate::context::{Context, Timer};
use crate::time::Time;

/// Most nodes that are banned at a time: a guess, more than a person bans and less than a table
/// that shows in memory.
pub const BANS_MAX: usize = 1024;

/// Why a node was not banned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BanError {
    /// It is this node.
    #[error("a node cannot ban itself")]
    Oneself,
    /// There are as many bans as there may be.
    #[error("{0} nodes are banned, which is the limit: unban some first")]
    TooMany(usize),
}

/// Who is banned until when.
#[derive(Debug, Default)]
pub(crate) struct Bans {
    // Invariant: at most BANS_MAX; `Timer::Bans` is set to the earliest end.
    until: BTreeMap<NodeId, Time>,
}

impl Bans {
    pub(crate) fn has(&self, node: NodeId) -> bool {
        self.until.contains_key(&node)
    }

    /// What a filter's verdict comes to: nothing of a banned node is delivered.
    pub(super) fn temper(&self, message: &FilterView<'_>, verdict: Verdict) -> Verdict {
        match verdict {
            _ if message.origination == Origination::Local || !self.has(message.origin) => verdict,
            Verdict::LocalAndRemote | Verdict::Remote => Verdict::Remote,
            Verdict::Local | Verdict::None => Verdict::None,
        }
    }

    fn first_end(&self) -> Option<Time> {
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

    fn mind_bans(&mut self, cx: &mut Context) {
        match self.bans.first_end() {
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
        self.mind_bans(cx);
        Ok(())
    }

    /// Returns whether there was a ban.
    pub(crate) fn remove_ban(&mut self, cx: &mut Context, node: NodeId) -> bool {
        let was = self.bans.until.remove(&node).is_some();
        self.mind_bans(cx);
        was
    }
}
