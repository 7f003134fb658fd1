//! The role of this node, custodian or transient, and the rules by which a node becomes a custodian
//! automatically.

use std::collections::BTreeSet;
use std::time::Duration;

use peerchannel_wire::ChannelName;

use crate::time::Time;

/// Time for which a node with `Role::Auto` must be idle before it becomes a custodian. A node is idle while
/// it has a neighbor and no uncommitted messages.
///
/// A program that publishes once and exits should not become a custodian. Such a program is assumed never to
/// be idle for this long (a guess): it publishes soon after its first link is up, and leaves soon after its
/// last commit.
///
/// The value is half of the default `leave_timeout`. An idle node therefore becomes a custodian before a
/// leaving publisher gives up waiting for one.
const IDLE: Duration = Duration::from_millis(500);

/// Uptime after which a node with `Role::Auto` becomes a custodian even if it was never idle. The value is
/// twice the CLI's publish timeout, so a one-shot publisher has exited by then.
const ESTABLISHED: Duration = Duration::from_secs(60);

/// Whether other members may rely on a node to keep their messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Role {
    /// The node is long-lived. Its acknowledgement commits a message. Before leaving, the node hands such
    /// messages off to another custodian.
    Custodian,
    /// The node is short-lived. It forwards messages, but its acknowledgement commits nothing.
    Transient,
    /// The node starts as transient, in case its program only publishes a message and exits. It becomes a
    /// custodian after running for one minute. It becomes one sooner if it is idle for 500 ms, that is, it
    /// has a neighbor and no uncommitted messages of its own.
    Auto,
}

#[derive(Debug)]
pub(super) struct RoleState {
    role: Role,
    /// Start of the current idle period, in which the node has a neighbor and no uncommitted messages.
    idle_since: Option<Time>,
    has_all: bool,
    custodian: bool,
    /// Channels for which the node is a custodian regardless of its role.
    channels: BTreeSet<ChannelName>,
}

impl Default for RoleState {
    fn default() -> Self {
        Self {
            role: Role::Custodian,
            idle_since: None,
            has_all: true,
            custodian: true,
            channels: BTreeSet::new(),
        }
    }
}

impl RoleState {
    pub(super) const fn set(&mut self, role: Role) {
        self.role = role;
    }

    pub(super) fn add_channel(&mut self, channel: ChannelName) {
        self.channels.insert(channel);
    }

    pub(super) fn resign(&mut self) {
        self.role = Role::Transient;
        self.channels.clear();
    }

    /// Sets whether the node receives every channel. If not, it is no custodian.
    pub(super) const fn set_has_all(&mut self, has_all: bool) {
        self.has_all = has_all;
    }

    /// Returns whether this node is a custodian of a channel.
    pub(super) fn keeps(&self, channel: &ChannelName) -> bool {
        self.custodian || self.channels.contains(channel)
    }

    /// Re-evaluates whether this node is a custodian. If the node is due to become one later, returns the
    /// time at which it will.
    pub(super) fn update(&mut self, now: Time, started: Time, linked: bool, committed: bool) -> Option<Time> {
        self.idle_since = self.idle_since.or(linked.then_some(now)).filter(|_| committed);
        let established = started + ESTABLISHED;
        let from = match self.role {
            Role::Custodian => Some(now),
            Role::Transient => None,
            Role::Auto => Some(self.idle_since.map_or(established, |since| established.min(since + IDLE))),
        };
        self.custodian = self.has_all && from.is_some_and(|from| from <= now);
        from.filter(|from| *from > now)
    }

    pub(super) const fn is_custodian(&self) -> bool {
        self.custodian
    }
}
