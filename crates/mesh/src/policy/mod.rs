//! The `policy` files.

mod backoff;
mod bans;
mod filter;
mod revocations;
mod scores;

pub(crate) use self::backoff::Avoided;
pub(crate) use self::bans::Bans;
pub use self::bans::{BANS_MAX, BanError};
pub(crate) use self::filter::Filters;
pub use self::filter::{Filter, FilterView, Origination, Verdict};
pub(crate) use self::revocations::Revocations;
pub(crate) use self::scores::{CHOOSY_FOR, HELPS_FOR, PeerScore, PeerScores, Unanswered};
use crate::input::LinkId;
use crate::node::Node;

impl Node {
    pub(crate) fn drop_policy_link(&mut self, id: LinkId) {
        self.forget_score(id);
        self.revocation_limits.remove(id);
    }

    /// Stops a debug build if an invariant does not hold.
    pub(crate) fn check_policy(&self) {
        self.check_scores();
        self.revocation_limits.check(&self.links);
    }
}
