//! Link state transitions from the first frame until the link is up.
//!
//! Both ends resolve two links to one node the same way (docs/protocol.md section 3). The higher epoch
//! wins. If both ends dialed at once, the link dialed by the larger id is closed. Otherwise the newer
//! link wins after the older one has failed to answer a ping.

use std::time::Duration;

use peerchannel_wire::{Connect, ControlFrame, Epoch, LinkKind, LinkPurpose, NodeId, Welcome};

use super::Links;
use super::link::{Level, Link, LinkState};
use super::status::NeighborStatus;
use super::vivaldi::RoundTrips;
use crate::context::{Context, Dial, DialPurpose, Timer};
use crate::input::{LinkId, LinkOpened};
use crate::time::Time;

/// Most links of one mesh at once, handshakes and direct ones included. Beyond, new ones are
/// closed unanswered: three times the neighbor limit, and room for direct messages.
pub(crate) const LINKS_MAX: usize = 256;

/// How long a link that mends a split is not dropped for another's sake.
pub(crate) const HEALING: Duration = Duration::from_secs(30);

/// Links above the limit that there may be to mend a split. A guess: one is enough.
pub(crate) const HEALING_MAX: usize = 4;

pub(crate) enum DuplicateVerdict {
    KeepNew { drop: Option<LinkId> },
    KeepOld,
    Test(LinkId),
    Stale,
}

/// A link that is up for less than this may have been dialed by one end while the other dialed
/// too. After that, nobody dials who still has the link: it is tested. Longer than any frame is
/// on its way, shorter than the transport takes to notice a dead peer.
const FRESH: Duration = Duration::from_secs(5);

/// Shortest test of an older link to the same node.
const TEST_MIN: Duration = Duration::from_millis(50);

/// A link made for direct messages closes when unused for this long.
const DIRECT_IDLE: Duration = Duration::from_secs(30);

impl Links {
    /// Adds a link whose handshake is still to come. `dial` is the dial that opened it, if any.
    pub(crate) fn open(&mut self, cx: &mut Context, now: Time, opened: &LinkOpened, dial: Option<&Dial>) {
        let purpose = dial.map(|dial| dial.purpose);
        self.insert(Link {
            id: opened.link,
            state: LinkState::Awaiting,
            peer: opened.peer,
            purpose: if purpose == Some(DialPurpose::Direct) {
                LinkPurpose::Direct
            } else {
                LinkPurpose::Neighbor
            },
            kind: dial.map_or(LinkKind::Near, |dial| dial.kind),
            level: Level::Low,
            high_since: now,
            bulk_high_since: now,
            bulk: Level::Low,
            told_congested: false,
            replaced: false,
            lanes_finished: 0,
            rtt: opened.rtt,
            heard: now,
            epoch: None,
            dial: opened.dial,
            since: now,
            address: opened.address,
            number: opened.number,
            features: opened.features,
            verdict: None,
            status: NeighborStatus::default(),
            ping: None,
            measuring: None,
            measured: now,
            round_trips: RoundTrips::default(),
            coordinate: None,
            balance: None,
            confirming: None,
            heals_until: (purpose == Some(DialPurpose::Heal)).then(|| now + HEALING),
            came_to_heal: false,
        });
        cx.timers.set(Timer::Link(opened.link), now + cx.config.connect_timeout);
    }

    /// Whether we opened a neighbor link to `peer` that it has not answered yet.
    ///
    /// No second one may start meanwhile: the peer keeps the link that it welcomes last, and its answers
    /// on two links can arrive in either order, so each end could close the link that the other keeps.
    pub(crate) fn awaits_welcome(&self, peer: NodeId) -> bool {
        self.iter().any(|link| link.peer == peer && link.opened_by_us() && link.counts() && !link.is_up())
    }

    /// Our Connect is being sent.
    pub(crate) fn note_connect_sent(&mut self, id: LinkId) {
        if let Some(link) = self.get_mut(id) {
            link.state = LinkState::Connecting;
        }
    }

