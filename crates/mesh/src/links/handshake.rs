//! The state transitions of a link during its handshake, from its first frame until it is up.
//!
//! If two nodes have two links to each other, both apply the same rules to choose one (docs/protocol.md
//! section 3). The link with the higher epoch wins. If both nodes dialed at once, the link dialed by the node
//! with the larger id is closed. Otherwise the older link is pinged, and the newer link wins if no pong
//! arrives.

use std::time::Duration;

use peerchannel_wire::{Connect, ControlFrame, Epoch, Features, LinkKind, LinkPurpose, NodeId, Welcome};

use super::Links;
use super::link::{Level, Link, LinkState};
use super::status::NeighborStatus;
use super::vivaldi::RoundTrips;
use crate::context::{Context, Dial, DialPurpose, Timer};
use crate::input::{LinkId, LinkOpened};
use crate::time::Time;

/// Maximum number of links per mesh, including direct links and links in their handshake. The value is three
/// times the highest neighbor limit, plus capacity for direct links. Further links are closed without a
/// reply.
pub(crate) const LINKS_MAX: usize = 256;

/// Maximum number of clients, beside the neighbors. Further ones are admitted like any other node.
const CLIENTS_MAX: usize = LINKS_MAX / 2;

/// Time after which a node that still claims to be a client is disconnected. It should have become a member long before.
const CLIENT_STAY_MAX: Duration = Duration::from_secs(30);

/// Time for which a link that heals a partition is protected from pruning.
pub(crate) const HEALING: Duration = Duration::from_secs(30);

/// Maximum number of partition-healing links that are allowed above the neighbor limit (a guess; one is
/// enough).
pub(crate) const HEALING_MAX: usize = 4;

pub(crate) enum DuplicateVerdict {
    KeepNew { drop: Option<LinkId> },
    KeepOld,
    Test(LinkId),
    Stale,
}

/// Maximum time from one link coming up to a second link opening, for the two to count as a simultaneous dial
/// by both ends.
///
/// If the second link opens later, the peer has probably lost the first, so this node tests the first with a
/// ping. The value is shorter than the transport takes to detect a dead peer.
const SIMULTANEOUS_DIAL_WINDOW: Duration = Duration::from_secs(5);

/// Minimum time to wait for a pong on an existing link, when its peer has opened a second link.
const TEST_MIN: Duration = Duration::from_millis(50);

