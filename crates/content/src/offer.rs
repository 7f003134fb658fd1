//! The identity of an offer, and the receipts that refer to it.
//!
//! Pieces are addressed by content, but delivery is not: the same bytes may be sent under two names, or
//! twice. Each call that offers a file therefore gets an id, which is preserved when the offer is repeated or
//! relayed.

use bao_tree::blake3::Hasher;
use peerchannel::NodeId;

use crate::disk::Attributes;
use crate::info::Info;
use crate::names::Original;
use crate::permissions::{Class, Modes};
use crate::stamp::{OfferId, Stamp};
use crate::versions::Version;

const SECOND: i64 = 1_000_000_000;

/// Maximum time by which an offer may be ahead of the receiver's clock, in nanoseconds. It covers a wrong
/// time zone. Without a limit, one sender with a wrong date would block all later versions of a name.
const AHEAD_MAX: i64 = 86_400 * SECOND;

/// The same limit for a modification time that stands in for the time of an offer. It covers only clock skew,
/// because a file can have any modification time.
const MODIFIED_AHEAD_MAX: i64 = 5 * SECOND;

/// The node id and epoch of a notice's publisher.
pub(crate) type Author = (NodeId, u64);

/// A request to store a file.
#[derive(Debug, Clone)]
pub(crate) struct Offer {
    pub(crate) id: OfferId,
    pub(crate) info: Info,
    pub(crate) attributes: Attributes,
    /// The permissions of a folder's entries.
    pub(crate) modes: Modes,
    /// The time of the call, in nanoseconds since the Unix epoch. Versions up to 0.2.0 send none, and drop it
    /// when they relay an offer.
    pub(crate) offered: Option<i64>,
    /// Whether the member that repeats this offer also offers a newer version of the name.
    pub(crate) is_superseded: bool,
    /// The name that the file had, if it had to be sanitized.
    pub(crate) original: Option<Original>,
    /// The time by which this node orders the versions of the name. It is not sent.
    pub(crate) rank: i64,
    /// Whether the offer was implausibly far ahead of this node's clock when it arrived. It is not sent.
    pub(crate) is_postdated: bool,
}

impl Offer {
    pub(crate) fn new(info: Info, attributes: Attributes) -> Self {
        Self {
            id: rand::random(),
            info,
            attributes,
            modes: Modes::default(),
            offered: None,
            is_superseded: false,
            original: None,
            rank: i64::MIN,
            is_postdated: false,
        }
    }

    /// Creates an offer that was received from version 0.1.0, which sends no offer id. The id is a hash of
    /// the sender, its epoch, the content key and the file name, so all receivers compute the same id.
    pub(crate) fn legacy(info: Info, (member, epoch): Author) -> Self {
        let mut hasher = Hasher::new();
        hasher.update(member.as_bytes()).update(&epoch.to_be_bytes());
        let mut id = [0; 8];
        hasher.update(&info.key()).update(info.name.as_bytes()).finalize_xof().fill(&mut id);
        Self { id: OfferId::from_be_bytes(id), ..Self::new(info, Attributes::default()) }
    }

    /// Completes an offer that arrived at `now`: restores what a 0.2.0 relay dropped, and ranks it.
    ///
    /// If the offer has no time, the modification time stands in, which is normally earlier. An offer with
    /// neither is older than all others.
    pub(crate) fn arrived(mut self, now: i64) -> Self {
        let stamp = self.offered.is_none().then(|| Stamp::from_id(self.id, &self.info, now)).flatten();
        if let Some(Stamp { withheld, is_renamed, .. }) = stamp {
            let class = Class::of(self.info.kind, self.attributes.executable);
            (self.attributes.mode, self.modes) = Modes::withholding(class, withheld);
            self.original = self.original.or(is_renamed.then_some(Original::UNKNOWN));
        }
        let time = self.offered.or(stamp.map(|stamp| stamp.time));
        self.is_postdated = time.is_some_and(|time| time > now.saturating_add(AHEAD_MAX));
        // Implausible times rank below plausible ones, but keep their order in case the clock is wrong.
        self.rank = match (time, self.attributes.modified) {
            (Some(time), _) if self.is_postdated => i64::MIN.saturating_add(time),
            (None, Some(time)) if time > now.saturating_add(MODIFIED_AHEAD_MAX) => {
                i64::MIN.saturating_add(time)
            }
            (time, modified) => time.or(modified).unwrap_or(i64::MIN),
        };
        self
    }

    /// Returns the rank among the offers of this name.
    pub(crate) const fn version(&self) -> Version {
        Version::new(self.rank, self.info.id)
    }

    /// Returns whether one download can serve both offers of a file.
    pub(crate) fn is_stored_like(&self, other: &Self) -> bool {
        self.attributes.mode == other.attributes.mode
            && self.modes == other.modes
            && self.original == other.original
    }
}

/// The ids of the offers that a receiver reports as being fetched or stored.
#[derive(Debug, Clone, Default)]
pub(crate) struct Receipt {
    pub(crate) offers: Vec<OfferId>,
    /// Whether the receiver creates the symbolic links in a folder. Such a receiver also applies permissions.
    pub(crate) creates_links: bool,
}

impl Receipt {
    /// Creates this node's receipt for `offers`.
    pub(crate) const fn new(offers: Vec<OfferId>) -> Self {
        Self { offers, creates_links: cfg!(unix) }
    }

    /// Returns whether the receipt applies to the offer `id`. Version 0.1.0 sends receipts without ids, and
    /// these apply to all offers of the content.
    pub(crate) fn covers(&self, id: OfferId) -> bool {
        self.offers.is_empty() || self.offers.contains(&id)
    }
}