    /// Records what the peer's Connect says about the link.
    pub(crate) fn note_connect(&mut self, id: LinkId, connect: &Connect) {
        let peer = connect.member.facts().node;
        // A further link to the same peer is no better than the first.
        let came_to_heal = self.flooding().any(|link| link.peer == peer && link.came_to_heal);
        let Some(link) = self.get_mut(id) else { return };
        link.purpose = connect.purpose;
        link.epoch = Some(connect.epoch);
        link.kind = if connect.kind == LinkKind::Far { LinkKind::Far } else { LinkKind::Near };
        link.came_to_heal = came_to_heal;
        link.coordinate = connect.coordinate;
    }

    /// Records what the peer's Welcome says about the link.
    pub(crate) fn note_welcome(&mut self, id: LinkId, welcome: &Welcome) {
        if let Some(link) = self.get_mut(id) {
            link.epoch = Some(welcome.epoch);
            link.coordinate = welcome.coordinate;
        }
    }

    /// Ends the handshake: the link may carry every frame from here on.
    pub(crate) fn set_up(&mut self, cx: &mut Context, now: Time, id: LinkId, status: NeighborStatus) {
        let Some(link) = self.get_mut(id) else { return };
        debug_assert!(link.peer != cx.me.node, "nobody is its own neighbor");
        (link.state, link.since, link.status) = (LinkState::Up, now, status);
        cx.timers.cancel(&Timer::Link(id));
        self.keep_direct_link(cx, now, id);
    }

    /// A link for direct messages lives on while it is used.
    pub(crate) fn keep_direct_link(&self, cx: &mut Context, now: Time, id: LinkId) {
        if self.get(id).is_some_and(|l| l.purpose == LinkPurpose::Direct && l.is_up()) {
            cx.timers.set(Timer::Link(id), now + DIRECT_IDLE);
        }
    }

    /// Compares a link with the one there is to the same node, `except` apart. `known` is the
    /// peer's epoch in the member table.
    pub(crate) fn judge_duplicate(
        &self,
        cx: &Context,
        now: Time,
        id: LinkId,
        except: Option<LinkId>,
        known: Option<Epoch>,
    ) -> DuplicateVerdict {
        let Some(new) = self.get(id) else { return DuplicateVerdict::KeepOld };

        if known > new.epoch {
            return DuplicateVerdict::Stale;
        }
        let Some(old) = self.flooding().find(|l| l.peer == new.peer && l.id != id && Some(l.id) != except)
        else {
            return DuplicateVerdict::KeepNew { drop: None };
        };
        if new.epoch != old.epoch {
            return if new.epoch > old.epoch {
                DuplicateVerdict::KeepNew { drop: Some(old.id) }
            } else {
                DuplicateVerdict::Stale
            };
        }
        if new.opened_by_us() == old.opened_by_us() || now.since(old.since) >= FRESH {
            return DuplicateVerdict::Test(old.id);
        }
        // One was dialed by each side, at once: the one dialed by the larger id is closed.
        let dialed_by_larger = |link: &Link| link.opened_by_us() == (cx.me.node > link.peer);
        if dialed_by_larger(new) {
            DuplicateVerdict::KeepOld
        } else {
            DuplicateVerdict::KeepNew { drop: Some(old.id) }
        }
    }

    pub(crate) fn test_older(
        &mut self,
        cx: &mut Context,
        now: Time,
        id: LinkId,
        old: LinkId,
        connect: Connect,
    ) {
        let fresh = cx.rng.number();
        let Some(link) = self.get_mut(old) else { return };
        // A test that is under way answers for this one too.
        let nonce = link.ping.map_or(fresh, |(nonce, _)| nonce);
        let wait = TEST_MIN.max(link.rtt * 2);
        link.ping = Some((nonce, now));
        cx.send_control(old, ControlFrame::Ping(nonce));
        if let Some(link) = self.get_mut(id) {
            link.state = LinkState::Testing { old, connect: Box::new(connect) };
            cx.timers.set(Timer::Link(id), now + wait);
        }
    }

    /// The new links that wait for the test of this older one.
    pub(crate) fn waiting_for(&self, old: LinkId) -> Vec<LinkId> {
        let waits =
            |link: &&Link| matches!(link.state, LinkState::Testing { old: tested, .. } if tested == old);
        self.iter().filter(waits).map(|link| link.id).collect()
    }
}
