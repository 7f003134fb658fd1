//! Storage and flooding of ticket revocations.
//!
//! Each member forwards the revocations that are new to it, and both ends of a new link exchange their full
//! lists. A member that is cut off by a partition keeps accepting a revoked ticket until it reconnects
//! (docs/protocol.md section 2.9).
//!
//! This module does not check tickets. The driver's admission handshake does, and learns of revocations
//! through [`Event::GrantRevoked`].

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::limits::{GRANT_LIFETIME_MAX, REVOCATIONS_MAX};
use peerchannel_wire::{ControlFrame, Features, GrantId, Revocation};

use super::Policy;
use crate::context::Context;
use crate::input::LinkId;
use crate::links::{Link, Links};
use crate::output::Event;
use crate::time::Time;

/// Maximum number of stored revocations, at 24 bytes each (a guess: tickets expire within a month, and few
/// are revoked). At the limit, the one that expires first is evicted.
const REVOKED_MAX: usize = 1024;

/// Maximum number of ticket revocations that a neighbor may send within [`RECEIVED_WINDOW`]. The limit is
/// twice `REVOKED_MAX`, the number of revocations that a node stores.
const RECEIVED_MAX: usize = 2 * REVOKED_MAX;
const RECEIVED_WINDOW: Duration = Duration::from_secs(60);

/// Maximum tolerated clock skew between two members.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The revoked grants that have not expired yet.
#[derive(Debug, Default)]
pub(crate) struct Revocations {
    // Invariant: at most `REVOKED_MAX` entries. Values are expiry times in ms since 1970.
    revoked: BTreeMap<GrantId, u64>,
}

/// The result of adding a revocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum News {
    /// The revocation is already known, expired or invalid.
    None,
    /// The revocation was dropped, because the table is full of revocations that expire later.
    NoRoom,
    /// The revocation is new and must be forwarded. `instead` is set if storing it evicted another
    /// revocation, which expires earlier.
    Revoked { instead: bool },
}

impl Revocations {
    fn add(&mut self, revocation: Revocation, now_ms: u64) -> News {
        let Revocation { grant, expires_ms } = revocation;
        let lasts = Duration::from_millis(expires_ms.saturating_sub(now_ms));
        // No ticket lasts longer than the maximum plus clock skew. Such an entry would never expire.
        let known = self.revoked.get(&grant).is_some_and(|known| *known >= expires_ms);
        if lasts.is_zero() || lasts > GRANT_LIFETIME_MAX + CLOCK_SKEW_MAX || known {
            return News::None;
        }
        self.revoked.retain(|_, expires_ms| *expires_ms > now_ms);
        let full = self.revoked.len() >= REVOKED_MAX;
        if full {
            // All members evict by the same rule, so that they do not keep resending evicted entries.
            let first = self.revoked.iter().map(|(grant, expires_ms)| (*expires_ms, *grant)).min();
            match first.filter(|first| *first < (expires_ms, grant)) {
                Some((_, first)) => self.revoked.remove(&first),
                None => return News::NoRoom,
            };
        }
        self.revoked.insert(grant, expires_ms);
        News::Revoked { instead: full }
    }
}

impl Policy {
    /// Implements `Node::revoke`.
    pub(crate) fn revoke(&mut self, cx: &mut Context, links: &Links, now: Time, revocation: Revocation) {
        self.learn_revocations(cx, links, now, None, &[revocation]);
    }

    pub(crate) fn on_revocations(
        &mut self,
        cx: &mut Context,
        links: &Links,
        now: Time,
        from: LinkId,
        revocations: &[Revocation],
    ) {
        let Some(link) = links.get(from) else { return };
        if !supports_revocations(link) {
            return cx.report_violation(from, "revocations on a link without the feature");
        }
        let accepted = revocations
            .iter()
            .take_while(|_| self.revocation_limits.of_mut(link).take(now, RECEIVED_MAX, RECEIVED_WINDOW))
            .count();
        if accepted < revocations.len() {
            cx.overloaded("revoked tickets of a neighbor");
        }
        self.learn_revocations(cx, links, now, Some(from), &revocations[..accepted]);
    }

    fn learn_revocations(
        &mut self,
        cx: &mut Context,
        links: &Links,
        now: Time,
        from: Option<LinkId>,
        revocations: &[Revocation],
    ) {
        let now_ms = cx.wall_ms(now);
        let mut news = Vec::new();
        for revocation in revocations {
            match self.revocations.add(*revocation, now_ms) {
                News::None => {}
                News::NoRoom => cx.overloaded("revoked tickets"),
                News::Revoked { instead } => {
                    if instead {
                        cx.overloaded("revoked tickets");
                    }
                    news.push(*revocation);
                    cx.emit(Event::GrantRevoked(*revocation));
                }
            }
        }
        let others: Vec<LinkId> = links
            .flooding()
            .filter(|link| Some(link.id) != from && supports_revocations(link))
            .map(|link| link.id)
            .collect();
        for link in others {
            self.send_revocations(cx, link, &news);
        }
    }

    /// Sends all stored revocations to a new neighbor.
    pub(crate) fn send_all_revocations(&mut self, cx: &mut Context, links: &Links, to: LinkId) {
        if links.get(to).is_some_and(supports_revocations) {
            let revocation =
                |(grant, expires_ms): (&GrantId, &u64)| Revocation { grant: *grant, expires_ms: *expires_ms };
            let all: Vec<Revocation> = self.revocations.revoked.iter().map(revocation).collect();
            self.send_revocations(cx, to, &all);
        }
    }

    fn send_revocations(&mut self, cx: &mut Context, to: LinkId, revocations: &[Revocation]) {
        for some in revocations.chunks(REVOCATIONS_MAX) {
            cx.send_control(to, ControlFrame::Revocations(some.to_vec()));
        }
    }
}

const fn supports_revocations(link: &Link) -> bool {
    link.features.contains(Features::GRANTS)
}