/// Idle timeout of a direct link.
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
            congestion_reported: false,
            lanes_finished: 0,
            rtt: opened.rtt,
            heard: now,
            epoch: None,
            dial: opened.dial,
            since: now,
            address: opened.address,
            number: opened.number,
            features: opened.features,
            low_power: false,
            peer_low_power: false,
            intermittent: false,
            is_client: false,
            selection: None,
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
            opened_to_heal: false,
            replace_by: None,
        });
        cx.timers.set(Timer::Link(opened.link), now + cx.config.connect_timeout);
    }

    /// Returns whether this node has opened a neighbor link to `peer` and still awaits the peer's Welcome
    /// frame.
    ///
    /// This node must not open a second link to `peer` meanwhile. The peer would send a Welcome on both links
    /// and keep the link that it accepted last. The two Welcome frames can arrive in either order, so this
    /// node might keep the other link. Both links would then be closed.
    pub(crate) fn awaits_welcome(&self, peer: NodeId) -> bool {
        self.iter().any(|link| link.peer == peer && link.opened_by_us() && link.counts() && !link.is_up())
    }

    /// Returns whether a link that this node opens to `peer` now could make each end close a different link.
    ///
    /// A peer that has sent nothing since its Connect may be stalled, with this node's Welcome unread. It
    /// would accept the new link and then close it as part of a simultaneous dial. This node would consider
    /// the new link too late for that, and close the old one.
    pub(crate) fn would_dispute(&self, cx: &Context, now: Time, peer: NodeId) -> bool {
        cx.me.node > peer
            && self.flooding().any(|link| {
                let silent = link.heard <= link.since && now.since(link.since) >= SIMULTANEOUS_DIAL_WINDOW;
                link.peer == peer && !link.opened_by_us() && silent
            })
    }

    /// Records that this node's Connect was sent.
    pub(crate) fn note_connect_sent(&mut self, id: LinkId) {
        if let Some(link) = self.get_mut(id) {
            link.state = LinkState::Connecting;
        }
    }

    /// Records the link parameters from the peer's Connect.
    pub(crate) fn note_connect(&mut self, id: LinkId, connect: &Connect) {
        let peer = connect.member.facts().node;
        // A further link to the same peer inherits the flag from the first.
        let opened_to_heal = self.flooding().any(|link| link.peer == peer && link.opened_to_heal);
        let has_room = self.iter().filter(|link| link.is_client).count() < CLIENTS_MAX;
        let Some(link) = self.get_mut(id) else { return };
        link.is_client =
            has_room && connect.member.client().is_some() && link.features.contains(Features::CLIENTS);
        link.purpose = connect.purpose;
        link.epoch = Some(connect.epoch);
        link.kind = if connect.kind == LinkKind::Far { LinkKind::Far } else { LinkKind::Near };
        link.opened_to_heal = opened_to_heal;
        link.coordinate = connect.coordinate;
    }

    /// Makes the links of a client those of an ordinary neighbor. Returns whether it had any.
    pub(crate) fn end_client(&mut self, peer: NodeId) -> bool {
        let mut was_client = false;
        for link in self.iter_mut().filter(|link| link.peer == peer) {
            was_client |= std::mem::take(&mut link.is_client);
        }
        was_client
    }

    pub(crate) fn overstayed_clients(&self, now: Time) -> Vec<LinkId> {
        let clients = self.flooding().filter(|link| link.is_client);
        clients.filter(|link| now.since(link.since) >= CLIENT_STAY_MAX).map(|link| link.id).collect()
    }

    /// Records the link parameters from the peer's Welcome.
    pub(crate) fn note_welcome(&mut self, id: LinkId, welcome: &Welcome) {
        if let Some(link) = self.get_mut(id) {
            link.epoch = Some(welcome.epoch);
            link.coordinate = welcome.coordinate;
        }
    }

    /// Marks the handshake of link `id` as complete, after which the link may carry all frame types.
    pub(crate) fn set_up(&mut self, cx: &mut Context, now: Time, id: LinkId, status: NeighborStatus) {
        let Some(link) = self.get_mut(id) else { return };
        debug_assert!(link.peer != cx.me.node, "nobody is its own neighbor");
        (link.state, link.since, link.status) = (LinkState::Up, now, status);
        cx.timers.cancel(&Timer::Link(id));
        self.refresh_idle_timeout(cx, now, id);
    }

    /// Restarts the idle timeout of a direct link.
    pub(crate) fn refresh_idle_timeout(&self, cx: &mut Context, now: Time, id: LinkId) {
        if self.get(id).is_some_and(|l| l.purpose == LinkPurpose::Direct && l.is_up()) {
            cx.timers.set(Timer::Link(id), now + DIRECT_IDLE);
        }
    }

    /// Decides whether to keep the new link `id` or an existing link to the same peer. The search for an
    /// existing link skips `except`. `known` is the peer's epoch in the member table.
    pub(crate) fn resolve_duplicate(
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
        // Measured to the opening of the new link, so that a late Connect or Welcome has no effect.
        let simultaneous =
            new.opened_by_us() != old.opened_by_us() && new.since.since(old.since) < SIMULTANEOUS_DIAL_WINDOW;
        let dialed_by_larger = new.opened_by_us() == (cx.me.node > new.peer);
        if simultaneous && dialed_by_larger {
            DuplicateVerdict::KeepOld
        } else if !simultaneous || now.since(old.since) >= SIMULTANEOUS_DIAL_WINDOW {
            // A handshake this late may time out at the dialer, so it must not replace a live link.
            DuplicateVerdict::Test(old.id)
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
        // Reuse the nonce of a test in progress, so that one pong answers both.
        let nonce = link.ping.map_or(fresh, |(nonce, _)| nonce);
        let wait = TEST_MIN.max(link.rtt * 2);
        link.ping = Some((nonce, now));
        cx.send_control(old, ControlFrame::Ping(nonce));
        if let Some(link) = self.get_mut(id) {
            link.state = LinkState::Testing { old, connect: Box::new(connect) };
            cx.timers.set(Timer::Link(id), now + wait);
        }
    }

    /// Returns the new links whose handshake is on hold until the link `old` answers a ping or times out.
    pub(crate) fn waiting_for(&self, old: LinkId) -> Vec<LinkId> {
        let waits =
            |link: &&Link| matches!(link.state, LinkState::Testing { old: tested, .. } if tested == old);
        self.iter().filter(waits).map(|link| link.id).collect()
    }
}
