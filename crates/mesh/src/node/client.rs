//! The life of a *client*: a short-lived node that one or two members serve, and that the others do not meet.
//!
//! ```text
//!  unlisted ── needs the members, or publishes much ──► listed
//!      └────── stays, is dialed, or loses its link ───────┴──► ordinary member
//! ```
//!
//! Each step is a new member record (docs/protocol.md section 3.13).

use std::time::Duration;

use peerchannel_wire::limits::INTERACTIVE_BODY_MAX;
use peerchannel_wire::{Client, Member, NodeId};

use super::Node;
use crate::context::Timer;
use crate::membership::membership_env;
use crate::publish::Role;
use crate::time::Time;

/// Time from a client's first link until it becomes an ordinary member. A one-shot command takes a few round trips
/// (a guess).
const CLIENT_FOR: Duration = Duration::from_secs(1);

/// Number of messages that a client publishes before it is listed. From eight on it needs a broadcast tree, whose root
/// must be a member.
const UNLISTED_MESSAGES_MAX: u64 = 7;

impl Node {
    /// Makes a new node a transient *client*, which costs the mesh little if it leaves soon. Call it before the first
    /// input.
    ///
    /// A client links to one member and advertises no address. It has no member table, and the other members do not list
    /// it, until it calls [`request_members`](Self::request_members). It becomes an ordinary member a second after its
    /// first link, or with [`end_client`](Self::end_client).
    pub fn join_as_client(&mut self, now: Time) {
        self.set_role(now, Role::Transient);
        self.cx.client = Some(Client::Unlisted);
        self.membership.amend_own_record(&mut self.cx, now);
    }

    /// Makes a [client](Self::join_as_client) fetch the member table, and the other members list it. Returns whether
    /// that changed anything.
    pub fn request_members(&mut self, now: Time) -> bool {
        let is_unlisted = self.cx.is_unlisted();
        self.become_listed(now);
        self.dispatch(now);
        is_unlisted
    }

    /// Makes a [client](Self::join_as_client) an ordinary member, which others can dial.
    pub fn end_client(&mut self, now: Time) {
        self.become_member(now);
        self.dispatch(now);
    }

    pub(super) fn become_listed(&mut self, now: Time) {
        if self.cx.is_unlisted() {
            self.change_client(now, Some(Client::Listed));
        }
    }

    pub(super) fn become_member(&mut self, now: Time) {
        if self.cx.client.is_some() {
            self.change_client(now, None);
        }
    }

    /// Lists a client whose next message makes it more than an occasional publisher.
    pub(super) fn note_publishing(&mut self, now: Time, size: usize) {
        if self.cx.stats.published >= UNLISTED_MESSAGES_MAX || size > INTERACTIVE_BODY_MAX {
            self.become_listed(now);
        }
    }

    /// Lists a client that needs a member other than its neighbors, since the two must know each other's records.
    pub(super) fn note_contacting(&mut self, now: Time, member: NodeId) {
        if !self.links.reaches(member) {
            self.become_listed(now);
        }
    }

    pub(super) fn start_client_timer(&mut self, now: Time) {
        if self.cx.client.is_some() {
            self.cx.timers.set_by(Timer::Client, now + CLIENT_FOR);
        }
    }

    /// Counts the link of a former client as that of a neighbor, which may exceed the limit.
    pub(super) fn note_client_changed(&mut self, now: Time, member: &Member) {
        if member.record.client().is_none() && self.links.end_client(member.record.facts().node) {
            self.maintain(now);
        }
    }

    fn change_client(&mut self, now: Time, client: Option<Client>) {
        if self.cx.is_closing() {
            return;
        }
        let was_unlisted = self.cx.is_unlisted();
        self.cx.client = client;
        self.membership.on_own_record_due(&mut self.cx, now);
        if was_unlisted {
            for id in self.links.flooding_ids() {
                self.membership.start_members(&mut membership_env!(self), now, id);
            }
        }
        self.overlay.maintain_soon(&mut self.cx, now);
    }
}
