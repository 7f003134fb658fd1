//! The policy component, which decides which peers and messages this node accepts.
//!
//! The component owns bans, the exponential backoff for peers that misbehaved, peer scores, propagation
//! filters, revoked tickets and expulsions. The `broadcast` component updates the scores, and the `overlay` component
//! reads them. Keeping the scores here means that neither of those depends on the other. As in gossipsub 1.1,
//! a peer's score reflects the messages that it delivers first, and those that it announces but does not send
//! (Vyzovitis et al., 2020).
//!
//! # Invariants
//! - Bans, backoff and scores are never sent to other nodes. Only ticket revocations and expulsions are.
//! - A banned node is never dialed, and its messages are forwarded but not delivered.
//! - Every table has a fixed limit.

mod backoff;
mod bans;
mod expulsions;
mod filter;
mod revocations;
mod scores;

use self::backoff::PeerBackoff;
use self::bans::Bans;
pub use self::bans::{BANS_MAX, BanError};
use self::expulsions::Expulsions;
pub use self::expulsions::{EXPULSIONS_MAX, TooManyExpulsions};
use self::filter::Filters;
pub use self::filter::{Filter, FilterView, Origination, Verdict};
use self::revocations::Revocations;
use self::scores::PeerScores;
pub(crate) use self::scores::{DELIVERS_FOR, PeerScore, SELECTING_FOR, Unanswered};
use crate::context::TokenBucket;
use crate::input::LinkId;
use crate::links::{Links, PerLink};
use crate::time::Time;

/// The bans, scores and filters that decide which peers and messages this node accepts.
#[derive(Debug)]
pub(crate) struct Policy {
    bans: Bans,
    backoff: PeerBackoff,
    scores: PeerScores,
    filters: Filters,
    expulsions: Expulsions,
    revocations: Revocations,
    /// Limits the revocations that each neighbor may send.
    revocation_limits: PerLink<TokenBucket>,
}

impl Policy {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            bans: Bans::default(),
            backoff: PeerBackoff::default(),
            scores: PeerScores::new(now),
            filters: Filters::default(),
            expulsions: Expulsions::default(),
            revocations: Revocations::default(),
            revocation_limits: PerLink::default(),
        }
    }

    pub(crate) fn forget_link(&mut self, id: LinkId) {
        self.forget_score(id);
        self.expulsions.forget_link(id);
        self.revocation_limits.remove(id);
    }

    /// Asserts the invariants in debug builds.
    pub(crate) fn check(&self, links: &Links) {
        self.check_scores(links);
        self.expulsions.check(links);
        self.revocation_limits.check(links);
    }

    pub(crate) const fn bans(&self) -> &Bans {
        &self.bans
    }

    pub(crate) const fn expulsions(&self) -> &Expulsions {
        &self.expulsions
    }

    pub(crate) const fn expulsions_mut(&mut self) -> &mut Expulsions {
        &mut self.expulsions
    }

    pub(crate) const fn backoff(&self) -> &PeerBackoff {
        &self.backoff
    }

    pub(crate) const fn scores(&self) -> &PeerScores {
        &self.scores
    }
}

#[cfg(test)]
mod tests;
