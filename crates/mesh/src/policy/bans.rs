//! Bans: nodes that this one wants nothing of for a while.
//!
//! A ban is this node's own affair. Nobody else is told, and whoever is banned stays a member: its
//! links with this node end, this node does not dial it, and what it publishes is passed on to others
//! but not delivered here. Who knocks all the same is refused by admission, which is the driver's
//! to see to (docs/protocol.md section 2.8).

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::{DisconnectReason, NodeId};

use super::filter::{FilterView, Origination, Verdict};
use crate::context::Timer;
use crate::node::Node;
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
    #[error("{0} nodes are banned already: unban some of them")]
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
    pub(crate) fn temper(&self, message: &FilterView<'_>, verdict: Verdict) -> Verdict {
        match verdict {
            _ if message.origination == Origination::Local || !self.has(message.origin) => verdict,
            Verdict::LocalAndRemote | Verdict::Remote => Verdict::Remote,
            Verdict::Local | Verdict::None => Verdict::None,
        }
    }

    fn first_end(&self) -> Option<Time> {
        self.until.values().min().copied()
    }
}

impl Node {
    /// Bans a node for so long, in place of an earlier ban. Its links end at once.
    ///
    /// # Errors
    /// [`BanError`], and nothing changes.
    pub fn ban(&mut self, now: Time, node: NodeId, lasts: Duration) -> Result<(), BanError> {
        if node == self.me.node {
            return Err(BanError::Oneself);
        }
        if self.bans.until.len() >= BANS_MAX && !self.bans.has(node) {
            return Err(BanError::TooMany(BANS_MAX));
        }
        // First, so that nothing that follows takes it for a candidate.
        self.bans.until.insert(node, now + lasts);
        self.mind_bans();
        self.end_links(now, node, None, DisconnectReason::Banned);
        self.forget_candidate(node);
        self.fail_waiting_directs(node);
        self.member_places_changed(now);
        Ok(())
    }

    /// Ends a ban. Says whether there was one.
    pub fn unban(&mut self, now: Time, node: NodeId) -> bool {
        let was = self.bans.until.remove(&node).is_some();
        if was {
            self.mind_bans();
            self.welcome_back(now, node);
        }
        was
    }

    /// Who is banned, and for how long yet.
    pub fn bans(&self, now: Time) -> impl Iterator<Item = (NodeId, Duration)> {
        self.bans.until.iter().map(move |(node, until)| (*node, until.since(now)))
    }

    pub(crate) fn end_bans(&mut self, now: Time) {
        let over = |(node, until): (&NodeId, &Time)| (*until <= now).then_some(*node);
        let over: Vec<NodeId> = self.bans.until.iter().filter_map(over).collect();
        for node in over {
            self.bans.until.remove(&node);
            self.welcome_back(now, node);
        }
        self.mind_bans();
    }

    fn mind_bans(&mut self) {
        match self.bans.first_end() {
            Some(end) => self.timers.set(Timer::Bans, end),
            None => self.timers.cancel(&Timer::Bans),
        }
    }

    /// A node whose ban is over may be dialed again, where its record says.
    fn welcome_back(&mut self, now: Time, node: NodeId) {
        let address = self.members.get(node).and_then(|member| member.record.address());
        if let Some(address) = address {
            self.hear_of_member(now, &address);
        }
        self.member_places_changed(now);
    }
}
