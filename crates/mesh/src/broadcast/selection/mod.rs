//! Selective members, which receive only the channels that they name to their neighbors.
//!
//! The other members are *full*: they receive, retain and forward every channel, and form the *backbone*. A publisher
//! therefore never has to know who subscribes. A selective member *stands in* as a full one whenever the mesh would
//! otherwise lose a path or a copy (docs/protocol.md section 4.19).
//!
//! ```text
//!                 needed for a grace period
//!   selecting ───────────────────────────────► standing in
//!             ◄───────────────────────────────
//!                 not needed for 3 s, or offline
//! ```
//!
//! # Invariants
//! - A mesh without a selective member exchanges no frame of this module.
//! - Whether a member is needed does not depend on the decisions of members that joined later, so they converge.

mod backbone;
mod exchange;
mod need;

use std::collections::BTreeSet;

use peerchannel_wire::limits::{SELECTED_MAX, SELECTED_PATTERNS_MAX};
use peerchannel_wire::{ChannelName, ChannelPattern, Channels};

pub(crate) use self::backbone::Backbone;
pub(crate) use self::exchange::Exchange;
use self::need::Duty;
pub(crate) use self::need::Need;
use crate::broadcast::tree::Interest;
use crate::time::Time;

/// Decides which channels a selective node follows.
#[derive(Debug)]
pub(crate) struct Selector {
    subscribed: BTreeSet<Channels>,
    /// The channels that this node needs without a subscription.
    pinned: BTreeSet<Channels>,
    duty: Duty,
    /// Whether a pin or the duty has changed the channels.
    has_changed: bool,
    /// Whether the node's role lets it become a custodian.
    pub(crate) may_keep: bool,
}

impl Default for Selector {
    fn default() -> Self {
        Self {
            subscribed: [Channels::All].into(),
            pinned: BTreeSet::new(),
            duty: Duty::default(),
            has_changed: false,
            may_keep: true,
        }
    }
}

impl Selector {
    pub(crate) fn set_subscribed(&mut self, interest: &Interest, patterns: &[ChannelPattern]) {
        match interest {
            // The named subscriptions may still be open, and need their channels from an earlier time on.
            Interest::Everything => {
                self.subscribed.retain(|entry| matches!(entry, Channels::One(_)));
                self.subscribed.insert(Channels::All);
            }
            Interest::Only(names) => self.subscribed = names.iter().cloned().map(Channels::One).collect(),
        }
        self.subscribed.extend(patterns.iter().cloned().map(Channels::Matching));
    }

    /// Keeps a channel selected from now on. Returns whether that may add to the selection.
    pub(crate) fn pin(&mut self, channel: &ChannelName) -> bool {
        let is_new = self.pinned.len() <= SELECTED_MAX && self.pinned.insert(Channels::One(channel.clone()));
        self.has_changed |= is_new;
        is_new
    }

    /// Starts or stops standing in. Returns when to decide again, if that is due without another change.
    pub(crate) fn decide(&mut self, now: Time, need: Need) -> Option<Time> {
        let stood_in = self.stands_in();
        let due = self.duty.update(now, need);
        self.has_changed |= self.stands_in() != stood_in;
        due
    }

    /// Returns whether a pin or a decision has changed the channels since the last call.
    pub(crate) fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    pub(crate) const fn stands_in(&self) -> bool {
        self.duty.stands_in()
    }

    /// Returns the channels to follow. They are all of them if the wanted ones do not fit into a frame.
    pub(crate) fn channels(&self) -> BTreeSet<Channels> {
        let mut channels = &self.subscribed | &self.pinned;
        let patterns = channels.iter().filter(|entry| matches!(entry, Channels::Matching(_))).count();
        if self.stands_in() || channels.len() > SELECTED_MAX || patterns > SELECTED_PATTERNS_MAX {
            channels.insert(Channels::All);
        }
        channels
    }
}
